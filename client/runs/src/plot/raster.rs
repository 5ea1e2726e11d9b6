//! Renders a plot as PNG, for viewers without SVG. The font is embedded, so the picture is the same on every host.

use plotters::style::RGBColor;
use tiny_skia::{Color, FillRule, LineJoin, Paint, PathBuilder, Pixmap, Shader, Stroke, Transform};
use ttf_parser::{Face, GlyphId, OutlineBuilder};

use super::canvas::{Anchor, Drawing, Point, Shape, Text};
use super::style::PAPER;

/// Image pixels per canvas pixel, for high-density screens.
const SCALE: f32 = 2.;

const REGULAR: &[u8] = include_bytes!("font/regular.ttf");
const BOLD: &[u8] = include_bytes!("font/bold.ttf");

pub(super) fn png(drawing: &Drawing) -> Vec<u8> {
    let pixels = |length: f64| (length as f32 * SCALE).ceil().max(1.) as u32;
    let pixmap = Pixmap::new(pixels(drawing.width), pixels(drawing.height));
    let mut pixmap = pixmap.expect("the picture's size is valid");
    pixmap.fill(color(PAPER, 1.));
    for shape in &drawing.shapes {
        match shape {
            Shape::Area(points, filled, alpha) => {
                let (path, paint) = (lines(points, true), paint(*filled, *alpha));
                if let Some(path) = path {
                    pixmap.fill_path(&path, &paint, FillRule::Winding, scale(), None);
                }
            }
            Shape::Path(points, drawn, width) => {
                let stroke = Stroke {
                    width: *width as f32,
                    line_join: LineJoin::Round,
                    ..Stroke::default()
                };
                if let Some(path) = lines(points, false) {
                    pixmap.stroke_path(&path, &paint(*drawn, 1.), &stroke, scale(), None);
                }
            }
            Shape::Text(at, text) => draw_text(&mut pixmap, *at, text),
        }
    }
    pixmap.encode_png().expect("encoding into memory")
}

fn scale() -> Transform {
    Transform::from_row(SCALE, 0., 0., SCALE, 0., 0.)
}

fn color(RGBColor(red, green, blue): RGBColor, alpha: f64) -> Color {
    Color::from_rgba8(red, green, blue, (alpha.clamp(0., 1.) * 255.).round() as u8)
}

fn paint(of: RGBColor, alpha: f64) -> Paint<'static> {
    Paint {
        shader: Shader::SolidColor(color(of, alpha)),
        ..Paint::default()
    }
}

/// Builds a path through the points. Returns `None` if there is nothing to draw.
fn lines(points: &[Point], closed: bool) -> Option<tiny_skia::Path> {
    let mut path = PathBuilder::new();
    for (number, &(x, y)) in points.iter().enumerate() {
        let (x, y) = (x as f32, y as f32);
        if number == 0 {
            path.move_to(x, y);
        } else {
            path.line_to(x, y);
        }
    }
    if closed {
        path.close();
    }
    path.finish()
}

fn draw_text(pixmap: &mut Pixmap, (x, y): Point, text: &Text) {
    let font = if text.bold { BOLD } else { REGULAR };
    let face = Face::parse(font, 0).expect("the embedded font is valid");
    let unit_px = text.size as f32 / f32::from(face.units_per_em());
    let glyph = |character: char| {
        let found = face
            .glyph_index(character)
            .or_else(|| face.glyph_index('?'));
        found.unwrap_or_default()
    };
    let glyphs: Vec<GlyphId> = text.text.chars().map(glyph).collect();
    let advance = |glyph: GlyphId| f32::from(face.glyph_hor_advance(glyph).unwrap_or(0)) * unit_px;
    let width: f32 = glyphs.iter().copied().map(advance).sum();
    let start = match text.anchor {
        Anchor::Start => 0.,
        Anchor::Middle => width / 2.,
        Anchor::End => width,
    };
    // As in SVG, `y` is the middle of the lowercase letters.
    let middle = f32::from(face.x_height().unwrap_or(0)) * unit_px / 2.;
    let mut outline = Outline {
        path: PathBuilder::new(),
        at: (x as f32 - start, y as f32 + middle),
        unit_px,
    };
    for glyph in glyphs {
        face.outline_glyph(glyph, &mut outline);
        outline.at.0 += advance(glyph);
    }
    if let Some(path) = outline.path.finish() {
        let paint = paint(text.color, 1.);
        pixmap.fill_path(&path, &paint, FillRule::Winding, scale(), None);
    }
}

/// Joins glyphs into one path. A font's y axis points upwards.
struct Outline {
    path: PathBuilder,
    at: (f32, f32),
    /// Pixels per font unit.
    unit_px: f32,
}

impl Outline {
    fn to_canvas(&self, x: f32, y: f32) -> (f32, f32) {
        (self.at.0 + x * self.unit_px, self.at.1 - y * self.unit_px)
    }
}

impl OutlineBuilder for Outline {
    fn move_to(&mut self, x: f32, y: f32) {
        let (x, y) = self.to_canvas(x, y);
        self.path.move_to(x, y);
    }

    fn line_to(&mut self, x: f32, y: f32) {
        let (x, y) = self.to_canvas(x, y);
        self.path.line_to(x, y);
    }

    fn quad_to(&mut self, x1: f32, y1: f32, x: f32, y: f32) {
        let ((x1, y1), (x, y)) = (self.to_canvas(x1, y1), self.to_canvas(x, y));
        self.path.quad_to(x1, y1, x, y);
    }

    fn curve_to(&mut self, x1: f32, y1: f32, x2: f32, y2: f32, x: f32, y: f32) {
        let ((x1, y1), (x2, y2)) = (self.to_canvas(x1, y1), self.to_canvas(x2, y2));
        let (x, y) = self.to_canvas(x, y);
        self.path.cubic_to(x1, y1, x2, y2, x, y);
    }

    fn close(&mut self) {
        self.path.close();
    }
}
