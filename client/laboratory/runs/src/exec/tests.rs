//! Tests of the evaluation of `dlm workload --exec`, which runs the user's program on every node under injected faults.
//! The runs are made up. An *attempt* is one start of the program on one node.

use super::*;
use crate::sample::SECOND;
use crate::{EventKind, Settings, directory, report};

/// The start and end in seconds, the exit status, and whether the session was lost.
type Row = (u64, u64, Option<u8>, bool);

/// Evaluates the attempts of node `a`. Node `target` is cut off from 5 s to 15 s.
fn evaluated(target: &str, rows: &[Row]) -> ExecRun {
    let mut config = Config::new(&Settings::default(), vec!["a".into()], 3, "", 0).unwrap();
    config.bounds.recovery_us_max = Some(5 * SECOND);
    let events = [(5, EventKind::Cut), (15, EventKind::Heal)]
        .map(|(seconds, kind)| Event::of_node(seconds * SECOND, kind, target, ""));
    let attempts = rows
        .iter()
        .map(|&(from, to, status, session_lost)| Attempt {
            node: "a".into(),
            from_us: from * SECOND,
            to_us: to * SECOND,
            status,
            session_lost,
            output: (0..30).map(|line| format!("line {line}\n")).collect(),
            ..Attempt::default()
        });
    ExecRun::of("mine", &config, events.into(), attempts.collect())
}

#[test]
fn a_program_may_fail_only_if_a_fault_ended_its_nodes_session() {
    let (lost, again) = ((0, 9, None, true), (17, 30, Some(0), false));
    assert!(evaluated("a", &[lost, again]).clean);
    assert!(evaluated("b", &[(0, 30, Some(0), false)]).clean);
    for (target, rows, finding) in [
        ("b", &[lost, again][..], "no injected fault explains"),
        (
            "a",
            &[(0, 4, Some(1), true), again],
            "no injected fault explains",
        ),
        ("a", &[(0, 9, Some(3), false)], "exited with 3"),
        ("a", &[lost, (17, 18, Some(1), false)], "exited with 1"),
        ("a", &[lost], "did not start there again"),
        ("a", &[lost, (21, 30, Some(0), false)], "the limit is"),
        ("a", &[(0, 1, Some(0), false)], "before the cut"),
    ] {
        let run = evaluated(target, rows);
        assert!(
            !run.clean && run.findings[0].contains(finding),
            "{finding}: {:?}",
            run.findings
        );
    }
}

#[test]
fn a_saved_run_has_the_output_that_the_report_leaves_out() {
    let run = evaluated("b", &[(0, 30, Some(0), false)]);
    let parent = tempfile::tempdir().unwrap();
    let path = directory::save_exec(parent.path(), &run, None).unwrap();
    let short = report::exec(&run);
    assert!(
        short.contains("line 29") && !short.contains("line 0"),
        "{short}"
    );
    assert!(
        std::fs::read_to_string(path.join("report.txt"))
            .unwrap()
            .contains("line 0")
    );
    assert_eq!(directory::load_exec(&path).unwrap(), Some(run));
    assert_eq!(directory::load_exec(parent.path()).unwrap(), None);
}

#[test]
fn nodes_have_a_share_only_if_all_have_reported_their_counts() {
    let mut run = evaluated("c", &[(0, 30, Some(0), false); 2]);
    run.attempts[1].node = "b".into();
    for (at, share) in [(0, "-"), (1, "0.50")] {
        let ios = 10 << at;
        run.attempts[at].output = format!(
            "fs-node: a write is buffered, so the policy does not apply; preallocate the file\n\
             fs-node: routes: {ios} direct, 0 bounced, 0 fallback, 7 buffered\n\
             fs-node: ordered: {ios} direct I/Os, 0 retries, 0 lock cycles (at most 0 in one), 0 fallbacks"
        );
        let table = report::exec_comparison(std::slice::from_ref(&run));
        let row = table.lines().nth(2).unwrap();
        assert_eq!(row.split_whitespace().nth(4), Some(share), "{table}");
        assert!(table.contains("preallocate"), "{table}");
    }
}
