//! Tests what happens to a host's locks if its `dlm agent` stops or loses its session. The agent is the daemon that
//! holds locks for local libdlm programs. `Stage` is the fixture with the lock servers.
//!
//! A plain file stands in for the watchdog device: the agent writes `.` to feed it, and `V` to stop it.

use std::fs;

use dlm_core::{Mode, RequestFlags, StatusFlags};
use dlm_socket::{Call, Kind};
use glockwork_testing::output::{assert_contains, assert_one_line, text};
use rustix::io::Errno;
use tests::process::{output, run, until};

use super::stage::{LONG_LEASE_MS, Stage, request, try_lock, unlock, wait_for};

#[tokio::test]
async fn a_machine_that_is_cut_off_stops_its_writing_and_keeps_its_locks_until_its_fence() {
    let stage = Stage::new(1, LONG_LEASE_MS).await;
    let (watchdog, stopped) = (stage.path("watchdog"), stage.path("stopped"));
    fs::write(&watchdog, "").unwrap();
    let command = format!("echo $GLOCKWORK_LOCKSPACES >{}", stopped.display());
    let flags = [
        "--watchdog",
        watchdog.to_str().unwrap(),
        "--stop-command",
        &command,
    ];
    let one = stage.agent("one", &flags).await;
    let two = stage.agent("two", &[]).await;
    let [here, there] = [&one, &two].map(|agent| agent.open(Kind::Create, "disk").unwrap());
    let idle = one.open(Kind::Create, "idle").unwrap();
    let written = || fs::read_to_string(&watchdog).unwrap();
    unlock(&here, try_lock(&here, "volume").unwrap()).unwrap();
    assert!(
        written().contains('.'),
        "the watchdog runs before the program gets a lock"
    );
    until("the watchdog is stopped", async || written().ends_with('V')).await;
    try_lock(&here, "volume").unwrap();

    stage.cut("one").await;
    stage.end_lease("one");
    until("the command has run", async || {
        fs::read_to_string(&stopped).is_ok_and(|it| it == "disk\n")
    })
    .await;
    let fed = written();
    stage.until_dead("one").await;
    stage.heal().await;
    one.until_it_says("has session", 2).await;
    assert_eq!(try_lock(&there, "volume"), Err(Errno::AGAIN));
    assert_eq!(try_lock(&here, "other"), Err(Errno::NOTCONN));
    try_lock(&idle, "it had no locks to lose").unwrap();
    assert!(two.process.log().contains("NOT SAFE") && !one.process.log().contains("NOT SAFE"));
    stage.fence("one").await;
    until("the lock is free", async || {
        try_lock(&there, "volume").is_ok()
    })
    .await;
    assert!(
        fed.ends_with('.') && written() == fed,
        "the watchdog is neither fed nor stopped"
    );

    let local = async |what| output(stage.dlm(what).env("GLOCKWORK_AGENT", &one.directory)).await;
    let status = local("agent status").await;
    assert!(status.status.code() == Some(1) && text(&status).contains("LOST"));
    assert!(
        !local("agent leave idle").await.status.success(),
        "the lockspace still has a lock"
    );
    assert!(local("agent leave disk").await.status.success());
    assert!(local("agent status --json").await.status.success());
    until("the watchdog is fed for the other lock", async || {
        written() != fed
    })
    .await;
    assert_eq!(
        try_lock(&one.open(Kind::Create, "disk").unwrap(), "volume"),
        Err(Errno::AGAIN)
    );
}

#[tokio::test]
async fn agent_restarted_after_its_session_died_reports_lost_locks() {
    let stage = Stage::new(1, LONG_LEASE_MS).await;
    let mut agent = stage.agent("one", &[]).await;
    let handle = agent.open(Kind::Create, "disk").unwrap();
    try_lock(&handle, "volume").unwrap();
    assert!(agent.process.terminate().await.success());
    agent.until_it_says("the session stays", 1).await;
    stage.end_lease("one");
    stage.until_dead("one").await;
    agent.start_again().await;
    agent.until_it_says("the locks in disk are lost", 1).await;
    assert_eq!(try_lock(&handle, "other"), Err(Errno::NOTCONN));
    assert!(run(&mut stage.dlm("locks")).await.contains("volume"));
}

