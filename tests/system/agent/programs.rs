//! Tests libdlm programs that fork, die, leave orphan locks, and keep running while lock servers and agents are killed.
//! An agent (`dlm agent`) is the daemon that holds a host's locks. The programs are modes of `program.c`, and `Stage`
//! is the fixture with the lock servers.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use dlm_core::{Mode, RequestFlags};
use dlm_socket::{Addresses, Call, FORCE, Kind};
use glockwork_testing::effort::is_long;
use glockwork_testing::needs::has_program;
use glockwork_testing::output::text;
use rustix::io::Errno;
use tests::process::{Process, output, run, until};

use super::stage::{Agent, LONG_LEASE_MS, Stage, request, try_lock, unlock, wait_for};

async fn compile(stage: &Stage) -> Option<PathBuf> {
    stage
        .compile(
            "tests/system/agent/program.c",
            "-D_REENTRANT -pthread -ldlm",
        )
        .await
}

async fn holder(stage: &Stage, agent: &Agent, program: &Path, arguments: &[&str]) -> Process {
    let holder = stage.start(
        arguments[0],
        stage.program(agent, program).arg("holds").args(arguments),
    );
    holder.until_it_says("holds").await;
    holder
}

/// Kills and restarts a server in every tenth round, and the agent in the others.
async fn disturb(stage: &mut Stage, agent: &mut Agent, round: usize) {
    match round % 10 {
        9 => return stage.crash_server(round % 3 + 1).await,
        0 | 1 => assert!(agent.process.terminate().await.success()),
        _ => agent.process.kill().await,
    }
    agent.start_again().await;
}

#[tokio::test]
async fn a_counter_under_a_lock_loses_no_increment_while_agents_and_servers_are_killed() {
    let mut stage = Stage::new(3, LONG_LEASE_MS).await;
    let Some(program) = compile(&stage).await else {
        return;
    };
    let mut agents = [stage.agent("one", &[]).await, stage.agent("two", &[]).await];
    let counter = File::create_new(stage.path("counter")).unwrap();
    counter.set_len(24).unwrap();
    // The lock value block lives as long as its resource has a lock.
    let keeper = agents[0].open(Kind::Create, "test").unwrap();
    wait_for(&keeper, request("counter", Mode::Nl, RequestFlags::VALBLK)).unwrap();
    let second = agents[1].open(Kind::Create, "test").unwrap();
    try_lock(&second, "kept").unwrap();
    let mut programs = [0, 1].map(|at| {
        stage.start(
            &format!("counts{at}"),
            stage.program(&agents[at], &program).arg("counts"),
        )
    });
    let count = || {
        let mut bytes = [0; 8];
        counter.read_exact_at(&mut bytes, 8).unwrap();
        u64::from_ne_bytes(bytes)
    };
    let rounds = if is_long() { 1000 } else { 30 };
    for round in 0..rounds {
        disturb(&mut stage, &mut agents[round % 2], round).await;
        let before = count();
        until("the count goes on", async || {
            assert!(
                programs.iter_mut().all(|it| it.ended().is_none()),
                "a program has failed"
            );
            count() > before + 12
        })
        .await;
    }
    counter.write_all_at(&[1], 0).unwrap();
    for program in &mut programs {
        until("the program ends", async || program.ended().is_some()).await;
        assert!(program.wait().await.success(), "{}", program.log());
    }
    assert!(
        agents
            .iter()
            .all(|agent| !agent.process.log().contains("is lost"))
    );
    assert_eq!(try_lock(&keeper, "kept"), Err(Errno::AGAIN));
    // Slots may still be moving back to the last killed server.
    let mut locks = String::new();
    until("the listing is complete", async || {
        locks = run(&mut stage.dlm("locks")).await;
        !locks.contains("the output is incomplete")
    })
    .await;
    assert_eq!(
        locks.lines().count(),
        3,
        "only the test's two locks are left:\n{locks}"
    );
}

