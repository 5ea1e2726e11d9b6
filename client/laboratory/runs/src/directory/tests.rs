//! Tests of saving and loading the directories that hold the results of workload runs, including invalid directories.

use std::fs;

use dlm_admin::nodes::{Errors, Policy, Tally, WorkloadResult};
use proptest::prelude::*;

use super::*;
use crate::event::{Event, EventKind};
use crate::exec::Attempt;
use crate::observations::{Deadlock, Life, NodeSeen};
use crate::sample::{self, SECOND, report_ops};

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let mut names: Vec<String> = entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[test]
fn saved_run_loads_and_its_config_is_a_scenario() {
    let dir = tempfile::tempdir().unwrap();
    let runs = dir.path().join("a/runs");
    let written = "# as it was written\n[[at]]\ntime = \"5s\"\ndo = \"cut\"\ntarget = \"node2\"\nfor = \"8s\"\n";
    let scenario = Scenario::parse("node-cut.toml", written).unwrap();
    let run = sample::cut();
    let path = save(&runs, &run, Some(&scenario)).unwrap();
    assert_eq!(path, runs.join("20261201-053000-ordered-cross-seed1"));
    let all = [
        "config.toml",
        "costs.svg",
        "latency.svg",
        "ops.svg",
        "report.txt",
        "run.json",
        "scenario.toml",
    ];
    assert_eq!(names(&path), all);
    for given in [path.clone(), path.join("run.json")] {
        assert_eq!(load(&given).unwrap(), std::slice::from_ref(&run));
    }
    assert_eq!(
        fs::read_to_string(path.join("scenario.toml")).unwrap(),
        written
    );
    let again = Scenario::read(&path.join("config.toml")).unwrap();
    assert_eq!(again.settings, run.config.settings());
    assert_eq!(again.actions.len(), 2);
    let second = save(&runs, &run, None).unwrap();
    assert_eq!(second, runs.join("20261201-053000-ordered-cross-seed1-2"));
    assert!(!second.join("scenario.toml").exists());
    assert_eq!(names(&runs).len(), 2, "nothing unfinished is left");
}

#[test]
fn comparison_has_a_subdirectory_for_each_run() {
    let dir = tempfile::tempdir().unwrap();
    let mut runs = sample::policies();
    runs.push(runs[3].clone());
    let path = save_comparison(dir.path(), &runs, None).unwrap();
    assert_eq!(path, dir.path().join("20261201-053000-compare-cross-seed1"));
    let all = [
        "block",
        "compare.json",
        "costs.svg",
        "escalate",
        "latency.svg",
        "nofault",
        "ops.svg",
        "ordered",
        "ordered-2",
        "report.txt",
        "try-cycle",
    ];
    assert_eq!(names(&path), all);
    assert_eq!(load(&path).unwrap(), runs);
    assert_eq!(load(&path.join("nofault")).unwrap(), [runs[1].clone()]);
    assert!(matches!(
        save_comparison(dir.path(), &[], None),
        Err(DirectoryError::Nothing)
    ));
}

#[test]
fn load_errors_name_the_file_and_the_cause() {
    let dir = tempfile::tempdir().unwrap();
    let said = |path: &Path| load(path).unwrap_err().to_string();
    let missing = dir.path().join("missing");
    assert!(said(&missing).starts_with(&format!("cannot read {}: ", missing.display())));
    assert!(said(dir.path()).contains("has neither run.json nor compare.json: give a directory"));
    let document = dir.path().join("run.json");
    for (text, wanted) in [
        ("", "is not a saved run: EOF"),
        ("{}", "missing field `format`"),
        ("{\"format\":1}", "missing field `verdict`"),
        (
            "{\"format\":2}",
            "has format 2, and this program reads formats up to 1: use a newer version",
        ),
    ] {
        fs::write(&document, text).unwrap();
        let said = said(dir.path());
        assert!(
            said.contains("run.json") && said.contains(wanted),
            "{text}: {said}"
        );
    }
    File::create(&document).unwrap().set_len(1 << 40).unwrap();
    assert!(said(dir.path()).contains("has 1099511627776 bytes"));
    fs::remove_file(&document).unwrap();
    for part in ["..", "a/b", "/etc", ""] {
        let text = format!("{{\"format\":1,\"runs\":[\"{part}\"]}}");
        fs::write(dir.path().join("compare.json"), text).unwrap();
        assert!(
            said(dir.path()).contains("is not a directory beside it"),
            "{part}"
        );
    }
}

#[test]
fn failed_save_leaves_no_directory() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    fs::write(&file, "").unwrap();
    let error = save(&file, &sample::cut(), None).unwrap_err();
    assert!(
        error
            .to_string()
            .contains("choose another directory for runs"),
        "{error}"
    );
    fs::write(dir.path().join("20261201-053000-ordered-cross-seed1"), "").unwrap();
    let path = save(dir.path(), &sample::cut(), None).unwrap();
    assert!(
        path.ends_with("20261201-053000-ordered-cross-seed1-2"),
        "a file has that name"
    );
    let unfinished = Unfinished::begin(dir.path()).unwrap();
    unfinished.write("", vec![("half", "a".into())]).unwrap();
    drop(unfinished);
    assert_eq!(names(dir.path()).len(), 3);
}

