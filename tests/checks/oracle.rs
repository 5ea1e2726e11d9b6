//! Checks our lock manager against recordings of Linux's fs/dlm: scenarios of lock operations, with the kernel's
//! answers. The tests replay them on the lock table, on its model (a slow but simple second implementation), and on a
//! server through the client library. All three must also agree on random scenarios. A `Device` emulates the kernel's
//! dlm device in front of each of them. The last tests cover the replay itself and its program, `oracle`.
//!
//! `GLOCKWORK_LONG=1` runs a hundred times as many random scenarios. `GLOCKWORK_SEED=N` replays one.

// Only the core's property tests use the rest of the model.
#[allow(dead_code)]
#[path = "../../dlm-server/dlm-core/tests/against_model/model/mod.rs"]
mod model;

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::{Input, Limits, Output, RequestFlags, Tick};
use glockwork_testing::effort::pick;
use glockwork_testing::output::assert_one_line;
use model::table::Model;
use tests::oracle::device::{Device, LOCKSPACE, Locks, SESSION};
use tests::oracle::random::{Random, scenario};
use tests::oracle::{
    ComparedReply, Kernel, Operation, Outcome, Server, Table, read, recordings, replay,
};

/// The model, as a backend for `Device`.
struct Slow {
    model: Model,
    now: Tick,
}

impl Slow {
    fn device() -> Device<Self> {
        let mut slow = Self {
            model: Model::new(Limits::DEFAULT),
            now: Tick(0),
        };
        slow.step(Input::SessionStarted { session: SESSION });
        slow.step(Input::OpenLockspace {
            session: SESSION,
            lockspace: LOCKSPACE,
        });
        Device::new(slow)
    }
}

impl Locks for Slow {
    fn step(&mut self, input: Input) -> Vec<Output> {
        self.now = self.now.plus(1);
        self.model.step(self.now, input)
    }

    fn wait(&mut self, ms: u64) {
        self.now = self.now.plus(ms * 1000);
    }
}

/// Replays every `stride`th recorded scenario.
fn assert_pass<K: Kernel>(stride: usize, fresh: impl Fn() -> K) {
    let mut recorded = 0;
    for path in recordings() {
        let scenarios = read(&path).expect("a recording");
        recorded += scenarios.len();
        let scenarios = Vec::from_iter(scenarios.into_iter().step_by(stride));
        let outcome = replay(&scenarios, &fresh);
        let first = outcome.disagreements.first();
        assert_eq!(first.map(ToString::to_string), None, "{}", path.display());
        assert_eq!(outcome.passed, scenarios.len());
    }
    assert_eq!(recorded, 1903, "the number of recorded scenarios");
}

#[test]
fn the_table_answers_as_the_kernel_did() {
    assert_pass(1, Table::device);
}

#[test]
fn the_model_answers_as_the_kernel_did() {
    assert_pass(1, Slow::device);
}

#[test]
fn a_server_answers_as_the_kernel_did() {
    let server = Server::start().expect("a server");
    assert_pass(pick(20, 1, 1), || server.device());
}

/// Returns the seeds to try: the one in `GLOCKWORK_SEED`, or else `normally` of them in a thorough run, a tenth as many
/// in a quick run, and a hundred times as many in a long one.
fn seeds(normally: u64) -> std::ops::Range<u64> {
    glockwork_testing::seeds::given()
        .unwrap_or_else(|| 0..pick(normally / 10, normally, normally * 100))
}

/// Asserts that both lock managers return the same result for each step.
fn assert_agree(seed: u64, lines: &[String], mut ours: impl Kernel, mut expected: impl Kernel) {
    for (step, line) in lines.iter().enumerate() {
        let operation = Operation::parse(line).expect("a valid operation");
        let (ours, expected) = (ours.step(&operation), expected.step(&operation));
        assert_eq!(
            ComparedReply::new(ours.0, &ours.1),
            ComparedReply::new(expected.0, &expected.1),
            "GLOCKWORK_SEED={seed}, step {step} of\n{}",
            lines.join("\n")
        );
    }
}

#[test]
fn the_table_and_the_model_agree_on_random_scenarios() {
    for seed in seeds(2_000) {
        let lines = scenario(&mut Random::new(seed));
        assert_agree(seed, &lines, Table::device(), Slow::device());
    }
}

