//! The canvas on which plots are drawn. It collects shapes with fractional pixel coordinates, which the `plotters`
//! crate lacks, and writes them as SVG.

use plotters::backend::DrawingBackend;
use plotters::prelude::{Color, IntoFont, RGBColor, SVGBackend, ShapeStyle};
use plotters::style::FontStyle;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::style::{LineStyle, PAPER, TEXT};

/// SVG units per pixel.
const UNITS_PER_PIXEL: f64 = 16.;
/// The ratio of line height to font size. `plotters` treats a font's size as its line height.
const LINE_HEIGHT_PER_FONT_SIZE: f64 = 1.24;

/// A position in pixels from the upper left.
pub(super) type Point = (f64, f64);

/// A picture that is being drawn.
pub(super) struct Canvas {
    title: String,
    width: f64,
    height: f64,
    shapes: Vec<Shape>,
}

/// A picture that is finished.
#[derive(Clone, Debug)]
pub(super) struct Drawing {
    pub(super) width: f64,
    pub(super) height: f64,
    pub(super) shapes: Vec<Shape>,
    pub(super) svg: String,
}

/// A filled polygon with its opacity, a line with its width, or a text. Later shapes cover earlier ones.
#[derive(Clone, Debug)]
pub(super) enum Shape {
    Area(Vec<Point>, RGBColor, f64),
    Path(Vec<Point>, RGBColor, f64),
    Text(Point, Text),
}

/// The horizontal alignment of a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Anchor {
    Start,
    Middle,
    End,
}

/// A text and its style.
#[derive(Clone, Debug)]
pub(super) struct Text {
    pub(super) text: String,
    pub(super) size: f64,
    pub(super) color: RGBColor,
    pub(super) bold: bool,
    pub(super) anchor: Anchor,
}

impl Text {
    pub(super) fn new(text: impl Into<String>, color: RGBColor) -> Self {
        Self {
            text: text.into(),
            size: TEXT,
            color,
            bold: false,
            anchor: Anchor::Start,
        }
    }

    pub(super) const fn size(mut self, size: f64) -> Self {
        self.size = size;
        self
    }

    pub(super) const fn bold(mut self) -> Self {
        self.bold = true;
        self
    }

    pub(super) const fn right(mut self) -> Self {
        self.anchor = Anchor::End;
        self
    }

    pub(super) const fn centered(mut self) -> Self {
        self.anchor = Anchor::Middle;
        self
    }
}

impl Canvas {
    pub(super) fn new(title: impl Into<String>, width: f64, height: f64) -> Self {
        Self {
            title: title.into(),
            width,
            height,
            shapes: Vec::new(),
        }
    }

    /// Fills a polygon with opacity `alpha`.
    pub(super) fn area(&mut self, points: Vec<Point>, color: RGBColor, alpha: f64) {
        self.shapes.push(Shape::Area(points, color, alpha));
    }

    /// Fills the rectangle between two corners.
    pub(super) fn rect(&mut self, from: Point, to: Point, color: RGBColor, alpha: f64) {
        let corners = vec![from, (to.0, from.1), to, (from.0, to.1)];
        self.area(corners, color, alpha);
    }

    /// Fills a circle.
    pub(super) fn dot(&mut self, (x, y): Point, radius: f64, color: RGBColor, alpha: f64) {
        let corner = |number: u32| {
            let angle = f64::from(number) / 16. * std::f64::consts::TAU;
            (x + radius * angle.cos(), y + radius * angle.sin())
        };
        self.area((0..16).map(corner).collect(), color, alpha);
    }

    /// Draws a line through the points.
    pub(super) fn path(&mut self, points: Vec<Point>, color: RGBColor, width: f64) {
        self.shapes.push(Shape::Path(points, color, width));
    }

    pub(super) fn line(&mut self, from: Point, to: Point, color: RGBColor, width: f64) {
        self.path(vec![from, to], color, width);
    }

    /// Draws a series' line, solid or dashed.
    pub(super) fn series(&mut self, points: Vec<Point>, style: LineStyle, width: f64) {
        match style.dash {
            None => self.path(points, style.color, width),
            Some(dash) => self.dashes(&points, style.color, width, dash),
        }
    }

    /// Draws a dashed line with dashes of length `on` and gaps of length `off`.
    pub(super) fn dashes(
        &mut self,
        points: &[Point],
        color: RGBColor,
        width: f64,
        (on, off): (f64, f64),
    ) {
        let mut along = 0.;
        let mut dash = Vec::new();
        for pair in points.windows(2) {
            let (from, to) = (pair[0], pair[1]);
            let length = (to.0 - from.0).hypot(to.1 - from.1);
            let at = |part: f64| {
                let part = part / length;
                (
                    from.0 + part * (to.0 - from.0),
                    from.1 + part * (to.1 - from.1),
                )
            };
            let mut done = 0.;
            while done < length {
                let phase = along % (on + off);
                let is_on = phase < on;
                let step = (if is_on { on - phase } else { on + off - phase }).max(0.01);
                let next = (done + step).min(length);
                if is_on {
                    if dash.is_empty() {
                        dash.push(at(done));
                    }
                    dash.push(at(next));
                } else if !dash.is_empty() {
                    self.path(std::mem::take(&mut dash), color, width);
                }
                along += next - done;
                done = next;
            }
        }
        if !dash.is_empty() {
            self.path(dash, color, width);
        }
    }

