//! Colours and sizes in the plots of workload runs. The colours follow Okabe and Ito's palette for colour-blind
//! readers, without its yellow, which is invisible on white.

use glockwork_proto::node::Policy;
use plotters::style::RGBColor;

use crate::event::EventKind;

/// The background. It keeps a picture legible on a dark page.
pub(super) const PAPER: RGBColor = RGBColor(255, 255, 255);
/// Primary text.
pub(super) const INK: RGBColor = RGBColor(34, 34, 34);
/// Secondary text.
pub(super) const PALE_INK: RGBColor = RGBColor(102, 102, 102);
/// Grid lines.
pub(super) const GRID: RGBColor = RGBColor(224, 224, 224);
/// Axes.
pub(super) const AXIS: RGBColor = RGBColor(150, 150, 150);
/// Areas without data.
pub(super) const NO_DATA: RGBColor = RGBColor(238, 238, 238);

const BLUE: RGBColor = RGBColor(0, 114, 178);
const VERMILION: RGBColor = RGBColor(213, 94, 0);
const GREEN: RGBColor = RGBColor(0, 135, 100);
const PURPLE: RGBColor = RGBColor(180, 90, 140);
const ORANGE: RGBColor = RGBColor(215, 145, 0);
const SKY: RGBColor = RGBColor(60, 160, 215);

/// Injected faults.
pub(super) const FAULT: RGBColor = VERMILION;

/// The colours of the series, in order. After the fifth they repeat with dashed lines.
pub(super) const SERIES: [RGBColor; 5] = [BLUE, GREEN, ORANGE, PURPLE, SKY];

/// The line style of a series.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct LineStyle {
    pub(super) color: RGBColor,
    /// The lengths of dashes and gaps, or `None` for a solid line.
    pub(super) dash: Option<(f64, f64)>,
}

impl LineStyle {
    /// Returns the style of the series with this index.
    pub(super) const fn of(number: usize) -> Self {
        const DASHES: [Option<(f64, f64)>; 4] =
            [None, Some((7., 4.)), Some((2., 3.)), Some((14., 4.))];
        Self {
            color: SERIES[number % SERIES.len()],
            dash: DASHES[(number / SERIES.len()) % DASHES.len()],
        }
    }

    /// Returns a locking policy's style, which is the same in all pictures.
    pub(super) const fn of_policy(policy: Policy) -> Self {
        let color = match policy {
            Policy::Block => INK,
            Policy::Nofault => ORANGE,
            Policy::TryCycle => PURPLE,
            Policy::Ordered => BLUE,
        };
        Self { color, dash: None }
    }
}

/// Returns the colour of an event's label: vermilion for a fault, green for a fault's end, and black otherwise.
pub(super) const fn of_event(kind: EventKind) -> RGBColor {
    if kind.hurts() && !matches!(kind, EventKind::Restart) {
        VERMILION
    } else if kind.is_done() || matches!(kind, EventKind::Back) {
        GREEN
    } else {
        INK
    }
}

/// Heights of text, in pixels.
pub(super) const TITLE: f64 = 16.;
pub(super) const TEXT: f64 = 12.;
pub(super) const SMALL: f64 = 10.5;

/// Estimates an upper bound on a text's width in pixels, at the font height `size`.
pub(super) fn width(text: &str, size: f64) -> f64 {
    text.chars().count() as f64 * size * 0.62
}
