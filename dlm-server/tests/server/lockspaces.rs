//! Tests of the lock server's lockspaces, value blocks, orphan locks and lock listings, over real gRPC streams. The
//! semantics are those of Linux's fs/dlm. `Raw` is a test client with one session.

use dlm_core::cluster::CommandRefusal;
use dlm_core::link::{BulkOperation, Event, OperationKind};
use dlm_core::{
    LockId, LockspaceOptions, Mode, Owner, Refusal, RequestFlags, Status, StatusFlags, ValueBlock,
    ValueLength,
};
use dlm_server::embedded::Server;
use glockwork_proto::cluster::CallOutcome;
use glockwork_proto::wire::inspect_client::InspectClient;
use glockwork_proto::wire::lock_client::LockClient;
use glockwork_proto::{convert, wire};
use tonic::Code;

use crate::raw::{Raw, Received, channel, cluster_options, serve, two_sessions};

const VALBLK: RequestFlags = RequestFlags::VALBLK;
const PERSISTENT: RequestFlags = RequestFlags::PERSISTENT;

fn options(value_length: usize, breaks_deadlocks: bool) -> LockspaceOptions {
    LockspaceOptions {
        value_length: ValueLength::new(value_length).unwrap(),
        breaks_deadlocks,
    }
}

/// Requests a lock on the resource `r` with these flags, on behalf of the task `owner`.
async fn request(raw: &mut Raw, lock: u64, mode: Mode, flags: RequestFlags, owner: u64) {
    let request = raw.request_with(lock, "r", mode, (flags, owner));
    raw.send(request).await;
}

fn unlock(lock: u64, flags: RequestFlags, value: &[u8]) -> OperationKind {
    OperationKind::Unlock {
        lock: LockId(lock),
        flags,
        value: ValueBlock::new(value).ok(),
        quiet: false,
    }
}

async fn listed(server: &Server, lockspace: &str) -> Vec<wire::LockedResource> {
    let request = wire::LocksRequest {
        lockspace: lockspace.into(),
        local: false,
    };
    let mut client = InspectClient::new(channel(server).await);
    let mut pages = client.locks(request).await.unwrap().into_inner();
    let mut all = Vec::new();
    while let Some(page) = pages.message().await.unwrap() {
        all.extend(page.resources);
    }
    all
}

#[tokio::test]
async fn the_creator_of_a_lockspace_sets_its_options() {
    let (_server, mut a, mut b) = two_sessions().await;
    let wide = cluster_options(options(64, false));
    assert_eq!(a.open("wide", Some(wide)).await, Ok(wide));
    assert_eq!(b.open("wide", None).await, Ok(wide));
    assert_eq!(a.lockspace, b.lockspace);
    let other = Some(cluster_options(options(32, false)));
    let refused = b.open("wide", other).await;
    assert_eq!(refused, Err(CommandRefusal::Options(wide)));

    request(&mut a, 1, Mode::Ex, VALBLK, 0).await;
    a.received().await;
    a.send(unlock(1, VALBLK, &[7; 65])).await;
    let refused = Status::Refused(Refusal::ValueLength);
    assert_eq!(
        a.received().await,
        Received::Done(1, refused, Some(Mode::Ex))
    );
    // Another lock keeps the resource, and with it the value.
    b.hold(2, "r", Mode::Nl).await;
    a.send(unlock(1, VALBLK, &[7; 64])).await;
    let stored = a.done().await.value_sequence;
    request(&mut b, 1, Mode::Pr, VALBLK, 0).await;
    let read = b.done().await;
    let (number, value) = read.value.expect("a value");
    assert_eq!((number, value.as_bytes()), (stored, &[7; 64][..]));
    assert_eq!(read.flags, StatusFlags::empty());
}

/// A client may be gone before it can release its locks over the stream.
#[tokio::test]
async fn the_leave_call_alone_releases_the_locks() {
    let (_server, mut a, mut b) = two_sessions().await;
    a.hold(1, "r", Mode::Ex).await;
    assert_eq!(
        a.session_calls().leave(a.lockspace).await,
        CallOutcome::Done(())
    );
    assert!(b.could_get("r", Mode::Ex).await);
}

