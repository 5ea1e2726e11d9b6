//! Tests job control (`fg`, `bg`, Ctrl-Z, Ctrl-C, `kill`) for `dlm lock`, which runs a command under a lock. Each test
//! types into an interactive bash on a pseudo-terminal.

use std::time::Duration;

use dlm_admin::inspect;
use dlm_server::embedded::Server;
use glockwork_testing::servers::Leases;
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::sleep;

use super::fixture::{is_alive, is_stopped, servers, wait_for_counts};
use super::terminal::Terminal;
use crate::{SHORT_LEASES, eventually, open, serve_with};

const CTRL_C: &str = "\u{3}";
const CTRL_D: &str = "\u{4}";
const CTRL_Z: &str = "\u{1a}";

/// The ways to run the test command `$run`, which echoes its input, under a lock: alone, nested, in a pipeline, in a
/// script.
const JOBS: [&str; 4] = [
    r#"$dlm lock a -- sh -c "$run""#,
    r#"$dlm lock a -- $dlm lock b -- sh -c "$run""#,
    r#"$dlm lock a -- sh -c "$run" | cat"#,
    r#"sh -c '$dlm lock a -- sh -c "$run"; exit'"#,
];

struct Shell {
    terminal: Terminal,
    endpoint: String,
    _server: Server,
}

impl Shell {
    async fn start() -> Self {
        Self::with(Leases::LONG).await
    }

    async fn with(leases: Leases) -> Self {
        let (_server, endpoint) = serve_with(leases).await;
        let script = r#"export run='echo "pid $$." >&2; exec sed -u s/^/read:/'
            HISTFILE= LC_ALL=C PS1='[status $?]' exec bash --norc --noediting -ib"#;
        let terminal = Terminal::run(&endpoint, script);
        terminal.read_until("[status 0]").await;
        Self {
            terminal,
            endpoint,
            _server,
        }
    }

    /// Types `keys`, and waits until the terminal shows `answer`.
    async fn interact(&mut self, keys: &str, answer: &str) {
        self.terminal.type_keys(keys);
        self.terminal.read_until(answer).await;
    }

    /// Starts a job, and returns the process id of its command.
    async fn start_job(&mut self, job: &str) -> Pid {
        self.interact(&format!("{job}\n"), "pid ").await;
        Pid::from_raw(self.terminal.read_until(".").await.parse().unwrap()).unwrap()
    }

    async fn stops_in_background(&mut self, job: &str) -> Pid {
        let command = self.start_job(&format!("{job} &")).await;
        self.terminal.read_until("Stopped").await;
        command
    }
}

#[tokio::test]
async fn job_stops_and_resumes_as_the_command_would_without_dlm() {
    for job in JOBS {
        let mut shell = Shell::start().await;
        let command = shell.stops_in_background(job).await;
        shell.interact("fg\none\n", "read:one").await;
        shell.interact(CTRL_Z, "[status 148]").await;
        assert!(is_stopped(command), "{job}");
        shell.interact("bg\n", "Stopped").await;
        shell.interact("fg\ntwo\n", "read:two").await;
        shell.interact(CTRL_D, "[status 0]").await;
        wait_for_counts(&shell.endpoint, 0, 0).await;
    }
}

#[tokio::test]
async fn a_stopped_job_ends_by_kill_or_hang_up() {
    for job in JOBS {
        for keys in [
            Some("kill %1\n"),
            Some("kill -9 %1\n"),
            Some("kill -9 $$\n"),
            None,
        ] {
            let mut shell = Shell::start().await;
            let command = shell.stops_in_background(job).await;
            match keys {
                Some(keys) => shell.terminal.type_keys(keys),
                None => shell.terminal.hang_up().await,
            }
            eventually(&format!("{job} ends by {keys:?}"), || !is_alive(command)).await;
            wait_for_counts(&shell.endpoint, 0, 0).await;
        }
    }
}

#[tokio::test]
async fn a_stopped_job_keeps_its_lock_for_longer_than_a_lease() {
    let mut shell = Shell::with(SHORT_LEASES).await;
    shell.start_job(JOBS[0]).await;
    shell.interact(CTRL_Z, "[status 148]").await;
    sleep(Duration::from_millis(5500)).await;
    shell
        .interact("$dlm lock a --try -- true\n", "[status 75]")
        .await;
    shell.interact("fg\none\n", "read:one").await;
    shell.interact(CTRL_D, "[status 0]").await;
}

