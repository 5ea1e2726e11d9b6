//! Tests programs that keep running while their mount rejoins the cluster (`survivor.py`).
//!
//! The programs keep file descriptors, mappings, working directories and file handles across the rejoin. They create
//! and overwrite files until they get an error, and sync them later through new descriptors. Meanwhile another node
//! creates files. The contents of each file identify its owner, so a write to the wrong file is detected.
//!
//! `GLOCKWORK_LONG=1` runs 100 rejoins. `GLOCKWORK_SEED=7` repeats the faults of a run, though not their timing.

use std::fs;

use glockwork_testing::effort::is_long;
use glockwork_testing::needs::has_installed;
use glockwork_testing::seeds;
use glockwork_testing::wait::until;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use rustix::process::Signal;

use crate::python::Python;
use crate::rejoin::await_purge;
use crate::stage::{Mounted, Plan, Stage, has_root, run};

const FLAGS: [&str; 2] = ["--rejoin", "--allow-faults"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Cut,
    CutWithHungDisk,
    StoppedDaemon,
    KilledDaemon,
}

/// What the program does with its mapped file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Habit {
    Keeps,
    Locks,
    Stores,
}

/// The node `one`, into which the faults are injected.
pub(super) struct Victim<'a> {
    stage: &'a Stage,
    pub(super) mount: Mounted,
    pub(super) rejoins: usize,
}

impl<'a> Victim<'a> {
    pub(super) fn new(stage: &'a Stage) -> Self {
        let mount = stage.mount("one", &FLAGS);
        Self {
            stage,
            mount,
            rejoins: 0,
        }
    }

    /// Runs `meanwhile` once the fault has begun, and ends the fault when the cluster has forgotten the node's session.
    pub(super) fn inject_fault(&self, fault: Fault, meanwhile: impl FnOnce()) {
        let dlm = |line: &str| drop(run(self.stage.dlm(&[]).args(line.split(' '))));
        match fault {
            Fault::Cut => dlm("fault partition 1,one"),
            Fault::CutWithHungDisk => {
                dlm("node store one stall --for 7s");
                dlm("fault partition 1,one");
            }
            Fault::StoppedDaemon => self.mount.signal(Signal::STOP),
            Fault::KilledDaemon => self.mount.signal(Signal::KILL),
        }
        meanwhile();
        await_purge(self.stage);
        match fault {
            Fault::Cut | Fault::CutWithHungDisk => dlm("fault heal"),
            Fault::StoppedDaemon | Fault::KilledDaemon => self.mount.signal(Signal::CONT),
        }
    }

    /// Waits for the rejoin, or restarts a dead daemon as systemd would. The lease's timer may kill a stopped one.
    pub(super) fn await_comeback(&mut self) {
        let status = format!("/proc/{}/status", self.mount.pid());
        let has_died = || fs::read_to_string(&status).unwrap().contains("State:\tZ");
        until("the mount has rejoined, or its daemon has died", || {
            self.mount.log().matches(": joined again").count() > self.rejoins || has_died()
        });
        if has_died() {
            self.mount.crash();
            self.mount = self.stage.mount("one", &FLAGS);
        } else {
            self.rejoins += 1;
        }
    }
}

pub(super) fn stage(session_lease_ms: u32) -> Option<Stage> {
    (has_root("only root can replace a mount") && has_installed("python3", "python3"))
        .then_some(())?;
    Stage::with(Plan {
        size: "512m",
        session_lease_ms,
        server_flags: &["--allow-faults"],
        watchdog_seconds: if is_long() { 3600 } else { 600 },
        ..Plan::default()
    })
}

struct Checker<'a> {
    victim: Victim<'a>,
    other: Mounted,
    lease_ms: u32,
    rounds: usize,
    findings: Vec<String>,
}

#[derive(Debug)]
struct Outcome {
    has_lost: bool,
    goes_on_in_place: bool,
}