#[tokio::test]
async fn a_machine_without_locks_needs_no_fence() {
    let stage = Stage::new(1, LONG_LEASE_MS).await;
    let mut agent = stage.agent("one", &[]).await;
    let handle = agent.open(Kind::Create, "disk").unwrap();
    assert!(agent.process.terminate().await.success());
    assert_contains(&run(&mut stage.dlm("status")).await, &["sessions    none"]);
    assert_eq!(agent.open(Kind::Open, "disk").err(), Some(Errno::NOENT));
    agent.start_again().await;
    wait_for(&handle, request("a", Mode::Nl, RequestFlags::empty())).unwrap();
    agent.process.kill().await;
    stage.end_lease("one");
    stage.until_dead("one").await;
    agent.start_again().await;
    // The new session attests that the old one has stopped, so no fence is needed.
    stage.until_dlm_says("status", "1 live, 0 dead").await;
}

#[tokio::test]
async fn locks_in_nl_outlast_the_session_but_not_their_values() {
    let stage = Stage::new(1, LONG_LEASE_MS).await;
    let agent = stage.agent("one", &[]).await;
    let handle = agent.open(Kind::Create, "disk").unwrap();
    let lock = wait_for(&handle, request("a", Mode::Ex, RequestFlags::VALBLK)).unwrap();
    let convert = |mode| Call {
        lock,
        value: Some(vec![7]),
        waits: true,
        ..request("a", mode, RequestFlags::CONVERT | RequestFlags::VALBLK)
    };
    wait_for(&handle, convert(Mode::Nl)).unwrap();
    stage.cut("one").await;
    stage.end_lease("one");
    stage.until_dead("one").await;
    stage.heal().await;
    stage.until_dlm_says("status", "1 live, 0 dead").await;
    let granted = handle.call(convert(Mode::Pr), &mut |_| {}, None).unwrap();
    let granted = granted.completion.unwrap();
    let not_valid = StatusFlags::VALNOTVALID.bits().into();
    assert_eq!((granted.status, granted.flags), (0, not_valid));
    assert_eq!(try_lock(&handle, "a"), Err(Errno::AGAIN));
}

#[tokio::test]
async fn a_silent_agent_keeps_its_locks_until_its_fence_is_confirmed() {
    let stage = Stage::with_flags(1, LONG_LEASE_MS, &[]).await;
    let mut agent = stage.agent("one", &[]).await;
    let handle = agent.open(Kind::Create, "disk").unwrap();
    try_lock(&handle, "volume").unwrap();
    stage.cut("one").await;
    stage.end_lease("one");
    stage.until_dlm_says("sessions", "unresponsive").await;
    stage.heal().await;
    stage.until_dlm_says("sessions", "live").await;
    assert_eq!(try_lock(&handle, "volume"), Err(Errno::AGAIN));
    agent.process.kill().await;
    stage.end_lease("one");
    stage.until_dlm_says("sessions", "unresponsive").await;
    run(&mut stage.dlm("fence confirm one")).await;
    stage.until_dlm_says("sessions", "No session").await;
}

#[tokio::test]
async fn fence_confirm_by_name_picks_the_dead_session_of_that_name() {
    let stage = Stage::new(1, LONG_LEASE_MS).await;
    let mut agent = stage.agent("one", &[]).await;
    let handle = agent.open(Kind::Create, "disk").unwrap();
    try_lock(&handle, "volume").unwrap();
    agent.process.kill().await;
    stage.end_lease("one");
    stage.until_dead("one").await;
    agent.start_again().await;
    run(&mut stage.dlm("fence confirm one")).await;
    stage.until_dlm_says("status", "1 live, 0 dead").await;
}

#[tokio::test]
async fn libdlm_joins_an_unfenced_lockspace_only_if_the_agent_allows_it() {
    let stage = Stage::new(1, LONG_LEASE_MS).await;
    let lax = stage.agent("one", &["--unfenced", "cache*"]).await;
    let strict = stage.agent("two", &[]).await;
    lax.open(Kind::Create, "caches").unwrap();
    assert_eq!(
        strict.open(Kind::Create, "caches").err(),
        Some(Errno::INVAL)
    );
    strict.until_it_says("--unfenced", 1).await;
}

#[tokio::test]
async fn an_agent_that_cannot_start_says_why_and_disturbs_no_other() {
    let stage = Stage::new(1, LONG_LEASE_MS).await;
    let agent = stage.agent("one", &[]).await;
    for (flags, advice) in [
        ("", "another agent"),
        ("2 --watchdog /dev/null/none", "--watchdog"),
        ("/dlm/x", "--directory"),
    ] {
        let ended = output(&mut stage.dlm(&format!(
            "agent --directory {}{flags}",
            agent.directory.display()
        )))
        .await;
        assert_eq!(ended.status.code(), Some(1), "{ended:?}");
        assert_one_line(&text(&ended), &[advice]);
    }
    try_lock(&agent.open(Kind::Create, "disk").unwrap(), "a").unwrap();
}
