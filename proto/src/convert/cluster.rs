//! Decodes the protobuf messages of the lock servers' cluster service, and the entries of their Raft log.

use dlm_core::cluster::{
    Attest, Command, CommandRefusal, FenceOutcome, Join, NamedReplay, ReplayOrder, ServerStarted,
    Versions,
};
use dlm_core::link::SlotMap;
use dlm_core::{Epoch, Incarnation, LockspaceId, LogIndex, ServerId, SessionId, SlotId};
use prost::Message;

use super::cluster_state::{death, fenced, role};
use super::fields::{
    all, lockspace_name, nonce, options, required, slot_id, slot_map, text, unknown,
};
use crate::cluster::{Alive, CallOutcome, Joined, Opened};
use crate::error::WireError;
use crate::wire;
use crate::wire::cluster_refusal::Why;
use crate::wire::log_entry;

fn refusal(wire: wire::ClusterRefusal) -> Result<CommandRefusal, WireError> {
    Ok(match Why::try_from(wire.why) {
        Ok(Why::Applied) => CommandRefusal::Applied,
        Ok(Why::NoSuchServer) => CommandRefusal::NoSuchServer,
        Ok(Why::NotRunning) => CommandRefusal::NotRunning,
        Ok(Why::Servers) => CommandRefusal::Servers,
        Ok(Why::NoSuchSession) => CommandRefusal::NoSuchSession,
        Ok(Why::SessionDead) => CommandRefusal::SessionDead,
        Ok(Why::SessionLives) => CommandRefusal::SessionLives,
        Ok(Why::Fenced) => CommandRefusal::Fenced,
        Ok(Why::Sessions) => CommandRefusal::Sessions,
        Ok(Why::NotYours) => CommandRefusal::NotYours,
        Ok(Why::Versions) => CommandRefusal::Versions {
            min: wire.version_min,
            max: wire.version_max,
        },
        Ok(Why::ReplayOwed) => CommandRefusal::ReplayOwed,
        Ok(Why::NoSuchReplay) => CommandRefusal::NoSuchReplay,
        Ok(Why::LockspaceNotOpen) => CommandRefusal::LockspaceNotOpen,
        Ok(Why::Lockspaces) => CommandRefusal::Lockspaces,
        Ok(Why::LockspacesOfSession) => CommandRefusal::LockspacesOfSession,
        Ok(Why::Options) => CommandRefusal::Options(options(wire.options.unwrap_or_default())?),
        Ok(Why::Epoch) => CommandRefusal::Epoch {
            now: Epoch(wire.epoch),
        },
        Ok(Why::NotServing) => CommandRefusal::NotServing,
        Ok(Why::SlotThere) => CommandRefusal::SlotThere,
        Ok(Why::Moves) => CommandRefusal::Moves,
        Ok(Why::Exhausted) => CommandRefusal::Exhausted,
        Ok(Why::OtherStorage) => CommandRefusal::OtherStorage,
        Ok(Why::LastServer) => CommandRefusal::LastServer,
        Ok(Why::Leaving) => CommandRefusal::Leaving,
        Ok(Why::Unspecified) | Err(_) => return Err(unknown("cluster refusal", wire.why)),
    })
}

fn answer<T>(
    head: Option<wire::ReplyHead>,
    done: impl FnOnce() -> Result<T, WireError>,
) -> Result<CallOutcome<T>, WireError> {
    let head = head.unwrap_or_default();
    if let Some(why) = head.refusal {
        return Ok(CallOutcome::Refused(refusal(why)?));
    }
    match head.leader {
        None => Ok(CallOutcome::Done(done()?)),
        Some(leader) if leader.is_empty() => Ok(CallOutcome::Leader(None)),
        Some(leader) => Ok(CallOutcome::Leader(Some(text(
            "the leader's address",
            leader,
        )?))),
    }
}

/// Decodes a join request.
///
/// # Errors
/// [`WireError::NonceLength`] or [`WireError::Text`].
pub fn join(wire: wire::JoinRequest) -> Result<Join, WireError> {
    let attests = |attest: wire::Attest| -> Result<Attest, WireError> {
        Ok(Attest {
            session: SessionId(attest.session),
            nonce: nonce(&attest.nonce)?,
        })
    };
    Ok(Join {
        nonce: nonce(&wire.nonce)?,
        name: text("a session's name", wire.name)?,
        versions: Versions {
            min: wire.version_min,
            max: wire.version_max,
        },
        attests: wire.attests.map(attests).transpose()?,
    })
}

/// Decodes the reply to a join request.
pub fn join_reply(wire: wire::JoinReply) -> Result<CallOutcome<Joined>, WireError> {
    let done = Joined {
        session: SessionId(wire.session),
        joined: LogIndex(wire.joined),
        version: wire.version,
        lease_us: wire.lease_us,
    };
    answer(wire.head, || Ok(done))
}

/// Decodes the reply to a keepalive.
pub fn keepalive_reply(wire: wire::KeepAliveReply) -> Result<CallOutcome<Alive>, WireError> {
    answer(wire.head, || {
        Ok(Alive {
            map_index: LogIndex(wire.map_index),
            replays: all(wire.replays, replay_order)?,
        })
    })
}

fn replay_order(wire: wire::ReplayOrder) -> Result<ReplayOrder, WireError> {
    Ok(ReplayOrder {
        dead: SessionId(wire.dead),
        name: text("a session's name", wire.name)?,
        lockspace: LockspaceId(wire.lockspace),
    })
}

/// Decodes a reply that has no payload.
pub fn plain_reply(wire: wire::PlainReply) -> Result<CallOutcome<()>, WireError> {
    answer(wire.head, || Ok(()))
}