impl Checker<'_> {
    fn round(&mut self, fault: Fault, habit: Habit, steps_before: u32) -> Outcome {
        self.rounds += 1;
        let name = format!("round{}", self.rounds);
        let (here, there) = (self.victim.mount.path(&name), self.other.path(&name));
        let mut python = Python::start(self.victim.stage).expect("Python");
        python.run(include_str!("survivor.py"));
        let [locks, stores] = [Habit::Locks, Habit::Stores].map(|it| u8::from(habit == it));
        python.run(&format!(
            "job = Survivor({here:?}, {there:?}, {locks}, {stores})"
        ));
        until("the program is at work", || {
            python.ask(&format!("len(job.files) > {steps_before}")) == "True"
        });
        if fault == Fault::Cut {
            // The node has the glocks for about 16 more steps, which have to last until its pause.
            python.run(&format!("job.pace = {} / 16_000", self.lease_ms));
        }
        self.victim
            .inject_fault(fault, || python.run("job.create_elsewhere()"));
        python.run("job.stop()");
        let rejoins = self.victim.rejoins;
        self.victim.await_comeback();
        let findings = python.ask(&format!("job.go_on({} > {rejoins})", self.victim.rejoins));
        let outcome = Outcome {
            has_lost: python.ask("job.lost") != "[]",
            goes_on_in_place: python.ask("all(job.uses)") == "True",
        };
        let line = format!("{name}: {fault:?}, {habit:?}: {outcome:?} {findings}");
        println!("{line}");
        self.findings.extend((!findings.is_empty()).then_some(line));
        outcome
    }

    /// Repeats a round until it loses something, because the node may happen to save just before the fault.
    fn round_with_loss(&mut self, fault: Fault, habit: Habit) {
        assert!((0..10).any(|_| self.round(fault, habit, 10).has_lost));
    }
}

fn run_test(lease_ms: u32, rounds: impl FnOnce(&mut Checker<'_>)) {
    let Some(stage) = stage(lease_ms) else { return };
    let mut checker = Checker {
        victim: Victim::new(&stage),
        other: stage.mount("other", &["--lease", "30"]),
        lease_ms,
        rounds: 0,
        findings: Vec::new(),
    };
    rounds(&mut checker);
    assert!(checker.findings.is_empty(), "{:#?}", checker.findings);
    stage.finish([checker.victim.mount, checker.other]);
}

#[test]
fn a_node_that_is_cut_off_loses_nothing_and_goes_on_in_place() {
    run_test(10_000, |checker| {
        let outcome = checker.round(Fault::Cut, Habit::Keeps, 10);
        assert!(!outcome.has_lost && outcome.goes_on_in_place);
    });
}

#[test]
fn programs_see_a_crash_if_a_stopped_or_killed_daemon_has_lost_changes() {
    run_test(5_000, |checker| {
        checker.round_with_loss(Fault::StoppedDaemon, Habit::Keeps);
        checker.round_with_loss(Fault::KilledDaemon, Habit::Keeps);
    });
}

#[test]
fn a_mapping_that_has_lost_its_lock_or_its_stores_never_works_again() {
    run_test(5_000, |checker| {
        checker.round(Fault::Cut, Habit::Locks, 0);
        checker.round_with_loss(Fault::Cut, Habit::Stores);
    });
}

#[test]
fn no_rejoin_hides_a_loss_or_harms_another_file() {
    use Fault::{Cut, CutWithHungDisk, StoppedDaemon};
    let mut random = StdRng::seed_from_u64(seeds::one_or(std::process::id().into()));
    let habits = [Habit::Keeps, Habit::Keeps, Habit::Locks, Habit::Stores];
    run_test(5_000, |checker| {
        let mut fault = CutWithHungDisk;
        while checker.victim.rejoins < if is_long() { 100 } else { 1 } {
            let habit = *habits.choose(&mut random).unwrap();
            checker.round(fault, habit, random.random_range(0..30));
            fault = *[Cut, Cut, StoppedDaemon, CutWithHungDisk]
                .choose(&mut random)
                .unwrap();
        }
    });
}
