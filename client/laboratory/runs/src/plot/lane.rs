//! Places the labels of a workload run's events, such as injected faults, in a strip (the *lane*) above a time plot,
//! without overlaps.
//!
//! Faults and the steps of a recovery are placed first, and each adds at most one line. So a run with up to
//! [`LINES_MAX`] of them has a label for each, whatever their times. Other notes, such as elections, get the rest.

use std::ops::Range;

use super::page::{SMALL, width};
use crate::event::{Event, EventKind};
use crate::humanize::clipped;

/// The maximum number of lines. Labels that do not fit are only counted.
pub(super) const LINES_MAX: usize = 64;
/// A note adds no line to a lane that has this many.
const LINES_FOR_NOTES: usize = 16;
/// The gap between a label and its event's line, and between labels.
pub(super) const GAP: i32 = 4;
/// The longest label that is readable in a plot.
const CHARACTERS_MAX: usize = 48;

pub(super) struct Label<'e> {
    pub(super) event: &'e Event,
    pub(super) text: String,
    /// The pixels that the label covers. The event is at their start, or at their end if the label would not fit.
    pub(super) span: Range<i32>,
}

/// Returns the lines of labels, from the top. `x_of` gives the pixel of a time, and no label goes past the pixel `end`.
pub(super) fn lines<'e>(
    events: &[&'e Event],
    x_of: impl Fn(u64) -> i32,
    end: i32,
) -> Vec<Vec<Label<'e>>> {
    let is_note = |event: &Event| event.heading().0 == EventKind::Note.name();
    let mut events = events.to_vec();
    events.sort_by_key(|event| is_note(event));
    let mut lines: Vec<Vec<Label<'e>>> = Vec::new();
    for event in events {
        let (x, text) = (x_of(event.at_us), describe(event));
        let extent = width(&text, SMALL) + GAP;
        let start = if x + extent > end { x - extent } else { x };
        let span = start..start + extent;
        let is_apart = |other: &Label<'_>| {
            span.end + GAP <= other.span.start || other.span.end + GAP <= span.start
        };
        let free = lines.iter().position(|line| line.iter().all(is_apart));
        let most = if is_note(event) {
            LINES_FOR_NOTES
        } else {
            LINES_MAX
        };
        let label = Label { event, text, span };
        match free {
            Some(line) => lines[line].push(label),
            None if lines.len() < most => lines.push(vec![label]),
            None => {}
        }
    }
    lines
}

/// Describes an event briefly: `cut node2`, `kill 3 servers`.
fn describe(event: &Event) -> String {
    let whom = clipped(&event.whom(), CHARACTERS_MAX / 2);
    let text = match (event.kind, whom.as_str()) {
        (EventKind::Note, whom) => match event.heading() {
            ("fence", _) => format!("{whom} is fenced"),
            ("replay", _) => format!("replay of {whom}'s journal"),
            ("release", _) => format!("{whom}'s locks are released"),
            ("rejoin", _) => format!("{whom} rejoins"),
            (_, text) if whom.is_empty() => text.to_owned(),
            (_, text) => format!("{whom}: {text}"),
        },
        (EventKind::LostSession, whom) => format!("{whom} lost its session"),
        (EventKind::Gone | EventKind::Back, whom) => format!("{whom} {}", event.kind),
        (kind, "") => kind.name().to_owned(),
        (kind, whom) => format!("{kind} {whom}"),
    };
    clipped(&text, CHARACTERS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn every_fault_has_a_label_and_none_overlap(
            notes in prop::collection::vec(0_u64..1000, 0..100),
            faults in prop::collection::vec(prop_oneof![0_u64..1000, 500_u64..510], 0..=LINES_MAX),
        ) {
            let note = |&at| Event::of_server(at, EventKind::Note, 1, "it has won the election of term 2");
            let fault = |&at| Event::of_node(at, EventKind::Cut, "node1", "");
            let events = Vec::from_iter(notes.iter().map(note).chain(faults.iter().map(fault)));
            let lines = lines(&Vec::from_iter(&events), |us| us as i32, 1000);
            let labelled = lines.iter().flatten().filter(|label| label.event.kind == EventKind::Cut);
            prop_assert_eq!(labelled.count(), faults.len());
            for line in &lines {
                for (index, Label { span, .. }) in line.iter().enumerate() {
                    prop_assert!(span.start >= 0 && span.end <= 1000);
                    for other in &line[..index] {
                        prop_assert!(span.end <= other.span.start || other.span.end <= span.start);
                    }
                }
            }
        }
    }
}
