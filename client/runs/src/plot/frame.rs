//! The parts that all plots of workload runs share: title, workload description, axes and labels. Sizes are in pixels.

use super::axis::Axis;
use super::canvas::{Canvas, Text};
use super::style::{AXIS, GRID, INK, PALE_INK, SMALL, TITLE, width};
use crate::config::Config;
use crate::humanize::workload;
use crate::run::Run;

/// The width of every picture.
pub(super) const WIDTH: f64 = 960.;
/// The margin on all sides.
pub(super) const MARGIN: f64 = 18.;
/// The height of the title area.
pub(super) const TITLE_HEIGHT: f64 = 64.;

/// Draws the title and the subtitle.
pub(super) fn draw_title(canvas: &mut Canvas, title: &str, subtitle: &str) {
    let title = Text::new(title, INK).size(TITLE).bold();
    canvas.text((MARGIN, 24.), title);
    canvas.text((MARGIN, 45.), Text::new(subtitle, PALE_INK));
}

/// Describes the workload that the runs of a comparison share.
pub(super) fn describe_runs(runs: &[Run]) -> String {
    let first = runs.first();
    first.map_or_else(String::new, |run| describe_workload(&run.config))
}

fn describe_workload(config: &Config) -> String {
    format!("{}: {}", config.group, workload(config))
}

/// Describes the workload with its locking policy.
pub(super) fn describe_run(run: &Run) -> String {
    format!("{}, {}", run.policy_name(), describe_workload(&run.config))
}

/// Draws a horizontal axis at height `y`, with ticks and a title below it.
pub(super) fn x_axis(
    canvas: &mut Canvas,
    axis: &Axis,
    (start, end): (f64, f64),
    y: f64,
    marks: &[(f64, String)],
    title: &str,
) {
    canvas.line((start, y), (end, y), AXIS, 1.);
    for (value, text) in marks {
        let x = axis.at(*value);
        canvas.line((x, y), (x, y + 4.), AXIS, 1.);
        let text = Text::new(text, PALE_INK).size(SMALL).centered();
        canvas.text((x, y + 14.), text);
    }
    let middle = (start + end) / 2.;
    canvas.text((middle, y + 33.), Text::new(title, PALE_INK).centered());
}

/// Draws a horizontal grid line with a label on its left.
pub(super) fn grid_line(canvas: &mut Canvas, (start, end): (f64, f64), y: f64, text: &str) {
    canvas.line((start, y), (end, y), GRID, 1.);
    let text = Text::new(text, PALE_INK).size(SMALL).right();
    canvas.text((start - 6., y), text);
}

/// Returns the width of the widest text.
pub(super) fn widest<'t>(texts: impl IntoIterator<Item = &'t str>, size: f64) -> f64 {
    let widths = texts.into_iter().map(|text| width(text, size));
    widths.fold(0., f64::max)
}

/// Truncates `text` with an ellipsis to fit the width `most`.
pub(super) fn ellipsize(text: &str, size: f64, most: f64) -> String {
    if width(text, size) <= most {
        return text.to_owned();
    }
    let mut kept: String = text.to_owned();
    while !kept.is_empty() && width(&kept, size) + width("…", size) > most {
        kept.pop();
    }
    kept + "…"
}

/// Formats a tick label without trailing decimal zeros.
pub(super) fn number(value: f64) -> String {
    if value >= 1e6 {
        format!("{}M", trimmed(value / 1e6))
    } else if value >= 1e4 {
        format!("{}k", trimmed(value / 1e3))
    } else {
        trimmed(value)
    }
}

fn trimmed(value: f64) -> String {
    let text = format!("{value:.2}");
    let text = text.trim_end_matches('0');
    text.trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_names_are_short() {
        for (value, text) in [
            (0., "0"),
            (0.25, "0.25"),
            (400., "400"),
            (12_500., "12.5k"),
            (3e6, "3M"),
        ] {
            assert_eq!(number(value), text);
        }
        assert_eq!(ellipsize("node1", 10., 100.), "node1");
        assert!(ellipsize("a-very-long-name-of-a-node", 10., 60.).ends_with('…'));
    }
}
