//! Tests the evaluation of workload runs, using synthetic observations instead of a cluster.
//!
//! Most tests start from a clean run, add errors or injected faults, and check the findings (the rules that the run
//! violated). An error that an injected fault explains is *excused*, and must not become a finding. A [`Life`] is one
//! uninterrupted period in which a node ran the workload, so a node that restarts has several.

use dlm_admin::nodes::Policy;
use dlm_admin::nodes::{Tally, WorkloadResult};

use super::*;
use crate::config::Config;
use crate::event::Event;
use crate::observations::{Deadlock, Life, NodeSeen, Observations};
use crate::sample::{SECOND, report_ops};
use crate::settings::Settings;
use EventKind::{Cut, Heal, Kill, LostSession, Pause, Restart, Resume, Slow, StallStore};

fn errors(count: u64) -> Errors {
    let mut errors = Errors::default();
    (0..count).for_each(|number| errors.note(|| format!("error {number}")));
    errors
}

/// Builds a clean run of 40 s on node1 and node2, with three servers.
fn seen() -> Observations {
    let names = vec!["node1".to_owned(), "node2".to_owned()];
    let settings = Settings {
        seconds: Some(40),
        ..Settings::default()
    };
    let config = Config::new(&settings, names.clone(), 3, "1", 0).unwrap();
    let node = |name| NodeSeen {
        name,
        lives: vec![working(0, 40)],
    };
    Observations {
        elapsed_us: 40 * SECOND,
        nodes: names.into_iter().map(node).collect(),
        checked: Some(Errors::default()),
        ..Observations::new(config)
    }
}

/// Builds a life with a reported result and one operation per interval.
fn working(from_s: u64, to_s: u64) -> Life {
    let mut life = Life::new(from_s * SECOND);
    let intervals = (to_s - from_s) as usize * 10;
    report_ops(&mut life, 0, vec![1; intervals]);
    life.ended(WorkloadResult {
        tally: Tally {
            ops: intervals as u64,
            elapsed_us: (to_s - from_s) * SECOND,
            ..Tally::default()
        },
        ..WorkloadResult::default()
    });
    life
}

fn lost(from_s: u64, at_s: u64) -> Life {
    let mut life = working(from_s, at_s);
    life.lost(at_s * SECOND, "its process ended");
    life
}

/// Kills all servers, then restarts server 1 at 6 s and server 2 at `restart_s`, but not before 11 s.
fn all_servers_but_one_back(restart_s: u64) -> Vec<Event> {
    let mut all = Event::of_all(5 * SECOND, Kill, "");
    all.servers = vec![1, 2, 3];
    vec![
        all,
        server(6, Restart, 1),
        server(restart_s.max(11), Restart, 2),
    ]
}

/// Changes node1's reported result.
fn of_node1(seen: &mut Observations, change: impl FnOnce(&mut WorkloadResult)) {
    let life = &mut seen.nodes[0].lives[0];
    let mut result = life.result().unwrap().clone();
    change(&mut result);
    life.ended(result);
}

fn node(at_s: u64, kind: EventKind, node: &str) -> Event {
    Event::of_node(at_s * SECOND, kind, node, "")
}

fn server(at_s: u64, kind: EventKind, number: u64) -> Event {
    Event::of_server(at_s * SECOND, kind, number, "")
}

fn verdict(change: impl FnOnce(&mut Observations)) -> Verdict {
    let mut seen = seen();
    change(&mut seen);
    let run = Run::of(seen);
    assert_eq!(
        Verdict::of(&run),
        run.verdict,
        "judging again gives the same verdict"
    );
    assert_eq!(run.verdict.exit_code() == 0, run.verdict.faults.is_empty());
    run.verdict
}

fn kinds(verdict: &Verdict) -> Vec<FindingKind> {
    verdict.faults.iter().map(|fault| fault.kind).collect()
}