#[tokio::test]
async fn a_session_learns_of_each_orphan_that_another_client_purges() {
    let server = serve().await;
    let mut a = Raw::join(&server, "a").await;
    for lock in [1, 2] {
        request(&mut a, lock, Mode::Pr, PERSISTENT, 5).await;
        a.received().await;
    }
    let owner = Owner(5);
    a.send_everywhere(BulkOperation::OwnerEnded { owner }).await;
    for lock in [1, 2].map(LockId) {
        assert_eq!(a.event().await, Event::Orphaned { lock, owner });
    }
    assert_eq!(a.purged().await, 0);

    let mut client = LockClient::new(channel(&server).await);
    let purge = |session| wire::PurgeRequest {
        lockspace: "test".into(),
        session,
        ..wire::PurgeRequest::default()
    };
    let purged = client.purge(purge(a.session.0)).await.unwrap();
    assert_eq!(purged.into_inner().locks, 2);
    for lock in [1, 2].map(LockId) {
        assert_eq!(a.event().await, Event::OrphanPurged { lock });
    }
    let nobody = client.purge(purge(999)).await.unwrap_err();
    assert_eq!(nobody.code(), Code::NotFound);
}

#[tokio::test]
async fn orphans_are_released_when_their_session_ends() {
    let (_server, mut a, mut b) = two_sessions().await;
    request(&mut a, 1, Mode::Ex, PERSISTENT, 5).await;
    a.received().await;
    let owner = Owner(5);
    a.send_everywhere(BulkOperation::OwnerEnded { owner }).await;
    let lock = LockId(1);
    assert_eq!(a.event().await, Event::Orphaned { lock, owner });
    assert!(!b.could_get("r", Mode::Cr).await, "an orphan is held");
    a.goodbye().await;
    assert!(b.could_get("r", Mode::Ex).await);
}

#[tokio::test]
async fn a_listing_has_every_lock_and_lockspace() {
    let (server, mut a, mut b) = two_sessions().await;
    request(&mut a, 1, Mode::Ex, VALBLK, 3).await;
    a.received().await;
    b.request(4, "r", Mode::Cr).await;
    assert_eq!(a.received().await, Received::Blocking(1, Mode::Cr));

    let resources = listed(&server, "").await;
    let [resource] = &resources[..] else {
        panic!("one resource: {resources:?}");
    };
    assert_eq!(resource.lockspace, "test");
    assert_eq!(resource.name, b"r"[..]);
    assert_eq!(resource.epoch, a.epochs[&a.slot_of("r")].0);
    let [held, waits] = &resource.locks[..] else {
        panic!("two locks: {resource:?}");
    };
    assert_eq!((held.owner, held.flags), (3, VALBLK.bits()));
    let mode = |wire| convert::mode_or_none(wire).unwrap();
    assert_eq!(
        (&held.session_name[..], mode(held.told)),
        ("a", Some(Mode::Cr))
    );
    assert_eq!(
        (mode(waits.granted), mode(waits.requested)),
        (None, Some(Mode::Cr))
    );

    let mut client = InspectClient::new(channel(&server).await);
    let reply = client.lockspaces(wire::LockspacesRequest { local: false });
    let lockspaces = convert::lockspaces(reply.await.unwrap().into_inner()).unwrap();
    let [lockspace] = &lockspaces[..] else {
        panic!("one lockspace: {lockspaces:?}");
    };
    assert_eq!((lockspace.locks, lockspace.waiting), (2, 1));
    assert_eq!(lockspace.sessions.len(), 2);
    let unknown = wire::LocksRequest {
        lockspace: "nowhere".into(),
        local: false,
    };
    let unknown = client.locks(unknown).await.unwrap_err();
    assert_eq!(unknown.code(), Code::NotFound);
}

/// Two sessions each hold one resource and wait for the other's. The younger wait ends, but only in the lockspace with
/// deadlock breaking.
#[tokio::test]
async fn a_deadlock_is_broken_only_if_the_lockspace_enables_it() {
    let (server, mut a, mut b) = two_sessions().await;
    for (first, breaks) in [(1, false), (11, true)] {
        let space = if breaks { "breaks" } else { "stands" };
        for raw in [&mut a, &mut b] {
            let wanted = Some(cluster_options(options(32, breaks)));
            raw.open(space, wanted).await.unwrap();
        }
        a.hold(first, "x", Mode::Ex).await;
        b.hold(first, "y", Mode::Ex).await;
        a.request(first + 1, "y", Mode::Ex).await;
        let asked = Received::Blocking(first, Mode::Ex);
        assert_eq!(b.received().await, asked);
        b.request(first + 1, "x", Mode::Ex).await;
        assert_eq!(a.received().await, asked);
    }
    // Neither session reports which tasks hold its locks, so the deadlock search first waits for a timeout.
    let ended = Received::Done(12, Status::Deadlock, None);
    assert_eq!(b.received().await, ended, "the younger wait ends");
    b.release(11).await;
    a.granted(12, Mode::Ex).await;
    let waits = listed(&server, "stands").await.into_iter();
    let waiting = waits.flat_map(|it| it.locks).filter(|it| it.granted == 0);
    assert_eq!(waiting.count(), 2);
}
