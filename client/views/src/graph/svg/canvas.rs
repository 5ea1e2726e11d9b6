//! Draws the lock graph as SVG. The graph layout library computes positions, and this canvas writes the elements.
//!
//! The library's own writer assumes a proportional font one em wide, and grows the picture with the length of its
//! texts. This writer uses a font of known width and tracks the bounds of what it draws.

use layout::core::color::Color;
use layout::core::format::{ClipHandle, RenderBackend};
use layout::core::geometry::Point;
use layout::core::style::StyleAttr;
use svg::node::Blob;
use svg::node::element::path::Data;
use svg::node::element::{Element, Group, Path, Rectangle, Text};
use svg::{Document, Node};

/// In pixels.
pub(super) const FONT_SIZE: usize = 13;
/// The width of a monospaced character at that size, plus a little slack.
pub(super) const COLUMN_WIDTH: f64 = 8.;
/// The distance between lines of text.
pub(super) const LINE_HEIGHT: f64 = 17.;

const MARGIN: f64 = 20.;

const MARKERS: &str = r#"<defs>
<marker id="end" markerWidth="12" markerHeight="9" refX="11" refY="4.5" orient="auto" markerUnits="userSpaceOnUse"><polygon points="0 0, 12 4.5, 0 9" fill="context-stroke"/></marker>
<marker id="start" markerWidth="12" markerHeight="9" refX="1" refY="4.5" orient="auto" markerUnits="userSpaceOnUse"><polygon points="12 0, 12 9, 0 4.5" fill="context-stroke"/></marker>
</defs>"#;

/// The SVG document, without its outer element.
pub(super) struct Canvas {
    caption: String,
    shapes: Group,
    /// The text elements, which are drawn on top of all shapes.
    texts: Group,
    /// `from` and `to` are the corners of the bounding box of everything drawn.
    from: Point,
    to: Point,
}

impl Canvas {
    pub(super) fn new(caption: String) -> Self {
        let width = caption.chars().count() as f64 * COLUMN_WIDTH;
        Self {
            caption,
            shapes: Group::new().set("fill", "none"),
            texts: Group::new()
                .set("stroke", "white")
                .set("stroke-width", 4)
                .set("stroke-linejoin", "round")
                .set("paint-order", "stroke"),
            from: Point::zero(),
            to: Point::new(width, 0.),
        }
    }

    pub(super) fn finish(mut self) -> String {
        let caption = std::mem::take(&mut self.caption);
        let below = Point::new(self.from.x, self.to.y + LINE_HEIGHT);
        self.line_of_text(below, "start", Color::new(0x22_22_22_ff), &caption);
        self.cover(Point::new(below.x, below.y + 4.));

        let (x, y) = pixels(self.from.sub(Point::splat(MARGIN)));
        let (width, height) = pixels(self.to.sub(self.from).add(Point::splat(2. * MARGIN)));
        let document = Document::new()
            .set("width", width)
            .set("height", height)
            .set("viewBox", (x, y, width, height))
            .set("font-family", "monospace")
            .set("font-size", FONT_SIZE)
            .add(Blob::new(MARKERS))
            .add(rectangle((x, y), (width, height)).set("fill", "white"))
            .add(self.shapes)
            .add(self.texts);
        format!("{document}\n")
    }

    fn cover(&mut self, point: Point) {
        self.from = Point::new(self.from.x.min(point.x), self.from.y.min(point.y));
        self.to = Point::new(self.to.x.max(point.x), self.to.y.max(point.y));
    }

    fn line_of_text(&mut self, at: Point, anchor: &str, color: Color, text: &str) {
        let (x, y) = pixels(at);
        let text = Text::new(dlm_core::visible(text))
            .set("x", x)
            .set("y", y)
            .set("text-anchor", anchor)
            .set("fill", hex_color(color))
            .set("xml:space", "preserve");
        // Unlike `Text`, a plain element puts no line breaks around its content.
        self.texts.append(Element::from(text));
    }
}

fn pixels(point: Point) -> (i32, i32) {
    (point.x.round() as i32, point.y.round() as i32)
}

fn rectangle((x, y): (i32, i32), (width, height): (i32, i32)) -> Rectangle {
    let placed = Rectangle::new().set("x", x).set("y", y);
    placed.set("width", width).set("height", height)
}

/// Formats a color as `#rrggbb`, without the opacity.
fn hex_color(color: Color) -> String {
    let mut text = color.to_web_color();
    text.truncate(7);
    text
}

impl RenderBackend for Canvas {
    fn draw_rect(
        &mut self,
        xy: Point,
        size: Point,
        look: &StyleAttr,
        _: Option<String>,
        _: Option<ClipHandle>,
    ) {
        self.cover(xy);
        self.cover(xy.add(size));
        let (true, Some(fill)) = (look.line_width > 0, look.fill_color) else {
            return;
        };
        let shape = rectangle(pixels(xy), pixels(size))
            .set("rx", look.rounded)
            .set("fill", hex_color(fill))
            .set("stroke", hex_color(look.line_color))
            .set("stroke-width", look.line_width);
        self.shapes.append(shape);
    }

    fn draw_text(&mut self, xy: Point, text: &str, look: &StyleAttr) {
        let lines: Vec<&str> = text.lines().collect();
        let height = (lines.len() as f64 - 1.) * LINE_HEIGHT;
        // Text is positioned by its baseline, which is about a third of the font size below its middle.
        let mut at = Point::new(xy.x, xy.y - height / 2. + FONT_SIZE as f64 / 3.);
        for line in lines {
            self.line_of_text(at, "middle", look.line_color, line);
            at.y += LINE_HEIGHT;
        }
    }

    /// Draws a Bézier curve. The first pair in `path` is the start and its outgoing control point. Each later pair is
    /// an incoming control point and the point that it leads to.
    fn draw_arrow(
        &mut self,
        path: &[(Point, Point)],
        _: bool,
        head: (bool, bool),
        look: &StyleAttr,
        _: Option<String>,
        _: &str,
    ) {
        let [(start, out), (into, end), rest @ ..] = path else {
            return;
        };
        let numbers = |points: &[&Point]| {
            let each = points.iter().map(|point| pixels(**point));
            Vec::from_iter(each.flat_map(|(x, y)| [x as f32, y as f32]))
        };
        let mut way = Data::new()
            .move_to(pixels(*start))
            .cubic_curve_to(numbers(&[out, into, end]));
        for (into, end) in rest {
            way = way.smooth_cubic_curve_to(numbers(&[into, end]));
        }
        for &(a, b) in path {
            self.cover(a);
            self.cover(b);
        }
        let mut arrow = Path::new()
            .set("d", way)
            .set("stroke", hex_color(look.line_color))
            .set("stroke-width", look.line_width);
        if head.0 {
            arrow.assign("marker-start", "url(#start)");
        }
        if head.1 {
            arrow.assign("marker-end", "url(#end)");
        }
        self.shapes.append(arrow);
    }

    // The graph has only boxes and arrows. The layout library draws other shapes only in debug mode.
    fn draw_line(&mut self, _: Point, _: Point, _: &StyleAttr, _: Option<String>) {}

    fn draw_circle(&mut self, _: Point, _: Point, _: &StyleAttr, _: Option<String>) {}

    fn create_clip(&mut self, _: Point, _: Point, _: usize) -> ClipHandle {
        0
    }
}
