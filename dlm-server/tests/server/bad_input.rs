//! Tests of invalid frames from a client to a lock server. A stream that breaks a rule ends with a one-line error or a
//! refusal. Its session keeps all its locks, and other sessions are unaffected.
//!
//! A stream's first frame is the *hello*. It has the session's id, its secret (the *nonce*), and a *generation*, which
//! must grow with each new stream of the session.
//!
//! Resources are hashed into 256 slots. A slot's epoch grows when it gets a new master, which recovers the slot from
//! claims: the sessions' reports of their locks. `Raw` is a test client that speaks the wire protocol directly.

use dlm_core::link::{Event, OperationKind, StreamRefusal, ToServer};
use dlm_core::recovery::{Claim, ClaimedState};
use dlm_core::{
    Epoch, LockId, LockspaceId, Mode, Owner, Refusal, RequestFlags, SessionId, SlotId, Status,
    Token,
};
use dlm_server::embedded::{ServeError, Server, Settings};
use glockwork_proto::{FRAME_BYTES_MAX, OPERATIONS_PER_FRAME_MAX, REPORT_ENTRIES_MAX, wire};
use tokio_stream::StreamExt;
use tonic::Code;
use tonic::codegen::http::uri::PathAndQuery;
use tonic_prost::ProstCodec;

use crate::raw::{
    Ended, Link, Raw, Received, VERSIONS, channel, fails_with, first_frame, frame, hello, nonce,
    resource, serve,
};

type Item = wire::to_server_item::Kind;

/// Sends the frame while holding a lock, and returns how the stream ended. Asserts that the session keeps the lock and
/// can continue on a new stream.
async fn ends_stream(build: impl FnOnce(&mut Raw) -> wire::ToServerFrame) -> Ended {
    let server = serve().await;
    let mut bad = Raw::join(&server, "bad").await;
    let mut good = Raw::join(&server, "good").await;
    bad.hold(1, "r", Mode::Ex).await;
    let taken = bad.number;
    let sent = build(&mut bad);
    bad.link.send(sent).await;
    let ended = bad.link.ended().await;

    assert!(!good.could_get("r", Mode::Cr).await, "the lock is held");
    let welcome = bad.reconnect().await;
    assert_eq!(welcome.last_number, taken, "no message was accepted");
    bad.number = taken;
    bad.release(1).await;
    assert!(good.could_get("r", Mode::Ex).await);
    ended
}

/// Builds a frame of these items, numbered from the session's next number.
fn items(client: &Raw, kinds: impl IntoIterator<Item = Option<Item>>) -> wire::ToServerFrame {
    let numbers = client.number + 1..;
    let items = numbers
        .zip(kinds)
        .map(|(number, kind)| wire::ToServerItem { number, kind });
    wire::ToServerFrame {
        items: items.collect(),
        ..wire::ToServerFrame::default()
    }
}

fn operation(kind: Option<wire::slot_operation::Kind>) -> Option<Item> {
    Some(Item::Operation(wire::SlotOperation {
        op: 100,
        epoch: 1,
        kind,
        ..wire::SlotOperation::default()
    }))
}

fn cancel() -> Option<wire::slot_operation::Kind> {
    Some(wire::slot_operation::Kind::Cancel(wire::Cancel { lock: 1 }))
}

fn claim() -> wire::Claim {
    wire::Claim {
        lock: 1,
        stands: Some(wire::claim::Stands::Waiting(wire::ClaimWaiting {
            wanted: wire::Mode::Ex.into(),
            ..wire::ClaimWaiting::default()
        })),
        ..wire::Claim::default()
    }
}

#[tokio::test]
async fn an_oversized_frame_ends_the_stream() {
    let ended = ends_stream(|bad| {
        let request = wire::Request {
            name: vec![0; FRAME_BYTES_MAX].into(),
            ..wire::Request::default()
        };
        let request = wire::slot_operation::Kind::Request(request);
        items(bad, [operation(Some(request))])
    })
    .await;
    ended.fails_with(Code::ResourceExhausted, "4194304 bytes");
}

