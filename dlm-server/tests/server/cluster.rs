//! Tests of a cluster of lock servers: founding, restarting and extending it, and the cost of a lock in it. The servers
//! run in one process, with real sockets and Raft logs in files. They share the resources, which are hashed into 256
//! *slots*. A slot's *master* is the server that keeps its locks. `Raw` is a test client with one session.

use std::collections::BTreeMap;
use std::convert::identity;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use dlm_core::cluster::{ClusterOptions, Timing};
use dlm_core::{Mode, ServerId, SessionId};
use dlm_server::embedded::{Cluster, ServeError, Server, Settings};
use dlm_server::fence::FenceCommand;
use dlm_server::founding::FoundingError;
use dlm_server::storage::{EngineStorage, force_single, is_retired};
use glockwork_proto::cluster::CallOutcome;
use glockwork_proto::wire::cluster_client::ClusterClient;
use glockwork_proto::{render, wire};
use glockwork_testing::output::{assert_contains, succeeded};
use glockwork_testing::server_settings;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use crate::raw::{PATIENCE, Raw, SessionCalls, connect, join_request};

/// Far longer than any step takes.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Lengthens the timeouts, so that a busy machine causes no election and no lost lease.
pub(crate) fn long_timeouts(settings: Settings) -> Settings {
    let timing = Timing {
        election_us_min: 2_000_000,
        election_us_max: 3_000_000,
        server_lease_us: 5_000_000,
        session_lease_us: 60_000_000,
        session_margin_us: 1_000_000,
        reassert_us_max: 70_000_000,
        ..Timing::DEFAULT
    };
    timing.check().expect("a valid timing");
    Settings { timing, ..settings }
}

/// Starts three servers with the settings that `change` returns, and waits until they are ready.
pub(crate) async fn start(change: impl Fn(Settings) -> Settings) -> (TempDir, Cluster) {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::start_with(3, dir.path(), change).await.unwrap();
    timeout(PATIENCE, cluster.ready()).await.expect("ready");
    (dir, cluster)
}

async fn client(cluster: &Cluster, server: u64) -> ClusterClient<Channel> {
    ClusterClient::new(connect(cluster.addr(ServerId(server))).await)
}

async fn status(client: &mut ClusterClient<Channel>) -> wire::ClusterStatusReply {
    let request = wire::ClusterStatusRequest::default();
    client.status(request).await.expect("a status").into_inner()
}

