//! Tests of the lock server's TLS and access rules: which clients can connect, and which calls they may make.

use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use dlm_core::cluster::{ClusterOptions, CommandRefusal, Endpoint};
use dlm_core::link::{Hello, StreamRefusal};
use dlm_core::{Mode, ServerId};
use dlm_server::access::{Grants, Pattern, Policy, Rule};
use dlm_server::embedded::{Server, Settings};
use dlm_server::storage::EngineStorage;
use dlm_server::tls::{Tls, TlsFiles, to_server};
use glockwork_proto::cluster::CallOutcome;
use glockwork_proto::internal::relay;
use glockwork_proto::wire::cluster_client::ClusterClient;
use glockwork_proto::wire::founding_client::FoundingClient;
use glockwork_proto::wire::inspect_client::InspectClient;
use glockwork_proto::wire::lock_client::LockClient;
use glockwork_proto::{convert, render, wire};
use glockwork_testing::certificates::{self, issue, named};
use glockwork_testing::output::assert_contains;
use glockwork_testing::{server_settings, wait};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Identity};
use tonic::{Code, Request, Status};

use crate::cluster;
use crate::raw::{
    Link, PATIENCE, Raw, SessionCalls, first_frame, greet, hello, introduction, join_request,
    nonce, peer_hello,
};

/// A certificate authority, and the files that it issued.
struct Authority {
    directory: TempDir,
    issuer: certificates::Authority,
}

impl Authority {
    fn new() -> Self {
        let issuer = certificates::authority();
        let directory = TempDir::new().unwrap();
        fs::write(directory.path().join("ca.pem"), issuer.pem()).unwrap();
        Self { directory, issuer }
    }

    /// Issues a certificate with the common name `name`, valid for `hosts`.
    fn issue(&self, name: &str, hosts: &[&str]) -> Tls {
        let (certificate, secret) = issue(&self.issuer, &named(name, hosts));
        let [cert, key, ca] = [&format!("{name}.pem"), &format!("{name}.key"), "ca.pem"]
            .map(|file| self.directory.path().join(file));
        fs::write(&cert, certificate).unwrap();
        fs::write(&key, secret).unwrap();
        Tls::read(&TlsFiles { cert, key, ca }).unwrap()
    }

    /// Gives a server a certificate and the access rules.
    fn secure(&self, settings: Settings) -> Settings {
        let name = format!("dlm{}", settings.server.0);
        Settings {
            tls: Some(self.issue(&name, &["127.0.0.1"])),
            access: access(),
            ..settings
        }
    }
}

fn access() -> Policy {
    let rule = |name: &str, lockspaces: &[&str], admin| Rule {
        name: Pattern::new(name),
        lockspaces: lockspaces.iter().map(|one| Pattern::new(one)).collect(),
        admin,
        grants: Grants::default(),
    };
    Policy::ByCertificate {
        rules: vec![
            rule("node*", &["a*"], false),
            rule("operator", &["*"], true),
        ],
        servers: vec![Pattern::new("dlm?")],
    }
}

/// Starts a server with a certificate from a new authority.
async fn serve() -> (Authority, Server) {
    let authority = Authority::new();
    let settings = authority.secure(server_settings!());
    (authority, Server::start_with(&settings).await.unwrap())
}

fn endpoint(at: SocketAddr) -> Endpoint {
    Endpoint::new(at.to_string()).unwrap()
}

/// Connects with a certificate.
async fn connect(at: SocketAddr, tls: &Tls) -> Channel {
    let target = to_server(&endpoint(at), Some(tls)).unwrap();
    target.connect().await.unwrap()
}

/// Asserts that a call was denied, with a one-line message that contains every string in `has`.
fn denied<T: std::fmt::Debug>(reply: Result<T, Status>, has: &[&str]) {
    let status = reply.unwrap_err();
    let message = status.message();
    assert_eq!(status.code(), Code::PermissionDenied, "{status}");
    assert!(!message.contains('\n'), "{status}");
    assert_contains(message, has);
}

#[tokio::test]
async fn a_client_without_a_trusted_certificate_cannot_join() {
    let (authority, server) = serve().await;
    let at = endpoint(server.addr());
    let joins = async |target: tonic::transport::Endpoint| {
        let mut client = ClusterClient::new(target.connect_lazy());
        let joined = client.join(join_request(nonce(), "node7")).await;
        joined.map(|reply| reply.into_inner().session)
    };
    let ca = fs::read(authority.directory.path().join("ca.pem")).unwrap();
    let without = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca));
    let known = authority.issue("node7", &[]);
    let target = to_server(&at, Some(&known)).unwrap();
    let none = joins(target.clone().tls_config(without.clone()).unwrap()).await;
    assert!(none.is_err(), "without a certificate");
    let plain = joins(to_server(&at, None).unwrap()).await;
    assert!(plain.is_err(), "in plain text");
    // The client trusts the server's authority, so that only the server can refuse.
    let stranger = Authority::new();
    stranger.issue("node7", &[]);
    let [cert, key] = ["node7.pem", "node7.key"].map(|file| stranger.directory.path().join(file));
    let identity = Identity::from_pem(fs::read(cert).unwrap(), fs::read(key).unwrap());
    let foreign = without.identity(identity);
    let other = joins(target.clone().tls_config(foreign).unwrap()).await;
    assert!(other.is_err(), "of another authority");
    assert!(joins(target).await.is_ok(), "with a trusted certificate");
}