#[tokio::test]
async fn a_stopped_job_that_loses_its_lock_is_ended() {
    let mut shell = Shell::start().await;
    let command = shell.stops_in_background(JOBS[0]).await;
    shell.interact("stty tostop\n", "stty tostop").await;
    let servers = servers(&shell.endpoint);
    let session = inspect::status(&servers).await.unwrap().sessions[0].session;
    inspect::evict(&servers, session).await.unwrap();
    shell.terminal.read_until("dlm: the lock was ").await;
    shell.terminal.read_until("Exit 1").await;
    assert!(!is_alive(command));
}

#[tokio::test]
async fn sigstop_to_either_the_job_or_the_command_stops_both() {
    let mut shell = Shell::start().await;
    shell
        .interact(
            "run='echo pid $$.; kill -STOP $$; exec sleep 100'\n",
            "[status 0]",
        )
        .await;
    let command = shell.stops_in_background(JOBS[0]).await;
    kill_process(command, Signal::CONT).unwrap();
    shell
        .interact(
            "until jobs -r | grep -q .; do sleep 0.1; done; kill -STOP %1\n",
            "Stopped",
        )
        .await;
    eventually("the command stops", || is_stopped(command)).await;
    shell.interact("kill %1\n", "Terminated").await;
}

#[tokio::test]
async fn job_that_is_stopped_while_it_waits_blocks_no_other_waiter() {
    let mut shell = Shell::start().await;
    let lockspace = open(&shell.endpoint, "holder", "default").await;
    let _held = lockspace.lock("a", dlm_locks::Mode::Ex).await.unwrap();
    shell.terminal.type_keys("$dlm lock a -- true\n");
    wait_for_counts(&shell.endpoint, 2, 1).await;
    shell.interact(CTRL_Z, "[status 148]").await;
    wait_for_counts(&shell.endpoint, 2, 0).await;
    shell.terminal.type_keys("fg\n");
    wait_for_counts(&shell.endpoint, 2, 1).await;
    shell.interact(CTRL_C, "[status 130]").await;
    wait_for_counts(&shell.endpoint, 1, 0).await;
}

#[tokio::test]
async fn ctrl_c_ends_a_shell_loop_around_dlm_lock() {
    let in_script = r#"bash -c 'while :; do $dlm lock a -- sh -c "$run"; done'"#;
    for job in [JOBS[0], JOBS[1], in_script] {
        let mut shell = Shell::start().await;
        shell.start_job(&format!("while :; do {job}; done")).await;
        shell.interact("one\n", "read:one").await;
        shell.interact(CTRL_C, "[status 130]").await;
    }
}

#[tokio::test]
async fn terminal_goes_to_the_process_that_reads_it() {
    let mut shell = Shell::start().await;
    for job in [
        "$dlm lock a -- timeout 60 head -1",
        "$dlm lock a -- env --ignore-signal=TTIN head -1",
        "echo $($dlm lock a -- head -1)",
        "$dlm lock a -- sh -c 'read x; exec yes' | sh -c 'read x; head -1 /dev/tty'\nfirst",
    ] {
        // The typed line appears twice: as the terminal's echo, and as the command's output.
        shell.interact(&format!("{job}\ntyped\n"), "typed").await;
        shell.terminal.read_until("typed\r\n[status 0]").await;
    }
}

#[tokio::test]
async fn a_job_without_a_shell_fails_to_read_the_terminal() {
    let mut shell = Shell::start().await;
    let directory = tempfile::tempdir().unwrap();
    let go = directory.path().join("go");
    let script = format!(
        "until [ -e {} ]; do sleep 0.1; done; cat /dev/tty",
        go.display()
    );
    shell
        .interact(
            &format!("($dlm lock a -- sh -c '{script}' &)\n"),
            "[status 0]",
        )
        .await;
    std::fs::write(go, "").unwrap();
    shell.terminal.read_until("Input/output error").await;
    wait_for_counts(&shell.endpoint, 0, 0).await;
}