/// Decodes the reply to a request to open a lockspace.
pub fn open_lockspace_reply(
    wire: wire::OpenLockspaceReply,
) -> Result<CallOutcome<Opened>, WireError> {
    answer(wire.head, || {
        Ok(Opened {
            lockspace: LockspaceId(wire.lockspace),
            options: options(wire.options.unwrap_or_default())?,
            replays: wire.replays.into_iter().map(SessionId).collect(),
        })
    })
}

/// Decodes the reply with the slot map, which names the server for each of the 256 slots that resources hash into.
///
/// # Errors
/// [`WireError::Missing`] unless the map lists all slots in order, or the error of an invalid field.
pub fn map_reply(wire: wire::MapReply) -> Result<CallOutcome<SlotMap>, WireError> {
    answer(wire.head, || {
        let map = slot_map(wire.map.unwrap_or_default())?;
        let named = map.slots.iter().map(|place| place.slot);
        if !named.eq(SlotId::all()) {
            return Err(WireError::Missing { what: "all slots" });
        }
        Ok(map)
    })
}

const fn replay(wire: wire::NamedReplayCommand) -> NamedReplay {
    NamedReplay {
        dead: SessionId(wire.dead),
        lockspace: LockspaceId(wire.lockspace),
        by: SessionId(wire.by),
    }
}

fn fence_outcome(wire: wire::FenceResultCommand) -> Result<FenceOutcome, WireError> {
    Ok(match fenced(wire.fenced)? {
        Some(by) => FenceOutcome::Done(by),
        None => FenceOutcome::Failed(text("a reason", wire.failure)?),
    })
}

/// Decodes the command of a Raft log entry.
///
/// # Errors
/// As [`entry`].
pub fn command(bytes: &[u8]) -> Result<Command, WireError> {
    Ok(entry(bytes)?.0)
}

/// Decodes a Raft log entry: its command, and the lease of the session that it creates, in microseconds.
///
/// # Errors
/// [`WireError::Bytes`], or the error of an invalid field.
pub fn entry(bytes: &[u8]) -> Result<(Command, Option<u64>), WireError> {
    let what = "entry of the log";
    let entry = wire::LogEntry::decode(bytes).map_err(|_| WireError::Bytes { what })?;
    let command = logged(required("a command", entry.command)?)?;
    Ok((command, entry.lease_us))
}

fn logged(command: log_entry::Command) -> Result<Command, WireError> {
    use log_entry::Command as Wire;

    Ok(match command {
        Wire::ServerAdded(one) => Command::ServerAdded {
            server: ServerId(one.server),
            peer_endpoint: text("a server's address", one.peer_endpoint)?,
            role: role(one.role)?,
        },
        Wire::ServerRemoved(server) => Command::ServerRemoved {
            server: ServerId(server),
        },
        Wire::ServerStarted(one) => Command::ServerStarted(started(one)?),
        Wire::ServerLost(incarnation) => Command::ServerLost {
            incarnation: Incarnation(incarnation),
        },
        Wire::Join(one) => Command::Join(join(one)?),
        Wire::Goodbye(session) => Command::Goodbye {
            session: SessionId(session),
        },
        Wire::Expire(one) => Command::Expire {
            session: SessionId(one.session),
            why: death(one.why)?,
        },
        Wire::FenceResult(one) => Command::FenceResult {
            session: SessionId(one.session),
            outcome: fence_outcome(one)?,
        },
        Wire::Replayed(one) => Command::Replayed(replay(one)),
        Wire::ReplayerFailed(one) => Command::ReplayerFailed(replay(one)),
        Wire::OpenLockspace(one) => Command::OpenLockspace {
            session: SessionId(one.session),
            name: lockspace_name(one.name)?,
            options: one.options.map(options).transpose()?,
        },
        Wire::LeaveLockspace(one) => Command::LeaveLockspace {
            session: SessionId(one.session),
            lockspace: LockspaceId(one.lockspace),
        },
        Wire::MoveSlot(one) => Command::MoveSlot {
            slot: slot_id(one.slot)?,
            epoch: Epoch(one.epoch),
            to: ServerId(required("a server", one.to)?),
        },
        Wire::Serving(one) => {
            let (by, slots) = serving(one)?;
            Command::Serving { by, slots }
        }
        Wire::RecoverSlot(one) => Command::RecoverSlot {
            slot: slot_id(one.slot)?,
            epoch: Epoch(one.epoch),
            to: one.to.map(ServerId),
        },
        Wire::SlotEpochExhausted(one) => Command::SlotEpochExhausted {
            slot: slot_id(one.slot)?,
            epoch: Epoch(one.epoch),
        },
        Wire::ForceNewEpochs(_) => Command::ForceNewEpochs,
    })
}

pub(super) fn started(wire: wire::ServerStartedCommand) -> Result<ServerStarted, WireError> {
    Ok(ServerStarted {
        server: ServerId(wire.server),
        nonce: nonce(&wire.nonce)?,
        endpoint: text("a server's address", wire.endpoint)?,
        peer_endpoint: text("a server's address", wire.peer_endpoint)?,
        versions: Versions {
            min: wire.version_min,
            max: wire.version_max,
        },
    })
}

pub(super) fn serving(
    wire: wire::ServingCommand,
) -> Result<(Incarnation, Vec<(SlotId, Epoch)>), WireError> {
    let pair = |one: wire::SlotCommand| Ok((slot_id(one.slot)?, Epoch(one.epoch)));
    Ok((Incarnation(wire.by), all(wire.slots, pair)?))
}

#[cfg(test)]
mod tests;
