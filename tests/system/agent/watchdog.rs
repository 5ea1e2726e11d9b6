//! Tests how `dlm agent`, the daemon that holds a host's locks, uses a watchdog to reset the host if they are lost. A
//! file stands in for the device, and each `.` in it is one feeding. `guest.rs` uses a real watchdog.

use std::fs;

use dlm_socket::Kind;
use glockwork_testing::output::assert_one_line;
use tests::process::{run, until};

use super::stage::{LONG_LEASE_MS, Stage, try_lock};

/// Starts an agent that must fail, and returns its error line.
async fn refusal(stage: &Stage, name: &str, flags: &str) -> String {
    let mut command = stage.dlm(&format!("agent {flags}"));
    command.env("GLOCKWORK_AGENT", stage.path(name));
    let mut agent = stage.start(name, &mut command);
    until("the agent has ended", async || agent.ended().is_some()).await;
    let said = agent.log();
    assert_eq!(agent.wait().await.code(), Some(1), "{said}");
    assert_one_line(&said, &[]);
    said
}

#[tokio::test]
async fn a_watchdog_that_cannot_reset_the_machine_is_refused() {
    let stage = Stage::new(1, LONG_LEASE_MS).await;
    let file = stage.path("file");
    fs::write(&file, "").unwrap();
    for (name, flags) in [
        ("null", "/dev/null".to_owned()),
        ("folder", stage.path("lib").display().to_string()),
    ] {
        let said = refusal(&stage, name, &format!("--watchdog {flags}")).await;
        assert!(said.contains("cannot reset this host"), "{said}");
    }
    let flags = ["--watchdog", file.to_str().unwrap()];
    let trial = stage.agent("one", &flags).await;
    try_lock(&trial.open(Kind::Create, "disk").unwrap(), "volume").unwrap();
    trial.until_it_says("CANNOT RESET THIS HOST", 1).await;
    trial.until_it_says("NOT SAFE", 1).await;
}

#[tokio::test]
async fn after_locks_are_lost_no_restarted_agent_feeds_or_stops_the_watchdog() {
    let stage = Stage::new(1, LONG_LEASE_MS).await;
    let file = stage.path("watchdog");
    fs::write(&file, "").unwrap();
    let flags = ["--watchdog", file.to_str().unwrap()];
    let mut agent = stage.agent("one", &flags).await;
    let handle = agent.open(Kind::Create, "disk").unwrap();
    try_lock(&handle, "volume").unwrap();
    run(&mut stage.dlm("evict one")).await;
    agent.until_it_says("the locks in disk are lost", 1).await;
    let fed = fs::read_to_string(&file).unwrap();
    agent.crash().await;
    assert!(agent.process.terminate().await.success());
    // This agent lacks the journal, as after `rm -r /run/glockwork`.
    let said = refusal(&stage, "fresh", &flags.join(" ")).await;
    assert!(said.contains("it is running"), "{said}");
    assert!(fed.ends_with('.'));
    assert_eq!(fs::read_to_string(&file).unwrap(), fed);
}
