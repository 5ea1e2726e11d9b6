//! Runs the leader election of docs/clients.md, with one candidate and one observer in each of its three languages.
//! All candidates append their writes to one file, which the test plays to a store that checks fencing tokens.

use std::fs;
use std::path::PathBuf;

use glockwork_testing::programs::program;
use glockwork_testing::repository;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tests::process::{Process, run, until};
use tokio::process::Command;

use super::holds::python;
use super::stage::{Agent, Stage};

const LEASE_MS: u32 = 4000;

/// The shell candidate's service. It prints the same lines as the other candidates.
const SERVICE: &str = "while echo shell leads with token $GLOCKWORK_TOKEN; do sleep 0.05; done";

const NAMES: [&str; 3] = ["shell", "python", "rust"];

/// A candidate's index in [`NAMES`], and the token with which it leads.
type Term = (usize, u64);

fn parse_term(line: &str) -> Option<Term> {
    let (name, token) = line.split_once(" leads with token ")?;
    Some((
        NAMES.iter().position(|it| *it == name)?,
        token.parse().ok()?,
    ))
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Kill,
    Stop,
    Partition,
}

struct Election {
    stage: Stage,
    python: Vec<PathBuf>,
    /// The Python candidate's agent.
    agent: Agent,
    candidates: Vec<Process>,
    observers: Vec<Process>,
}

/// Returns a process and its descendants, parents first.
fn family(process: Pid) -> Vec<Pid> {
    let id = process.as_raw_pid();
    let children = fs::read_to_string(format!("/proc/{id}/task/{id}/children")).unwrap_or_default();
    let children = children
        .split_whitespace()
        .filter_map(|id| Pid::from_raw(id.parse().ok()?));
    [process]
        .into_iter()
        .chain(children.flat_map(family))
        .collect()
}

fn signal_all(processes: &[Pid], signal: Signal) {
    for &process in processes {
        let _ = kill_process(process, signal);
    }
}

impl Election {
    fn command(&self, language: &str) -> Command {
        let mut command = match language {
            "shell" => Command::new("sh"),
            "python" => self.stage.program(&self.agent, &self.python[0]),
            _ => Command::new(program("election")),
        };
        let path = std::env::var("PATH").unwrap();
        let programs = program("dlm").parent().unwrap().display().to_string();
        command.env("PATH", format!("{programs}:{path}"));
        command.env("GLOCKWORK_ENDPOINTS", self.stage.servers.endpoints());
        command
    }

    /// Starts a candidate whose address is its language.
    fn start(&self, name: &str) -> Process {
        let mut command = self.command(name);
        match name {
            "shell" => {
                command
                    .arg(repository("client/examples/election.sh"))
                    .arg(name);
                command.args(["sh", "-c", SERVICE])
            }
            "python" => command.arg(&self.python[1]).arg(name),
            _ => command.arg(name),
        };
        self.stage.start("store", &mut command)
    }

    /// Returns the writes of all candidates, in the order of their arrival.
    fn writes(&self) -> Vec<Term> {
        self.candidates[0]
            .log()
            .lines()
            .filter_map(parse_term)
            .collect()
    }

    /// Returns the last line of the shell's observer.
    fn observed(&self) -> Value {
        let log = self.observers[0].log();
        serde_json::from_str(log.lines().last().unwrap_or_default()).unwrap_or_default()
    }

    /// Waits until a candidate writes with a token that is not in `former`, and all observers show it with that token.
    async fn next_leader(&self, former: &[Term]) -> Term {
        let new = || self.writes().into_iter().find(|it| !former.contains(it));
        until("a candidate leads", async || new().is_some()).await;
        let (leader, token) = new().unwrap();
        let shows = |it: &Process| it.log().lines().last().and_then(parse_term) == new();
        until("the observers follow", async || {
            let shell = self.observed();
            shell["value"] == NAMES[leader]
                && shell["token"] == token
                && self.observers[1..].iter().all(shows)
        })
        .await;
        (leader, token)
    }

    async fn until_two_wait(&self) {
        let are_waiting = async || {
            let listing = run(&mut self.stage.dlm("locks --waiting --name db --json")).await;
            listing.matches("\"waiting\"").count() == 2
        };
        until("two candidates wait", are_waiting).await;
    }

