//! Fault tests with lock servers and clients as real processes, which are killed, suspended, restarted and cut off.
//!
//! A `Stage` is a cluster under load from client processes, the *contenders* c1, c2 and c3. Holders log their actions
//! to a `Witness` file, which is checked for conflicting holders at the end. Lock names hash to slots, each mastered by
//! one server. A server is *drained* once it masters no slot.

mod crowd;
mod large;
mod lasting;
mod looking;
mod settings;
mod switches;

use std::time::Duration;

use glockwork_testing::needs::SmallDisk;
use glockwork_testing::output::assert_contains;
use tests::process::{
    PATIENCE, Process, Servers, Stage, StageOptions, TestResult, Witness, run_alone, until, within,
};
use tokio::time::{sleep, timeout};

/// The timeout of a test, far longer than it needs.
const LIMIT: Duration = Duration::from_secs(240);

/// Starts a process that holds the lock briefly if `ends` is set, and otherwise until it is killed.
fn holder(servers: &Servers, witness: &Witness, name: &str, ends: bool) -> Process {
    let mut command = servers.dlm_command();
    let grant = "grant $GLOCKWORK_TOKEN $me $GLOCKWORK_LOCK $GLOCKWORK_MODE";
    let rest = if ends {
        "echo \"write $GLOCKWORK_TOKEN $me $GLOCKWORK_LOCK\" >> $witness; sleep 0.02
         echo \"release $GLOCKWORK_TOKEN $me $GLOCKWORK_LOCK\" >> $witness"
    } else {
        "sleep 1000"
    };
    let script = format!("echo \"{grant}\" >> $witness; {rest}");
    command
        .args(["lock", "ledger", "--", "sh", "-c", &script])
        .env("witness", witness.path())
        .env("me", name);
    let log = servers.dir().join(format!("{name}.log"));
    Process::start(name, &mut command, &log).expect("dlm starts")
}

async fn until_granted(witness: &Witness, name: &str) {
    let is_grant = |line: &str| line.starts_with("grant") && line.contains(name);
    until("the grant", async || witness.text().lines().any(is_grant)).await;
}

async fn succeeds(process: &mut Process) {
    let ended = timeout(PATIENCE, process.wait()).await;
    let ended = ended.unwrap_or_else(|_| panic!("it does not end: {}", process.log_tail()));
    assert!(ended.success(), "{ended}: {}", process.log_tail());
}

#[tokio::test]
async fn a_holder_that_is_killed_gives_its_lock_to_those_that_wait() {
    within(LIMIT, "a killed holder", async {
        let servers = Servers::as_shipped(1, &[]).await;
        let witness = Witness::new(servers.dir().join("witness"));
        let mut victim = holder(&servers, &witness, "victim", false);
        until_granted(&witness, "victim").await;
        let names = ["a", "b", "c", "d"];
        let mut others = names.map(|name| holder(&servers, &witness, name, true));
        // Record the death before the kill, because on a terminal the lock passes to a waiter at once.
        witness.died("victim").unwrap();
        victim.kill().await;
        for other in &mut others {
            succeeds(other).await;
        }
        let grants = witness.verify().unwrap_or_else(|found| panic!("{found}"));
        assert_eq!(grants, 5);
    })
    .await;
}

#[tokio::test]
async fn a_server_is_stopped_goes_on_is_killed_and_comes_back() {
    within(LIMIT, "a server's life", async {
        let mut servers = Servers::as_shipped(1, &[]).await;
        let witness = Witness::new(servers.dir().join("witness"));
        servers.stop(1);
        let mut waits = holder(&servers, &witness, "waits", true);
        // Too short a sleep cannot fail the test; it could only miss a reply from the stopped server.
        sleep(Duration::from_millis(300)).await;
        assert_eq!(waits.ended(), None);
        servers.resume(1);
        succeeds(&mut waits).await;
        servers.kill(1).await;
        assert_eq!(servers.status(1).await, None);
        servers.restart(1);
        servers.ready().await;
        succeeds(&mut holder(&servers, &witness, "again", true)).await;
        let said = servers.process(1).log();
        assert_eq!(said.matches("serving on").count(), 2, "{said}");
    })
    .await;
}

/// Asserts the outcome of a fault that ends no session: every client is alive, no lock is lost, and no two clients held
/// conflicting locks.
fn assert_nothing_lost(result: &TestResult, clients: usize) {
    assert!(result.is_clean(), "{result:?}");
    assert_eq!(result.lived, clients, "{result:?}");
    assert!(result.grants > 0);
}

/// Like `assert_nothing_lost`, but asserts that exactly the clients in `ended` lost a session.
fn assert_only_ended(result: &TestResult, ended: &[&str]) {
    assert_eq!(result.violation, None);
    assert_eq!(result.locks_lost, 0, "{result:?}");
    let lost: Vec<&str> = result.lost.keys().map(String::as_str).collect();
    assert_eq!(lost, ended, "{result:?}");
}

