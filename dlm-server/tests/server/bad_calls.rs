//! Tests of invalid gRPC calls to a lock server, and of protocol version negotiation. A session's nonce is the secret
//! that its client chose when it joined. `Raw` is a test client that speaks the wire protocol directly.

use dlm_core::cluster::{ClusterOptions, CommandRefusal};
use dlm_core::{LockspaceId, LockspaceOptions, Mode, SessionId};
use glockwork_proto::cluster::CallOutcome;
use glockwork_proto::wire::cluster_client::ClusterClient;
use glockwork_proto::wire::founding_client::FoundingClient;
use glockwork_proto::{VersionRange, convert, wire};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::raw::{
    Raw, SessionCalls, VERSIONS, channel, cluster_options, fails_with, greet, introduction,
    join_request, nonce, peer_hello, plain, serve,
};

#[tokio::test]
async fn a_join_needs_a_valid_nonce_name_and_version_range() {
    let server = serve().await;
    let mut client = ClusterClient::new(channel(&server).await);
    let good = || join_request(nonce(), "a");
    let with = |change: fn(&mut wire::JoinRequest)| {
        let mut request = good();
        change(&mut request);
        request
    };
    for (request, has) in [
        (with(|it| it.nonce = vec![1; 15].into()), "15 bytes"),
        (with(|it| it.nonce.clear()), "0 bytes"),
        (with(|it| it.name.clear()), "name"),
        (with(|it| it.name = "x".repeat(65)), "name"),
        (with(|it| it.name = "a\u{1b}[2J".into()), "name"),
        (with(|it| it.version_min = 3), "versions from 3 to 1"),
    ] {
        fails_with(client.join(request).await, Code::InvalidArgument, has);
    }
    client.join(good()).await.unwrap();
}

#[tokio::test]
async fn calls_for_an_unknown_session_are_refused() {
    let server = serve().await;
    let channel = channel(&server).await;
    let mut client = ClusterClient::new(channel.clone());
    let session = 999;
    let mut unknown = SessionCalls::new(&channel, SessionId(session), nonce());
    let refused = CallOutcome::Refused(CommandRefusal::NoSuchSession);
    assert_eq!(unknown.keep_alive().await, refused_as(&refused));
    assert_eq!(unknown.goodbye().await, refused);
    let reply = client.evict(wire::EvictRequest { session }).await;
    assert_eq!(plain(reply), refused);
    let confirm = wire::ConfirmFenceRequest { session };
    assert_eq!(plain(client.confirm_fence(confirm).await), refused);
    assert_eq!(unknown.leave(LockspaceId(1)).await, refused);
    let answer = unknown.replayed(session, LockspaceId(1)).await;
    assert!(matches!(answer, CallOutcome::Refused(_)), "{answer:?}");
}

/// Only the session itself may act on its locks, its lease and its lockspaces.
#[tokio::test]
async fn calls_with_a_session_id_but_the_wrong_nonce_are_refused() {
    let server = serve().await;
    let mut a = Raw::join(&server, "a").await;
    a.hold(1, "r", Mode::Ex).await;
    let mut other = SessionCalls::new(&channel(&server).await, a.session, nonce());
    let refused = CallOutcome::Refused(CommandRefusal::NotYours);
    assert_eq!(other.keep_alive().await, refused_as(&refused));
    let answer = other.open("other", None).await.unwrap();
    assert_eq!(answer, refused_as(&refused));
    assert_eq!(other.leave(a.lockspace).await, refused);
    assert_eq!(other.replayed(1, a.lockspace).await, refused);
    assert_eq!(other.goodbye().await, refused);
    let mut b = Raw::join(&server, "b").await;
    assert!(!b.could_get("r", Mode::Ex).await, "the lock is held");
    a.goodbye().await;
}