#[tokio::test]
async fn a_frame_with_too_many_items_ends_the_stream() {
    let many = OPERATIONS_PER_FRAME_MAX + 1;
    let ended = ends_stream(|bad| items(bad, vec![operation(cancel()); many])).await;
    ended.fails_with(Code::ResourceExhausted, "2049 operations");

    // Each claim counts as two.
    let ended = ends_stream(|bad| {
        let claims = wire::SlotClaims {
            claims: vec![claim(); 1025],
            epoch: 1,
            ..wire::SlotClaims::default()
        };
        items(bad, [Some(Item::Claims(claims))])
    })
    .await;
    ended.fails_with(Code::ResourceExhausted, "2050 operations");
}

#[tokio::test]
async fn an_oversized_report_ends_the_stream() {
    let ended = ends_stream(|_| {
        let task = wire::TaskName {
            owner: 1,
            name: "t".into(),
        };
        wire::ToServerFrame {
            holders: Some(wire::HoldersReport {
                query: 1,
                tasks: vec![task; REPORT_ENTRIES_MAX + 1],
                ..wire::HoldersReport::default()
            }),
            ..wire::ToServerFrame::default()
        }
    })
    .await;
    ended.fails_with(Code::ResourceExhausted, "32769 entries");
}

#[tokio::test]
async fn malformed_items_end_the_stream() {
    let convert = |mode| {
        operation(Some(wire::slot_operation::Kind::Convert(wire::Convert {
            lock: 1,
            mode,
            ..wire::Convert::default()
        })))
    };
    let of_slot = |slot| {
        Some(Item::Operation(wire::SlotOperation {
            op: 100,
            slot,
            epoch: 1,
            kind: cancel(),
        }))
    };
    let invalid_slot = Some(Item::Claims(wire::SlotClaims {
        slot: 256,
        ..wire::SlotClaims::default()
    }));
    let stateless_claim = Some(Item::Claims(wire::SlotClaims {
        claims: vec![wire::Claim {
            stands: None,
            ..claim()
        }],
        ..wire::SlotClaims::default()
    }));
    let everywhere = Some(Item::Everywhere(wire::EverywhereOperation {
        op: 100,
        kind: None,
    }));
    for (item, has) in [
        (None, "of no known kind"),
        (operation(None), "operation 100 is of no known kind"),
        (everywhere, "operation 100 is of no known kind"),
        (convert(77), "77 is not a mode"),
        (convert(0), "0 is not a mode"),
        (of_slot(256), "slot 256 of 256"),
        (invalid_slot, "slot 256 of 256"),
        (stateless_claim, "set it"),
    ] {
        let ended = ends_stream(|bad| items(bad, [item]));
        ended.await.fails_with(Code::InvalidArgument, has);
    }
}

#[tokio::test]
async fn a_second_hello_ends_the_stream() {
    let ended = ends_stream(|bad| first_frame(bad.next_hello())).await;
    ended.fails_with(Code::InvalidArgument, "second hello");
}

#[tokio::test]
async fn a_gap_in_message_numbers_ends_the_stream() {
    let ended = ends_stream(|bad| {
        bad.number += 1;
        let unlock = bad.numbered(Raw::unlock_of(1));
        frame(vec![unlock])
    });
    assert_eq!(ended.await.refusal(), StreamRefusal::Numbers);
}

#[tokio::test]
async fn a_request_for_the_wrong_slot_ends_the_stream() {
    let ended = ends_stream(|bad| {
        let kind = bad.request_for(2, "s", Mode::Ex);
        let mut message = bad.numbered(kind);
        let ToServer::Operation { slot, .. } = &mut message else {
            panic!("expected an operation");
        };
        *slot = SlotId::new((slot.number() + 1) % 256).unwrap();
        frame(vec![message])
    });
    assert_eq!(ended.await.refusal(), StreamRefusal::OtherSlot);
}