#[test]
fn a_server_and_the_table_agree_on_random_scenarios() {
    let server = Server::start().expect("a server");
    for seed in seeds(200) {
        let mut lines = scenario(&mut Random::new(seed));
        // On a server a `wait` takes real time, and the test never waits for a blocked lock.
        lines.retain(|line| !line.starts_with("wait"));
        assert_agree(seed, &lines, server.device(), Table::device());
    }
}

/// The random scenarios cover everything in the kernel's recordings, and more.
#[test]
fn random_scenarios_use_the_whole_language() {
    let mut missing: BTreeSet<String> = RequestFlags::all()
        .iter_names()
        .map(|(name, _)| format!(" {name}"))
        .collect();
    let words = [
        "lock ",
        "conv ",
        "unlock ",
        "cancel ",
        "close ",
        "wait ",
        "rawlkid ",
        "nobast",
        " lvb=",
        " namelen=",
        " modeval=",
        " noast",
        " 0x",
    ];
    missing.extend(words.map(str::to_owned));
    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    for seed in 0..1_000 {
        let mut table = Table::device();
        for line in scenario(&mut Random::new(seed)) {
            missing.retain(|word| !line.contains(word.as_str()));
            let (ret, events) = table.step(&Operation::parse(&line).expect("a valid operation"));
            *seen.entry(ret.to_owned()).or_default() += 1;
            for event in events {
                let text = event.what.to_string();
                let kind = text.split([' ', ')']).next().map(str::to_owned);
                let details = ["DEMOTED", "VALNOTVALID", "ALTMODE", "lvb=\"v"];
                let details = details.into_iter().filter(|detail| text.contains(detail));
                for word in kind.into_iter().chain(details.map(str::to_owned)) {
                    *seen.entry(word).or_default() += 1;
                }
            }
        }
    }
    assert!(missing.is_empty(), "{missing:?}");
    let rare = |outcome: &&&str| seen.get(**outcome).is_none_or(|&count| count < 10);
    let rare: Vec<_> = OUTCOMES.iter().filter(rare).collect();
    assert!(rare.is_empty(), "{rare:?} of {seen:?}");
}

/// The results that occur in the recordings.
const OUTCOMES: &[&str] = &[
    "lkid",
    "0",
    "-EINVAL",
    "-ENOENT",
    "-EBUSY",
    "-EAGAIN",
    "ast(0",
    "ast(-EAGAIN",
    "ast(-EDEADLK",
    "ast(-DLM_ECANCEL",
    "ast(-DLM_EUNLOCK",
    "bast(CR",
    "bast(EX",
    "DEMOTED",
    "VALNOTVALID",
    "ALTMODE",
    "lvb=\"v",
];