fn refused_as<T>(answer: &CallOutcome<()>) -> CallOutcome<T> {
    match answer {
        CallOutcome::Refused(why) => CallOutcome::Refused(why.clone()),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn invalid_lockspace_names_and_options_are_refused() {
    let server = serve().await;
    let mut a = Raw::join(&server, "a").await;
    for (name, value_length, has) in [
        ("", 32, "name"),
        (&*"x".repeat(65), 32, "name"),
        ("a\nb", 32, "name"),
        ("a", 33, "value blocks of 33 bytes"),
        ("a", 264, "value blocks of 264 bytes"),
    ] {
        let options = wire::ClusterOptions {
            locks: Some(wire::LockspaceOptions {
                value_length,
                ..wire::LockspaceOptions::default()
            }),
            ..wire::ClusterOptions::default()
        };
        let reply = a.session_calls().open(name, Some(options)).await;
        fails_with(reply, Code::InvalidArgument, has);
    }
    let fenced = ClusterOptions {
        fenced: true,
        ..cluster_options(LockspaceOptions::default())
    };
    let existing = ClusterOptions::default();
    let refused = a.open("test", Some(fenced)).await;
    assert_eq!(refused, Err(CommandRefusal::Options(existing)));
    a.goodbye().await;
    let gone = a.open("test", None).await.unwrap_err();
    let text = gone.to_string();
    assert!(text.contains("join again"), "{text}");
}

#[tokio::test]
async fn invalid_membership_changes_are_refused() {
    let server = serve().await;
    let mut client = ClusterClient::new(channel(&server).await);
    let add = |server, at: &str| wire::AddServerRequest {
        server,
        peer_endpoint: at.into(),
        ..wire::AddServerRequest::default()
    };
    let reply = client.add_server(add(2, "")).await;
    fails_with(reply, Code::InvalidArgument, "address");
    let reply = client.add_server(add(2, &"x".repeat(261))).await;
    fails_with(reply, Code::InvalidArgument, "address");
    // Nothing listens at the address, so the error says how to start the server.
    let reply = client.add_server(add(2, "127.0.0.1:1")).await;
    fails_with(reply, Code::FailedPrecondition, "--id 2 --join");
    // The server at the address has another id.
    let own = server.addr().to_string();
    let reply = client.add_server(add(2, &own)).await;
    fails_with(reply, Code::FailedPrecondition, "server 1 is listening at");
    for (number, why) in [
        (1, CommandRefusal::LastServer),
        (7, CommandRefusal::NoSuchServer),
    ] {
        let request = wire::RemoveServerRequest { server: number };
        let reply = client.remove_server(request).await;
        assert_eq!(plain(reply), CallOutcome::Refused(why));
    }
    let request = wire::RemoveServerRequest { server: 0 };
    let reply = client.remove_server(request).await;
    assert_eq!(reply.unwrap_err().code(), Code::InvalidArgument);
}

/// Joins with a range of protocol versions, and returns the negotiated version.
async fn joins_with(
    client: &mut ClusterClient<Channel>,
    (min, max): (u32, u32),
) -> Result<u32, CommandRefusal> {
    let request = wire::JoinRequest {
        version_min: min,
        version_max: max,
        ..join_request(nonce(), "a")
    };
    let reply = client.join(request).await.unwrap().into_inner();
    match convert::join_reply(reply).unwrap() {
        CallOutcome::Done(joined) => Ok(joined.version),
        CallOutcome::Refused(why) => Err(why),
        CallOutcome::Leader(at) => panic!("another server leads: {at:?}"),
    }
}

#[tokio::test]
async fn a_join_negotiates_the_newest_common_version() {
    let server = serve().await;
    let mut client = ClusterClient::new(channel(&server).await);
    let ours = VERSIONS.max;
    assert_eq!(joins_with(&mut client, (1, ours)).await, Ok(ours));
    assert_eq!(joins_with(&mut client, (0, 9)).await, Ok(ours));
    assert_eq!(joins_with(&mut client, (1, 9)).await, Ok(ours));
    for none in [(9, 9), (ours + 1, 20), (0, 0)] {
        let why = joins_with(&mut client, none).await.unwrap_err();
        let (min, max) = (VERSIONS.min, VERSIONS.max);
        assert_eq!(why, CommandRefusal::Versions { min, max });
        let text = why.to_string();
        assert!(text.contains("upgrade") && !text.contains('\n'), "{text}");
    }
}

/// Sends the hello of another server of the same cluster, which supports `versions`.
async fn greeted_with(channel: &Channel, versions: VersionRange) -> Result<u32, Status> {
    let mut founding = FoundingClient::new(channel.clone());
    let theirs = founding.introduce(introduction()).await.unwrap();
    let hello = wire::PeerHello {
        cluster: theirs.into_inner().cluster.expect("a cluster id"),
        version_min: versions.min,
        version_max: versions.max,
        ..peer_hello(0)
    };
    let welcome = greet(channel, Some(hello)).await?;
    Ok(convert::peer_welcome(&welcome).unwrap().version)
}

#[tokio::test]
async fn servers_of_a_rolling_upgrade_understand_each_other() {
    let server = serve().await;
    let channel = channel(&server).await;
    let ours = VersionRange::OURS;
    let newer = VersionRange { min: 1, max: 9 };
    for both in [ours, newer] {
        assert_eq!(greeted_with(&channel, both).await.unwrap(), ours.max);
    }
    let future = VersionRange { min: 7, max: 9 };
    let reply = greeted_with(&channel, future).await;
    fails_with(reply, Code::FailedPrecondition, "7 to 9");
    let backwards = VersionRange { min: 9, max: 7 };
    let reply = greeted_with(&channel, backwards).await;
    fails_with(reply, Code::InvalidArgument, "versions from 9 to 7");
}

#[tokio::test]
async fn a_server_of_another_cluster_is_refused() {
    let server = serve().await;
    let channel = channel(&server).await;
    let hello = peer_hello(77);
    let reply = greet(&channel, Some(hello.clone())).await;
    fails_with(reply, Code::FailedPrecondition, "correct the address");
    let reply = greet(&channel, None).await;
    fails_with(reply, Code::InvalidArgument, "no hello");
    let without_id = wire::PeerHello { server: 0, ..hello };
    let reply = greet(&channel, Some(without_id)).await;
    assert_eq!(reply.unwrap_err().code(), Code::InvalidArgument);
    // The server still serves its clients.
    let mut other = SessionCalls::new(&channel, SessionId(1), nonce());
    other.keep_alive().await;
}
