//! The sections of a workload run's text report that list its events (such as injected faults), how long the nodes took
//! to recover from each fault, and any deadlock.

use glockwork_common::table::Table;

use crate::event::Event;
use crate::humanize::{at, clipped, counted, listed, ms, one_line};
use crate::recovery::Recovery;
use crate::run::Run;

/// The maximum number of events or recoveries that are listed.
const LISTED_MAX: usize = 40;
/// The maximum displayed length of an event's targets and of its text.
const TARGETS_MAX: usize = 28;
const TEXT_MAX: usize = 44;
/// Longer node names are shortened in tables.
const NAME_CHARACTERS_MAX: usize = 16;

/// Lists the events and the nodes' pauses after each fault. Returns an empty string if there are no events.
pub(super) fn events_and_recoveries(run: &Run) -> String {
    list(&run.events, run.events_dropped, "run.json") + &recoveries(run)
}

/// Lists the first events, and refers to `document` for the others.
pub(super) fn list(events: &[Event], dropped: u64, document: &str) -> String {
    if events.is_empty() {
        return String::new();
    }
    let mut text = String::from("\nWhat happened:\n");
    for event in events.iter().take(LISTED_MAX) {
        let (heading, said) = event.heading();
        let (whom, said) = (clipped(&event.whom(), TARGETS_MAX), clipped(said, TEXT_MAX));
        let line = format!("  {:>8}  {heading:13}  {whom:8}  {said}", at(event.at_us));
        text.push_str(&one_line(line.trim_end()));
        text.push('\n');
    }
    let omitted = events.len().saturating_sub(LISTED_MAX) as u64 + dropped;
    if omitted > 0 {
        text += &format!(
            "  and {} that are in {document}\n",
            counted(omitted, "event")
        );
    }
    text
}

/// Formats a table with a row for each fault and each node that was targeted or paused.
fn recoveries(run: &Run) -> String {
    const HEADS: [&str; 5] = [
        "<\nafter",
        "<\nnode",
        ">longest\npause, ms",
        ">resumed after the\nfault began, ms",
        ">resumed after the\nfault ended, ms",
    ];
    let mut table = Table::new(&HEADS);
    let mut rows = 0;
    for part in run.recoveries.chunk_by(|one, next| one.event == next.event) {
        let event = &run.events[part[0].event];
        let after = format!(
            "{} {}, {}",
            event.kind,
            one_line(&clipped(&event.whom(), TARGETS_MAX)),
            at(event.at_us)
        );
        let is_affected = |one: &&Recovery| one.touched || one.pause_us > 0;
        for (number, one) in part.iter().filter(is_affected).enumerate() {
            rows += 1;
            if rows > LISTED_MAX {
                break;
            }
            let us = |us: Option<u64>, none: &str| us.map_or_else(|| none.to_owned(), ms);
            table.row(vec![
                if number == 0 {
                    after.clone()
                } else {
                    String::new()
                },
                format!(
                    "{}{}",
                    shorten_name(&one.node),
                    if one.touched { " *" } else { "" }
                ),
                ms(one.pause_us),
                us(one.back_us, "never"),
                us(one.back_after_undone_us, "-"),
            ]);
        }
    }
    if rows == 0 {
        return String::new();
    }
    let omitted = if rows > LISTED_MAX {
        "\n  and more that are in run.json"
    } else {
        ""
    };
    format!("\n{table}  * this node was the target of the fault{omitted}\n")
}

/// Describes the deadlock's cycle, if there was one.
pub(super) fn deadlock(run: &Run) -> String {
    let Some(found) = &run.deadlock else {
        return String::new();
    };
    let mut text = format!(
        "\nThe nodes were deadlocked at {}. The cycle:\n",
        at(found.at_us)
    );
    for edge in &found.edges {
        text += &format!("  {}\n", one_line(edge));
    }
    text
}

/// Lists the nodes that match `which`, for use in a sentence.
pub(super) fn names(run: &Run, which: impl Fn(&crate::NodeRun) -> bool) -> String {
    let nodes = run.nodes.iter().filter(|node| which(node));
    let names: Vec<String> = nodes.map(|node| node.name.clone()).collect();
    listed(&names)
}

/// Shortens a long name in the middle, because names differ at their end as often as at their start.
pub(super) fn shorten_name(name: &str) -> String {
    let name = one_line(name);
    let characters = name.chars().count();
    if characters <= NAME_CHARACTERS_MAX {
        return name;
    }
    let half = NAME_CHARACTERS_MAX / 2;
    let head: String = name.chars().take(half).collect();
    let tail: String = name.chars().skip(characters - half + 1).collect();
    format!("{head}…{tail}")
}
