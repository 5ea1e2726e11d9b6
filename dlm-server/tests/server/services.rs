//! Tests of the lock server's gRPC services for operators: health checks, reflection, status counters, the wait graph,
//! and dumps of *glocks*, the cluster locks that a client caches, as in gfs2.
//!
//! For a graph or a dump, the server queries each session, and marks one as `silent` if it answers wrongly or not at
//! all. `Raw` is a test client with one session.

use dlm_core::{Mode, ResourceName};
use dlm_server::embedded::Server;
use glockwork_proto::glocks::{Glock, GlocksPage, GlocksReport};
use glockwork_proto::link::ToServerFrame;
use glockwork_proto::wire::cluster_client::ClusterClient;
use glockwork_proto::wire::inspect_client::InspectClient;
use glockwork_proto::{convert, render, wire};
use tonic::Code;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::{v1, v1alpha};

use crate::raw::{Raw, Received, channel, fails_with, resource, serve, two_sessions};

const SERVICES: [&str; 8] = [
    "glockwork.v1.Link",
    "glockwork.v1.Cluster",
    "glockwork.v1.Inspect",
    "glockwork.v1.Lock",
    "glockwork.v1.Lease",
    "glockwork.v1.Peer",
    "glockwork.v1.Founding",
    "glockwork.v1.Fault",
];

#[tokio::test]
async fn health_says_serving() {
    let server = serve().await;
    let mut client = HealthClient::new(channel(&server).await);
    for service in ["", SERVICES[0], SERVICES[1], SERVICES[2]] {
        let service = service.into();
        let reply = client.check(HealthCheckRequest { service }).await.unwrap();
        assert_eq!(reply.into_inner().status(), ServingStatus::Serving);
    }
}

#[tokio::test]
async fn reflection_lists_the_services_and_describes_them() {
    use v1::server_reflection_request::MessageRequest;
    use v1::server_reflection_response::MessageResponse;

    let server = serve().await;
    let channel = channel(&server).await;
    let mut client = v1::server_reflection_client::ServerReflectionClient::new(channel);
    let ask = |message_request| v1::ServerReflectionRequest {
        host: String::new(),
        message_request: Some(message_request),
    };
    let described = SERVICES.map(|name| ask(MessageRequest::FileContainingSymbol(name.into())));
    let list = ask(MessageRequest::ListServices(String::new()));
    let requests = tokio_stream::iter([list].into_iter().chain(described));
    let response = client.server_reflection_info(requests).await.unwrap();
    let mut answers = response.into_inner();
    let mut answer = async || answers.message().await.unwrap().unwrap().message_response;
    let Some(MessageResponse::ListServicesResponse(list)) = answer().await else {
        panic!("expected a list");
    };
    let names: Vec<_> = list.service.into_iter().map(|it| it.name).collect();
    for wanted in SERVICES.iter().chain(&["grpc.health.v1.Health"]) {
        assert!(names.iter().any(|name| name == wanted), "{names:?}");
    }
    for name in SERVICES {
        let Some(MessageResponse::FileDescriptorResponse(_)) = answer().await else {
            panic!("expected a description of {name}");
        };
    }
}

/// Older tools support only `v1alpha`.
#[tokio::test]
async fn reflection_speaks_the_older_version_too() {
    use v1alpha::server_reflection_request::MessageRequest;
    use v1alpha::server_reflection_response::MessageResponse;

    let server = serve().await;
    let channel = channel(&server).await;
    let mut client = v1alpha::server_reflection_client::ServerReflectionClient::new(channel);
    let request = v1alpha::ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    let requests = tokio_stream::iter([request]);
    let response = client.server_reflection_info(requests).await.unwrap();
    let answer = response.into_inner().message().await.unwrap().unwrap();
    let Some(MessageResponse::ListServicesResponse(list)) = answer.message_response else {
        panic!("expected a list");
    };
    assert!(list.service.iter().any(|it| it.name == SERVICES[0]));
}

