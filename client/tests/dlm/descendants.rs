//! Tests of how `dlm lock` ends the processes that a command starts outside its process group.

use std::fs::{self, File};

use dlm_locks::Mode;
use glockwork_testing::needs::has_program;
use glockwork_testing::output::assert_contains;
use rustix::fs::{FlockOperation, flock};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::process::Command;
use tokio::task::JoinSet;

use super::fixture::{Held, children, dlm, is_alive, serve_allowing_faults, succeeds};
use super::terminal::Terminal;
use crate::{SHORT_LEASES, eventually, open, serve};

const LOCK: [&str; 3] = ["lock", "nightly", "--"];

/// Starts processes that are hard to find or to end. All share a lock on the file `held`, and exit once the test's
/// directory is deleted.
const WORK: &str = r#"exec 9>held 8>&1 >/dev/null 2>&1; flock 9
    work='echo >>started; while [ -e held ]; do sleep 0.2; done'
    echo 'trap "" TERM; [ -e held ] || exit; sleep 0.02; setsid sh hop &' >hop
    timeout 600 sh -c "$work" &
    setsid sh -c "trap '' TERM; $work" &
    (setsid sh -c "$work" &)
    setsid sh -c "trap 'setsid sh hop & exit' TERM; $work" &
    setsid timeout -s KILL 120 sh -c 'echo >>started; kill -STOP $$' &
    until [ "$(wc -l <started)" = 5 ]; do sleep 0.05; done
    trap 'exit 0' HUP QUIT TERM
    echo ready >&8; wait"#;

/// A temporary directory with the script `WORK`.
struct Work(TempDir);

impl Work {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("work"), WORK).unwrap();
        Self(directory)
    }

    fn script(&self) -> String {
        format!("cd {}; . ./work", self.0.path().display())
    }

    fn has_ended(&self) -> bool {
        let held = File::open(self.0.path().join("held")).unwrap();
        flock(held, FlockOperation::NonBlockingLockExclusive).is_ok()
    }
}

/// The fault that makes the command lose its lock: a network partition, or a signal to `dlm lock` or its watchdog.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Partition,
    ToDlm(Signal),
    ToWatchdog(Signal),
}

async fn ends_before_the_next_holder(fault: Fault, is_nested: bool) {
    let ((_server, endpoint), work) = (serve_allowing_faults(SHORT_LEASES).await, Work::new());
    let inner = [env!("CARGO_BIN_EXE_dlm"), "lock", "inner", "--"];
    let lock = [&LOCK[..], if is_nested { &inner } else { &[] }].concat();
    let held = Held::run(&endpoint, &lock, &work.script()).await;
    let next = open(&endpoint, "next", "default").await;
    match fault {
        Fault::Partition => {
            let host = rustix::system::uname();
            let sides = format!("1,{}:{}", host.nodename().to_string_lossy(), held.pid());
            succeeds(&endpoint, &["fault", "partition", &sides]).await;
        }
        Fault::ToDlm(signal) => held.signal(signal),
        Fault::ToWatchdog(signal) => kill_process(children(held.pid())[0], signal).unwrap(),
    }
    let _next = next.lock("nightly", Mode::Ex).await.unwrap();
    assert!(work.has_ended(), "{fault:?}, nested: {is_nested}");
}

/// Each case has a server, which must not wait while another case starts its shells.
#[tokio::test(flavor = "multi_thread", worker_threads = 10)]
async fn the_next_holder_finds_no_descendant_of_the_command() {
    let to_dlm = [
        Signal::TERM,
        Signal::HUP,
        Signal::INT,
        Signal::KILL,
        Signal::STOP,
    ];
    let to_watchdog = [Signal::KILL, Signal::STOP].map(Fault::ToWatchdog);
    let faults = to_dlm.map(Fault::ToDlm).into_iter().chain(to_watchdog);
    let nested = [Fault::Partition, Fault::ToDlm(Signal::TERM)].map(|it| (it, true));
    let plain = faults.chain([Fault::Partition]).map(|it| (it, false));
    let cases = plain.chain(nested);
    let cases = cases.map(|(fault, is_nested)| ends_before_the_next_holder(fault, is_nested));
    JoinSet::from_iter(cases).join_all().await;
}

