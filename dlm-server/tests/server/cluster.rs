//! Tests of founding, restarting and extending a cluster of lock servers. The servers run in one process, with real
//! sockets and Raft logs in files. They share the resources, which are hashed into 256 slots.

use std::time::Duration;

use dlm_core::ServerId;
use dlm_core::cluster::Timing;
use dlm_server::error::ServeError;
use dlm_server::founding::FoundingError;
use dlm_server::runtime::{Cluster, Server};
use dlm_server::settings::Settings;
use glockwork_proto::wire;
use glockwork_proto::wire::cluster_client::ClusterClient;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use crate::raw::connect;

/// Far longer than any step takes.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Lengthens the timeouts, so that a busy machine causes no election and no lost lease.
pub(crate) fn patient(settings: Settings) -> Settings {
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

pub(crate) async fn client(cluster: &Cluster, server: u64) -> ClusterClient<Channel> {
    ClusterClient::new(connect(cluster.addr(ServerId(server))).await)
}

pub(crate) async fn status(client: &mut ClusterClient<Channel>) -> wire::ClusterStatusReply {
    let request = wire::ClusterStatusRequest::default();
    client.status(request).await.expect("a status").into_inner()
}

/// Polls the status until the condition holds, and returns that status.
async fn until(
    client: &mut ClusterClient<Channel>,
    so: impl Fn(&wire::ClusterStatusReply) -> bool,
) -> wire::ClusterStatusReply {
    let asked = async {
        loop {
            let status = status(client).await;
            if so(&status) {
                return status;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(WAIT_MAX, asked).await.expect("the expected status")
}

pub(crate) fn master_of(slot: &wire::SlotState) -> u64 {
    slot.master.as_ref().map_or(0, |master| master.server)
}

/// Returns whether exactly these servers serve all slots.
fn served_by(status: &wire::ClusterStatusReply, servers: &[u64]) -> bool {
    let slots = &status.state.as_ref().expect("a state").slots;
    let is_served = |slot: &wire::SlotState| slot.serving && servers.contains(&master_of(slot));
    let serves = |server: &u64| slots.iter().any(|slot| master_of(slot) == *server);
    slots.len() == 256 && slots.iter().all(is_served) && servers.iter().all(serves)
}

async fn join(client: &mut ClusterClient<Channel>, nonce: u8) -> wire::JoinReply {
    let request = wire::JoinRequest {
        nonce: vec![nonce; 16].into(),
        name: "test".into(),
        version_min: 1,
        version_max: 1,
        attests: None,
        lease_us: 0,
    };
    client.join(request).await.expect("an answer").into_inner()
}

#[tokio::test]
async fn three_servers_found_a_cluster_and_agree_on_a_session() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::start(3, dir.path()).await.expect("started");
    timeout(WAIT_MAX, cluster.ready()).await.expect("ready");
    let mut first = client(&cluster, 1).await;
    until(&mut first, |status| served_by(status, &[1, 2, 3])).await;

    // A follower answers with the leader's address.
    let leader = status(&mut first).await.leader;
    let other = leader % 3 + 1;
    let reply = join(&mut client(&cluster, other).await, 7).await;
    let at = reply.head.expect("a head").leader.expect("the leader");
    assert_eq!(at, cluster.addr(ServerId(leader)).to_string());
    let joined = join(&mut client(&cluster, leader).await, 7).await;
    assert_eq!(joined.head.unwrap_or_default(), wire::ReplyHead::default());
    let again = join(&mut client(&cluster, leader).await, 7).await;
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
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster::start(3, dir.path()).await.expect("started");
    timeout(WAIT_MAX, cluster.ready()).await.expect("ready");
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
    cluster.stop().await;
}

#[tokio::test]
async fn a_fourth_server_is_added_and_takes_its_share() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::start_with(3, dir.path(), patient).await;
    let cluster = cluster.expect("started");
    timeout(WAIT_MAX, cluster.ready()).await.expect("ready");
    let settings = cluster.settings(ServerId(1));
    let settings = Settings {
        server: ServerId(4),
        join: true,
        data: Some(dir.path().join("4")),
        peers: settings.peers.clone(),
        timing: settings.timing,
        ..Settings::alone(([127, 0, 0, 1], 0).into())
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