#[tokio::test]
async fn the_status_counts_sessions_locks_and_waiters() {
    let (server, mut a, mut b) = two_sessions().await;
    a.hold(1, "r", Mode::Ex).await;
    b.request(1, "r", Mode::Ex).await;
    assert_eq!(a.received().await, Received::Blocking(1, Mode::Ex));

    let mut client = InspectClient::new(channel(&server).await);
    let reply = client.status(wire::StatusRequest { local: false }).await;
    let status = reply.unwrap().into_inner();
    assert_eq!(status.lockspaces, ["test"]);
    assert_eq!((status.resources, status.locks, status.waiting), (1, 2, 1));
    let sessions: Vec<_> = status
        .sessions
        .iter()
        .map(|it| {
            let link = (it.operations, it.streams, it.dead);
            (&it.name[..], it.locks, it.waiting, link)
        })
        .collect();
    let link = (1, 1, false);
    assert_eq!(sessions, [("a", 1, 0, link), ("b", 1, 1, link)]);
    assert!(status.uptime_us > 0 && !status.version.is_empty());
    assert_eq!((status.server, status.leader), (1, 1));
    let coverage = status.coverage.expect("a coverage");
    assert_eq!((coverage.slots.len(), coverage.unreachable.len()), (256, 0));
}

#[tokio::test]
async fn the_clusters_status_counts_leases_and_streams() {
    let server = serve().await;
    let a = Raw::join(&server, "a").await;
    let mut client = ClusterClient::new(channel(&server).await);
    let of_session = wire::lease_left::Who::Session(a.session.0);
    // The leader checks for new sessions once per tick.
    let status = loop {
        let reply = client.status(wire::ClusterStatusRequest { local: false });
        let status = reply.await.unwrap().into_inner();
        let mut leases = status.leases.iter();
        if leases.any(|one| one.who == Some(of_session)) {
            break status;
        }
        tokio::task::yield_now().await;
    };
    assert_eq!((status.leader, status.server), (1, 1));
    let [report] = &status.reports[..] else {
        panic!("one report: {status:?}");
    };
    assert_eq!((report.serving, report.streams), (256, 1));
    let mut leases = status.leases.iter();
    let lease = leases.find(|one| one.who == Some(of_session));
    let left_us = lease.expect("a lease").left_us;
    assert!(left_us > 0 && left_us <= status.session_lease_us);
    let state = status.state.expect("a state");
    assert!(state.sessions.iter().all(|one| one.nonce.is_empty()));
}

async fn graph(client: &mut InspectClient<tonic::transport::Channel>) -> wire::GraphReply {
    let request = wire::GraphRequest::default();
    client.graph(request).await.unwrap().into_inner()
}

/// The simplest deadlock: each of two sessions holds one lock and waits for the other's.
#[tokio::test]
async fn the_graph_finds_a_cycle_of_two_and_lists_silent_sessions() {
    let (server, mut a, mut b) = two_sessions().await;
    let mut client = InspectClient::new(channel(&server).await);
    a.hold(1, "first", Mode::Ex).await;
    b.hold(1, "second", Mode::Ex).await;
    a.request(2, "second", Mode::Pr).await;
    assert_eq!(b.received().await, Received::Blocking(1, Mode::Pr));

    let looking = async {
        let reply = graph(&mut client).await;
        assert!(reply.cycles.is_empty(), "one wait is no cycle");
        assert_eq!(reply.edges.len(), 1);
        assert!(reply.silent.is_empty());
    };
    tokio::join!(looking, a.answer_query(), b.answer_query());

    b.request(2, "first", Mode::Pw).await;
    assert_eq!(a.received().await, Received::Blocking(1, Mode::Pw));
    // Only `a` answers. The server queries it twice, because it confirms a cycle with a second snapshot.
    let answering = async {
        a.answer_query().await;
        a.answer_query().await;
    };
    let (reply, ()) = tokio::join!(graph(&mut client), answering);
    assert_eq!(reply.silent, ["b"]);
    assert_eq!(reply.cycles.len(), 1);
    let cycle: Vec<_> = reply.cycles[0]
        .edges
        .iter()
        .map(|&index| {
            let edge = &reply.edges[index as usize];
            let waiter = edge.waiter.as_ref().unwrap();
            let holder = edge.holder.as_ref().unwrap();
            (
                &waiter.session_name[..],
                &holder.session_name[..],
                &edge.name[..],
                convert::mode(edge.wants).unwrap(),
                convert::mode(edge.holds).unwrap(),
            )
        })
        .collect();
    let a_for_b = ("a", "b", &b"second"[..], Mode::Pr, Mode::Ex);
    let b_for_a = ("b", "a", &b"first"[..], Mode::Pw, Mode::Ex);
    assert!(
        cycle == [a_for_b, b_for_a] || cycle == [b_for_a, a_for_b],
        "{cycle:?}"
    );

    a.cancel(2).await;
    let looking = graph(&mut client);
    let (reply, (), ()) = tokio::join!(looking, a.answer_query(), b.answer_query());
    assert!(reply.cycles.is_empty(), "the cancel ends the cycle");
}

