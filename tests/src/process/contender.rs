//! A test's handle on a contender: its process, its files and its output.
//!
//! A contender is a client process that takes and releases locks in a loop while the test injects faults. It logs what
//! it does under each lock to the witness, a shared file that is later checked for conflicting holders.

use std::path::{Path, PathBuf};
use std::time::Duration;

use glockwork_testing::programs::program;
use rustix::process::Pid;
use tokio::process::Command;
use tokio::time::sleep;

use super::{Process, Servers, Witness};

/// Options for starting contenders.
#[derive(Clone, Debug, Default)]
pub struct Contending {
    /// The locks that contenders take repeatedly.
    pub locks: Vec<String>,
    /// How long a contender holds each lock.
    pub hold_ms: u64,
    /// How many tasks take each lock.
    pub tasks: usize,
    /// How many locks each contender takes once and keeps.
    pub keep: usize,
    /// Whether contenders write to the witness.
    pub witnessed: bool,
}

/// A client's process.
#[derive(Debug)]
pub struct Contender {
    name: String,
    process: Process,
    witness: Witness,
    pulse: PathBuf,
    stopped: bool,
}

/// A contender's reports about its sessions, parsed from its output.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reports {
    /// The sessions that it had, in order.
    pub sessions: Vec<u64>,
    /// The reason for each lost session.
    pub lost: Vec<String>,
    /// The number of kept locks, reported each time the contender finished taking them.
    pub keeps: Vec<usize>,
    /// How many kept locks were lost while their session was alive.
    pub kept_lost: usize,
    /// Whether it closed its session cleanly.
    pub closed: bool,
    /// Unexpected lines of output.
    pub broken: Vec<String>,
}

impl Reports {
    fn read(text: &str) -> Self {
        let mut reports = Self::default();
        for line in text.lines() {
            match line.split_once(' ').unwrap_or((line, "")) {
                ("joined", session) => reports.sessions.extend(session.parse::<u64>().ok()),
                ("lost", why) => reports.lost.push(why.to_owned()),
                ("keeps", count) => reports.keeps.extend(count.parse::<usize>().ok()),
                ("kept", counts) => {
                    let lost = counts.rsplit(' ').next();
                    reports.kept_lost += lost.and_then(|lost| lost.parse().ok()).unwrap_or(0);
                }
                ("closed", _) => reports.closed = true,
                ("outside", _) => {}
                _ => reports.broken.push(line.to_owned()),
            }
        }
        reports
    }
}

impl Contender {
    #[must_use]
    pub fn start(servers: &Servers, witness: &Witness, name: &str, with: &Contending) -> Self {
        let pulse = servers.dir().join(format!("{name}.pulse"));
        let mut command = Command::new(program("failover"));
        command
            .args(["contend", "--endpoints", &servers.endpoints()])
            .args(["--name", name])
            .args(["--hold-ms", &with.hold_ms.to_string()])
            .args(["--tasks", &with.tasks.max(1).to_string()])
            .args(["--keep", &with.keep.to_string()]);
        // Even-numbered clients use gRPC, so that every failure is tested with both kinds of link.
        if name.ends_with(['0', '2', '4', '6', '8']) {
            command.env("GLOCKWORK_LINK", "grpc");
        }
        if !with.locks.is_empty() {
            command.args(["--locks", &with.locks.join(",")]);
        }
        command.arg("--pulse").arg(&pulse);
        if with.witnessed {
            command.arg("--witness").arg(witness.path());
        }
        let log = servers.dir().join(format!("{name}.log"));
        let process = Process::start(name, &mut command, &log).expect("a contender starts");
        Self {
            name: name.to_owned(),
            process,
            witness: witness.clone(),
            pulse,
            stopped: false,
        }
    }

    /// Returns the contender's name, which is also its session's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the path of the file that records the times of its grants.
    #[must_use]
    pub fn pulse(&self) -> &Path {
        &self.pulse
    }

    pub const fn process(&mut self) -> &mut Process {
        &mut self.process
    }

    /// Parses the contender's output so far.
    #[must_use]
    pub fn reports(&self) -> Reports {
        Reports::read(&self.process.log())
    }

    /// Kills the contender with SIGKILL, and records its death in the witness.
    pub async fn kill(&mut self) {
        self.process.kill().await;
        self.witness.died(&self.name).expect("the witness's file");
    }

    /// Suspends the contender with SIGSTOP, but never between checking a lock and writing under it: see
    /// [`Witness::still`].
    pub fn stop(&mut self) {
        let process = &self.process;
        let stops = || {
            process.stop();
            // The signal takes effect a moment after it was sent.
            while process.pid().is_some_and(|pid| !is_stopped(pid)) {
                std::thread::sleep(Duration::from_millis(1));
            }
        };
        self.witness.still(stops).expect("the witness's file");
        self.stopped = true;
    }

    pub fn resume(&mut self) {
        self.process.resume();
        self.stopped = false;
    }

    /// Sends SIGTERM and waits until the contender has exited cleanly, unless it has exited already.
    ///
    /// # Panics
    /// If it does not exit in time, exits with a failure, or has printed an unexpected line.
    pub async fn end(&mut self) {
        if self.process.ended().is_none() {
            if self.stopped {
                self.resume();
            }
            let ended = tokio::time::timeout(super::PATIENCE, self.process.terminate()).await;
            let words = self.process.log_tail();
            let ended = ended.unwrap_or_else(|_| panic!("it does not end when told to: {words}"));
            assert!(ended.success(), "{ended}: {words}");
        }
        let reports = self.reports();
        assert!(reports.broken.is_empty(), "{}: {reports:?}", self.name);
    }

    /// Waits until the contender's output satisfies `is_so`.
    ///
    /// # Panics
    /// If that takes too long, or the contender exits.
    pub async fn until(&mut self, what: &str, is_so: impl Fn(&Reports) -> bool) {
        let before = tokio::time::Instant::now();
        while !is_so(&self.reports()) {
            let ended = self.process.ended();
            assert!(
                ended.is_none() && before.elapsed() < super::PATIENCE,
                "{}: {what} was not seen (ended: {ended:?}): {}",
                self.name,
                self.process.log_tail()
            );
            sleep(Duration::from_millis(10)).await;
        }
    }
}

/// Returns whether `/proc` shows the process as stopped by a signal, a zombie or gone.
fn is_stopped(pid: Pid) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero()));
    let stat = stat.unwrap_or_default();
    // The state follows the name, which may contain any character.
    let state = stat
        .rsplit_once(") ")
        .and_then(|(_, rest)| rest.chars().next());
    matches!(state, Some('T' | 'Z') | None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_parsed() {
        let reports = Reports::read(
            "joined 5\nkeeps 10\nlost the lease ran out\noutside nobody there\njoined 9\nkeeps 10\nkept 9 lost 1\n\
             closed\nthread panicked\n",
        );
        let expected = Reports {
            sessions: vec![5, 9],
            lost: vec!["the lease ran out".into()],
            keeps: vec![10, 10],
            kept_lost: 1,
            closed: true,
            broken: vec!["thread panicked".into()],
        };
        assert_eq!(reports, expected);
    }
}