/// Polls the status until the condition holds, and returns that status.
async fn until(
    client: &mut ClusterClient<Channel>,
    condition: impl Fn(&wire::ClusterStatusReply) -> bool,
) -> wire::ClusterStatusReply {
    let asked = async {
        loop {
            let status = status(client).await;
            if condition(&status) {
                return status;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(WAIT_MAX, asked).await.expect("the expected status")
}

fn master_of(slot: &wire::SlotState) -> u64 {
    slot.master.as_ref().map_or(0, |master| master.server)
}

/// Returns whether exactly these servers serve all slots.
fn served_by(status: &wire::ClusterStatusReply, servers: &[u64]) -> bool {
    let slots = &status.state.as_ref().expect("a state").slots;
    let is_served = |slot: &wire::SlotState| slot.serving && servers.contains(&master_of(slot));
    let serves = |server: &u64| slots.iter().any(|slot| master_of(slot) == *server);
    slots.len() == 256 && slots.iter().all(is_served) && servers.iter().all(serves)
}

/// Joins, always with the same nonce (the session's secret).
async fn join(client: &mut ClusterClient<Channel>) -> wire::JoinReply {
    let request = join_request(7, "test");
    client.join(request).await.expect("an answer").into_inner()
}

#[tokio::test]
async fn three_servers_found_a_cluster_and_agree_on_a_session() {
    let (_dir, cluster) = start(identity).await;
    let mut first = client(&cluster, 1).await;
    until(&mut first, |status| served_by(status, &[1, 2, 3])).await;

    // A follower answers with the leader's address.
    let leader = status(&mut first).await.leader;
    let other = leader % 3 + 1;
    let reply = join(&mut client(&cluster, other).await).await;
    let at = reply.head.expect("a head").leader.expect("the leader");
    assert_eq!(at, cluster.addr(ServerId(leader)).to_string());
    let joined = join(&mut client(&cluster, leader).await).await;
    assert_eq!(joined.head.unwrap_or_default(), wire::ReplyHead::default());
    let again = join(&mut client(&cluster, leader).await).await;
    assert_eq!(again.session, joined.session, "joining is idempotent");
    for server in 1..=3 {
        let mut client = client(&cluster, server).await;
        until(&mut client, |status| {
            let state = status.state.as_ref().expect("a state");
            state
                .sessions
                .iter()
                .any(|one| one.session == joined.session)
        })
        .await;
    }
    cluster.stop().await;
}

#[tokio::test]
async fn a_stopped_cluster_restarts_but_a_wiped_server_cannot_rejoin() {
    let (dir, mut cluster) = start(identity).await;
    for server in 1..=3 {
        cluster.stop_server(ServerId(server)).await;
    }
    for server in 1..=3 {
        cluster
            .start_server(ServerId(server))
            .await
            .expect("started");
    }
    timeout(WAIT_MAX, cluster.ready())
        .await
        .expect("ready again");
    let mut first = client(&cluster, 1).await;
    until(&mut first, |status| served_by(status, &[1, 2, 3])).await;

    cluster.stop_server(ServerId(3)).await;
    std::fs::remove_dir_all(dir.path().join("3")).expect("wiped");
    let settings = cluster.settings(ServerId(3));
    let mut wiped = Server::start_with(&settings).await.expect("started");
    let ended = timeout(WAIT_MAX, wiped.ended()).await.expect("the exit");
    let error = ended.expect_err("a wiped server cannot rejoin");
    assert!(
        matches!(error, ServeError::Founding(FoundingError::Wiped { .. })),
        "{error}"
    );
    let text = error.to_string();
    assert!(text.contains("dlm server remove 3"), "{text}");
    wiped.stop().await;
    cluster.stop().await;
}

#[tokio::test]
async fn a_stop_frees_the_storage_and_a_restart_fails_if_that_is_in_use() {
    let (dir, mut cluster) = start(identity).await;
    for server in [1, 2, 3].map(ServerId) {
        cluster.stop_server(server).await;
        let in_use = EngineStorage::open(&dir.path().join(server.0.to_string())).unwrap();
        let error = cluster.start_server(server).await.unwrap_err();
        assert!(error.to_string().contains("stop it first"), "{error}");
        drop(in_use);
        cluster.start_server(server).await.unwrap();
    }
    timeout(WAIT_MAX, cluster.ready()).await.expect("ready");
    cluster.stop().await;
}

#[tokio::test]
async fn the_start_of_a_single_server_reports_a_storage_that_is_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let settings = Settings {
        data: Some(dir.path().to_owned()),
        ..server_settings!()
    };
    let first = Server::start_with(&settings).await.unwrap();
    // `select!` polls its branches in a random order.
    for _ in 0..20 {
        let error = Server::start_with(&settings).await.unwrap_err();
        assert!(error.to_string().contains("stop it first"), "{error}");
    }
    first.stop().await;
    Server::start_with(&settings).await.unwrap().stop().await;
}

#[tokio::test]
async fn a_server_whose_data_has_gone_back_stops_and_does_not_start_again() {
    let (dir, mut cluster) = start(long_timeouts).await;
    let leader = status(&mut client(&cluster, 1).await).await.leader;
    let [victim, other] = [leader, leader + 1].map(|one| ServerId(one % 3 + 1));
    let (data, copy) = (
        dir.path().join(victim.0.to_string()),
        dir.path().join("copy"),
    );
    cluster.stop_server(victim).await;
    let mut calls = client(&cluster, leader).await;
    let copied = Command::new("cp").arg("-r").args([&data, &copy]).output();
    succeeded(&copied.unwrap());
    cluster.start_server(victim).await.unwrap();
    // Without the other follower, a join needs the victim's acknowledgement.
    cluster.stop_server(other).await;
    assert_ne!(join(&mut calls).await.session, 0);
    cluster.stop_server(victim).await;

    let settings = Settings {
        data: Some(copy.clone()),
        ..cluster.settings(victim)
    };
    let mut restored = Server::start_with(&settings).await.unwrap();
    let ended = timeout(WAIT_MAX, restored.ended()).await.expect("the exit");
    let text = ended.unwrap_err().to_string();
    assert_contains(&text, &["snapshot", "A disk fails"]);
    cluster.stop().await;

    let mut again = Command::new(env!("CARGO_BIN_EXE_dlm-server"));
    let output = again
        .args(["--listen", "127.0.0.1:0", "--data"])
        .arg(&copy)
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains(&text));
    glockwork_testing::wait::until("the storage is closed", || force_single(&copy).is_ok());
    assert!(!is_retired(&copy));
}

#[tokio::test]
async fn a_fourth_server_is_added_and_takes_its_share() {
    let (dir, cluster) = start(long_timeouts).await;
    let settings = cluster.settings(ServerId(1));
    let settings = Settings {
        server: ServerId(4),
        join: true,
        data: Some(dir.path().join("4")),
        peers: settings.peers.clone(),
        timing: settings.timing,
        ..server_settings!()
    };
    let fourth = Server::start_with(&settings).await.expect("started");
    let mut first = client(&cluster, 1).await;
    let leader = until(&mut first, |status| status.leader != 0).await.leader;
    let request = wire::AddServerRequest {
        server: 4,
        peer_endpoint: fourth.addr().to_string(),
        ..wire::AddServerRequest::default()
    };
    let reply = client(&cluster, leader).await.add_server(request).await;
    let reply = reply.expect("an answer").into_inner();
    assert_eq!(reply.head.unwrap_or_default(), wire::ReplyHead::default());
    timeout(WAIT_MAX, fourth.announced()).await.expect("known");
    until(&mut first, |status| served_by(status, &[1, 2, 3, 4])).await;
    fourth.stop().await;
    cluster.stop().await;
}

/// Returns whether all three servers serve their share of the slots.
fn is_settled(status: &wire::ClusterStatusReply) -> bool {
    let state = status.state.as_ref().expect("a state");
    let mut shares = BTreeMap::new();
    for slot in &state.slots {
        *shares.entry(master_of(slot)).or_insert(0) += i32::from(slot.serving);
    }
    shares.len() == 3 && shares.values().all(|share| (85..=86).contains(share))
}

/// Waits until the log has stopped growing, and returns each server's position in it.
async fn settled_log(client: &mut ClusterClient<Channel>) -> Vec<(u64, u64)> {
    let asked = async {
        let mut before = Vec::new();
        loop {
            let status = status(client).await;
            let reports = status.reports.iter();
            let now: Vec<_> = reports.map(|one| (one.term, one.applied)).collect();
            if is_settled(&status) && now.len() == 3 && now == before {
                return now;
            }
            before = now;
            sleep(Duration::from_millis(300)).await;
        }
    };
    timeout(PATIENCE, asked)
        .await
        .expect("the log stops growing")
}

/// Lists every file under a directory, with its length and modification time.
fn files(dir: &Path) -> BTreeMap<PathBuf, (u64, SystemTime)> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let known = path.metadata().unwrap();
        if known.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path, (known.len(), known.modified().unwrap()));
        }
    }
    found
}

