//! The colours and lines in the plots of workload runs. The colours follow Okabe and Ito's palette for colour-blind
//! readers, without its yellow, which is invisible on white.

use dlm_admin::nodes::Policy;
use plotters::element::DashedPathElement;
use plotters::style::{Color, RGBColor};

use crate::event::EventKind;

/// Primary text.
pub(super) const INK: RGBColor = RGBColor(34, 34, 34);
/// Secondary text.
pub(super) const PALE_INK: RGBColor = RGBColor(102, 102, 102);
pub(super) const GRID: RGBColor = RGBColor(224, 224, 224);
pub(super) const AXIS: RGBColor = RGBColor(150, 150, 150);
/// Areas without data.
pub(super) const NO_DATA: RGBColor = RGBColor(238, 238, 238);
/// Injected faults.
pub(super) const FAULT: RGBColor = RGBColor(213, 94, 0);

const BLUE: RGBColor = RGBColor(0, 114, 178);
const GREEN: RGBColor = RGBColor(0, 135, 100);
const PURPLE: RGBColor = RGBColor(180, 90, 140);
const ORANGE: RGBColor = RGBColor(215, 145, 0);
const SKY: RGBColor = RGBColor(60, 160, 215);

/// A dash that is longer than any line.
const SOLID: (i32, i32) = (i32::MAX, 0);

/// The line style of a series.
#[derive(Clone, Copy, Debug)]
pub(super) struct LineStyle {
    pub(super) color: RGBColor,
    /// The lengths of dashes and gaps.
    dash: (i32, i32),
}

impl LineStyle {
    /// The sum of other series.
    pub(super) const TOTAL: Self = Self {
        color: INK,
        dash: (2, 3),
    };

    /// Returns the style of the series with this index. After the fifth, the colours repeat with dashed lines.
    pub(super) const fn of(number: usize) -> Self {
        const COLORS: [RGBColor; 5] = [BLUE, GREEN, ORANGE, PURPLE, SKY];
        const DASHES: [(i32, i32); 4] = [SOLID, (7, 4), (2, 3), (14, 4)];
        Self {
            color: COLORS[number % COLORS.len()],
            dash: DASHES[(number / COLORS.len()) % DASHES.len()],
        }
    }

    /// Returns a locking policy's style, which is the same in all pictures.
    pub(super) const fn of_policy(policy: Policy) -> Self {
        const COLORS: [RGBColor; Policy::ALL.len()] = [INK, ORANGE, PURPLE, BLUE, GREEN];
        Self {
            color: COLORS[policy as usize],
            dash: SOLID,
        }
    }

    pub(super) fn line<P: Clone>(
        self,
        points: Vec<P>,
    ) -> DashedPathElement<std::vec::IntoIter<P>, i32> {
        let (dash, gap) = self.dash;
        DashedPathElement::new(points, dash, gap, self.color.stroke_width(2))
    }
}

/// Returns the colour of an event's label: vermilion for a fault, green for a fault's end, and black otherwise.
pub(super) const fn of_event(kind: EventKind) -> RGBColor {
    if kind.hurts() && !matches!(kind, EventKind::Restart) {
        FAULT
    } else if kind.is_done() || matches!(kind, EventKind::Back) {
        GREEN
    } else {
        INK
    }
}
