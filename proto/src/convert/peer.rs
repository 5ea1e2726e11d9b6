//! Decodes the protobuf messages between lock servers: the introductions with which they join or create their cluster,
//! Raft traffic, lease renewals, relayed client calls, proposals to the leader, and moves of slots.
//!
//! A *slot* is a shard of the lock table. When it moves to another server, two things are sent: a copy of its table in
//! chunks (`image`), and its reply cache (`ledger`), which holds the replies that sessions may not have received.

use std::collections::BTreeMap;

use dlm_core::call::CallId;
use dlm_core::cluster::ServerStarted;
use dlm_core::peer::{HandedLedger, HandedSession, PeerMessage, Proposal};
use dlm_core::recovery::{
    IMAGE_ENTRIES_MAX, ImageChunk, ImageEntry, ImageLock, ImageResource, ImageStart, StreamPart,
};
use dlm_core::{
    Epoch, Incarnation, LockId, LockspaceId, LogIndex, OpId, Owner, RequestFlags, ServerId,
    SessionId, StatusFlags, Tick, Token, ValueBlock,
};

use super::cluster::{call, call_answer, serving, started};
use super::cluster_state::death;
use super::fields::{identity, repeated, required, server, slot_id, text, unknown, versions};
use super::from_server::event;
use super::{mode, mode_or_none, queue, resource_name, value};
use crate::error::WireError;
use crate::founding::{ClusterId, Introduction, ServerIdentity, Standing};
use crate::limits::PEER_MESSAGES_MAX;
use crate::peer::{PeerFrame, PeerHello, PeerWelcome};
use crate::version::VersionRange;
use crate::wire;

/// Decodes a server's introduction.
///
/// # Errors
/// [`WireError::IdentityLength`], [`WireError::Missing`] if the server or a founder has no id, or
/// [`WireError::Enumeration`].
pub fn introduction(wire: wire::Introduction) -> Result<Introduction, WireError> {
    let cluster = wire.cluster.as_deref();
    let cluster = cluster.map(|cluster| identity("a cluster's identity", cluster));
    let you = match wire::Standing::try_from(wire.you) {
        Ok(wire::Standing::Unspecified) => None,
        Ok(wire::Standing::Stranger) => Some(Standing::Stranger),
        Ok(wire::Standing::OtherStorage) => Some(Standing::OtherStorage),
        Ok(wire::Standing::Member) => Some(Standing::Member),
        Err(_) => return Err(unknown("a standing", wire.you)),
    };
    let founders: BTreeMap<_, _> = repeated(wire.founders, founder)?;
    Ok(Introduction {
        server: server(wire.server)?,
        identity: ServerIdentity(identity("a server's identity", &wire.identity)?),
        cluster: cluster.transpose()?.map(ClusterId),
        you,
        founders: (!founders.is_empty()).then_some(founders),
    })
}

fn founder(wire: wire::Founder) -> Result<(ServerId, Option<ServerIdentity>), WireError> {
    let known = wire.identity.as_deref();
    let known = known.map(|known| identity("a founder's identity", known));
    Ok((server(wire.server)?, known.transpose()?.map(ServerIdentity)))
}

/// Decodes a frame from another server.
///
/// # Errors
/// [`WireError::HelloNotAlone`], [`WireError::PeerMessagesTooMany`], or the error of an invalid field.
pub fn peer_frame(frame: wire::PeerFrame) -> Result<PeerFrame, WireError> {
    let count = frame.items.len();
    if count > PEER_MESSAGES_MAX {
        return Err(WireError::PeerMessagesTooMany { count });
    }
    if frame.hello.is_some() && count > 0 {
        return Err(WireError::HelloNotAlone);
    }
    Ok(PeerFrame {
        hello: frame.hello.map(hello).transpose()?,
        messages: repeated(frame.items, message)?,
    })
}

fn hello(wire: wire::PeerHello) -> Result<PeerHello, WireError> {
    let (min, max) = (wire.version_min, wire.version_max);
    versions(min, max)?;
    Ok(PeerHello {
        cluster: identity("a cluster's identity", &wire.cluster)?,
        server: server(wire.server)?,
        identity: identity("a server's identity", &wire.identity)?,
        versions: VersionRange { min, max },
        endpoint: text("a server's address", wire.endpoint)?,
    })
}

/// Decodes the reply to a hello.
///
/// # Errors
/// [`WireError::IdentityLength`], or [`WireError::Missing`] if the server has no number.
pub fn peer_welcome(wire: &wire::PeerWelcome) -> Result<PeerWelcome, WireError> {
    Ok(PeerWelcome {
        cluster: identity("a cluster's identity", &wire.cluster)?,
        server: server(wire.server)?,
        identity: identity("a server's identity", &wire.identity)?,
        version: wire.version,
    })
}

fn message(wire: wire::PeerItem) -> Result<PeerMessage, WireError> {
    use wire::peer_item::Kind;

    Ok(match required("a known kind", wire.kind)? {
        Kind::Raft(bytes) => PeerMessage::Raft(bytes.into()),
        Kind::Renew(lease) => PeerMessage::Renew {
            incarnation: Incarnation(lease.incarnation),
            sent: Tick(lease.sent_us),
        },
        Kind::Renewed(lease) => PeerMessage::Renewed {
            incarnation: Incarnation(lease.incarnation),
            sent: Tick(lease.sent_us),
            applied: LogIndex(lease.applied),
        },
        Kind::Relay(relay) => PeerMessage::Relay {
            call: CallId(relay.call),
            asked: call(required("a call", relay.asked)?)?,
        },
        Kind::Relayed(relayed) => PeerMessage::Relayed {
            call: CallId(relayed.call),
            answer: call_answer(required("a reply", relayed.answer)?)?,
        },
        Kind::Propose(proposed) => PeerMessage::Propose(proposal(proposed)?),
        Kind::ImageWanted(wanted) => PeerMessage::ImageWanted {
            slot: slot_id(wanted.slot)?,
            epoch: Epoch(wanted.epoch),
            chunk: wanted.chunk,
        },
        Kind::Image(wire) => image(wire)?,
    })
}

