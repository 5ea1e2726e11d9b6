//! Line charts of a benchmark's metric against a size, such as the delay of a link.

use plotters::prelude::*;

use super::page::{self, beside_legend, decades, legend, mesh};
use super::style::LineStyle;

const HEIGHT: i32 = 420;

/// A chart of lines that share both axes. The horizontal axis is logarithmic, and the vertical axis begins at 0.
#[derive(Clone, Debug)]
pub struct Curves {
    pub title: &'static str,
    /// The subtitle, which describes the workload and the vertical axis.
    pub below: &'static str,
    /// The title of the horizontal axis.
    pub along: &'static str,
    /// The lines: their names, and their points from left to right.
    pub lines: Vec<(String, Vec<(f64, f64)>)>,
}

impl Curves {
    /// Draws the chart.
    #[must_use]
    pub fn svg(&self) -> String {
        let points = || self.lines.iter().flat_map(|(_, points)| points);
        let sizes = decades(points().map(|point| point.0));
        let most = points().map(|point| point.1).fold(1., f64::max);
        page::svg((self.title, self.below), HEIGHT, |page| {
            let mut chart = beside_legend(page).build_cartesian_2d(sizes, 0.0..most * 1.05)?;
            mesh(&mut chart).x_desc(self.along).draw()?;
            for (index, (name, points)) in self.lines.iter().enumerate() {
                let style = LineStyle::of(index);
                let dot = |&point| Circle::new(point, 3, style.color.filled());
                chart.draw_series([style.line(points.clone())])?;
                chart.draw_series(points.iter().map(dot))?;
                legend(page, index, style, (name, ""))?;
            }
            Ok(())
        })
    }
}
