//! Test helpers that start a lock server, run the `dlm` program against it, and inspect the resulting processes.

use std::fs;
use std::io::Read;
use std::process::{ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};

use dlm_admin::inspect;
use dlm_locks::{Guard, Mode, Servers};
use dlm_server::embedded::{Server, Settings};
use glockwork_testing::output::{failed, succeeded};
use glockwork_testing::server_settings;
use glockwork_testing::servers::Leases;
use glockwork_testing::wait::PATIENCE;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::sleep;

use crate::{open, within};

pub(crate) fn dlm(endpoint: &str, arguments: &[&str]) -> Command {
    // Do not inherit the test's signal dispositions or its terminal. A shell's background job ignores SIGINT, and so
    // would dlm and its command.
    let mut command = Command::new("env");
    command
        .args(["--default-signal", "setsid", env!("CARGO_BIN_EXE_dlm")])
        .args(arguments)
        .env("GLOCKWORK_ENDPOINTS", endpoint)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    command
}

pub(crate) fn spawn(endpoint: &str, arguments: &[&str]) -> Child {
    dlm(endpoint, arguments).spawn().unwrap()
}

pub(crate) async fn run(endpoint: &str, arguments: &[&str]) -> Output {
    dlm(endpoint, arguments).output().await.unwrap()
}

/// Asserts that `dlm` exits with 0, and returns its output.
pub(crate) async fn succeeds(endpoint: &str, arguments: &[&str]) -> String {
    succeeded(&run(endpoint, arguments).await)
}

/// Works like [`succeeds`], and parses the output as JSON.
pub(crate) async fn document(endpoint: &str, arguments: &[&str]) -> Value {
    let text = succeeds(endpoint, arguments).await;
    serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

/// Repeats [`succeeds`] until the output contains `wanted`, and returns that output.
pub(crate) async fn wait_for_output(endpoint: &str, arguments: &[&str], wanted: &str) -> String {
    let before = Instant::now();
    loop {
        let text = succeeds(endpoint, arguments).await;
        if text.contains(wanted) {
            return text;
        }
        assert!(before.elapsed() < PATIENCE, "no {wanted:?} in:\n{text}");
        sleep(Duration::from_millis(10)).await;
    }
}

/// Closes the output of `dlm` after its first bytes, and asserts that it exits with 0 and no message.
pub(crate) async fn assert_survives_closed_pipe(endpoint: &str, arguments: &[&str]) {
    let (mut reading, writing) = std::io::pipe().unwrap();
    let child = dlm(endpoint, arguments).stdout(writing).spawn().unwrap();
    let read = tokio::task::spawn_blocking(move || reading.read_exact(&mut [0; 10]));
    read.await.unwrap().unwrap();
    let output = child.wait_with_output().await.unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(
        (output.status.code(), &*said),
        (Some(0), ""),
        "{arguments:?}"
    );
}

/// Asserts that `dlm` exits with 1 and prints only one line, to standard error. Returns that line.
pub(crate) async fn fails(endpoint: &str, arguments: &[&str]) -> String {
    let output = run(endpoint, arguments).await;
    assert!(output.stdout.is_empty());
    failed(&output, 1)
}

pub(crate) async fn serve_allowing_faults(leases: Leases) -> (Server, String) {
    let settings = Settings {
        faults: true,
        ..server_settings!(leases)
    };
    let server = Server::start_with(&settings).await.unwrap();
    let endpoint = server.addr().to_string();
    (server, endpoint)
}

pub(crate) fn servers(endpoint: &str) -> Servers {
    Servers::parse(endpoint).unwrap()
}

/// Takes the lock `nightly` of the lockspace `jobs` in EX, in a new session named `backup`.
pub(crate) async fn hold_nightly(endpoint: &str) -> Guard {
    let jobs = open(endpoint, "backup", "jobs").await;
    jobs.lock("nightly", Mode::Ex).await.unwrap()
}

/// Takes `count` locks in a new session.
pub(crate) async fn hold_many(endpoint: &str, count: usize) -> Vec<Guard> {
    let jobs = open(endpoint, "backup", "jobs").await;
    let mut guards = Vec::new();
    for number in 0..count {
        guards.push(jobs.lock(format!("job {number}"), Mode::Pr).await.unwrap());
    }
    guards
}

/// Waits until the server has exactly `sessions` sessions and `waiting` waiting locks.
pub(crate) async fn wait_for_counts(endpoint: &str, sessions: usize, waiting: u64) {
    let before = Instant::now();
    loop {
        let status = inspect::status(&servers(endpoint)).await.unwrap();
        if (status.sessions.len(), status.waiting) == (sessions, waiting) {
            return;
        }
        assert!(before.elapsed() < PATIENCE, "{status:?}");
        sleep(Duration::from_millis(10)).await;
    }
}

pub(crate) fn lines_of(child: &mut Child) -> Lines<BufReader<ChildStdout>> {
    BufReader::new(child.stdout.take().expect("stdout is piped")).lines()
}

pub(crate) async fn next_line(lines: &mut Lines<BufReader<ChildStdout>>) -> String {
    within(lines.next_line()).await.unwrap().expect("a line")
}

pub(crate) fn pid_of(child: &Child) -> Pid {
    let id = child.id().expect("the child is not reaped yet");
    Pid::from_raw(i32::try_from(id).unwrap()).unwrap()
}

/// Returns the state and the parent of a process, or `None` if it does not exist.
fn state(pid: Pid) -> Option<(char, i32)> {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_pid())).ok()?;
    // The program's name is in parentheses and may contain any character.
    let (_, fields) = stat.rsplit_once(") ")?;
    let mut fields = fields.split(' ');
    let state = fields.next()?.chars().next()?;
    Some((state, fields.next()?.parse().ok()?))
}