fn proposal(wire: wire::Proposed) -> Result<Proposal, WireError> {
    use wire::proposed::Kind;

    Ok(match required("a proposal", wire.kind)? {
        Kind::Started(one) => Proposal::Started(check_started(started(one)?)?),
        Kind::Serving(one) => {
            let (by, slots) = serving(one)?;
            Proposal::Serving { by, slots }
        }
        Kind::Evict(one) => Proposal::Evict {
            session: SessionId(one.session),
            why: death(one.why)?,
        },
        Kind::EpochExhausted(one) => Proposal::EpochExhausted {
            slot: slot_id(one.slot)?,
            epoch: Epoch(one.epoch),
        },
        Kind::Recover(one) => Proposal::Recover {
            slot: slot_id(one.slot)?,
            epoch: Epoch(one.epoch),
        },
    })
}

/// Validates a proposal from the network. The same command in a log entry is trusted without these checks.
fn check_started(started: ServerStarted) -> Result<ServerStarted, WireError> {
    server(started.server.0)?;
    versions(started.versions.min, started.versions.max)?;
    Ok(started)
}

fn image(wire: wire::SlotImage) -> Result<PeerMessage, WireError> {
    let count = wire.entries.len();
    if count > IMAGE_ENTRIES_MAX {
        return Err(WireError::ImageTooLong { count });
    }
    Ok(PeerMessage::Image {
        slot: slot_id(wire.slot)?,
        epoch: Epoch(wire.epoch),
        chunk: ImageChunk {
            number: wire.chunk,
            last: wire.last,
            start: wire.start.map(start),
            entries: repeated(wire.entries, entry)?,
        },
        ledger: wire.ledger.map(ledger).transpose()?,
    })
}

fn start(wire: wire::ImageStart) -> ImageStart {
    let streams = wire.streams.into_iter().map(|part| StreamPart {
        session: SessionId(part.session),
        bytes: part.bytes.as_ref().into(),
    });
    let unknown = wire.unknown.into_iter().map(|one| {
        let lockspaces = one.lockspaces.into_iter().map(LockspaceId);
        (SessionId(one.session), lockspaces.collect())
    });
    ImageStart {
        streams: streams.collect(),
        unknown: unknown.collect(),
    }
}

fn entry(wire: wire::ImageEntry) -> Result<ImageEntry, WireError> {
    use wire::image_entry::Kind;

    Ok(match required("an entry of a table", wire.kind)? {
        Kind::Resource(one) => ImageEntry::Resource(resource(&one)?),
        Kind::Lock(one) => ImageEntry::Lock(lock(&one)?),
        Kind::Order(one) => ImageEntry::Order(SessionId(one.session), LockId(one.lock)),
        Kind::Remnant(one) => ImageEntry::Remnant(
            LockspaceId(one.lockspace),
            resource_name(&one.name)?,
            one.age_us,
        ),
    })
}

fn resource(wire: &wire::ImageResource) -> Result<ImageResource, WireError> {
    let stored = |one: &wire::ImageValue| -> Result<(u64, ValueBlock), WireError> {
        Ok((one.sequence, value(&one.bytes)?))
    };
    Ok(ImageResource {
        lockspace: LockspaceId(wire.lockspace),
        name: resource_name(&wire.name)?,
        token: Token(wire.token),
        token_modes: bits("modes", wire.token_modes)?,
        value: wire.value.as_ref().map(stored).transpose()?,
        value_invalid: wire.value_invalid,
    })
}

fn lock(wire: &wire::ImageLock) -> Result<ImageLock, WireError> {
    Ok(ImageLock {
        session: SessionId(wire.session),
        lock: LockId(wire.lock),
        owner: Owner(wire.owner),
        op: OpId(wire.op),
        age_us: wire.age_us,
        serial: wire.serial,
        token: Token(wire.token),
        flags: RequestFlags::from_bits_retain(wire.flags),
        queue: queue(wire.queue)?,
        granted: mode_or_none(wire.granted)?,
        requested: mode_or_none(wire.requested)?,
        told: mode(wire.told)?,
        // Ignore unknown bits: they come from a newer server.
        status: StatusFlags::from_bits_truncate(bits("status flags", wire.status_flags)?),
        marks: bits("marks of a lock", wire.marks)?,
        unstored: wire.unstored.as_deref().map(value).transpose()?,
    })
}

fn bits(what: &'static str, bits: u32) -> Result<u8, WireError> {
    u8::try_from(bits).map_err(|_| WireError::Bits { what, bits })
}

fn ledger(wire: wire::HandedLedger) -> Result<HandedLedger, WireError> {
    Ok(HandedLedger {
        sessions: repeated(wire.sessions, handed_session)?,
    })
}

fn handed_session(wire: wire::HandedSession) -> Result<HandedSession, WireError> {
    let answer = |one: wire::HandedAnswer| {
        let answer = required("an event", one.event)?;
        Ok((OpId(one.op), event(answer.kind)?))
    };
    let waiting = wire.waiting.into_iter();
    let waiting = waiting.map(|one| (OpId(one.op), LockId(one.lock), one.serial));
    Ok(HandedSession {
        session: SessionId(wire.session),
        answered: repeated(wire.answered, answer)?,
        waiting: waiting.collect(),
        notices: repeated(wire.notices, |one| event(one.kind))?,
    })
}

#[cfg(test)]
mod tests;
