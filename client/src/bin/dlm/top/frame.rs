//! Renders one screen of `dlm top` as plain text or SVG, for `--once`, which needs no terminal.

use ratatui::buffer::{Buffer, Cell};
use ratatui::style::{Color, Modifier};
use ratatui::text::Span;
use svg::node::element::{Element, Rectangle, Text};
use svg::{Document, Node};

/// The width and height of a character in the SVG image, in pixels.
const CELL_WIDTH: usize = 8;
const CELL_HEIGHT: usize = 17;

const BACKGROUND: &str = "#16181d";
const FOREGROUND: &str = "#d5d8df";

/// Renders plain text, without trailing spaces or trailing empty lines.
pub(super) fn text(frame: &Buffer) -> String {
    let mut text = String::new();
    for line in lines(frame) {
        let line = symbols(line);
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text.truncate(text.trim_end().len());
    text + "\n"
}

/// Renders an SVG document: text on a grid, in the colours that a terminal would show.
pub(super) fn svg(frame: &Buffer) -> String {
    let area = frame.area;
    let (columns, rows) = (usize::from(area.width), usize::from(area.height));
    let (width, height) = (columns * CELL_WIDTH + 16, rows * CELL_HEIGHT + 16);
    let mut document = Document::new()
        .set("width", width)
        .set("height", height)
        .set("viewBox", (0, 0, width, height))
        .set(
            "font-family",
            "DejaVu Sans Mono, Menlo, Consolas, monospace",
        )
        .set("font-size", 13)
        .add(rectangle((width, height), BACKGROUND));
    for (row, line) in lines(frame).enumerate() {
        let mut column = 0;
        for run in line.chunk_by(|a, b| style_of(a) == style_of(b)) {
            draw(run, (column, row), &mut document);
            column += run.len();
        }
    }
    format!("{document}\n")
}

fn rectangle((width, height): (usize, usize), color: &str) -> Rectangle {
    let sized = Rectangle::new().set("width", width).set("height", height);
    sized.set("fill", color)
}

/// Joins the cells' text, without the blank cells that wide characters cover.
fn symbols(cells: &[Cell]) -> String {
    let (mut text, mut at) = (String::new(), 0);
    while let Some(cell) = cells.get(at) {
        text.push_str(cell.symbol());
        at += Span::raw(cell.symbol()).width().max(1);
    }
    text
}

fn lines(frame: &Buffer) -> impl Iterator<Item = &[Cell]> {
    // No frame is less than a column wide.
    frame.content().chunks(usize::from(frame.area.width).max(1))
}

/// Returns a cell's style: foreground, background, bold, underlined.
fn style_of(cell: &Cell) -> (&'static str, &'static str, bool, bool) {
    let (foreground, background) = (color(cell.fg, FOREGROUND), color(cell.bg, BACKGROUND));
    let has = |modifier| cell.modifier.contains(modifier);
    let (foreground, background) = if has(Modifier::REVERSED) {
        (background, foreground)
    } else {
        (foreground, background)
    };
    (
        foreground,
        background,
        has(Modifier::BOLD),
        has(Modifier::UNDERLINED),
    )
}

fn draw(run: &[Cell], (column, row): (usize, usize), to: &mut Document) {
    let text = symbols(run);
    let (foreground, background, bold, underlined) = style_of(&run[0]);
    let (x, y) = (8 + column * CELL_WIDTH, 8 + row * CELL_HEIGHT);
    if background != BACKGROUND {
        let size = (run.len() * CELL_WIDTH, CELL_HEIGHT);
        to.append(rectangle(size, background).set("x", x).set("y", y));
    }
    let trimmed = text.trim_end();
    if trimmed.is_empty() {
        return;
    }
    let mut text = Text::new(trimmed)
        .set("x", x)
        .set("y", y + 13)
        .set("textLength", Span::raw(trimmed).width() * CELL_WIDTH)
        .set("xml:space", "preserve")
        .set("fill", foreground);
    if bold {
        text.assign("font-weight", "bold");
    }
    if underlined {
        text.assign("text-decoration", "underline");
    }
    // Unlike `Text`, a plain element puts no line breaks around its content.
    to.append(Element::from(text));
}

const fn color(color: Color, default: &'static str) -> &'static str {
    match color {
        Color::Red => "#ff6b6b",
        Color::Green => "#7bc67b",
        Color::Yellow => "#e5c566",
        Color::Blue => "#6aa3f0",
        Color::Magenta => "#d08ae0",
        Color::Cyan => "#62c5d4",
        Color::DarkGray => "#7d838f",
        _ => default,
    }
}