/// Returns whether the process exists and has not exited. A stopped process counts as alive.
pub(crate) fn is_alive(pid: Pid) -> bool {
    state(pid).is_some_and(|(state, _)| state != 'Z' && state != 'X')
}

pub(crate) fn is_stopped(pid: Pid) -> bool {
    state(pid).is_some_and(|(state, _)| state == 'T')
}

pub(crate) fn children(of: Pid) -> Vec<Pid> {
    let entries = fs::read_dir("/proc").unwrap();
    let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let pids = names.filter_map(|name| Pid::from_raw(name.parse().ok()?));
    pids.filter(|&pid| state(pid).is_some_and(|(_, parent)| parent == of.as_raw_pid()))
        .collect()
}

/// A `dlm lock` whose command runs until the test ends it.
pub(crate) struct Held {
    child: Child,
    stdin: ChildStdin,
    _stdout: BufReader<ChildStdout>,
}

impl Held {
    /// Starts `dlm lock` and waits until its command runs. The command is a shell with one child.
    pub(crate) async fn start(endpoint: &str, lock: &[&str]) -> Self {
        Self::run(
            endpoint,
            lock,
            "sleep 1000 & echo ready; read line; kill $!",
        )
        .await
    }

    /// Works like [`Self::start`], with a command that ignores TERM.
    pub(crate) async fn start_ignoring_term(endpoint: &str, lock: &[&str]) -> Self {
        let script = "trap '' TERM; sleep 1000 & echo ready; read line; kill -9 $!";
        Self::run(endpoint, lock, script).await
    }

    pub(crate) async fn run(endpoint: &str, lock: &[&str], script: &str) -> Self {
        let arguments = [lock, &["sh", "-c", script]].concat();
        let mut child = dlm(endpoint, &arguments)
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        let mut stdout = BufReader::new(child.stdout.take().unwrap());
        let mut line = String::new();
        stdout.read_line(&mut line).await.unwrap();
        assert_eq!(line, "ready\n");
        Self {
            stdin: child.stdin.take().unwrap(),
            child,
            _stdout: stdout,
        }
    }

    pub(crate) fn pid(&self) -> Pid {
        pid_of(&self.child)
    }

    /// Returns the process ids of `dlm`, its watchdog, the command, and the command's child.
    pub(crate) fn pids(&self) -> Vec<Pid> {
        let mut pids = vec![self.pid()];
        let mut known = 0;
        while known < pids.len() {
            pids.extend(children(pids[known]));
            known += 1;
        }
        assert_eq!(pids.len(), 4, "{pids:?}");
        pids
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
    }

    pub(crate) async fn end_command(&mut self) {
        self.stdin.write_all(b"end\n").await.unwrap();
    }

    /// Lets the command end, and asserts that `dlm` exits cleanly.
    pub(crate) async fn finish(mut self) {
        self.end_command().await;
        let (status, said) = self.wait().await;
        assert_eq!((status.code(), &said[..]), (Some(0), ""));
    }

    /// Waits until `dlm` exits, and returns its status and standard error.
    pub(crate) async fn wait(mut self) -> (ExitStatus, String) {
        let status = self.child.wait().await.unwrap();
        let mut said = String::new();
        let mut stderr = self.child.stderr.take().unwrap();
        stderr.read_to_string(&mut said).await.unwrap();
        (status, said)
    }
}
