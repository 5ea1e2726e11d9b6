//! Derives from a workload run's events the periods in which injected faults were active on each node and server. One
//! such period is a *trouble*.

use std::fmt;

use crate::event::{Event, EventKind};

/// A process of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Member {
    /// A filesystem node, by its name.
    Node(String),
    /// A lock server, by its number.
    Server(u64),
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(name) => f.pad(name),
            Self::Server(number) => f.pad(&format!("server {number}")),
        }
    }
}

/// A fault on one member, from its injection until it was undone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    /// The index of the event that injected it.
    pub event: usize,
    pub kind: EventKind,
    pub member: Member,
    /// The start, in microseconds from the run's start.
    pub from_us: u64,
    /// The end, or `None` if the fault was never undone.
    pub to_us: Option<u64>,
}

/// Derives the faults from events that are sorted by time. An event that undoes a fault applies to its targets, or to
/// all members if it has none.
#[must_use]
pub fn troubles(events: &[Event]) -> Vec<Trouble> {
    let mut troubles: Vec<Trouble> = Vec::new();
    for (number, event) in events.iter().enumerate() {
        let undone = undo(&mut troubles, event);
        if !event.kind.hurts() {
            continue;
        }
        for member in members(event) {
            if undone.contains(&member) {
                continue;
            }
            // A restart has no duration.
            let over = event.kind == EventKind::Restart;
            troubles.push(Trouble {
                event: number,
                kind: event.kind,
                member,
                from_us: event.at_us,
                to_us: over.then_some(event.at_us),
            });
        }
    }
    troubles
}

/// Ends the faults that the event undoes, and returns their members.
fn undo(troubles: &mut [Trouble], event: &Event) -> Vec<Member> {
    let about: Vec<Member> = members(event).collect();
    let mut undone = Vec::new();
    for trouble in troubles {
        let meant = about.is_empty() || about.contains(&trouble.member);
        if meant && trouble.to_us.is_none() && event.kind.undoes().contains(&trouble.kind) {
            trouble.to_us = Some(event.at_us);
            undone.push(trouble.member.clone());
        }
    }
    undone
}

pub(crate) fn members(event: &Event) -> impl Iterator<Item = Member> {
    let nodes = event.nodes.iter().cloned().map(Member::Node);
    nodes.chain(event.servers.iter().copied().map(Member::Server))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_ends_when_it_is_undone() {
        let events = [
            Event::of_node(1, EventKind::Cut, "a", ""),
            Event::of_server(2, EventKind::Kill, 1, ""),
            Event::of_node(3, EventKind::StallStore, "b", ""),
            Event::of_node(4, EventKind::Heal, "b", ""),
            Event::of_all(5, EventKind::Heal, ""),
            Event::of_server(6, EventKind::Restart, 1, ""),
            Event::of_server(7, EventKind::Restart, 1, ""),
            Event::of_node(8, EventKind::LostSession, "a", ""),
        ];
        let found: Vec<(usize, u64, Option<u64>)> = troubles(&events)
            .iter()
            .map(|one| (one.event, one.from_us, one.to_us))
            .collect();
        assert_eq!(
            found,
            [
                (0, 1, Some(5)),
                (1, 2, Some(6)),
                (2, 3, None),
                (6, 7, Some(7))
            ],
            "a heal does not end a storage stall; the first restart ends a kill, the second is a fault itself"
        );
    }
}
