//! Tests what a lock server without TLS allows a local user who is neither root nor the server's user. The tests reach
//! the server through a proxy whose sockets belong to such a user.

use std::net::SocketAddr;
use std::os::unix::fs::fchown;
use std::time::Duration;

use dlm_core::cluster::{ClusterOptions, Endpoint};
use dlm_core::{LockspaceOptions, Mode, ServerId};
use dlm_server::embedded::{Server, Settings};
use dlm_server::fence::FenceCommand;
use glockwork_proto::internal::carriers::keys::PATHS_KEY;
use glockwork_proto::internal::relay;
use glockwork_proto::wire;
use glockwork_proto::wire::cluster_client::ClusterClient;
use glockwork_proto::wire::inspect_client::InspectClient;
use glockwork_proto::wire::lock_client::LockClient;
use glockwork_testing::needs::has;
use glockwork_testing::server_settings;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpSocket};
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status};

use crate::cluster;
use crate::http::{get, serve_with_page};
use crate::raw::{
    ANY_PORT, Raw, channel, cluster_options, connect, fails_with, greet, join_request, nonce, serve,
};

fn socket_of_user() -> std::io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    fchown(&socket, Some(54321), None)?;
    Ok(socket)
}

/// Returns an address whose connections reach `server` as user 54321, or `None` if the test does not run as root.
async fn as_user(server: SocketAddr) -> Option<SocketAddr> {
    if !has("root", socket_of_user()) {
        return None;
    }
    let listener = TcpListener::bind(ANY_PORT).await.unwrap();
    let at = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let mut far = socket_of_user().unwrap().connect(server).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut near, &mut far).await });
        }
    });
    Some(at)
}

#[track_caller]
fn is_denied<T: std::fmt::Debug>(reply: Result<T, Status>) {
    fails_with(reply, Code::PermissionDenied, "user 54321 may not");
}

/// Opens a lockspace, and returns only the status of the gRPC call.
async fn open(raw: &Raw, name: &str, fenced: bool, replayed: bool) -> Result<(), Status> {
    let options = wire::ClusterOptions {
        locks: Some(wire::LockspaceOptions {
            value_length: 32,
            breaks_deadlocks: false,
        }),
        fenced,
        replayed,
    };
    let options = (fenced || replayed).then_some(options);
    raw.session_calls().open(name, options).await.map(drop)
}

async fn mount(server: &Server) -> Raw {
    let mut node = Raw::join(server, "node").await;
    let volume = ClusterOptions {
        replayed: true,
        ..ClusterOptions::default()
    };
    node.open("data", Some(volume)).await.unwrap();
    node
}

#[tokio::test]
async fn a_user_has_plain_locks_and_neither_volumes_nor_administration() {
    let server = serve().await;
    let Some(at) = as_user(server.addr()).await else {
        return;
    };
    let (node, channel) = (mount(&server).await, connect(at).await);
    let mut user = Raw::join_over(&channel, "job", "test").await;
    user.hold(1, "r", Mode::Ex).await;
    for name in ["data", "data.nodes", "data.ranges", "unmounted.nodes"] {
        is_denied(open(&user, name, false, false).await);
    }
    is_denied(open(&user, "own", false, true).await);
    let purge = wire::PurgeRequest {
        lockspace: "data".into(),
        ..wire::PurgeRequest::default()
    };
    is_denied(LockClient::new(channel.clone()).purge(purge).await);
    let (calls, session) = (&mut user.calls, node.session.0);
    is_denied(calls.evict(wire::EvictRequest { session }).await);
    let confirm = wire::ConfirmFenceRequest { session };
    is_denied(calls.confirm_fence(confirm).await);
    let remove = wire::RemoveServerRequest { server: 1 };
    is_denied(calls.remove_server(remove).await);
    is_denied(greet(&channel, None).await);
    let mut paths = Request::new(wire::ProgramsRequest::default());
    let nodes = MetadataValue::from_bytes(b"data.nodes");
    paths.metadata_mut().insert_bin(PATHS_KEY, nodes);
    is_denied(InspectClient::new(channel).programs(paths).await);

    // Without options, the user still gets the options of an existing lockspace.
    let breaking = cluster_options(LockspaceOptions {
        breaks_deadlocks: true,
        ..LockspaceOptions::default()
    });
    let mut creator = Raw::join(&server, "creator").await;
    creator.open("shared", Some(breaking)).await.unwrap();
    assert_eq!(user.open("shared", None).await, Ok(breaking));
}