#[tokio::test]
async fn a_certificate_gives_only_the_rights_in_its_rules() {
    let (authority, server) = serve().await;
    let node = connect(server.addr(), &authority.issue("node7", &[])).await;
    let mut a = Raw::join_over(&node, "a", "abc").await;
    a.hold(1, "r", Mode::Ex).await;
    let refused = a.session_calls().open("b", None).await;
    denied(refused, &["\"node7\"", "\"b\"", "[[access]]"]);
    // The other calls that this certificate does not permit.
    let session = a.session.0;
    let evicted = a.calls.evict(wire::EvictRequest { session }).await;
    denied(evicted, &["\"node7\"", "evict a session", "admin"]);
    let removed = wire::RemoveServerRequest { server: 1 };
    denied(a.calls.remove_server(removed).await, &["remove a server"]);
    let added = wire::AddServerRequest {
        server: 2,
        peer_endpoint: "127.0.0.1:1".into(),
        ..wire::AddServerRequest::default()
    };
    denied(a.calls.add_server(added).await, &["add a server"]);
    let confirmed = wire::ConfirmFenceRequest { session };
    denied(a.calls.confirm_fence(confirmed).await, &["confirm a fence"]);
    let purge = |lockspace: &str, local| wire::PurgeRequest {
        lockspace: lockspace.into(),
        session,
        owner: None,
        local,
    };
    let mut locks = LockClient::new(node.clone());
    denied(locks.purge(purge("b", false)).await, &["\"b\""]);
    denied(
        locks.purge(purge("abc", true)).await,
        &["does not belong to a server"],
    );
    assert!(locks.purge(purge("abc", false)).await.is_ok());
    // It may read the status.
    let mut inspect = InspectClient::new(node);
    let status = inspect.status(wire::StatusRequest { local: false }).await;
    assert_eq!(status.unwrap().into_inner().locks, 1);
}

/// A session's id and nonce are useless to a client that lacks the session's certificate.
#[tokio::test]
async fn a_session_is_bound_to_the_certificate_that_joined() {
    let (authority, server) = serve().await;
    let own = authority.issue("node7", &[]);
    let mut a = Raw::join_over(&connect(server.addr(), &own).await, "a", "abc").await;
    a.hold(1, "r", Mode::Ex).await;
    let other = connect(server.addr(), &authority.issue("node8", &[])).await;
    let mut calls = SessionCalls::new(&other, a.session, a.nonce);
    let why = CommandRefusal::NotYours;
    assert_eq!(calls.keep_alive().await, CallOutcome::Refused(why.clone()));
    assert_eq!(
        calls.leave(a.lockspace).await,
        CallOutcome::Refused(why.clone())
    );
    assert_eq!(calls.goodbye().await, CallOutcome::Refused(why));
    let first = first_frame(Hello {
        generation: 100,
        ..hello(a.session, a.nonce)
    });
    let ended = Link::open(&other, first).await.ended().await;
    assert_eq!(ended.refusal(), StreamRefusal::SessionUnknown);
    // A new connection with the session's own certificate is accepted.
    let again = connect(server.addr(), &own).await;
    let mut calls = SessionCalls::new(&again, a.session, a.nonce);
    let answer = calls.keep_alive().await;
    assert!(matches!(answer, CallOutcome::Done(_)), "{answer:?}");
    a.goodbye().await;
}

