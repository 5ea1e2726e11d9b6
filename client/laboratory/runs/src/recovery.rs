//! Measures how long each node of a workload run *paused* (completed no operation) after an injected fault. The input
//! is each node's operation count per time *interval*. A `Trouble` is the period of one fault on one target.

use serde::{Deserialize, Serialize};

use crate::event::Event;
use crate::node::NodeRun;
use crate::timeline::{Gap, gaps};
use crate::trouble::{Member, Trouble};

/// One node's recovery from one fault. Times are accurate to an interval.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// The fault's index in the run's events.
    pub event: usize,
    /// The node's name.
    pub node: String,
    /// Whether the event was aimed at this node.
    pub touched: bool,
    /// The node's longest pause between this fault and the next, in microseconds. The pause may end after the next
    /// fault. It is 0 if every interval had an operation.
    pub pause_us: u64,
    /// The time from the fault to the first operation after the pause, or `None` if the node never resumed.
    pub back_us: Option<u64>,
    /// The time from undoing the fault to the node's next operation, if it was pausing then.
    pub back_after_undone_us: Option<u64>,
}

/// Returns a recovery for each fault and each node. The events must be sorted by time.
pub(crate) fn recoveries(
    events: &[Event],
    troubles: &[Trouble],
    nodes: &[NodeRun],
    interval_us: u64,
    elapsed_us: u64,
) -> Vec<Recovery> {
    let node_gaps: Vec<Vec<Gap>> = nodes
        .iter()
        .map(|node| {
            gaps(
                &node.ops_per_interval,
                interval_us,
                end_us(node, elapsed_us),
            )
        })
        .collect();
    let mut fault_events: Vec<usize> = troubles.iter().map(|one| one.event).collect();
    fault_events.dedup();
    let mut found = Vec::new();
    for (number, &event) in fault_events.iter().enumerate() {
        let next = fault_events.get(number + 1);
        let until_us = next.map_or(u64::MAX, |&next| events[next].at_us);
        for (node, node_gaps) in nodes.iter().zip(&node_gaps) {
            let end_us = end_us(node, elapsed_us);
            let from_us = events[event].at_us;
            let pause = pause(node_gaps, from_us, until_us.max(from_us + 1));
            let back_after = |undone_us: u64| {
                // The interval in which the fault was undone may also contain earlier operations.
                let is_then =
                    |it: &&Gap| it.from_us <= undone_us + interval_us && undone_us < it.to_us;
                let to_us = node_gaps.iter().find(is_then)?.to_us;
                (to_us < end_us).then(|| to_us - undone_us)
            };
            found.push(Recovery {
                back_after_undone_us: undone_us(troubles, event).and_then(back_after),
                ..recovery(event, from_us, node, pause, end_us, troubles)
            });
        }
    }
    found
}

/// Returns when the fault of this event was undone on its last target.
pub(crate) fn undone_us(troubles: &[Trouble], event: usize) -> Option<u64> {
    let own = troubles.iter().filter(|one| one.event == event);
    own.filter_map(|one| one.to_us).max()
}

/// Returns until when to look for pauses. A node that was lost counts as paused until the end of the run.
fn end_us(node: &NodeRun, elapsed_us: u64) -> u64 {
    if node.ended_well() {
        node.to_us().min(elapsed_us)
    } else {
        elapsed_us
    }
}

/// Returns the longest gap that begins before `until_us`, counting only its part after `from_us`.
fn pause(node_gaps: &[Gap], from_us: u64, until_us: u64) -> Option<Gap> {
    let after = node_gaps
        .iter()
        .filter(|one| one.to_us > from_us && one.from_us < until_us);
    let after = after.map(|one| Gap {
        from_us: one.from_us.max(from_us),
        to_us: one.to_us,
    });
    after.max_by_key(|one| (one.to_us - one.from_us, std::cmp::Reverse(one.from_us)))
}