#[tokio::test]
async fn a_lock_costs_one_round_trip_and_no_entry_and_no_write() {
    const PAIRS: u64 = 1000;
    let (dir, cluster) = start(long_timeouts).await;
    let mut client = client(&cluster, 1).await;
    settled_log(&mut client).await;
    let leader = ServerId(status(&mut client).await.leader);
    let mut a = Raw::join_over(&connect(cluster.addr(leader)).await, "a", "test").await;
    let status = status(&mut client).await;
    let slots = &status.state.expect("a state").slots;
    let name = (0..)
        .map(|number| format!("r{number}"))
        .find(|name| master_of(&slots[a.slot_of(name).index()]) == leader.0)
        .expect("the leader masters some slot");

    let log = settled_log(&mut client).await;
    let written = files(dir.path());
    assert!(written.len() >= 3, "{written:?}");
    let (sent, read) = (a.link.sent, a.link.read);
    for lock in 1..=PAIRS {
        a.hold(lock, &name, Mode::Ex).await;
        a.release(lock).await;
    }
    let each = 2 * PAIRS as usize;
    assert_eq!(a.link.sent - sent, each, "a frame for each operation");
    assert_eq!(a.link.read - read, each, "and one for its answer");
    assert_eq!(settled_log(&mut client).await, log, "the log did not grow");
    assert_eq!(files(dir.path()), written, "nothing was written");
    cluster.stop().await;
}