#[tokio::test]
async fn only_an_operator_with_the_nonce_attests_for_another_certificate_after_a_restart() {
    let (authority, data) = (Authority::new(), TempDir::new().unwrap());
    let settings = cluster::long_timeouts(Settings {
        data: Some(data.path().into()),
        ..authority.secure(server_settings!())
    });
    let server = Server::start_with(&settings).await.unwrap();
    let mut ended = Vec::new();
    for (owner, name) in [("node1", "Node1.example"), ("node2", "renamed")] {
        let channel = connect(server.addr(), &authority.issue(owner, &[])).await;
        let mut node = Raw::join_over(&channel, name, "abc").await;
        let options = ClusterOptions {
            replayed: true,
            ..ClusterOptions::default()
        };
        node.open("a-volume", Some(options)).await.unwrap();
        ended.push((node.session.0, node.nonce));
    }
    wait::eventually("the owners are stored", async || {
        data.path().join("owners").exists()
    })
    .await;
    let at = server.addr();
    server.stop().await;
    wait::eventually("the storage is closed", async || {
        EngineStorage::open(data.path()).is_ok()
    })
    .await;
    // With a list of peers, the start does not wait for the old sessions' claims.
    let peers = [(settings.server, endpoint(at))].into();
    let _server = Server::start_with(&Settings {
        listen: at,
        peers,
        ..settings
    })
    .await
    .unwrap();

    let attests = async |caller, session, proof| {
        let mut calls = ClusterClient::new(connect(at, &authority.issue(caller, &[])).await);
        let request = wire::JoinRequest {
            attests: Some(wire::Attest {
                session,
                nonce: render::identity(proof),
            }),
            ..join_request(nonce(), caller)
        };
        loop {
            let reply = calls.join(request.clone()).await;
            match reply.map(|reply| convert::join_reply(reply.into_inner()).unwrap()) {
                Ok(CallOutcome::Done(_)) => return Ok(()),
                Ok(CallOutcome::Refused(why)) => return Err(why),
                Ok(CallOutcome::Leader(_)) | Err(_) => sleep(Duration::from_millis(20)).await,
            }
        }
    };
    for (session, proof) in ended {
        for (caller, proof, expected) in [
            ("node8", proof, Err(CommandRefusal::NotYours)),
            ("operator", !proof, Err(CommandRefusal::NotYours)),
            ("operator", proof, Ok(())),
        ] {
            let answer = timeout(PATIENCE, attests(caller, session, proof)).await;
            assert_eq!(answer, Ok(expected), "{caller} for {session}");
        }
    }
}

#[tokio::test]
async fn an_operator_may_evict() {
    let (authority, server) = serve().await;
    let node = connect(server.addr(), &authority.issue("node7", &[])).await;
    let a = Raw::join_over(&node, "a", "abc").await;
    let operator = connect(server.addr(), &authority.issue("operator", &[])).await;
    let session = a.session.0;
    let mut client = ClusterClient::new(operator);
    let evicted = client.evict(wire::EvictRequest { session }).await;
    assert_eq!(evicted.unwrap().into_inner(), wire::PlainReply::default());
}

#[tokio::test]
async fn a_certificate_without_a_rule_cannot_join() {
    let (authority, server) = serve().await;
    let stranger = connect(server.addr(), &authority.issue("stranger", &[])).await;
    let mut client = ClusterClient::new(stranger);
    let joined = client.join(join_request(nonce(), "a")).await;
    denied(joined, &["\"stranger\"", "lockspaces = "]);
}

#[tokio::test]
async fn a_client_cannot_act_as_a_server() {
    let (authority, server) = serve().await;
    for name in ["node7", "operator", "dlm12"] {
        let channel = connect(server.addr(), &authority.issue(name, &[])).await;
        let greeted = greet(&channel, Some(peer_hello(1))).await;
        denied(greeted, &[name, "`servers`"]);
        let mut founding = FoundingClient::new(channel.clone());
        denied(founding.introduce(introduction()).await, &[name]);
        let mut inspect = InspectClient::new(channel);
        let ended = inspect.end_wait(wire::EndWaitRequest::default()).await;
        denied(ended, &[name]);
    }
}

#[tokio::test]
async fn three_servers_found_a_cluster_over_mutual_tls() {
    let authority = Authority::new();
    let (_dir, cluster) = cluster::start(|it| authority.secure(it)).await;
    let node = authority.issue("node7", &[]);
    let channel = connect(cluster.addr(ServerId(1)), &node).await;
    let mut client = ClusterClient::new(channel);
    let reach_each_other = async {
        loop {
            let request = wire::ClusterStatusRequest { local: false };
            let status = client.status(request).await.unwrap().into_inner();
            if status.leader != 0 && status.reports.len() == 3 {
                return;
            }
        }
    };
    timeout(PATIENCE, reach_each_other)
        .await
        .expect("the servers reach each other");
    cluster.stop().await;
}

#[tokio::test]
async fn a_relayed_call_has_the_clients_rights_and_reaches_only_the_clusters_servers() {
    let authority = Authority::new();
    let (_dir, cluster) = cluster::start(|it| authority.secure(cluster::long_timeouts(it))).await;
    let channel = connect(cluster.addr(ServerId(1)), &authority.issue("node7", &[])).await;
    let client =
        |target| ClusterClient::with_origin(channel.clone(), relay::origin(&endpoint(target), ""));
    let (mut relayed, local) = (client(cluster.addr(ServerId(2))), true);
    let status = relayed.status(wire::ClusterStatusRequest { local }).await;
    assert_eq!(status.unwrap().into_inner().server, 2);
    denied(
        relayed.evict(wire::EvictRequest { session: 1 }).await,
        &["node7"],
    );

    let mut forged = Request::new(wire::MapRequest {});
    forged.metadata_mut().insert("glockwork-relay", 3.into());
    let refusal = relayed.map(forged).await.unwrap_err();
    assert!(refusal.message().contains("`servers`"), "{refusal}");

    let (_, stranger) = serve().await;
    let refusal = client(stranger.addr())
        .map(wire::MapRequest {})
        .await
        .unwrap_err();
    assert!(refusal.message().contains("no running server"), "{refusal}");
    cluster.stop().await;
}
