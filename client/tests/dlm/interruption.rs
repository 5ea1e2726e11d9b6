//! Tests of the cleanup and exit status of `dlm` if it is interrupted or its servers are gone. Status 75
//! (`EX_TEMPFAIL`) means that `dlm lock` did not get the lock in time.

use std::net::TcpListener;

use dlm_admin::inspect;
use glockwork_testing::child;
use rustix::process::Signal;

use super::fixture::{Held, run, servers, spawn, succeeds, wait_for_counts};
use crate::{SHORT_LEASES, serve, serve_with};

#[tokio::test]
async fn interrupted_waiter_closes_its_session_before_it_exits() {
    let (_server, endpoint) = serve().await;
    let held = Held::start(&endpoint, &["lock", "job", "--"]).await;
    for signal in [
        Signal::INT,
        Signal::TERM,
        Signal::HUP,
        Signal::QUIT,
        Signal::ALARM,
    ] {
        let mut waiter = spawn(&endpoint, &["lock", "job", "--", "true"]);
        wait_for_counts(&endpoint, 2, 1).await;
        child::signal(&waiter, signal);
        assert_eq!(
            waiter.wait().await.unwrap().code(),
            Some(128 + signal.as_raw())
        );
        let status = inspect::status(&servers(&endpoint)).await.unwrap();
        assert_eq!((status.sessions.len(), status.waiting), (1, 0));
    }
    held.finish().await;
}

#[tokio::test]
async fn interrupted_benchmark_leaves_no_session() {
    let (_server, endpoint) = serve().await;
    let mut bench = spawn(&endpoint, &["bench", "conc", "--clients", "3"]);
    wait_for_counts(&endpoint, 3, 0).await;
    child::signal(&bench, Signal::INT);
    assert_eq!(bench.wait().await.unwrap().code(), Some(130));
    let listed = succeeds(&endpoint, &["lockspaces"]).await;
    assert!(!listed.contains("bench0"), "{listed}");
}

#[tokio::test]
async fn commands_exit_status_is_passed_on_after_the_server_has_stopped() {
    let (server, endpoint) = serve().await;
    let mut held = Held::run(
        &endpoint,
        &["lock", "job", "--"],
        "echo ready; read x; exit 7",
    )
    .await;
    server.stop().await;
    held.end_command().await;
    let (status, said) = held.wait().await;
    assert_eq!(status.code(), Some(7), "{said}");
    assert!(
        said.starts_with("dlm: warning: ") && said.lines().count() == 1,
        "{said}"
    );
}

#[tokio::test]
async fn unresponsive_server_makes_a_limited_wait_exit_with_75() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = silent.local_addr().unwrap().to_string();
    for (limit, time) in [("--try", "within 2s"), ("--timeout=300ms", "within 300ms")] {
        let output = run(&endpoint, &["lock", "job", limit, "--", "true"]).await;
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(75), "{said}");
        assert!(said.contains(time) && said.contains(&endpoint), "{said}");
    }
}

#[tokio::test]
async fn waiter_with_a_timeout_exits_with_75_even_if_its_session_expires_first() {
    let (server, endpoint) = serve_with(SHORT_LEASES).await;
    let _held = Held::start(&endpoint, &["lock", "job", "--"]).await;
    let arguments = ["lock", "job", "--timeout=6s", "--", "true"];
    let waiter = spawn(&endpoint, &arguments);
    wait_for_counts(&endpoint, 2, 1).await;
    server.stop().await;
    let output = waiter.wait_with_output().await.unwrap();
    assert_eq!(output.status.code(), Some(75), "{output:?}");
}