#[tokio::test]
async fn a_users_watch_omits_a_volume_that_is_mounted_later() {
    let server = serve().await;
    let Some(at) = as_user(server.addr()).await else {
        return;
    };
    let mut inspect = InspectClient::new(connect(at).await);
    let watch = inspect.watch(wire::WatchRequest::default()).await;
    let mut replies = watch.unwrap().into_inner();
    let (mut node, mut job) = (mount(&server).await, Raw::join(&server, "job").await);
    node.hold(1, "inode", Mode::Ex).await;
    job.hold(1, "plain", Mode::Ex).await;
    let mut seen = Vec::new();
    while !seen.contains(&"test".to_owned()) {
        let reply = replies.message().await.unwrap().expect("a reply");
        seen.extend(reply.events.into_iter().map(|event| event.lockspace));
    }
    assert!(!seen.contains(&"data".to_owned()), "{seen:?}");
}

#[tokio::test]
async fn a_session_cannot_mislead_the_fence_by_its_name() {
    let command = FenceCommand {
        program: "false".into(),
        args: Vec::new(),
        time_limit: Duration::from_secs(60),
    };
    let settings = Settings {
        fence: Some(command),
        ..server_settings!()
    };
    let server = Server::start_with(&settings).await.unwrap();
    let mut calls = ClusterClient::new(channel(&server).await);
    let joined = calls.join(join_request(nonce(), "--help")).await;
    fails_with(joined, Code::PermissionDenied, "for a flag");

    let Some(at) = as_user(server.addr()).await else {
        return;
    };
    let user = Raw::join_over(&connect(at).await, "node1", "test").await;
    is_denied(open(&user, "storage", true, false).await);
    let status = calls.status(wire::ClusterStatusRequest::default()).await;
    let sessions = status.unwrap().into_inner().state.unwrap().sessions;
    assert_eq!(sessions[0].name, "user54321~node1");
}

#[tokio::test]
async fn a_relay_gives_a_user_no_permission() {
    let (_dir, cluster) = cluster::start(cluster::long_timeouts).await;
    let Some(at) = as_user(cluster.addr(ServerId(1))).await else {
        return;
    };
    let target = Endpoint::lossy(&cluster.addr(ServerId(2)).to_string());
    let mut relayed = ClusterClient::with_origin(connect(at).await, relay::origin(&target, ""));
    let status = relayed.status(wire::ClusterStatusRequest { local: true });
    assert_eq!(status.await.unwrap().into_inner().server, 2);
    is_denied(relayed.evict(wire::EvictRequest { session: 1 }).await);
    let mut as_server = Request::new(wire::EvictRequest { session: 1 });
    as_server.metadata_mut().insert("glockwork-relay", 3.into());
    let refusal = relayed.evict(as_server).await;
    fails_with(refusal, Code::Unavailable, "may not act as a lock server");
    cluster.stop().await;
}

#[tokio::test]
async fn a_user_reads_only_metrics_and_health_from_the_http_port() {
    let (_server, port) = serve_with_page().await;
    let Some(at) = as_user(port).await else {
        return;
    };
    for (paths, status) in [
        ("/metrics /health", "HTTP/1.1 200"),
        (
            "/ /graph.json /graph.svg /status.json /history /events",
            "HTTP/1.1 403",
        ),
    ] {
        for path in paths.split(' ') {
            let reply = get(at, path).await;
            assert!(reply.starts_with(status), "{path}: {reply}");
        }
    }
}