/// A user chooses the names of files and nodes, and other programs supply messages. None may become syntax in a saved
/// file, or a line of its own.
#[test]
fn untrusted_text_stays_text_in_every_saved_file() {
    let dir = tempfile::tempdir().unwrap();
    let controls = ('\0'..' ').chain('\u{7f}'..'\u{a0}');
    let others = ['\u{2028}', '\u{202e}', '\u{fffe}', '\u{ffff}'];
    let all = String::from_iter(controls.chain(others));
    for mark in ["\n", "\r", "\u{1b}", "\u{ffff}", "</text><b>&", &all] {
        let text = format!("a{mark}[random]");
        let scenario = Scenario::parse(&format!("{text}.toml"), "[workload]\n").unwrap();
        let mut seen = sample::seen(Policy::Ordered, 2, 2);
        (seen.config.scenario, seen.config.version) = (Some(scenario.name.clone()), text.clone());
        (seen.config.nodes[0], seen.nodes[0].name) = (text.clone(), text.clone());
        seen.config.nodes[1] = "$(reboot)".into();
        seen.nodes[0].lives[0].lost(SECOND, &text);
        seen.events = vec![
            Event::of_node(SECOND, EventKind::Cut, &text, &text),
            Event::of_all(SECOND, EventKind::Note, &text),
            Event::of_policy("$(reboot)", Policy::Block),
        ];
        seen.deadlock = Some(Deadlock {
            at_us: SECOND,
            edges: vec![text.clone()],
        });
        let attempt = Attempt {
            node: text.clone(),
            output: text.clone(),
            ..Attempt::default()
        };
        let program = ExecRun::of(&text, &seen.config, seen.events.clone(), vec![attempt]);
        let mut run = Run::of(seen);
        run.conditions.cluster.insert(text.clone(), text.clone());

        let path = save(dir.path(), &run, Some(&scenario)).unwrap();
        let read = |path: &Path, name: &str| fs::read_to_string(path.join(name)).unwrap();
        assert_eq!(load(&path).unwrap(), std::slice::from_ref(&run));
        let again = Scenario::read(&path.join("config.toml")).unwrap();
        assert!(!again.is_random(), "{}", again.text);
        assert!(again.text.contains(",'$(reboot)'=block"), "{}", again.text);
        for name in ["ops.svg", "latency.svg", "costs.svg"] {
            let svg = read(&path, name);
            let document = roxmltree::Document::parse(&svg).unwrap();
            assert!(!document.descendants().any(|node| node.has_tag_name("b")));
        }
        let compared = save_comparison(dir.path(), &[run], None).unwrap();
        for path in [
            path,
            compared,
            save_exec(dir.path(), &program, None).unwrap(),
        ] {
            let report = read(&path, "report.txt");
            let is_hidden =
                |it: char| it.is_control() && !"\n\t".contains(it) || others.contains(&it);
            assert!(
                !report.contains(is_hidden) && !report.contains("\n[random]"),
                "{report:?}"
            );
        }
    }
}

fn event() -> impl Strategy<Value = Event> {
    let kind = prop::sample::select(EventKind::ALL.to_vec());
    let nodes = prop::collection::vec("node[1-4]", 0..3);
    let servers = prop::collection::vec(1_u64..4, 0..3);
    (0_u64..40 * SECOND, kind, nodes, servers, ".{0,20}").prop_map(
        |(at_us, kind, nodes, servers, text)| Event {
            at_us,
            kind,
            nodes,
            servers,
            text,
        },
    )
}

/// Generates one period of a node's work in a run, from a start to its result or loss.
fn life() -> impl Strategy<Value = Life> {
    let ops = prop::collection::vec(0_u32..50, 0..100);
    let latencies = prop::collection::vec(any::<u64>(), 0..20);
    (0_u64..40 * SECOND, ops, latencies, 0_u8..3, 0_u64..3).prop_map(
        |(from_us, ops, latencies, end, errors)| {
            let mut life = Life::new(from_us);
            let mut tally = Tally {
                ops: ops.iter().map(|&ops| u64::from(ops)).sum(),
                elapsed_us: ops.len() as u64 * 100_000,
                ..Tally::default()
            };
            latencies
                .into_iter()
                .for_each(|us| tally.latency_us.record(us));
            (0..errors).for_each(|_| tally.io_errors.note(|| "\"é\n".into()));
            report_ops(&mut life, 0, ops);
            match end {
                0 => {}
                1 => life.lost(from_us + 1, "lost"),
                _ => life.ended(WorkloadResult {
                    tally,
                    ..WorkloadResult::default()
                }),
            }
            life
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Any observations yield a document that round-trips, a report and plots.
    #[test]
    fn any_run_is_written_and_read(
        lives in prop::collection::vec(prop::collection::vec(life(), 0..4), 0..5),
        events in prop::collection::vec(event(), 0..30),
        checked in prop::option::of(0_u64..3),
        elapsed_us in 0..60 * SECOND,
    ) {
        let mut seen = sample::seen(Policy::Ordered, 4, 30);
        seen.elapsed_us = elapsed_us;
        seen.nodes = lives.into_iter().enumerate().map(|(number, lives)| {
            NodeSeen { name: format!("node{}", number + 1), lives }
        }).collect();
        seen.events = events;
        seen.checked = checked.map(|count| Errors { count, first: vec![] });
        let run = Run::of(seen);
        let text = serde_json::to_string(&run).unwrap();
        let again: Run = serde_json::from_str(&text).unwrap();
        prop_assert_eq!(&again, &run);
        prop_assert_eq!(crate::Verdict::of(&again), again.verdict.clone());
        prop_assert!(!crate::report::run(&run).is_empty());
        for (name, svg) in crate::plot::run(&run) {
            prop_assert!(roxmltree::Document::parse(&svg).is_ok(), "{}", name);
        }
        let runs = std::slice::from_ref(&run);
        prop_assert!(!crate::report::comparison(runs).is_empty());
        prop_assert!(!crate::plot::comparison(runs).is_empty());
    }
}