#[tokio::test]
async fn orphans_stay_until_they_are_adopted_or_purged() {
    let stage = Stage::new(1, LONG_LEASE_MS).await;
    let Some(program) = compile(&stage).await else {
        return;
    };
    let (mut one, two) = (stage.agent("one", &[]).await, stage.agent("two", &[]).await);
    let [here, there] = [&one, &two].map(|agent| agent.open(Kind::Create, "test").unwrap());
    let mut plain = holder(&stage, &one, &program, &["plain", "1"]).await;
    let mut persistent = holder(&stage, &one, &program, &["orphan", "3", "persistent"]).await;
    let process = persistent.pid().unwrap().as_raw_pid().unsigned_abs();
    for listing in ["locks", "status"] {
        let listed = run(&mut stage.dlm(listing)).await;
        let names = |line: &str| line.contains("one") && line.contains(&format!("[{process}]"));
        assert!(listed.lines().any(names), "{listed}");
    }
    // The programs die while no agent runs.
    one.process.kill().await;
    plain.kill().await;
    persistent.kill().await;
    one.start_again().await;
    until("the plain lock is free", async || {
        try_lock(&there, "plain0").is_ok()
    })
    .await;
    assert_eq!(try_lock(&there, "orphan0"), Err(Errno::AGAIN));
    let adopt = |handle, name| wait_for(handle, request(name, Mode::Ex, RequestFlags::ORPHAN));
    assert_eq!(
        adopt(&there, "orphan0"),
        Err(Errno::NOENT),
        "the orphan belongs to the other machine"
    );
    unlock(&here, adopt(&here, "orphan0").unwrap()).unwrap();
    try_lock(&there, "orphan0").unwrap();
    let purge = |process| {
        here.call(
            Call {
                process,
                ..Call::of(Kind::Purge)
            },
            &mut |_| {},
            None,
        )
        .unwrap()
    };
    purge(process + 1);
    assert_eq!(try_lock(&there, "orphan1"), Err(Errno::AGAIN));
    purge(process);
    try_lock(&there, "orphan1").unwrap();

    holder(&stage, &one, &program, &["left", "1", "persistent"])
        .await
        .kill()
        .await;
    stage.until_dlm_says("locks", "orphan\n").await;
    assert_eq!(one.release("test", 0), Err(Errno::BUSY));
    run(&mut stage.dlm("purge --lockspace test --session one")).await;
    try_lock(&there, "left0").unwrap();
    until("the agent has forgotten the orphan", async || {
        one.release("test", 0).is_ok()
    })
    .await;
    assert_eq!(try_lock(&here, "any"), Err(Errno::NOENT));
}

#[tokio::test]
async fn a_wait_ends_by_its_timeout_and_shows_in_the_graph() {
    let stage = Stage::new(1, LONG_LEASE_MS).await;
    let agent = stage.agent("one", &[]).await;
    let [first, second] = [(); 2].map(|()| agent.open(Kind::Create, "test").unwrap());
    try_lock(&first, "a").unwrap();
    let limited = Call {
        timeout_ms: 20,
        ..request("a", Mode::Ex, RequestFlags::TIMEOUT)
    };
    assert_eq!(wait_for(&second, limited), Err(Errno::TIMEDOUT));
    let addresses = Addresses {
        completion: 1,
        ..Addresses::default()
    };
    let waiting = Call {
        addresses,
        ..request("a", Mode::Pr, RequestFlags::empty())
    };
    let lock = second.call(waiting, &mut |_| {}, None).unwrap().lock;
    until("the graph has the wait", async || {
        let graph: serde_json::Value = run(&mut stage.dlm("graph --json")).await.parse().unwrap();
        graph["edges"].as_array().unwrap().len() == 1
    })
    .await;
    let broken = Call {
        lock,
        ..Call::of(Kind::BreakDeadlock)
    };
    assert_eq!(wait_for(&second, broken), Err(Errno::DEADLK));
}

#[tokio::test]
async fn callbacks_that_overflow_their_pipe_survive_an_agent_crash() {
    let stage = Stage::new(1, LONG_LEASE_MS).await;
    let mut agent = stage.agent("one", &[]).await;
    let handle = agent.open(Kind::Create, "test").unwrap();
    for completion in 1..=2000 {
        let addresses = Addresses {
            completion,
            ..Addresses::default()
        };
        let call = Call {
            addresses,
            ..request("a", Mode::Nl, RequestFlags::empty())
        };
        handle.call(call, &mut |_| {}, None).unwrap();
    }
    agent.crash().await;
    try_lock(&handle, "last").unwrap();
    let mut callbacks = Vec::new();
    until("all events have come", async || {
        let events = std::iter::from_fn(|| dlm_socket::next_event(handle.events()).unwrap());
        callbacks.extend(events.map(|event| event.callback));
        callbacks.len() >= 2000
    })
    .await;
    assert_eq!(callbacks, Vec::from_iter(1..=2000));
}

