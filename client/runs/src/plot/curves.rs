//! Line charts of a benchmark's metric against a size, such as the number of nodes.

use super::Picture;
use super::axis::{Axis, round_up};
use super::canvas::{Canvas, Text};
use super::frame::{MARGIN, TITLE_HEIGHT, WIDTH, draw_title, ellipsize, grid_line, number, x_axis};
use super::style::{GRID, INK, LineStyle, PALE_INK, TEXT};

const HEIGHT: f64 = 420.;
/// The legend's width.
const LEGEND: f64 = 170.;
const LEGEND_LINE: f64 = 20.;

/// A chart of lines that share both axes. The horizontal axis is logarithmic.
#[derive(Clone, Debug)]
pub struct Curves {
    /// The file name, without an extension.
    pub name: &'static str,
    pub title: String,
    /// The subtitle, which describes the workload and the vertical axis.
    pub below: String,
    /// The title of the horizontal axis.
    pub along: String,
    /// Whether the vertical axis is logarithmic, too. Otherwise it begins at 0.
    pub logarithmic: bool,
    /// The lines: their names, and their points from left to right.
    pub lines: Vec<(String, Vec<(f64, f64)>)>,
}

impl Curves {
    /// Draws the chart.
    #[must_use]
    pub fn picture(&self) -> Picture {
        let (left, right) = (MARGIN + 48., WIDTH - MARGIN - LEGEND);
        let (top, bottom) = (TITLE_HEIGHT + 8., HEIGHT - 52.);
        let mut canvas = Canvas::new(&self.title, WIDTH, HEIGHT);
        draw_title(&mut canvas, &self.title, &self.below);
        let points = || self.lines.iter().flat_map(|(_, points)| points);
        let size = ends(points().map(|point| point.0));
        let size = Axis::logarithmic(size, (left, right));
        let (least, most) = ends(points().map(|point| point.1));
        let height = match self.logarithmic {
            true => Axis::logarithmic((least, most), (bottom, top)),
            false => Axis::linear((0., round_up(most)), (bottom, top)),
        };
        for at in height.marks(8) {
            grid_line(&mut canvas, (left, right), height.at(at), &number(at));
        }
        let marks = size.marks(9).into_iter().map(|at| (at, number(at)));
        let marks: Vec<(f64, String)> = marks.collect();
        for (at, _) in &marks {
            canvas.line((size.at(*at), top), (size.at(*at), bottom), GRID, 1.);
        }
        for (at, (name, points)) in self.lines.iter().enumerate() {
            let style = LineStyle::of(at);
            let places = points.iter().map(|&(x, y)| (size.at(x), height.at(y)));
            let places: Vec<_> = places.collect();
            let y = top + 8. + at as f64 * LEGEND_LINE;
            let swatch = vec![(right + 20., y), (right + 46., y)];
            canvas.series(places.clone(), style, 2.);
            canvas.series(swatch, style, 2.);
            for place in places {
                canvas.dot(place, 3., style.color, 1.);
            }
            let name = ellipsize(name, TEXT, LEGEND - 54.);
            canvas.text((right + 54., y), Text::new(name, INK));
        }
        x_axis(
            &mut canvas,
            &size,
            (left, right),
            bottom,
            &marks,
            &self.along,
        );
        if self.lines.is_empty() {
            let middle = ((left + right) / 2., (top + bottom) / 2.);
            let nothing = Text::new("nothing was measured", PALE_INK);
            canvas.text(middle, nothing.centered());
        }
        Picture {
            name: self.name,
            drawing: canvas.finish(),
        }
    }
}

/// Returns the smallest and the largest value. The latter is at least 1.
fn ends(values: impl Iterator<Item = f64> + Clone) -> (f64, f64) {
    let least = values.clone().fold(f64::INFINITY, f64::min);
    let most = values.fold(1., f64::max);
    (least.min(most), most)
}