/// Runs faults that end no session against a cluster under load.
async fn assert_survives(limit: Duration, faults: impl AsyncFnOnce(&mut Stage)) {
    run_alone(limit, "the faults", async {
        let mut stage = Stage::start(StageOptions::default()).await;
        faults(&mut stage).await;
        assert_nothing_lost(&stage.verify().await, stage.contenders.len());
    })
    .await;
}

#[tokio::test]
async fn every_server_is_killed_in_turn_under_load_and_no_lock_is_lost() {
    assert_survives(LIMIT, async |stage| {
        for victim in stage.servers.numbers() {
            stage.servers.kill(victim).await;
            stage.until_all_granted("after a server was killed").await;
            stage.servers.restart(victim);
            stage.servers.ready().await;
            stage.until_balanced().await;
            stage.until_all_granted("after it came back").await;
        }
    })
    .await;
}

#[tokio::test]
async fn the_leader_is_killed_again_and_again() {
    assert_survives(LIMIT, async |stage| {
        for _ in 0..3 {
            let leader = stage.leader().await;
            stage.servers.kill(leader).await;
            stage.until_all_granted("after the leader was killed").await;
            stage.servers.restart(leader);
            stage.servers.ready().await;
            stage.until_all_served().await;
        }
    })
    .await;
}

#[tokio::test]
async fn all_servers_are_killed_at_once_and_start_again_within_a_lease() {
    assert_survives(LIMIT, async |stage| {
        stage.servers.kill_all().await;
        stage.servers.restart_all();
        stage.servers.ready().await;
        stage.until_all_served().await;
        stage.until_all_granted("after all servers came back").await;
    })
    .await;
}

/// Whether three servers restart within a lease depends on the machine. This test keeps them down for longer.
#[tokio::test]
async fn all_servers_are_away_for_longer_than_a_lease_and_every_session_is_over() {
    run_alone(LIMIT, "all servers away", async {
        let mut stage = Stage::start(StageOptions::default()).await;
        stage.servers.kill_all().await;
        for contender in &mut stage.contenders {
            contender
                .until("the end of its session", |said| !said.lost.is_empty())
                .await;
        }
        stage.servers.restart_all();
        stage.servers.ready().await;
        stage.until_all_served().await;
        stage.until_all_granted("after all servers came back").await;
        assert_only_ended(&stage.verify().await, &["c1", "c2", "c3"]);
    })
    .await;
}