#[tokio::test]
async fn the_graph_selects_a_lockspace_and_refuses_an_unknown_one() {
    let server = serve().await;
    let mut a = Raw::join(&server, "a").await;
    a.hold(1, "r", Mode::Pr).await;
    let client = InspectClient::new(channel(&server).await);
    let ask = |lockspace: &str| {
        let request = wire::GraphRequest {
            lockspace: lockspace.into(),
            ..wire::GraphRequest::default()
        };
        let mut client = client.clone();
        async move { client.graph(request).await }
    };
    let reply = ask("test").await.unwrap().into_inner();
    assert_eq!(reply.resources.len(), 1);
    assert_eq!(reply.resources[0].lockspace, "test");
    fails_with(ask("other").await, Code::NotFound, "other");
}

/// A request to end a wait must identify the wait exactly; otherwise it has no effect.
#[tokio::test]
async fn ending_an_unknown_wait_has_no_effect() {
    let server = serve().await;
    let a = Raw::join(&server, "a").await;
    let mut client = InspectClient::new(channel(&server).await);
    let request = wire::EndWaitRequest {
        slot: 256,
        ..wire::EndWaitRequest::default()
    };
    let status = client.end_wait(request).await.unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument);
    let request = wire::EndWaitRequest {
        slot: 0,
        epoch: a.epochs[&dlm_core::SlotId::new(0).unwrap()].0,
        session: a.session.0,
        lock: 1,
        serial: 1,
    };
    let reply = client.end_wait(request).await.unwrap().into_inner();
    assert!(!reply.ended);
}

async fn glock_pages(server: &Server) -> Vec<GlocksPage> {
    let mut client = InspectClient::new(channel(server).await);
    let stream = client.glocks(wire::GlocksRequest::default()).await;
    let mut stream = stream.unwrap().into_inner();
    let mut pages = Vec::new();
    while let Some(page) = stream.message().await.unwrap() {
        pages.push(convert::glocks_page(page).unwrap());
    }
    pages
}

fn glock(name: &str) -> Glock {
    Glock {
        name: resource(name),
        state: Mode::Pr,
        target: Mode::Pr,
        demanded: None,
        demanded_us: 0,
        flags: 0,
        references: 1,
        hold_ms: 0,
        holders: Vec::new(),
        holders_left_out: 0,
        object: None,
    }
}

/// Answers the server's next query with a page of glocks. Returns the name after which the query asked to start.
async fn report_glocks(client: &mut Raw, names: &[&str], more: bool) -> Option<ResourceName> {
    let query = client.glocks_query().await;
    let glocks = Some(GlocksReport {
        query: query.query,
        glocks: names.iter().map(|name| glock(name)).collect(),
        more,
        caches: Vec::new(),
    });
    let answer = render::to_server_frame(ToServerFrame {
        glocks,
        ..ToServerFrame::default()
    });
    client.link.send(answer).await;
    query.after
}

#[tokio::test]
async fn the_next_page_starts_after_the_last_glock() {
    let server = serve().await;
    let mut a = Raw::join(&server, "a").await;
    let answers = async {
        assert_eq!(report_glocks(&mut a, &["1", "2"], true).await, None);
        let after = Some(resource("2"));
        assert_eq!(report_glocks(&mut a, &["3"], false).await, after);
    };
    let (pages, ()) = tokio::join!(glock_pages(&server), answers);
    let sizes: Vec<_> = pages.iter().map(|page| page.glocks.len()).collect();
    assert_eq!(sizes, [2, 1]);
    assert!(
        pages
            .iter()
            .all(|page| page.session == a.session && !page.silent)
    );
}

/// If the server accepted repeated glocks, a session could keep a dump running forever.
#[tokio::test]
async fn a_dump_marks_repeating_or_unresponsive_sessions_as_silent_and_omits_ended_ones() {
    let server = serve().await;
    let mut repeating = Raw::join(&server, "repeating").await;
    let _unresponsive = Raw::join(&server, "unresponsive").await;
    let mut leaving = Raw::join(&server, "leaving").await;
    let answers = async {
        report_glocks(&mut repeating, &["1", "2"], true).await;
        report_glocks(&mut repeating, &["2"], true).await;
        leaving.glocks_query().await;
        leaving.goodbye().await;
    };
    let (pages, ()) = tokio::join!(glock_pages(&server), answers);
    let summary: Vec<_> = pages
        .iter()
        .map(|page| (&page.session_name[..], page.glocks.len(), page.silent))
        .collect();
    assert_eq!(
        summary,
        [
            ("repeating", 2, false),
            ("repeating", 0, true),
            ("unresponsive", 0, true)
        ]
    );
}
