//! Tests of the text reports of `dlm workload`, on made-up runs.

use dlm_admin::nodes::{Errors, Policy};

use super::*;
use crate::event::{Event, EventKind};
use crate::sample::{self, SECOND};

#[track_caller]
fn assert_fits_width(text: &str) {
    for line in text.lines() {
        assert!(line.chars().count() <= COLUMNS_MAX, "{line}\nin\n{text}");
    }
}

#[test]
fn a_report_has_tables_events_and_a_summary() {
    let text = run(&sample::cut());
    for wanted in [
        "cross under ordered, scenario node-cut\n3 nodes with 2 tasks each, 6 files, I/O of 32 KiB, 50 % reads, seed 1\n",
        "began 2026-12-01 05:30:00 UTC, ran 30.0 of 30 s, 3 servers, version 0.1.0",
        "5.0 s  cut            node2     cut off from all servers",
        "node2 *",
        "1 session ended, which an injected fault explains.",
        "No data errors were reported during or after the run.\nThe results of the checks on node2 before",
        "The run was clean.",
    ] {
        assert!(text.contains(wanted), "{wanted}\nis not in\n{text}");
    }
    assert_fits_width(&text);
}

#[test]
fn a_comparison_has_one_row_per_run_in_each_table() {
    let runs = sample::policies();
    let text = comparison(&runs);
    for policy in Policy::ALL {
        let lines = text.lines().filter(|line| line.starts_with(policy.name()));
        assert_eq!(
            lines.count(),
            3,
            "two tables and a sentence of {policy}\n{text}"
        );
    }
    assert!(
        text.contains("block: deadlocked after 404 operations, in a cycle of 2 waits."),
        "{text}"
    );
    assert_fits_width(&text);
    assert_eq!(
        comparison::names(&[runs[3].clone(), runs[3].clone()]),
        ["ordered 1", "ordered 2"]
    );
    assert_eq!(comparison(&[]), "There are no runs.\n");
}

#[test]
fn a_run_that_deadlocked_is_not_called_clean() {
    let runs = sample::policies();
    let deadlocked = runs.iter().find(|run| run.deadlock.is_some()).unwrap();
    let text = Vec::from_iter(run(deadlocked).split_whitespace()).join(" ");
    assert!(text.contains("The run ended in a deadlock"), "{text}");
    assert!(!text.contains("was clean"), "{text}");
}

#[test]
fn huge_numbers_and_long_names_fit_the_reports_width() {
    let mut seen = sample::seen(Policy::Ordered, 16, 20);
    for (number, node) in seen.nodes.iter_mut().enumerate() {
        node.name = format!("a-node-with-a-long-name-{number}");
        let mut result = node.lives[0].result().unwrap().clone();
        let tally = &mut result.tally;
        (tally.ops, tally.retries, tally.trylock_failed) = (123_456_789, 99_999_999, 99_999_999);
        (tally.lock_cycles, tally.bounced, tally.fallbacks) = (u64::MAX / 16, 1 << 40, 1 << 40);
        (tally.interrupted, tally.lock_messages) = (1 << 40, 123_456_789_000);
        tally.latency_us.record(86_400 * SECOND);
        tally.io_errors = Errors {
            count: 1 << 40,
            first: vec!["an error ".repeat(40)],
        };
        result.stall_us = 86_400 * SECOND;
        result.witness.grants = 1 << 40;
        node.lives[0].ended(result);
    }
    let names: Vec<String> = seen.nodes.iter().map(|node| node.name.clone()).collect();
    seen.events = (0..100)
        .map(|at| Event {
            nodes: names.clone(),
            ..Event::of_all(
                at * SECOND / 10,
                EventKind::StallStore,
                "no read or write of the volume ends until it is released",
            )
        })
        .collect();
    let large = Run::of(seen);
    for text in [run(&large), comparison(&[large])] {
        assert_fits_width(&text);
    }
}

#[test]
fn report_lists_the_findings() {
    let mut seen = sample::seen(Policy::Ordered, 2, 10);
    seen.checked = None;
    seen.nodes[1].lives[0].lost(4 * SECOND, "its process ended with 101");
    let text = run(&Run::of(seen));
    for wanted in [
        "The written data were not verified afterwards.\n",
        "node2 was lost at 4.0 s and did not come back: its process ended with 101.\n",
        "of node2 are missing from the latencies",
        "The run was not clean, for 2 reasons; see above.\n",
    ] {
        assert!(text.contains(wanted), "{wanted}\nis not in\n{text}");
    }
}

#[test]
fn a_node_that_has_read_its_own_writes_does_not_count_as_another() {
    let mut clean = sample::policies().pop().unwrap();
    let caveat = "read back by the node that wrote it";
    assert!(run(&clean).contains("Data verified: no errors during or after the run."));
    assert!(!run(&clean).contains(caveat));
    clean.events.push(Event::of_node(
        SECOND,
        EventKind::Note,
        "node1",
        Event::READ_OWN_WRITES,
    ));
    assert!(run(&clean).contains(caveat));
}
