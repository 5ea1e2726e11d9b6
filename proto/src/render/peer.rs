//! Encodes the protobuf messages between lock servers, and the introductions with which they create or join a cluster.
//!
//! A *slot* is a shard of the lock table. When it moves to another server, two things are sent: a copy of its table in
//! chunks (`image`), and its reply cache (`ledger`), which holds the replies that sessions may not have received.

use dlm_core::link::Event;
use dlm_core::peer::{HandedLedger, HandedSession, PeerMessage, Proposal};
use dlm_core::recovery::{ImageEntry, ImageLock, ImageResource, ImageStart};
use dlm_core::{Incarnation, Tick};
use prost::bytes::Bytes;

use super::cluster::{call, call_answer, on_slot, serving, started};
use super::cluster_state::death;
use super::fields::{self, name_bytes, u128_bytes, value_bytes};
use super::from_server::event;
use crate::founding::{Introduction, Standing};
use crate::limits::PEER_MESSAGES_MAX;
use crate::peer::{PeerFrame, PeerHello, PeerWelcome};
use crate::wire;

/// Encodes a frame for another server.
///
/// # Panics
/// If there are more than [`PEER_MESSAGES_MAX`] messages, or any together with the hello. The caller must split them
/// with [`PeerFrame::of_queue`].
#[must_use]
pub fn peer_frame(frame: PeerFrame) -> wire::PeerFrame {
    assert!(frame.messages.len() <= PEER_MESSAGES_MAX);
    assert!(frame.hello.is_none() || frame.messages.is_empty());
    wire::PeerFrame {
        hello: frame.hello.map(hello),
        items: frame.messages.into_iter().map(item).collect(),
    }
}

fn hello(hello: PeerHello) -> wire::PeerHello {
    wire::PeerHello {
        cluster: u128_bytes(hello.cluster),
        server: hello.server.0,
        identity: u128_bytes(hello.identity),
        version_min: hello.versions.min,
        version_max: hello.versions.max,
        endpoint: hello.endpoint.into(),
    }
}

/// Encodes the reply to a hello.
#[must_use]
pub fn peer_welcome(welcome: PeerWelcome) -> wire::PeerWelcome {
    wire::PeerWelcome {
        cluster: u128_bytes(welcome.cluster),
        server: welcome.server.0,
        identity: u128_bytes(welcome.identity),
        version: welcome.version,
    }
}

fn item(message: PeerMessage) -> wire::PeerItem {
    use wire::peer_item::Kind;

    let kind = match message {
        PeerMessage::Raft(bytes) => Kind::Raft(bytes.into()),
        PeerMessage::Renew { incarnation, sent } => Kind::Renew(lease(incarnation, sent)),
        PeerMessage::Renewed {
            incarnation,
            sent,
            applied,
        } => Kind::Renewed(wire::LeaseRenewal {
            applied: applied.0,
            ..lease(incarnation, sent)
        }),
        PeerMessage::Relay { call: id, asked } => Kind::Relay(wire::RelayedCall {
            call: id.0,
            asked: Some(wire::CallAsked {
                kind: Some(call(asked)),
            }),
        }),
        PeerMessage::Relayed { call: id, answer } => Kind::Relayed(wire::RelayedAnswer {
            call: id.0,
            answer: Some(call_answer(answer)),
        }),
        PeerMessage::Propose(one) => Kind::Propose(proposal(one)),
        PeerMessage::ImageWanted { slot, epoch, chunk } => Kind::ImageWanted(wire::ImageWanted {
            slot: slot.number(),
            epoch: epoch.0,
            chunk,
        }),
        PeerMessage::Image {
            slot,
            epoch,
            chunk,
            ledger,
        } => Kind::Image(wire::SlotImage {
            slot: slot.number(),
            epoch: epoch.0,
            chunk: chunk.number,
            last: chunk.last,
            start: chunk.start.map(start),
            entries: chunk.entries.into_iter().map(entry).collect(),
            ledger: ledger.map(handed_ledger),
        }),
    };
    wire::PeerItem { kind: Some(kind) }
}

const fn lease(incarnation: Incarnation, sent: Tick) -> wire::LeaseRenewal {
    wire::LeaseRenewal {
        incarnation: incarnation.0,
        sent_us: sent.0,
        applied: 0,
    }
}

fn proposal(proposal: Proposal) -> wire::Proposed {
    use wire::proposed::Kind;

    let kind = match proposal {
        Proposal::Started(one) => Kind::Started(started(&one)),
        Proposal::Serving { by, slots } => Kind::Serving(serving(by, &slots)),
        Proposal::Evict { session, why } => Kind::Evict(wire::ExpireCommand {
            session: session.0,
            why: death(why).into(),
        }),
        Proposal::EpochExhausted { slot, epoch } => {
            Kind::EpochExhausted(on_slot(slot, epoch, None))
        }
        Proposal::Recover { slot, epoch } => Kind::Recover(on_slot(slot, epoch, None)),
    };
    wire::Proposed { kind: Some(kind) }
}