#[test]
fn each_rule_detects_its_violation() {
    type Change = fn(&mut Observations);
    let table: [(Change, &[FindingKind]); 8] = [
        (|_| {}, &[]),
        (|seen| seen.checked = None, &[FindingKind::NotChecked]),
        (
            |seen| seen.checked = Some(errors(1)),
            &[FindingKind::DataErrors],
        ),
        (
            |seen| of_node1(seen, |result| result.tally.data_errors = errors(7)),
            &[FindingKind::DataErrors],
        ),
        (
            |seen| of_node1(seen, |result| result.witness.violations = errors(1)),
            &[FindingKind::Exclusion],
        ),
        (
            |seen| of_node1(seen, |result| result.tally.io_errors = errors(2)),
            &[FindingKind::IoErrors],
        ),
        (
            |seen| seen.nodes[1].lives.clear(),
            &[FindingKind::NeverBack],
        ),
        (
            |seen| seen.nodes[1].lives = vec![lost(0, 20)],
            &[FindingKind::NeverBack],
        ),
    ];
    for (number, (change, expected)) in table.into_iter().enumerate() {
        let verdict = verdict(change);
        assert_eq!(kinds(&verdict), expected, "row {number}");
    }
    let said = verdict(|seen| of_node1(seen, |result| result.tally.data_errors = errors(7)));
    assert_eq!(
        said.faults[0].text,
        "node1: 7 pages had wrong contents; first error: error 0"
    );
    assert_eq!(said.faults[0].node.as_deref(), Some("node1"));
}

#[test]
fn io_errors_of_a_node_with_an_injected_fault_are_counted_and_excused() {
    for kind in [Cut, Kill, Pause, Slow, StallStore] {
        let verdict = verdict(|seen| {
            of_node1(seen, |result| result.tally.io_errors = errors(9));
            seen.events = vec![node(5, kind, "node1"), node(9, Heal, "node1")];
        });
        assert_eq!(
            (kinds(&verdict), verdict.io_errors_excused),
            (vec![], 9),
            "{kind}"
        );
    }
    let other = verdict(|seen| {
        of_node1(seen, |result| result.tally.io_errors = errors(9));
        seen.events = vec![node(5, Cut, "node2"), server(5, Kill, 1)];
    });
    assert_eq!(kinds(&other), [FindingKind::IoErrors]);
    let data = verdict(|seen| {
        of_node1(seen, |result| result.tally.data_errors = errors(1));
        seen.events = vec![node(5, Cut, "node1")];
    });
    assert_eq!(
        kinds(&data),
        [FindingKind::DataErrors],
        "nothing excuses wrong data"
    );
}

#[test]
fn session_loss_is_excused_only_by_a_fault_that_explains_it() {
    // Columns: the events, when node2 lost its session, and whether that is a finding.
    let table: [(Vec<Event>, u64, bool); 16] = [
        (vec![], 20, true),
        (vec![node(5, Cut, "node2")], 10, false),
        (vec![node(5, Cut, "node2")], 4, true),
        (vec![node(5, Cut, "node1")], 10, true),
        (vec![node(5, Slow, "node2")], 10, true),
        (
            vec![node(5, Pause, "node2"), node(13, Resume, "node2")],
            14,
            false,
        ),
        (
            vec![node(5, Cut, "node2"), node(6, Heal, "node2")],
            16,
            false,
        ),
        (
            vec![node(5, Cut, "node2"), node(6, Heal, "node2")],
            17,
            true,
        ),
        (vec![server(5, Kill, 1)], 10, true),
        (vec![server(5, Kill, 1), server(8, Cut, 2)], 12, false),
        (vec![server(5, Kill, 1), server(8, Cut, 2)], 7, true),
        (
            vec![server(5, Kill, 1), server(7, Restart, 1), server(8, Cut, 2)],
            12,
            true,
        ),
        (
            vec![
                server(5, Restart, 1),
                server(7, Restart, 2),
                server(9, Restart, 3),
            ],
            12,
            true,
        ),
        (vec![server(5, Kill, 1), server(6, Cut, 1)], 12, true),
        (all_servers_but_one_back(6), 20, false),
        (all_servers_but_one_back(36), 35, false),
    ];
    for (number, (events, lost_s, is_finding)) in table.into_iter().enumerate() {
        let verdict = verdict(|seen| {
            seen.events = events;
            seen.events.push(node(lost_s, LostSession, "node2"));
            seen.nodes[1].lives = vec![lost(0, lost_s), working(lost_s + 1, 40)];
        });
        let expected: &[FindingKind] = if is_finding {
            &[FindingKind::LocksLost]
        } else {
            &[]
        };
        assert_eq!(kinds(&verdict), expected, "row {number}");
        assert_eq!(
            verdict.sessions_excused,
            u64::from(!is_finding),
            "row {number}"
        );
    }
}

#[test]
fn a_session_loss_that_is_observed_late_is_dated_from_the_nodes_last_report() {
    let seen_late = |heard_s: u64| {
        verdict(move |seen| {
            seen.events = vec![
                node(5, Kill, "node2"),
                node(8, Restart, "node2"),
                node(30, LostSession, "node2"),
            ];
            seen.nodes[1].lives = vec![lost(0, heard_s), working(31, 40)];
        })
    };
    assert!(seen_late(5).clean);
    assert_eq!(kinds(&seen_late(19)), [FindingKind::LocksLost]);
}