/// The server resumes at an arbitrary point in its work, and must serve nothing from its old epochs.
#[tokio::test]
async fn a_server_suspended_beyond_its_lease_does_not_serve_the_slots_that_it_lost() {
    assert_survives(LIMIT, async |stage| {
        for leads in [false, true] {
            let victim = stage.server(leads).await;
            let locks = stage.locks_of(&stage.map().await, victim);
            assert!(
                !locks.is_empty(),
                "server {victim} masters a contended lock"
            );
            stage.servers.stop(victim);
            stage.until_drained(victim).await;
            stage.until_all_granted("while a server is stopped").await;
            stage.servers.resume(victim);
            stage.until_balanced().await;
            stage.until_all_granted("after it went on").await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_client_is_stopped_for_longer_than_its_lease_and_writes_nothing_when_it_goes_on() {
    run_alone(LIMIT, "a stopped client", async {
        let mut stage = Stage::start(StageOptions::default()).await;
        stage.contenders[0].stop();
        // The client keeps its locks until its lease expires. Then the other clients are granted all of them.
        stage.until_all_granted("while a client is stopped").await;
        // If the client held only shared locks, those grants came before its lease expired, so wait for the expiry.
        let is_over = |status: &serde_json::Value| {
            let mut sessions = status["sessions"].as_array().into_iter().flatten();
            sessions.all(|one| one["name"] != "c1" || one["dead"] == true)
        };
        let servers = &mut stage.servers;
        servers.until(1, "says that c1 is dead", is_over).await;
        let text = stage.witness.text();
        stage.contenders[0].resume();
        stage.contenders[0]
            .until("that its session is over", |said| !said.lost.is_empty())
            .await;
        stage.contenders[0]
            .until("that it came back", |said| said.keeps.len() == 2)
            .await;
        stage.until_all_granted("after it went on").await;
        assert_only_ended(&stage.verify().await, &["c1"]);
        // Under its old tokens, the client may only have recorded that the locks are lost.
        let tokens: Vec<u64> = tokens_of(&text, "c1");
        let later = stage.witness.text().split_off(text.len());
        for line in later.lines() {
            let words: Vec<&str> = line.split(' ').collect();
            let is_old = words[2] == "c1" && tokens.contains(&words[1].parse().unwrap());
            assert!(!is_old || words[0] == "lost", "{line}");
        }
    })
    .await;
}

/// Returns the tokens of the locks that `client` holds at the end of the witness's text.
fn tokens_of(text: &str, client: &str) -> Vec<u64> {
    let mut held: Vec<(u64, &str)> = Vec::new();
    for line in text.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        if words[2] != client {
            continue;
        }
        let hold = (words[1].parse().unwrap(), words[3]);
        match words[0] {
            "grant" => held.push(hold),
            "release" | "lost" => held.retain(|one| *one != hold),
            _ => {}
        }
    }
    held.into_iter().map(|(token, _)| token).collect()
}

#[tokio::test]
async fn a_client_that_is_killed_is_fenced_by_its_lease() {
    run_alone(LIMIT, "a killed client", async {
        let mut stage = Stage::start(StageOptions::default()).await;
        stage.contenders[0].kill().await;
        stage.until_all_granted("after a client was killed").await;
        let result = stage.verify().await;
        assert_only_ended(&result, &[]);
        assert_eq!(result.lived, stage.contenders.len() - 1, "{result:?}");
    })
    .await;
}

/// Cuts every pair of servers: in both directions at once, then in each direction alone.
#[tokio::test]
async fn links_between_servers_are_cut_in_every_direction() {
    assert_survives(2 * LIMIT, async |stage| {
        for link in ["1,2", "1,3", "2,3"] {
            cut(stage, &[link]).await;
            let back = link.split(',').rev().collect::<Vec<_>>().join(",");
            for one_way in [link, &back] {
                cut(stage, &[one_way, "--one-way"]).await;
            }
        }
    })
    .await;
}

/// Cuts a client off from each server: in both directions at once, then in each direction alone. The client continues
/// through the other servers, or waits.
#[tokio::test]
async fn links_between_a_client_and_a_server_are_cut_in_every_direction() {
    assert_survives(2 * LIMIT, async |stage| {
        // c1 has plain links, and c2 uses gRPC.
        for (client, server) in [("c1", 1), ("c1", 2), ("c1", 3), ("c2", 1)] {
            let (there, back) = (format!("{client},{server}"), format!("{server},{client}"));
            cut(stage, &[&there]).await;
            cut(stage, &[&there, "--one-way"]).await;
            cut(stage, &[&back, "--one-way"]).await;
        }
    })
    .await;
}

/// Cuts a link for longer than a server's lease but less than a session's, and waits until it has healed.
async fn cut(stage: &mut Stage, link: &[&str]) {
    let arguments = [&["partition", "--for", "1500ms"], link].concat();
    stage.servers.fault(1, &arguments, true).await;
    // There is no event to wait for, because a cut may have no visible effect.
    sleep(Duration::from_millis(1600)).await;
    stage.until_balanced().await;
    let what = format!("after {link:?} was cut");
    stage.until_all_granted(&what).await;
}

#[tokio::test]
async fn a_client_that_reaches_no_server_lets_go_before_others_get_its_locks() {
    run_alone(LIMIT, "a client alone", async {
        let mut stage = Stage::start(StageOptions::default()).await;
        for server in stage.servers.numbers() {
            let link = format!("c1,{server}");
            stage.servers.fault(1, &["partition", &link], true).await;
        }
        stage.contenders[0]
            .until("that its session is over", |said| !said.lost.is_empty())
            .await;
        stage.until_all_granted("without it").await;
        stage.servers.fault(1, &["heal"], true).await;
        stage.contenders[0]
            .until("that it came back", |said| said.keeps.len() == 2)
            .await;
        stage.until_all_granted("after it came back").await;
        assert_only_ended(&stage.verify().await, &["c1"]);
    })
    .await;
}

/// A follower that cannot write its log reports the error and exits, and the other servers continue. Once there is free
/// space, it rejoins as a member.
#[tokio::test]
async fn a_server_whose_disk_is_full_ends_and_comes_back_when_there_is_room() {
    run_alone(LIMIT, "a full disk", async {
        let dir = tempfile::tempdir().unwrap();
        // Too small for the log to preallocate space, which it could still write to when the disk is full.
        let Some(disk) = SmallDisk::at(&dir.path().join("disk"), 1024) else {
            return;
        };
        let mut options = StageOptions::default();
        let clients = options.contenders;
        let data = dir.path().join("disk/data");
        options.servers.elsewhere.insert(3, data);
        let mut stage = Stage::start(options).await;
        disk.fill();
        let mut ended = None;
        for number in 0..2000 {
            // Each session adds one log entry when it starts and another when it ends.
            stage.client(&format!("entry{number}")).await.close().await;
            ended = stage.servers.process(3).ended();
            if ended.is_some() {
                break;
            }
        }
        let ended = ended.expect("a server that cannot write ends");
        let said = stage.servers.process(3).log();
        assert!(!ended.success(), "{said}");
        let remedy = "make room and start the server again";
        assert_contains(&said, &["no space is left in", remedy]);
        stage.until_all_granted("with a server less").await;
        disk.make_room();
        stage.servers.restart(3);
        stage.servers.ready().await;
        stage.until_balanced().await;
        stage.until_all_granted("with all servers").await;
        assert_nothing_lost(&stage.verify().await, clients);
        drop(stage);
        drop(disk);
    })
    .await;
}
