//! Decodes the protobuf messages of the lock servers' cluster service (sessions, lockspaces, membership): its calls,
//! their replies, and the Raft log entries that they cause. A *nonce* is a session's secret, with which its client
//! proves that a call is its own.

use dlm_core::call::{Call, CallAnswer};
use dlm_core::cluster::{
    Attest, Command, CommandRefusal, Endpoint, FenceOutcome, Join, NamedReplay, ReplayOrder,
    ServerStarted, Versions,
};
use dlm_core::link::SlotMap;
use dlm_core::{Epoch, Incarnation, LockspaceId, LogIndex, ServerId, SessionId, SlotId};
use prost::Message;

use super::cluster_state::{death, fenced, role};
use super::fields::{
    identity, lockspace_name, nonce, options, repeated, required, server, slot_id, slot_map, text,
    unknown, versions,
};
use crate::cluster::{Alive, CallOutcome, Joined, Opened};
use crate::error::WireError;
use crate::wire::cluster_refusal::Why;
use crate::wire::{self, log_entry};

/// Decodes a request to start a session.
///
/// # Errors
/// [`WireError::NonceLength`], [`WireError::Text`] or [`WireError::VersionRange`].
pub fn call_join(wire: wire::JoinRequest) -> Result<Call, WireError> {
    versions(wire.version_min, wire.version_max)?;
    let join = join(wire)?;
    Ok(Call::Join {
        nonce: join.nonce,
        name: join.name,
        versions: join.versions,
        attests: join.attests,
    })
}

/// Decodes a keepalive.
///
/// # Errors
/// [`WireError::NonceLength`].
pub fn call_keep_alive(wire: wire::KeepAliveRequest) -> Result<Call, WireError> {
    Ok(Call::KeepAlive {
        session: SessionId(wire.session),
        nonce: nonce(&wire.nonce)?,
    })
}

/// Decodes a request to end a session.
///
/// # Errors
/// [`WireError::NonceLength`].
pub fn call_goodbye(wire: wire::GoodbyeRequest) -> Result<Call, WireError> {
    Ok(Call::Goodbye {
        session: SessionId(wire.session),
        nonce: nonce(&wire.nonce)?,
    })
}

/// Decodes a request to open a lockspace.
///
/// # Errors
/// [`WireError::NonceLength`], [`WireError::Text`] or [`WireError::LockspaceOptions`].
pub fn call_open_lockspace(wire: wire::OpenLockspaceRequest) -> Result<Call, WireError> {
    Ok(Call::OpenLockspace {
        session: SessionId(wire.session),
        nonce: nonce(&wire.nonce)?,
        name: lockspace_name(wire.name)?,
        options: wire.options.map(options).transpose()?,
    })
}

/// Decodes a request to leave a lockspace.
///
/// # Errors
/// [`WireError::NonceLength`].
pub fn call_leave_lockspace(wire: wire::LeaveLockspaceRequest) -> Result<Call, WireError> {
    Ok(Call::LeaveLockspace {
        session: SessionId(wire.session),
        nonce: nonce(&wire.nonce)?,
        lockspace: LockspaceId(wire.lockspace),
    })
}

/// Decodes a session's report that it has replayed a journal.
///
/// # Errors
/// [`WireError::NonceLength`].
pub fn call_replayed(wire: wire::ReplayedRequest) -> Result<Call, WireError> {
    Ok(Call::Replayed {
        replay: NamedReplay {
            dead: SessionId(wire.dead),
            lockspace: LockspaceId(wire.lockspace),
            by: SessionId(wire.by),
        },
        nonce: nonce(&wire.nonce)?,
    })
}

/// Decodes an operator's request to declare a session dead.
#[must_use]
pub const fn call_evict(wire: wire::EvictRequest) -> Call {
    let session = SessionId(wire.session);
    Call::Evict { session }
}

/// Decodes an operator's confirmation that a dead session is fenced.
#[must_use]
pub const fn call_confirm_fence(wire: wire::ConfirmFenceRequest) -> Call {
    let session = SessionId(wire.session);
    Call::FenceConfirmed { session }
}