    /// Injects a fault into the leader, waits for its successor, and repairs the fault.
    async fn replace(&mut self, terms: &[Term], fault: Fault) -> Term {
        let (leader, _) = terms[terms.len() - 1];
        let mut processes = family(self.candidates[leader].pid().unwrap());
        match fault {
            Fault::Kill => signal_all(&processes, Signal::KILL),
            Fault::Stop => {
                // The processes that hold the sessions stop. A service under `dlm campaign` runs until its watchdog ends it.
                match NAMES[leader] {
                    "shell" => processes.truncate(2),
                    "python" => processes.extend(self.agent.process.pid()),
                    _ => {}
                }
                signal_all(&processes, Signal::STOP);
            }
            Fault::Partition => {
                self.stage
                    .cut(self.observed()["session"].as_str().unwrap())
                    .await
            }
        }
        let next = self.next_leader(terms).await;
        match fault {
            Fault::Kill => self.candidates[leader] = self.start(NAMES[leader]),
            Fault::Stop => signal_all(&processes, Signal::CONT),
            Fault::Partition => self.stage.heal().await,
        }
        self.until_two_wait().await;
        next
    }
}

impl Drop for Election {
    fn drop(&mut self) {
        for process in self.candidates.iter().filter_map(Process::pid) {
            signal_all(&family(process), Signal::KILL);
        }
    }
}

/// Injects the fault into three successive leaders, which are one of each language because the candidates queue.
async fn assert_one_leader_at_a_time(python: Vec<PathBuf>, fault: Fault) {
    let stage = Stage::new(1, LEASE_MS).await;
    let (agent, other) = (
        stage.agent("python", &[]).await,
        stage.agent("other", &[]).await,
    );
    let mut election = Election {
        stage,
        python,
        agent,
        candidates: Vec::new(),
        observers: Vec::new(),
    };
    let (stage, python) = (&election.stage, &election.python);
    election.observers = vec![
        stage.start(
            "shell-observer",
            &mut stage.dlm("leader --follow --json db"),
        ),
        stage.start(
            "python-observer",
            stage
                .program(&other, &python[0])
                .arg(&python[1])
                .arg("observe"),
        ),
        stage.start("rust-observer", election.command("rust").arg("observe")),
    ];
    election.candidates = NAMES.map(|name| election.start(name)).into();
    let mut terms = vec![election.next_leader(&[]).await];
    election.until_two_wait().await;
    for _ in 0..3 {
        terms.push(election.replace(&terms, fault).await);
    }
    assert!((0..3).all(|candidate| terms[..3].iter().any(|term| term.0 == candidate)));
    assert!(terms.is_sorted_by(|old, new| old.1 < new.1), "{terms:?}");

    let (mut accepted, mut rejected) = (Vec::<Term>::new(), Vec::new());
    for write in election.writes() {
        match accepted.last() {
            Some(newest) if write.1 < newest.1 => rejected.push(write),
            _ => accepted.push(write),
        }
    }
    accepted.dedup();
    assert_eq!(accepted, terms, "{fault:?}");
    // Only a stopped leader may write after its successor, and only until it notices its loss.
    assert!(
        fault == Fault::Stop || rejected.is_empty(),
        "{fault:?}: {rejected:?}"
    );
}

#[tokio::test]
async fn there_is_one_leader_at_a_time_and_the_observers_follow_it() {
    let Some(python) = python("client/examples/election.py") else {
        return;
    };
    tokio::join!(
        assert_one_leader_at_a_time(python.clone(), Fault::Kill),
        assert_one_leader_at_a_time(python.clone(), Fault::Stop),
        assert_one_leader_at_a_time(python.clone(), Fault::Partition),
    );
}

#[test]
fn the_page_shows_the_tested_examples() {
    let read = |path| fs::read_to_string(repository(path)).unwrap();
    let (page, rust) = (
        read("docs/clients.md"),
        read("tests/tools/src/bin/election.rs"),
    );
    assert!(page.contains(&read("client/examples/election.sh")));
    assert!(page.contains(&read("client/examples/election.py")));
    assert!(page.contains(&rust[rust.find("async fn lead").unwrap()..]));
}