/// Once process ids have wrapped around, a reader of `/proc` meets the newest processes first, and they are gone before
/// it has read the others.
#[tokio::test]
async fn a_descendant_that_keeps_forking_is_ended_after_process_ids_have_wrapped() {
    let (alone, last_id) = ("unshare -pf --mount-proc", "/proc/sys/kernel/ns_last_pid");
    if !has_program(
        "root",
        &format!("{alone} sh -c 'echo 9 >{last_id}' && perl -e 1"),
    ) {
        return;
    }
    let ((_server, endpoint), work) = (serve().await, Work::new());
    let hop = "trap '' TERM; echo >>hops; sleep 0.002; setsid sh hop &";
    fs::write(work.0.path().join("hop"), hop).unwrap();
    // Zombies are the cheapest processes with which to fill `/proc`.
    let script = format!(
        r#"echo 20000 >{last_id}
        perl -e '(fork // last) or kill 9, $$ for 1..6000; system @ARGV' sh -c "echo 300 >{last_id}
            $0 lock a -- sh -c 'exec 9>held; flock 9; sh hop; exit 143'
            flock -n held echo ended""#
    );
    let mut shell = Command::new("setsid");
    shell.arg("-w").args(alone.split(' ')).current_dir(&work.0);
    shell.args(["sh", "-c", &script, env!("CARGO_BIN_EXE_dlm")]);
    let output = shell.env("GLOCKWORK_ENDPOINTS", endpoint).output().await;
    let output = output.unwrap();
    assert_eq!(output.stdout, b"ended\n", "{output:?}");
    assert!(output.stderr.is_empty(), "{output:?}");
    let hops = fs::metadata(work.0.path().join("hops")).unwrap().len();
    assert!(hops > 1, "the descendant has not forked");
}

/// A shell that outlives its child, or the writer of its input, takes that work for done and runs its next line.
#[tokio::test]
async fn a_script_does_not_go_on_while_its_processes_are_killed() {
    let ((_server, endpoint), work) = (serve().await, Work::new());
    let script = r#": >started
        for _ in $(seq 10); do
            setsid sh -c '(echo >>started; exec sleep 100); echo the parent went on' &
            setsid sh -c 'sleep 100 | (echo >>started; read line; echo the reader went on)' &
        done
        until [ "$(wc -l <started)" = 20 ]; do sleep 0.05; done
        exit 143"#;
    for ignore_term in ["", "trap '' TERM"] {
        let script = format!("{ignore_term}\n{script}");
        let mut lock = dlm(&endpoint, &[&LOCK[..], &["sh", "-c", &script]].concat());
        let output = lock.current_dir(&work.0).output().await.unwrap();
        assert_eq!(output.status.code(), Some(143), "{output:?}");
        assert!(output.stdout.is_empty(), "{output:?}");
        assert!(output.stderr.is_empty(), "{output:?}");
    }
}

#[tokio::test]
async fn a_job_on_a_terminal_ends_with_all_its_descendants() {
    let (_server, endpoint) = serve().await;
    for (by_key, code) in [(true, 130), (false, 0)] {
        let work = Work::new();
        let script = format!("exec $dlm lock a -- sh -c '{}'", work.script());
        let mut terminal = Terminal::run(&endpoint, &script);
        terminal.wait_for("ready").await;
        match by_key {
            true => terminal.type_keys("\u{3}"),
            false => terminal.terminate(),
        }
        assert_eq!(terminal.exit_code().await, Some(code));
        assert!(work.has_ended(), "{code}");
    }
}

fn pid_in(text: &[u8]) -> Pid {
    Pid::from_raw(str::from_utf8(text).unwrap().trim().parse().unwrap()).unwrap()
}

/// Runs a script, in which `$0` is `dlm`, and which prints the id of a process that must survive. Returns that id and
/// standard error.
async fn leaves_alive(script: &str) -> (Pid, String) {
    let (_server, endpoint) = serve().await;
    let mut shell = Command::new("setsid");
    shell.args(["-w", "sh", "-c", script, env!("CARGO_BIN_EXE_dlm")]);
    let output = shell.env("GLOCKWORK_ENDPOINTS", endpoint).output().await;
    let output = output.unwrap();
    let pid = pid_in(&output.stdout);
    assert!(is_alive(pid), "{output:?}");
    kill_process(pid, Signal::KILL).unwrap();
    eventually("the process ends", || !is_alive(pid)).await;
    (pid, String::from_utf8(output.stderr).unwrap())
}

#[tokio::test]
async fn a_finished_commands_daemon_lives_on() {
    let script = r#"$0 lock a -- sh -c 'echo $(setsid -f sh -c "echo \$\$; exec sleep 100 >&- 2>&-"); exit 3'"#;
    assert_eq!(leaves_alive(script).await.1, "");
}

#[tokio::test]
async fn a_child_that_dlm_has_inherited_is_spared() {
    let script =
        "sleep 100 >&- 2>&- & echo $!; exec $0 lock a -- sh -c 'kill -9 $PPID; exec sleep 100'";
    let (_, said) = leaves_alive(script).await;
    assert_contains(&said, &["watchdog"]);
}

#[tokio::test]
async fn a_descendant_that_dlm_may_not_signal_is_named() {
    let powerless = "setpriv --bounding-set -kill";
    let as_other = "setpriv --reuid 54321";
    if !has_program("root", &format!("{powerless} {as_other} true")) {
        return;
    }
    let other = format!(r#"setsid -f {as_other} sh -c "echo \$\$; exec sleep 100 >&- 2>&-""#);
    let script = format!("{powerless} $0 lock a -- sh -c 'echo $({other}); kill $$'");
    let (pid, said) = leaves_alive(&script).await;
    assert_contains(&said, &[&format!("next holder: {pid} (sleep);")]);
}