/// Decodes a request to add a server.
///
/// # Errors
/// [`WireError::Missing`], [`WireError::Text`], [`WireError::IdentityLength`].
pub fn call_add_server(wire: wire::AddServerRequest) -> Result<Call, WireError> {
    Ok(Call::AddServer {
        server: server(wire.server)?,
        peer_endpoint: endpoint("a server's address", wire.peer_endpoint)?,
        identity: identity("a server's identity", &wire.identity)?,
    })
}

/// Decodes a network address.
///
/// # Errors
/// [`WireError::Text`].
pub fn endpoint(what: &'static str, wire: String) -> Result<Endpoint, WireError> {
    text(what, wire)
}

/// Decodes a request to remove a server.
///
/// # Errors
/// [`WireError::Missing`].
pub fn call_remove_server(wire: wire::RemoveServerRequest) -> Result<Call, WireError> {
    let server = server(wire.server)?;
    Ok(Call::RemoveServer { server })
}

/// Decodes a request for the slot map, which assigns resources to lock servers.
#[must_use]
pub const fn call_map(_: wire::MapRequest) -> Call {
    Call::Map
}

/// Decodes a call that another server relayed.
pub fn call(wire: wire::CallAsked) -> Result<Call, WireError> {
    use wire::call_asked::Kind;

    Ok(match required("a call", wire.kind)? {
        Kind::Join(one) => call_join(one)?,
        Kind::KeepAlive(one) => call_keep_alive(one)?,
        Kind::Goodbye(one) => call_goodbye(one)?,
        Kind::OpenLockspace(one) => call_open_lockspace(one)?,
        Kind::LeaveLockspace(one) => call_leave_lockspace(one)?,
        Kind::Replayed(one) => call_replayed(one)?,
        Kind::Evict(one) => call_evict(one),
        Kind::ConfirmFence(one) => call_confirm_fence(one),
        Kind::Map(one) => call_map(one),
        Kind::AddServer(one) => call_add_server(one)?,
        Kind::RemoveServer(one) => call_remove_server(one)?,
    })
}

/// Decodes the reply to a relayed call.
pub fn call_answer(wire: wire::CallAnswered) -> Result<CallAnswer, WireError> {
    use wire::call_answered::Kind;

    Ok(match required("a reply", wire.kind)? {
        Kind::Join(reply) => join_reply(reply)?.into(),
        Kind::KeepAlive(reply) => keepalive_reply(reply)?.into(),
        Kind::OpenLockspace(reply) => open_lockspace_reply(reply)?.into(),
        Kind::Map(reply) => map_reply(reply)?.into(),
        Kind::Plain(reply) => plain_reply(reply)?.into(),
        Kind::Failed(_) => CallAnswer::Failed,
    })
}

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

fn outcome<T>(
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
    outcome(wire.head, || Ok(done))
}

/// Decodes the reply to a keepalive.
pub fn keepalive_reply(wire: wire::KeepAliveReply) -> Result<CallOutcome<Alive>, WireError> {
    outcome(wire.head, || {
        Ok(Alive {
            map_index: LogIndex(wire.map_index),
            replays: repeated(wire.replays, replay_order)?,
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
    outcome(wire.head, || Ok(()))
}

/// Decodes the reply to a request to open a lockspace.
pub fn open_lockspace_reply(
    wire: wire::OpenLockspaceReply,
) -> Result<CallOutcome<Opened>, WireError> {
    outcome(wire.head, || {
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
    outcome(wire.head, || {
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
    let command = match entry.set_distrusted {
        Some(one) => Command::SetDistrusted {
            machine: one.machine,
            is_distrusted: one.is_distrusted,
        },
        None => log_command(required("a command", entry.command)?)?,
    };
    Ok((command, entry.lease_us))
}

fn log_command(command: log_entry::Command) -> Result<Command, WireError> {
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
    Ok((Incarnation(wire.by), repeated(wire.slots, pair)?))
}

#[cfg(test)]
mod tests;
