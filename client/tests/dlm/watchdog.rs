//! Tests that the command run by `dlm lock` ends if its lock is lost, or if `dlm lock` or its watchdog dies or hangs.
//! The watchdog is a child process of `dlm lock` that starts and supervises the command.

use std::time::Duration;

use dlm_admin::inspect;
use dlm_locks::Mode;
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::sleep;

use super::fixture::{
    Held, document, is_alive, is_stopped, run, serve_allowing_faults, servers, succeeds,
};
use crate::{SHORT_LEASES, eventually, open, serve, serve_with};

const LOCK: [&str; 3] = ["lock", "nightly", "--"];

async fn wait_until_ended(pids: &[Pid]) {
    for &pid in pids {
        eventually("the process ends", || !is_alive(pid)).await;
    }
}

#[tokio::test]
async fn command_ends_if_the_server_stops() {
    let (server, endpoint) = serve_with(SHORT_LEASES).await;
    let held = Held::start(&endpoint, &LOCK).await;
    let pids = held.pids();
    server.stop().await;
    let (status, said) = held.wait().await;
    assert_eq!(status.code(), Some(1));
    assert!(said.starts_with("dlm: the lock was "), "{said}");
    assert_eq!(said.lines().count(), 1, "{said}");
    for pid in pids {
        assert!(!is_alive(pid), "{pid} is left");
    }
}

#[tokio::test]
async fn a_command_that_ignores_term_is_killed() {
    let (server, endpoint) = serve_with(SHORT_LEASES).await;
    let held = Held::start_ignoring_term(&endpoint, &LOCK).await;
    let pids = held.pids();
    server.stop().await;
    let (status, _) = held.wait().await;
    assert_eq!(status.code(), Some(1));
    for pid in pids {
        assert!(!is_alive(pid), "{pid} is left");
    }
}

/// Only the client is cut off. The servers wait until its lease expires, then grant the lock to the next waiter.
#[tokio::test]
async fn command_is_gone_before_the_next_holder_gets_the_lock() {
    let (_server, endpoint) = serve_allowing_faults(SHORT_LEASES).await;
    let held = Held::start_ignoring_term(&endpoint, &LOCK).await;
    let pids = held.pids();
    let listed = document(&endpoint, &["sessions", "--json"]).await;
    let name = listed["sessions"][0]["name"].as_str().unwrap();
    let lockspace = open(&endpoint, "next", "default").await;
    succeeds(&endpoint, &["fault", "partition", &format!("1,{name}")]).await;
    let _next = lockspace.lock("nightly", Mode::Ex).await.unwrap();
    for &pid in &pids[2..] {
        assert!(!is_alive(pid), "{pid} outlived its lock");
    }
    let (status, said) = held.wait().await;
    assert_eq!(status.code(), Some(1));
    assert!(said.starts_with("dlm: the lock was "), "{said}");
}

#[tokio::test]
async fn command_ends_if_dlm_is_killed() {
    let (_server, endpoint) = serve_with(SHORT_LEASES).await;
    let held = Held::start(&endpoint, &LOCK).await;
    let pids = held.pids();
    held.signal(Signal::KILL);
    wait_until_ended(&pids).await;
    let lockspace = open(&endpoint, "other", "default").await;
    lockspace.lock("nightly", Mode::Ex).await.unwrap();
}

/// The lock is still held when the command ends, because the server has not expired the stopped client yet.
#[tokio::test]
async fn command_of_a_stopped_dlm_ends_before_the_lock_expires() {
    let (_server, endpoint) = serve_with(SHORT_LEASES).await;
    let held = Held::start_ignoring_term(&endpoint, &LOCK).await;
    let [dlm, watchdog, commands @ ..] = &held.pids()[..] else {
        panic!("expected dlm, the watchdog and the command");
    };
    assert_eq!(*dlm, held.pid());
    held.signal(Signal::STOP);
    wait_until_ended(commands).await;
    assert_eq!(inspect::status(&servers(&endpoint)).await.unwrap().locks, 1);
    eventually("the watchdog ends", || !is_alive(*watchdog)).await;
    held.signal(Signal::CONT);
    let (status, said) = held.wait().await;
    assert_eq!(status.code(), Some(1));
    assert!(
        said.starts_with("dlm: dlm was stopped for so long "),
        "{said}"
    );
    assert_eq!(inspect::status(&servers(&endpoint)).await.unwrap().locks, 0);
}

#[tokio::test]
async fn command_survives_a_brief_stop_of_dlm() {
    let (_server, endpoint) = serve().await;
    let held = Held::start(&endpoint, &LOCK).await;
    held.signal(Signal::STOP);
    sleep(Duration::from_millis(700)).await;
    held.signal(Signal::CONT);
    held.finish().await;
}

#[tokio::test]
async fn command_ends_if_the_watchdog_is_killed() {
    let (_server, endpoint) = serve().await;
    let held = Held::start_ignoring_term(&endpoint, &LOCK).await;
    let pids = held.pids();
    kill_process(pids[1], Signal::KILL).unwrap();
    let (status, said) = held.wait().await;
    assert_eq!(status.code(), Some(1));
    assert!(said.contains("watchdog"), "{said}");
    wait_until_ended(&pids).await;
}

#[tokio::test]
async fn signals_reach_the_command() {
    let (_server, endpoint) = serve().await;
    for (signal, code) in [(Signal::INT, 130), (Signal::TERM, 143), (Signal::HUP, 129)] {
        let held = Held::start(&endpoint, &LOCK).await;
        held.signal(signal);
        let (status, said) = held.wait().await;
        assert_eq!((status.code(), &said[..]), (Some(code), ""));
    }
}

/// Processes that the command leaves in its process group would otherwise keep running without the lock.
#[tokio::test]
async fn leftover_processes_end_before_the_lock_is_released() {
    let (_server, endpoint) = serve().await;
    let script = "sleep 1000 >/dev/null 2>&1 & echo $!";
    let output = run(&endpoint, &["lock", "job", "--", "sh", "-c", script]).await;
    assert_eq!(output.status.code(), Some(0));
    let pid = String::from_utf8(output.stdout).unwrap();
    let pid = Pid::from_raw(pid.trim().parse().unwrap()).unwrap();
    assert!(!is_alive(pid));
}

#[tokio::test]
async fn command_ends_if_the_watchdog_hangs() {
    let (_server, endpoint) = serve().await;
    let held = Held::start(&endpoint, &LOCK).await;
    let pids = held.pids();
    // The watchdog starts its threads only after it has reported that the command runs.
    let threads = format!("/proc/{}/task", pids[1]);
    eventually("the watchdog has started its threads", || {
        std::fs::read_dir(&threads).unwrap().count() > 1
    })
    .await;
    kill_process(pids[1], Signal::STOP).unwrap();
    wait_until_ended(&pids).await;
    let (status, said) = held.wait().await;
    assert_eq!(status.code(), Some(1));
    assert!(said.contains("watchdog"), "{said}");
}

#[tokio::test]
async fn term_ends_a_command_that_is_stopped() {
    let (_server, endpoint) = serve().await;
    let held = Held::start(&endpoint, &LOCK).await;
    let command = held.pids()[2];
    kill_process(command, Signal::STOP).unwrap();
    eventually("the command stops", || is_stopped(command)).await;
    held.signal(Signal::TERM);
    eventually("the process ends", || !is_alive(command)).await;
    assert_eq!(held.wait().await.0.code(), Some(143));
}
