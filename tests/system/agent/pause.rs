//! Tests `dlm agent`, the daemon that holds locks for a host's programs, when its servers are unreachable for longer
//! than a lease, or its machine reboots. Programs use it through libdlm, or hold one lock with a stream on its `hold`
//! socket. `Stage` is the fixture with the lock servers.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;

use dlm_socket::{Call, Handle, Kind};
use glockwork_testing::machine::{disguise, may_disguise};
use glockwork_testing::programs::program;
use rustix::io::Errno;
use tests::process::{output, run, until};
use tokio::process::Command;

use super::stage::{LONG_LEASE_MS, Stage, try_lock};

#[tokio::test]
async fn libdlm_keeps_its_locks_through_an_outage_but_a_hold_stream_ends_with_the_lease() {
    // A stream's timer does not follow a skip of the clock.
    let mut stage = Stage::new(3, 3000).await;
    let watchdog = stage.path("watchdog");
    fs::write(&watchdog, "").unwrap();
    let agent = stage
        .agent("one", &["--watchdog", watchdog.to_str().unwrap()])
        .await;
    let handle = agent.open(Kind::Create, "disk").unwrap();
    try_lock(&handle, "volume").unwrap();
    let mut hold = UnixStream::connect(agent.directory.join("hold")).unwrap();
    writeln!(
        hold,
        r#"{{"lockspace":"","name":[104],"mode":6,"ticket":[],"task":0}}"#
    )
    .unwrap();
    let mut lines = BufReader::new(&hold).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains(r#""granted":true"#)));

    stage.servers.kill_all().await;
    assert!(lines.any(|line| line.contains(r#""end":"lost""#)));
    agent.until_it_says("paused: ", 1).await;
    let fed = fs::read_to_string(&watchdog).unwrap();
    let mut status = stage.dlm("agent status");
    status.env("GLOCKWORK_AGENT", &agent.directory);
    assert!(!output(&mut status).await.status.success());
    assert_eq!(fs::read_to_string(&watchdog).unwrap(), fed);

    stage.servers.restart_all();
    agent.until_it_says("resumed: ", 1).await;
    run(&mut status).await;
    until("the watchdog is fed", async || {
        fs::read_to_string(&watchdog).unwrap().len() > fed.len()
    })
    .await;
    assert_eq!(try_lock(&handle, "volume"), Err(Errno::AGAIN));
    run(&mut stage.dlm("lock --lockspace default h -- true")).await;
    assert!(!agent.process.log().contains("lost"));
}

#[tokio::test]
async fn only_a_later_boot_of_the_same_machine_counts_as_a_fence_for_a_dead_agent() {
    if !may_disguise() {
        return;
    }
    let stage = Stage::new(1, LONG_LEASE_MS).await;
    let boot = async |hardware, boot, run: &str| {
        let mut command = Command::new("unshare");
        disguise(command.as_std_mut(), hardware, boot).arg(program("dlm"));
        command.args([
            "agent",
            "--name",
            "one",
            "--endpoints",
            &stage.servers.endpoints(),
        ]);
        command.env("GLOCKWORK_AGENT", stage.path(run));
        let agent = stage.start(run, command.env("GLOCKWORK_SESSIONS", stage.path("disk")));
        agent.until_it_says("has session").await;
        agent
    };
    let mut first = boot(1, 1, "first").await;
    let creating = Call {
        name: "disk".into(),
        ..Call::of(Kind::Create)
    };
    let handle = Handle::open(&stage.path("first"), creating).unwrap();
    try_lock(&handle, "volume").unwrap();
    first.kill().await;
    stage.end_lease("one");
    stage.until_dead("one").await;
    // Within the same boot, the kernel may still be writing.
    for (hardware, nth, run) in [(1, 1, "same"), (2, 2, "clone")] {
        assert!(boot(hardware, nth, run).await.terminate().await.success());
        stage.until_dlm_says("status", "0 live, 1 dead").await;
    }
    let _booted = boot(1, 3, "booted").await;
    stage.until_dlm_says("status", "1 live, 0 dead").await;
}