#[tokio::test]
async fn other_users_need_a_lockspaces_mode_bits_or_the_allow_option() {
    let stage = Stage::new(1, LONG_LEASE_MS).await;
    let Some(program) = compile(&stage).await else {
        return;
    };
    if !has_program("root", "test $(id -u) = 0") {
        return;
    }
    let strict = stage.agent("one", &[]).await;
    let lax = stage.agent("two", &["--allow", "54321=jobs, te*"]).await;
    let as_user = async |agent, what| {
        let mut command = stage.program(agent, &program);
        text(&output(command.uid(54321).gid(54321).arg(what)).await)
    };
    let said = as_user(&strict, "creates").await;
    assert!(said.contains("Operation not permitted"), "{said}");
    assert_eq!(as_user(&lax, "creates").await, "");
    strict.open(Kind::Create, "test").unwrap();
    let said = as_user(&strict, "opens").await;
    assert!(said.contains("Permission denied"), "{said}");
    let for_all = Call {
        name: "test".into(),
        mode: 0o666,
        ..Call::of(Kind::Create)
    };
    dlm_socket::call(&strict.directory, for_all).unwrap();
    assert_eq!(as_user(&strict, "opens").await, "");
}

fn memory(agent: &Agent) -> String {
    let process = agent.process.pid().unwrap().as_raw_pid();
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap();
    let resident = status.lines().find(|line| line.starts_with("VmRSS"));
    let journal = fs::metadata(agent.directory.join("state/journal")).unwrap();
    format!("{}, journal {} KiB", resident.unwrap(), journal.len() >> 10)
}

/// Prints the time of a lock and unlock through libdlm, and through the Rust client library.
async fn compare_pairs(stage: &Stage, agent: &Agent, program: &Path) {
    for _ in 0..5 {
        let by_agent = run(stage.program(agent, program).args(["measures", "10000"])).await;
        let bench = run(&mut stage.dlm("bench seq --seconds 1 --rounds 1")).await;
        let by_library = bench.lines().find(|line| line.contains("glockwork"));
        println!(
            "a pair by libdlm: {} µs\n{}",
            by_agent.trim(),
            by_library.unwrap()
        );
    }
}

/// With `GLOCKWORK_LONG` and `--nocapture`, it prints the figures of docs/performance.md.
#[tokio::test]
async fn many_programs_have_many_locks() {
    let (programs, locks) = if is_long() { (200, 1000) } else { (20, 100) };
    let stage = Stage::new(3, LONG_LEASE_MS).await;
    let Some(program) = compile(&stage).await else {
        return;
    };
    let mut agent = stage.agent("one", &[]).await;
    let handle = agent.open(Kind::Create, "test").unwrap();
    println!("idle: {}", memory(&agent));
    let start = Instant::now();
    let begin = |at: usize| {
        let mut command = stage.program(&agent, &program);
        stage.start(
            &format!("holds{at}"),
            command.args(["holds", &format!("{at}/"), &locks.to_string()]),
        )
    };
    let holders = Vec::from_iter((0..programs).map(begin));
    until("all hold their locks", async || {
        holders.iter().all(|it| it.log().contains("holds"))
    })
    .await;
    println!(
        "{programs} x {locks} locks after {:.1?}: {}",
        start.elapsed(),
        memory(&agent)
    );
    if is_long() {
        compare_pairs(&stage, &agent, &program).await;
    }
    let start = Instant::now();
    agent.crash().await;
    println!("restarted in {:.2?}", start.elapsed());
    let count = async || {
        let status: serde_json::Value = run(&mut stage.dlm("status --json")).await.parse().unwrap();
        status["locks"].as_u64().unwrap() as usize
    };
    assert_eq!(count().await, programs * locks);
    let start = Instant::now();
    drop(holders);
    until("their locks have gone", async || count().await == 0).await;
    println!("all gone {:.1?} after their programs", start.elapsed());
    handle.close();
    agent.release("test", FORCE).unwrap();
}