fn recovery(
    event: usize,
    at_us: u64,
    node: &NodeRun,
    pause: Option<Gap>,
    end_us: u64,
    troubles: &[Trouble],
) -> Recovery {
    let member = Member::Node(node.name.clone());
    let own = |one: &&Trouble| one.event == event && one.member == member;
    let to_us = pause.map_or(at_us, |pause| pause.to_us);
    let came_back = pause.is_none() || to_us < end_us;
    Recovery {
        event,
        node: node.name.clone(),
        touched: troubles.iter().any(|one| own(&one)),
        pause_us: pause.map_or(0, |pause| pause.to_us - pause.from_us),
        back_us: came_back.then(|| to_us - at_us),
        back_after_undone_us: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::EventKind;
    use crate::node::LifeRun;
    use crate::trouble::troubles;

    /// Builds a node from a character per interval: a digit is its operation count, anything else means not running.
    fn node(name: &str, ops: &str, lost: bool) -> NodeRun {
        let ops_per_interval: Vec<Option<u32>> =
            ops.chars().map(|each| each.to_digit(10)).collect();
        let to_us = ops_per_interval.len() as u64 * 100;
        NodeRun {
            name: name.into(),
            lives: vec![LifeRun {
                from_us: 0,
                to_us,
                lost: lost.then(|| "gone".into()),
            }],
            ops_per_interval,
            ..NodeRun::default()
        }
    }

    fn of(events: &[Event], nodes: &[NodeRun]) -> Vec<(String, bool, u64, Option<u64>)> {
        let found = recoveries(events, &troubles(events), nodes, 100, 1000);
        found
            .into_iter()
            .map(|one| (one.node, one.touched, one.pause_us, one.back_us))
            .collect()
    }

    #[test]
    fn recovery_time_ends_with_the_nodes_longest_pause() {
        let events = [
            Event::of_node(150, EventKind::Cut, "a", ""),
            Event::of_node(500, EventKind::Heal, "a", ""),
        ];
        let nodes = [
            node("a", "5901-  -33", false),
            node("b", "1111101111", false),
        ];
        assert_eq!(
            of(&events, &nodes),
            [
                ("a".into(), true, 400, Some(650)),
                ("b".into(), false, 100, Some(450)),
            ],
            "the pause is not the first interval without an operation"
        );
        let found = recoveries(&events, &troubles(&events), &nodes, 100, 1000);
        assert_eq!(found[0].back_after_undone_us, Some(300));
    }

    #[test]
    fn node_without_further_operations_has_not_recovered() {
        let events = [Event::of_server(200, EventKind::Kill, 1, "")];
        let nodes = [
            node("a", "1100000000", false),
            node("b", "11        ", true),
            node("c", "1111111111", false),
        ];
        assert_eq!(
            of(&events, &nodes),
            [
                ("a".into(), false, 800, None),
                ("b".into(), false, 800, None),
                ("c".into(), false, 0, Some(0)),
            ]
        );
    }

    #[test]
    fn a_later_pause_is_not_the_time_to_recover() {
        let events = [
            Event::of_node(100, EventKind::Slow, "a", ""),
            Event::of_node(250, EventKind::Heal, "a", ""),
        ];
        for (ops, expected) in [
            ("1111111101", None),
            ("1101100001", Some(50)),
            ("1110011111", Some(250)),
        ] {
            let found = recoveries(
                &events,
                &troubles(&events),
                &[node("a", ops, false)],
                100,
                1000,
            );
            assert_eq!(found[0].back_after_undone_us, expected, "{ops}");
        }
    }

    #[test]
    fn each_event_has_its_own_pauses() {
        let events = [
            Event::of_server(100, EventKind::Restart, 1, ""),
            Event::of_server(500, EventKind::Restart, 2, ""),
        ];
        let nodes = [node("a", "1101100011", false)];
        let pauses: Vec<u64> = of(&events, &nodes).iter().map(|one| one.2).collect();
        assert_eq!(pauses, [100, 300]);
    }
}