/// Opens a volume's lockspace without `fenced`, in a session that never renews its lease.
async fn mount_and_vanish(cluster: &Cluster) {
    let options = ClusterOptions {
        replayed: true,
        ..ClusterOptions::default()
    };
    for (nonce, server) in (1..600).zip([2, 3].into_iter().cycle()) {
        sleep(Duration::from_millis(50)).await;
        let channel = connect(cluster.addr(ServerId(server))).await;
        let joined = ClusterClient::new(channel.clone())
            .join(join_request(nonce, "node"))
            .await;
        let session = SessionId(joined.map_or(0, |reply| reply.get_ref().session));
        let mut calls = SessionCalls::new(&channel, session, nonce);
        if let Ok(CallOutcome::Done(_)) = calls
            .open("volume", Some(render::cluster_options(options)))
            .await
        {
            return;
        }
    }
    panic!("no server has opened the lockspace");
}

#[tokio::test]
async fn a_volume_waits_for_the_only_server_with_a_fence_even_after_the_others_have_restarted() {
    let fence = FenceCommand {
        program: "true".into(),
        args: Vec::new(),
        time_limit: WAIT_MAX,
    };
    let (dir, mut cluster) = start(|settings| Settings {
        fence: (settings.server.0 == 1).then(|| fence.clone()),
        ..settings
    })
    .await;
    let note = dir.path().join("2/fencing-servers");
    until(&mut client(&cluster, 2).await, |_| note.exists()).await;
    for server in 1..=3 {
        cluster.stop_server(ServerId(server)).await;
    }
    // Like a new server, this one has to learn it from the other.
    let _ = std::fs::remove_file(dir.path().join("3/fencing-servers"));
    for server in 2..=3 {
        cluster.start_server(ServerId(server)).await.unwrap();
    }
    timeout(PATIENCE, cluster.ready()).await.expect("ready");
    mount_and_vanish(&cluster).await;

    let fenced_by = |status: &wire::ClusterStatusReply| {
        let sessions = status.state.iter().flat_map(|state| &state.sessions);
        let mut dead = sessions.filter_map(|one| one.dead.as_ref());
        dead.find(|dead| !dead.replays.is_empty())
            .map(wire::DeadState::fenced)
    };
    let mut third = client(&cluster, 3).await;
    until(&mut third, |status| {
        assert_eq!(fenced_by(status), None);
        status.blocked.iter().any(|one| one.command)
    })
    .await;
    cluster.start_server(ServerId(1)).await.unwrap();
    let status = until(&mut third, |status| fenced_by(status).is_some()).await;
    assert_eq!(fenced_by(&status), Some(wire::FencedBy::Command));
    cluster.stop().await;
}