#[test]
fn a_mismatch_with_the_recording_is_reported() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("wrong.jsonl");
    let granted = r#"{"ev":"ast","c":1,"t":"a","st":"0"}"#;
    let lines = [
        format!(r#"{{"s":"right","i":1,"op":"lock 1 a R EX","ret":"lkid","ev":[{granted}]}}"#),
        format!(r#"{{"s":"wrong","i":1,"op":"lock 1 a R EX","ret":"0","ev":[{granted}]}}"#),
        r#"{"s":"wrong","i":2,"op":"unlock 1 a","ret":"0","ev":[]}"#.to_owned(),
    ];
    std::fs::write(&path, lines.join("\n")).expect("a file");
    let Outcome {
        passed,
        failed,
        disagreements,
    } = replay(&read(&path).expect("a recording"), Table::device);
    assert_eq!((passed, failed, disagreements.len()), (1, 1, 2));
    assert_eq!(
        disagreements[1].to_string(),
        "wrong, step 2: unlock 1 a\n  expected: 0\n  got:      0; client 1 a: ast(-DLM_EUNLOCK)"
    );
}

#[test]
fn a_malformed_recording_is_reported_with_its_line() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("wrong.jsonl");
    let good = r#"{"s":"x","i":1,"op":"wait 0","ret":"0","ev":[]}"#;
    for (line, what) in [
        (r#"{"s":"x"}"#, "op is not a string"),
        ("[]", "it is not an object"),
        ("{", "EOF while parsing"),
        (
            r#"{"s":"x","i":1,"op":"lokc 1 a R EX"}"#,
            "\"lokc\" is no operation",
        ),
        (
            r#"{"s":"x","i":1,"op":"wait 0","ret":"0"}"#,
            "ev is not a list",
        ),
        (
            r#"{"s":"x","i":1,"op":"wait 0","ret":"0","ev":[{"ev":"cast"}]}"#,
            "\"cast\" is no event",
        ),
        (
            r#"{"s":"x","i":1,"op":"wait 0","ret":"0","ev":[{"ev":"ast","st":"0","sbf":"NEW"}]}"#,
            "sbf",
        ),
        (
            r#"{"s":"x","i":1,"op":"wait 0","ret":"0","ev":[],"nobast":1}"#,
            "nobast is not",
        ),
    ] {
        std::fs::write(&path, format!("{good}\n{line}\n")).expect("a file");
        let error = read(&path).expect_err("no recording").to_string();
        assert_one_line(&error, &["wrong.jsonl:2: ", what]);
    }
    std::fs::write(&path, "\n").expect("a file");
    let error = read(&path).expect_err("no recording").to_string();
    assert!(error.contains("no step"), "{error}");
}

#[test]
fn the_program_prints_a_summary_and_sets_its_exit_status() {
    let directory = tempfile::tempdir().expect("a directory");
    let (right, wrong, none) = ("right.jsonl", "wrong.jsonl", "none.jsonl");
    let step = r#"{"s":"x","i":1,"op":"close 1","ret":"0","ev":[]}"#;
    for (name, text) in [
        (right, step.to_owned()),
        (wrong, step.replace(r#""ret":"0""#, r#""ret":"-EINVAL""#)),
        (none, format!("{step}\n{}", step.replace("close", "shut"))),
    ] {
        std::fs::write(directory.path().join(name), text).expect("a file");
    }
    let table: &[(&[&str], i32, &str)] = &[
        (&[right], 0, "1 passed, 0 failed\n"),
        (&["--over", "grpc", right, wrong], 1, "1 passed, 1 failed\n"),
        (
            &["--over", "table", wrong],
            1,
            "got:      0\n0 passed, 1 failed\n",
        ),
        (&[right, none], 2, ""),
        (&["nowhere.jsonl"], 2, ""),
        (&["--over", "air", right], 2, ""),
        (&["--under", right], 2, ""),
        (&[], 2, ""),
    ];
    for &(arguments, code, last) in table {
        let output = std::process::Command::new(env!("CARGO_BIN_EXE_oracle"))
            .args(arguments)
            .current_dir(directory.path())
            .output()
            .expect("the program runs");
        let (said, complaint) = (output.stdout, String::from_utf8_lossy(&output.stderr));
        assert_eq!(
            output.status.code(),
            Some(code),
            "{arguments:?}: {complaint}"
        );
        let said = String::from_utf8_lossy(&said);
        assert!(
            said.ends_with(last) && said.is_empty() == last.is_empty(),
            "{arguments:?}: {said}"
        );
        let names = |file: &&&str| file.ends_with("none.jsonl") || file.ends_with("nowhere.jsonl");
        if let Some(file) = arguments.iter().find(names) {
            assert!(
                complaint.starts_with(&format!("oracle: {file}:")),
                "{complaint}"
            );
            assert_eq!(complaint.lines().count(), 1);
        }
    }
}

#[test]
fn every_form_of_nobast_suppresses_blocking_callbacks() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("silent.jsonl");
    let (granted, b) = (
        r#"{"ev":"ast","c":1,"t":"a","st":"0"}"#,
        r#""ret":"lkid","ev":[]}"#,
    );
    let scenario = |before: &str, key: &str| {
        let lock =
            format!(r#"{{"s":"x","i":1,"op":"lock 1 a R EX",{key}"ret":"lkid","ev":[{granted}]}}"#);
        format!("{before}{lock}\n{{\"s\":\"x\",\"i\":2,\"op\":\"lock 2 b R EX\",{b}\n")
    };
    let step = "{\"s\":\"x\",\"i\":0,\"op\":\"nobast\",\"ret\":\"0\",\"ev\":[]}\n";
    for (text, passed) in [
        (scenario("", ""), 0),
        (scenario(step, ""), 1),
        (scenario("", "\"nobast\":true,"), 1),
    ] {
        std::fs::write(&path, &text).expect("a file");
        let outcome = replay(&read(&path).expect("a recording"), Table::device);
        assert_eq!(outcome.passed, passed, "{text}");
    }
    std::fs::write(&path, scenario("", "")).expect("a file");
    let list = directory.path().join("silent.scenarios.txt");
    std::fs::write(list, "scenario x\nnobast\nlock 1 a R EX\nlock 2 b R EX\n").expect("a file");
    assert_eq!(
        replay(&read(&path).expect("a recording"), Table::device).passed,
        1
    );
}