    /// Draws a text, centered vertically on `at`.
    pub(super) fn text(&mut self, at: Point, text: Text) {
        self.shapes.push(Shape::Text(at, text));
    }

    pub(super) fn finish(self) -> Drawing {
        Drawing {
            svg: self.svg(),
            width: self.width,
            height: self.height,
            shapes: self.shapes,
        }
    }

    fn svg(&self) -> String {
        let size = (to_units(self.width) as u32, to_units(self.height) as u32);
        let mut svg = String::new();
        {
            let mut backend = SVGBackend::with_string(&mut svg, size);
            let all = (size.0 as i32, size.1 as i32);
            expect_drawn(backend.draw_rect((0, 0), all, &PAPER.mix(1.), true));
            for shape in &self.shapes {
                draw(&mut backend, shape);
            }
            expect_drawn(backend.present());
        }
        let head = svg.find('>').map_or(0, |at| at + 1);
        format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{:.0}\" height=\"{:.0}\" viewBox=\"0 0 {} {}\">\n\
             <title>{}</title>{}",
            self.width,
            self.height,
            size.0,
            size.1,
            escaped(&self.title),
            &svg[head..]
        )
    }
}

fn draw(backend: &mut SVGBackend<'_>, shape: &Shape) {
    match shape {
        Shape::Area(points, color, alpha) => {
            expect_drawn(
                backend.fill_polygon(points.iter().copied().map(to_svg_point), &color.mix(*alpha)),
            );
        }
        Shape::Path(points, color, width) => {
            let style = ShapeStyle {
                color: color.to_rgba(),
                filled: false,
                stroke_width: to_units(*width) as u32,
            };
            expect_drawn(backend.draw_path(points.iter().copied().map(to_svg_point), &style));
        }
        Shape::Text(at, text) => {
            let size = text.size * UNITS_PER_PIXEL * LINE_HEIGHT_PER_FONT_SIZE;
            let font = ("sans-serif", size).into_font();
            let font = if text.bold {
                font.style(FontStyle::Bold)
            } else {
                font
            };
            let anchor = match text.anchor {
                Anchor::Start => HPos::Left,
                Anchor::Middle => HPos::Center,
                Anchor::End => HPos::Right,
            };
            let style = font.color(&text.color).pos(Pos::new(anchor, VPos::Center));
            expect_drawn(backend.draw_text(&legal(&text.text), &style, to_svg_point(*at)));
        }
    }
}

/// Unwraps a result of plotters: drawing into a string cannot fail.
fn expect_drawn<E: std::fmt::Debug>(result: Result<(), E>) {
    result.expect("drawing into a string");
}

fn to_svg_point((x, y): Point) -> (i32, i32) {
    (to_units(x), to_units(y))
}

fn to_units(pixels: f64) -> i32 {
    (pixels * UNITS_PER_PIXEL).round() as i32
}

/// Replaces the characters that XML forbids.
fn legal(text: &str) -> String {
    let legal = |each: char| !each.is_control() && !matches!(each, '\u{fffe}' | '\u{ffff}');
    text.chars()
        .map(|each| if legal(each) { each } else { '?' })
        .collect()
}

fn escaped(text: &str) -> String {
    let text = legal(text).replace('&', "&amp;");
    text.replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plot::style::INK;

    #[test]
    fn any_text_is_written_as_xml() {
        let mut canvas = Canvas::new("<&>\u{1}", 10., 10.);
        canvas.text((1., 1.), Text::new("a < b & \"c\" \u{0}\u{fffe}", INK));
        let svg = canvas.svg();
        let document = roxmltree::Document::parse(&svg).unwrap();
        let texts: Vec<&str> = document
            .descendants()
            .filter_map(|node| node.text())
            .collect();
        assert!(texts.contains(&"<&>?"), "{texts:?}");
        assert!(
            texts.iter().any(|text| text.trim() == "a < b & \"c\" ??"),
            "{texts:?}"
        );
    }

    #[test]
    fn a_dash_pattern_continues_around_corners() {
        let mut canvas = Canvas::new("", 10., 10.);
        canvas.dashes(&[(0., 0.), (3., 0.), (3., 3.), (3., 3.)], INK, 1., (2., 1.));
        let paths: Vec<Vec<Point>> = canvas
            .shapes
            .into_iter()
            .filter_map(|shape| match shape {
                Shape::Path(points, ..) => Some(points),
                _ => None,
            })
            .collect();
        assert_eq!(paths, [vec![(0., 0.), (2., 0.)], vec![(3., 0.), (3., 2.)]]);
    }
}