/// Encodes the random number that identifies a server's storage.
#[must_use]
pub fn identity(identity: u128) -> Bytes {
    u128_bytes(identity)
}

#[must_use]
pub fn introduction(of: &Introduction) -> wire::Introduction {
    let you = match of.you {
        None => wire::Standing::Unspecified,
        Some(Standing::Stranger) => wire::Standing::Stranger,
        Some(Standing::OtherStorage) => wire::Standing::OtherStorage,
        Some(Standing::Member) => wire::Standing::Member,
    };
    let founders = of.founders.iter().flatten();
    wire::Introduction {
        server: of.server.0,
        identity: u128_bytes(of.identity.0),
        cluster: of.cluster.map(|it| u128_bytes(it.0)),
        you: you.into(),
        founders: founders
            .map(|(server, identity)| wire::Founder {
                server: server.0,
                identity: identity.map(|it| u128_bytes(it.0)),
            })
            .collect(),
    }
}

fn start(start: ImageStart) -> wire::ImageStart {
    let streams = start.streams.into_iter().map(|part| wire::StreamPart {
        session: part.session.0,
        bytes: Bytes::from(part.bytes),
    });
    let unknown = start.unknown.into_iter();
    let unknown = unknown.map(|(session, lockspaces)| wire::UnknownLocks {
        session: session.0,
        lockspaces: lockspaces.into_iter().map(|one| one.0).collect(),
    });
    wire::ImageStart {
        streams: streams.collect(),
        unknown: unknown.collect(),
    }
}

fn entry(entry: ImageEntry) -> wire::ImageEntry {
    use wire::image_entry::Kind;

    let kind = match entry {
        ImageEntry::Resource(one) => Kind::Resource(resource(&one)),
        ImageEntry::Lock(one) => Kind::Lock(lock(&one)),
        ImageEntry::Order(session, lock) => Kind::Order(wire::ImageOrder {
            session: session.0,
            lock: lock.0,
        }),
        ImageEntry::Remnant(lockspace, resource, age_us) => Kind::Remnant(wire::ImageRemnant {
            lockspace: lockspace.0,
            name: name_bytes(&resource),
            age_us,
        }),
    };
    wire::ImageEntry { kind: Some(kind) }
}

fn resource(image: &ImageResource) -> wire::ImageResource {
    let value = image.value.as_ref();
    wire::ImageResource {
        lockspace: image.lockspace.0,
        name: name_bytes(&image.name),
        token: image.token.0,
        token_modes: image.token_modes.into(),
        value: value.map(|(sequence, value)| wire::ImageValue {
            sequence: *sequence,
            bytes: value_bytes(value),
        }),
        value_invalid: image.value_invalid,
    }
}

fn lock(image: &ImageLock) -> wire::ImageLock {
    wire::ImageLock {
        session: image.session.0,
        lock: image.lock.0,
        owner: image.owner.0,
        op: image.op.0,
        age_us: image.age_us,
        serial: image.serial,
        token: image.token.0,
        flags: image.flags.bits(),
        queue: fields::queue(image.queue).into(),
        granted: fields::mode_or_none(image.granted).into(),
        requested: fields::mode_or_none(image.requested).into(),
        told: fields::mode(image.told).into(),
        status_flags: image.status.bits().into(),
        marks: image.marks.into(),
        unstored: image.unstored.as_ref().map(value_bytes),
    }
}

fn handed_ledger(ledger: HandedLedger) -> wire::HandedLedger {
    wire::HandedLedger {
        sessions: ledger.sessions.into_iter().map(handed_session).collect(),
    }
}

fn handed_session(part: HandedSession) -> wire::HandedSession {
    let answered = part.answered.into_iter();
    let answered = answered.map(|(op, answer)| wire::HandedAnswer {
        op: op.0,
        event: Some(stream_event(answer)),
    });
    let waiting = part.waiting.into_iter();
    let waiting = waiting.map(|(op, lock, serial)| wire::Queued {
        op: op.0,
        lock: lock.0,
        serial,
    });
    wire::HandedSession {
        session: part.session.0,
        answered: answered.collect(),
        waiting: waiting.collect(),
        notices: part.notices.into_iter().map(stream_event).collect(),
    }
}

fn stream_event(what: Event) -> wire::StreamEvent {
    wire::StreamEvent {
        kind: Some(event(what)),
        ..wire::StreamEvent::default()
    }
}