/// Sends a protobuf string in place of a frame.
#[tokio::test]
async fn undecodable_bytes_end_the_stream() {
    let server = serve().await;
    let mut grpc = tonic::client::Grpc::new(channel(&server).await);
    grpc.ready().await.unwrap();
    let path = PathAndQuery::from_static("/glockwork.v1.Link/Stream");
    let frames =
        tokio_stream::iter([String::from("\u{7f}no frame")]).chain(tokio_stream::pending());
    let codec = ProstCodec::<String, wire::FromServerFrame>::default();
    let request = tonic::Request::new(frames);
    let response = grpc.streaming(request, path, codec).await.unwrap();
    let reply = response.into_inner().message().await;
    fails_with(reply, Code::InvalidArgument, "does not parse");
    Raw::join(&server, "another").await;
}

/// Each refusal carries the operation's number.
#[tokio::test]
async fn invalid_operations_are_refused_without_ending_the_stream() {
    let server = serve().await;
    let mut a = Raw::join(&server, "a").await;
    let refused = |lock, refusal, mode| Received::Done(lock, Status::Refused(refusal), mode);
    a.unlock(9).await;
    assert_eq!(a.received().await, refused(9, Refusal::NoSuchLock, None));
    a.hold(1, "r", Mode::Ex).await;
    a.request(1, "r", Mode::Ex).await;
    let in_use = refused(1, Refusal::LockIdInUse, Some(Mode::Ex));
    assert_eq!(a.received().await, in_use);
    a.convert(1, Mode::Nl, RequestFlags::QUECVT).await;
    let flags = refused(1, Refusal::Flags, Some(Mode::Ex));
    assert_eq!(a.received().await, flags);
    let elsewhere = OperationKind::Request {
        lockspace: LockspaceId(77),
        lock: LockId(3),
        name: resource("r"),
        mode: Mode::Ex,
        flags: RequestFlags::empty(),
        owner: Owner(0),
    };
    a.send(elsewhere).await;
    let closed = refused(3, Refusal::NoSuchLockspace, None);
    assert_eq!(a.received().await, closed);

    // Build these by hand, because the encoder cannot produce them.
    let request = wire::slot_operation::Kind::Request(wire::Request {
        lock: 2,
        name: vec![b'x'; 65].into(),
        mode: wire::Mode::Ex.into(),
        ..wire::Request::default()
    });
    let unlock = wire::slot_operation::Kind::Unlock(wire::Unlock {
        lock: 1,
        value: Some(vec![b'x'; 257].into()),
        ..wire::Unlock::default()
    });
    for (kind, lock, refusal) in [
        (request, 2, Refusal::NameLength),
        (unlock, 1, Refusal::ValueLength),
    ] {
        let sent = items(&a, [operation(Some(kind))]);
        a.number += 1;
        a.link.send(sent).await;
        let Event::Done(done) = a.event().await else {
            panic!("expected an answer");
        };
        assert_eq!((done.op.0, done.lock.0), (100, lock));
        assert_eq!(done.status, Status::Refused(refusal));
    }
    a.release(1).await;
}

/// Sends claims for an old epoch and for a slot that is not recovering, and acknowledges an event that was never sent.
#[tokio::test]
async fn unsolicited_claims_and_acknowledgements_have_no_effect() {
    let server = serve().await;
    let mut a = Raw::join(&server, "a").await;
    let slot = a.slot_of("r");
    let Epoch(now) = a.epochs[&slot];
    let earlier = Epoch(now - 1);
    let claim = Claim {
        lock: LockId(1),
        lockspace: a.lockspace,
        name: resource("r"),
        owner: Owner(0),
        flags: RequestFlags::empty(),
        stands: ClaimedState::Granted {
            mode: Mode::Ex,
            unanswered: None,
        },
        granted: Some(Mode::Ex),
        token: Token(1),
        orphan: false,
        uses_values: false,
        value_sequence: 0,
        value: None,
    };
    let mut messages = Vec::new();
    for (epoch, number) in [(earlier, 1), (Epoch(now), 2)] {
        messages.push(ToServer::Claims {
            number,
            slot,
            epoch,
            claims: vec![claim.clone()],
            done: true,
        });
    }
    messages.push(ToServer::Acknowledge { sequence: u64::MAX });
    a.number = 2;
    a.acknowledges = false;
    a.send_all(messages).await;
    a.acknowledges = true;
    let not_master = Event::NotMaster {
        op: None,
        slot,
        epoch: Epoch(now),
    };
    assert_eq!(a.event().await, not_master);
    let epoch = Epoch(now);
    assert_eq!(a.event().await, Event::ClaimsTaken { slot, epoch });
    // The claimed lock does not exist.
    a.hold(1, "r", Mode::Ex).await;
}