#[test]
fn the_verdict_uses_events_beyond_the_limit_of_a_saved_run() {
    let verdict = verdict(|seen| {
        seen.events = vec![node(1, Heal, "node1"); crate::limits::EVENTS_MAX];
        seen.events.push(node(5, Kill, "node2"));
        seen.events.push(node(8, Restart, "node2"));
        seen.nodes[1].lives = vec![lost(0, 5), working(9, 40)];
    });
    assert!(verdict.clean, "{verdict:?}");
}

#[test]
fn io_errors_are_excused_if_the_servers_had_no_majority() {
    let verdict = verdict(|seen| {
        of_node1(seen, |result| result.tally.io_errors = errors(3));
        let mut all = Event::of_all(5 * SECOND, Kill, "");
        all.servers = vec![1, 2, 3];
        seen.events = vec![all, node(10, LostSession, "node1")];
    });
    assert_eq!((kinds(&verdict), verdict.io_errors_excused), (vec![], 3));
}

#[test]
fn missing_node_is_a_finding_only_if_no_fault_keeps_it_away() {
    for (events, is_finding) in [
        (vec![node(5, Kill, "node2")], false),
        (
            vec![node(5, Kill, "node2"), node(9, Restart, "node2")],
            true,
        ),
        (vec![node(5, Cut, "node2")], false),
        (vec![node(5, Slow, "node2")], true),
        (vec![server(5, Kill, 1)], true),
    ] {
        let shown = format!("{events:?}");
        let verdict = verdict(|seen| {
            seen.nodes[1].lives = vec![lost(0, 5)];
            seen.events = events;
        });
        assert_eq!(!verdict.clean, is_finding, "{shown}");
    }
}

#[test]
fn a_stall_or_recovery_beyond_its_time_limit_is_a_finding() {
    let stalled = |bound_us, events: Vec<Event>| {
        verdict(move |seen| {
            of_node1(seen, |result| {
                (result.stall_us, result.stall_at_us) = (3 * SECOND, SECOND)
            });
            seen.config.bounds.stall_us_max = bound_us;
            seen.events = events;
        })
    };
    assert!(stalled(None, vec![]).clean);
    assert!(stalled(Some(3 * SECOND), vec![]).clean);
    assert!(stalled(Some(SECOND), vec![node(1, Pause, "node1")]).clean);
    let verdict_of = stalled(Some(SECOND), vec![server(1, Kill, 1)]);
    assert_eq!(kinds(&verdict_of), [FindingKind::Stalled]);
    assert_eq!(
        verdict_of.faults[0].text,
        "node1: no operation completed for 3.00 s, starting at 1.0 s, although the node had no injected fault; \
         the limit is 1.00 s."
    );
    let late = |bound_us| {
        verdict(move |seen| {
            seen.nodes[1].lives = vec![lost(0, 6), working(20, 40)];
            seen.config.bounds.recovery_us_max = Some(bound_us);
            seen.events = vec![node(5, Cut, "node2"), node(13, Heal, "node2")];
        })
    };
    assert!(late(7 * SECOND).clean);
    assert_eq!(kinds(&late(6 * SECOND)), [FindingKind::SlowRecovery]);
}

#[test]
fn whether_a_deadlock_is_a_finding_depends_on_the_policy_and_the_expectation() {
    let ended = |policy: Policy, expect: Expect, found: bool| {
        verdict(move |seen| {
            seen.config.policy = policy;
            seen.config.expect = expect;
            seen.config.bounds.stall_us_max = Some(1);
            of_node1(seen, |result| result.stall_us = if found { 9 } else { 0 });
            seen.deadlock = found.then(|| Deadlock {
                at_us: SECOND,
                edges: vec!["a waits for b".into(), "b waits for a".into()],
            });
        })
    };
    for policy in Policy::ALL {
        let promises_no_deadlock = policy != Policy::Block;
        assert_eq!(
            ended(policy, Expect::Clean, true).clean,
            !promises_no_deadlock,
            "{policy}"
        );
        assert!(ended(policy, Expect::Clean, false).clean);
    }
    assert!(ended(Policy::Block, Expect::Deadlock, true).clean);
    let none = ended(Policy::Block, Expect::Deadlock, false);
    assert_eq!(kinds(&none), [FindingKind::NoDeadlock]);
}
