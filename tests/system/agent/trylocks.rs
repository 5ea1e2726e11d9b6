//! Tests what a trylock reports while the cluster cannot decide it, and that the operator sees a trylock that waits.

use std::thread;

use dlm_socket::Kind;
use glockwork_testing::output::text;
use rustix::io::Errno;
use tests::process::{output, run, until};

use super::holds::python;
use super::stage::{LONG_LEASE_MS, Stage, try_lock};

/// Tries 20 free locks, and prints the class of each error.
const TRY_FREE_LOCKS: &str = "from concurrent.futures import ThreadPoolExecutor
from glockwork import locks
def attempt(number):
    try:
        with locks.hold(f'free {number}', timeout=number % 2 * 1.5): pass
    except locks.LockError as error: return type(error).__name__
print(set(ThreadPoolExecutor(20).map(attempt, range(40))))";

#[tokio::test]
async fn a_free_lock_is_never_called_busy_during_a_recovery() {
    let mut stage = Stage::new(3, LONG_LEASE_MS).await;
    let (mut dead, alive) = (
        stage.agent("dead", &[]).await,
        stage.agent("alive", &[]).await,
    );
    let _joined = dead.open(Kind::Create, "default").unwrap();
    // The recovery waits for this agent's claims.
    dead.process.kill().await;
    stage.servers.process(3).kill().await;
    stage.until_dlm_says("status", " recovering").await;
    let mut refused = 0;
    for round in 0..40 {
        let waiting = ["--try", "--timeout 1s"][refused % 2];
        let tried = output(&mut stage.dlm(&format!("lock {waiting} free{round} -- true"))).await;
        assert!(!text(&tried).contains("held by others"), "{}", text(&tried));
        if text(&tried).contains("may be free") {
            assert_eq!(tried.status.code(), Some(75));
            refused += 1;
        }
        if refused == 2 {
            break;
        }
    }
    assert_eq!(refused, 2);
    if let Some(line) = python("") {
        let said = run(stage.program(&alive, &line[0]).args(["-c", TRY_FREE_LOCKS])).await;
        assert!(
            said.contains("AgentUnavailable") && !said.contains("LockBusy"),
            "{said}"
        );
    }
}

#[tokio::test]
async fn every_view_shows_a_trylock_that_waits_for_a_fence() {
    let flags = ["--fence-command=false", "--metrics-listen=127.0.0.1:0"];
    let stage = Stage::with_flags(1, LONG_LEASE_MS, &flags).await;
    let (mut dead, alive) = (
        stage.agent("dead", &[]).await,
        stage.agent("alive", &[]).await,
    );
    let [there, here] = [&dead, &alive].map(|agent| agent.open(Kind::Create, "group").unwrap());
    try_lock(&there, "volume").unwrap();
    assert_eq!(try_lock(&here, "volume"), Err(Errno::AGAIN));
    dead.process.kill().await;
    run(&mut stage.dlm("evict dead")).await;
    stage.until_dead("dead").await;
    let trying = thread::spawn(move || try_lock(&here, "volume").map(drop));
    stage.until_dlm_says("status", ", 1 waiting").await;
    stage.until_dlm_says("locks --waiting", "volume").await;
    stage.until_dlm_says("graph", "waiting     alive").await;
    stage
        .until_dlm_says("lockspaces --json", "\"waiting\": 1")
        .await;
    let is_counted = async || {
        let metrics = stage.servers.metrics(1).await;
        metrics.lines().any(|line| line == "glockwork_waiting 1")
    };
    until("the metrics count the trylock", is_counted).await;
    stage.end_lease("dead");
    stage.fence("dead").await;
    assert_eq!(trying.join().unwrap(), Ok(()));
}