#[tokio::test]
async fn starting_on_a_port_in_use_fails() {
    let server = serve().await;
    let error = Server::start(server.addr()).await.unwrap_err();
    assert!(matches!(error, ServeError::AddressInUse { addr } if addr == server.addr()));
    assert!(error.to_string().contains("--listen"), "{error}");
}

#[tokio::test]
async fn an_embedded_server_that_other_hosts_can_reach_needs_a_data_directory() {
    let alone = Settings::alone(([127, 0, 0, 1], 0).into());
    let advertise = dlm_core::cluster::Endpoint::lossy("dlm1.example:7170");
    let error = Server::start_with(&Settings { advertise, ..alone }).await;
    assert!(matches!(error, Err(ServeError::NeedsData(_))), "{error:?}");
}

/// Opens a stream with the given first frame, and returns how it ended. Asserts that a live session is unaffected.
async fn open_with(build: impl FnOnce(&Raw) -> wire::ToServerFrame) -> Ended {
    let server = serve().await;
    let mut other = Raw::join(&server, "other").await;
    other.hold(1, "r", Mode::Ex).await;
    let ended = Link::open(&channel(&server).await, build(&other))
        .await
        .ended()
        .await;
    // The old stream still works.
    other.release(1).await;
    ended
}

#[tokio::test]
async fn the_first_frame_must_be_a_valid_hello_alone() {
    let empty = open_with(|_| wire::ToServerFrame::default());
    empty.await.fails_with(Code::InvalidArgument, "no hello");
    let early = open_with(|_| frame(vec![ToServer::Acknowledge { sequence: 0 }]));
    early.await.fails_with(Code::InvalidArgument, "no hello");
    let with_more = open_with(|client| wire::ToServerFrame {
        acknowledge: Some(0),
        ..first_frame(client.next_hello())
    })
    .await;
    with_more.fails_with(Code::InvalidArgument, "hello alone");
    let short = open_with(|client| {
        let mut first = first_frame(client.next_hello());
        first.hello.as_mut().unwrap().nonce = vec![1; 15].into();
        first
    });
    short.await.fails_with(Code::InvalidArgument, "15 bytes");
}

#[tokio::test]
async fn a_hello_with_an_unknown_session_or_wrong_nonce_is_refused() {
    let unknown = open_with(|_| first_frame(hello(SessionId(999), nonce())));
    assert_eq!(unknown.await.refusal(), StreamRefusal::SessionUnknown);
    // A correct session id with the wrong nonce gets the same refusal.
    let foreign = open_with(|client| first_frame(hello(client.session, nonce())));
    assert_eq!(foreign.await.refusal(), StreamRefusal::SessionUnknown);
}

#[tokio::test]
async fn a_hello_with_an_unsupported_version_or_old_generation_is_refused() {
    let with_versions = |min, max| {
        open_with(move |client| {
            let mut hello = client.next_hello();
            (hello.versions.min, hello.versions.max) = (min, max);
            first_frame(hello)
        })
    };
    let newer = VERSIONS.max + 1;
    for (min, max) in [(newer, newer + 8), (2, 1), (0, 0)] {
        let ended = with_versions(min, max).await;
        assert_eq!(ended.refusal(), StreamRefusal::Version, "{min} to {max}");
    }
    let same = open_with(|client| {
        let mut hello = client.next_hello();
        hello.generation = client.generation;
        first_frame(hello)
    });
    assert_eq!(same.await.refusal(), StreamRefusal::OlderGeneration);
}
