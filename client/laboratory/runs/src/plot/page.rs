//! What all plots share: the page with its title, texts, the look of axes, and the legend. Sizes are in pixels.

use plotters::chart::MeshStyle;
use plotters::coord::Shift;
use plotters::coord::combinators::WithKeyPoints;
use plotters::coord::ranged1d::ValueFormatter;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::style::{AXIS, GRID, INK, LineStyle, PALE_INK};
use crate::humanize::{clipped, one_line};

pub(super) const WIDTH: i32 = 960;
pub(super) const MARGIN: i32 = 18;
pub(super) const TITLE_HEIGHT: i32 = 64;
/// The room below a chart for the ticks and the title of its horizontal axis.
pub(super) const AXIS_HEIGHT: i32 = 42;
/// The room to the left of a chart for the ticks of its vertical axis.
pub(super) const AXIS_WIDTH: i32 = 62;
pub(super) const LEGEND_WIDTH: i32 = 210;
pub(super) const LEGEND_LINE: i32 = 34;
/// Longer names of nodes and policies are truncated.
pub(super) const NAME_CHARACTERS_MAX: usize = 20;

// The sizes of fonts, which `plotters` measures as the height of a line.
const TITLE: i32 = 20;
pub(super) const TEXT: i32 = 15;
pub(super) const SMALL: i32 = 13;

pub(super) type Page<'s> = DrawingArea<SVGBackend<'s>, Shift>;
pub(super) type Drawn<T = ()> = Result<T, DrawingAreaErrorKind<std::io::Error>>;

/// Returns an SVG document with a title and what `draw` adds. The white background keeps it legible on a dark page.
pub(super) fn svg(
    (title, subtitle): (&str, &str),
    height: i32,
    draw: impl FnOnce(&Page<'_>) -> Drawn,
) -> String {
    let mut svg = String::new();
    let draw_all = |page: Page<'_>| {
        page.fill(&WHITE)?;
        text(&page, (MARGIN, 24), title, &bold(TITLE, INK))?;
        text(&page, (MARGIN, 45), subtitle, &font(TEXT, PALE_INK))?;
        draw(&page)?;
        page.present()
    };
    let backend = SVGBackend::with_string(&mut svg, (WIDTH as u32, height as u32));
    draw_all(backend.into_drawing_area()).expect("drawing into a string");
    svg
}

pub(super) fn font(size: i32, color: RGBColor) -> TextStyle<'static> {
    let style = ("sans-serif", size).into_font().color(&color);
    style.pos(Pos::new(HPos::Left, VPos::Center))
}

pub(super) fn bold(size: i32, color: RGBColor) -> TextStyle<'static> {
    let mut style = font(size, color);
    style.font = style.font.style(FontStyle::Bold);
    style
}

/// Draws untrusted text. `plotters` escapes markup, but not the control characters that XML forbids.
pub(super) fn text(page: &Page<'_>, at: (i32, i32), text: &str, style: &TextStyle<'_>) -> Drawn {
    page.draw_text(&one_line(text), style, at)
}

/// Estimates an upper bound on a text's width. The viewer chooses the font, so the exact width is unknown.
pub(super) fn width(text: &str, size: i32) -> i32 {
    one_line(text).chars().count() as i32 * size / 2
}

/// Starts a chart's axes and grid in our colours.
pub(super) fn mesh<'a, 'c, 's, X, Y>(
    chart: &'c mut ChartContext<'a, SVGBackend<'s>, Cartesian2d<X, Y>>,
) -> MeshStyle<'a, 'c, X, Y, SVGBackend<'s>>
where
    X: Ranged<ValueType = f64> + ValueFormatter<f64>,
    Y: Ranged<ValueType = f64> + ValueFormatter<f64>,
{
    let mut mesh = chart.configure_mesh();
    mesh.max_light_lines(0)
        .bold_line_style(GRID)
        .axis_style(AXIS)
        .label_style(font(SMALL, PALE_INK))
        .axis_desc_style(font(TEXT, PALE_INK))
        .x_label_formatter(&number)
        .y_label_formatter(&number);
    mesh
}

/// Returns a logarithmic axis that covers the values, with a tick at each power of ten.
pub(super) fn decades(values: impl Iterator<Item = f64> + Clone) -> WithKeyPoints<LogCoord<f64>> {
    let exponents = values.map(|value| value.max(1.).log10());
    let low = exponents.clone().reduce(f64::min).unwrap_or(0.).floor() as i32;
    let high = (exponents.fold(0., f64::max).ceil() as i32).max(low + 1);
    let power = |exponent| 10_f64.powi(exponent);
    let ticks = (low..=high).map(power).collect();
    (power(low)..power(high)).log_scale().with_key_points(ticks)
}

/// Formats a tick's label: `0.25`, `400`, `12.5k` or `3M`.
fn number(value: &f64) -> String {
    let (divisor, suffix) = match value {
        1e6.. => (1e6, "M"),
        1e4.. => (1e3, "k"),
        _ => (1., ""),
    };
    format!("{}{suffix}", (value / divisor * 100.).round() / 100.)
}

/// Draws the legend's entry with this index, to the right of the chart.
pub(super) fn legend(
    page: &Page<'_>,
    index: usize,
    style: LineStyle,
    (name, remark): (&str, &str),
) -> Drawn {
    let x = WIDTH - LEGEND_WIDTH + 30;
    let y = TITLE_HEIGHT + 12 + index as i32 * LEGEND_LINE;
    page.draw(&style.line(vec![(x, y), (x + 26, y)]))?;
    text(
        page,
        (x + 34, y),
        &clipped(name, NAME_CHARACTERS_MAX),
        &font(TEXT, INK),
    )?;
    text(page, (x + 34, y + 14), remark, &font(SMALL, PALE_INK))
}

/// Starts a chart that fills the page, between the title and the legend.
pub(super) fn beside_legend<'p, 's>(
    page: &'p Page<'s>,
) -> ChartBuilder<'p, 'static, SVGBackend<'s>> {
    let mut builder = ChartBuilder::on(page);
    builder
        .margin(MARGIN)
        .margin_top(TITLE_HEIGHT + 8)
        .margin_right(LEGEND_WIDTH)
        .x_label_area_size(AXIS_HEIGHT)
        .y_label_area_size(AXIS_WIDTH);
    builder
}
