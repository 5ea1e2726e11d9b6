//! Encodes the protobuf messages of the lock servers' cluster service (sessions, lockspaces, membership): its calls,
//! their replies, and the Raft log entries that they cause. A *slot* is a shard of the lock table.

use dlm_core::call::{Call, CallAnswer};
use dlm_core::cluster::{
    Attest, Command, CommandRefusal, FenceOutcome, Join, NamedReplay, ReplayOrder, ServerStarted,
};
use dlm_core::link::SlotMap;
use dlm_core::{Epoch, Incarnation, ServerId, SessionId, SlotId};
use prost::Message;

use super::cluster_state::{death, fenced, role};
use super::fields::{options, slot_map, u128_bytes};
use crate::cluster::{Alive, CallOutcome, Joined, Opened};
use crate::wire::call_asked::Kind;
use crate::wire::cluster_refusal::Why;
use crate::wire::{self, log_entry};

/// Encodes a call. A client sends it to the method of the same name, and a follower relays it unchanged to the Raft
/// leader.
#[must_use]
pub fn call(call: Call) -> Kind {
    match call {
        Call::Join {
            nonce,
            name,
            versions,
            attests,
        } => Kind::Join(join(&Join {
            nonce,
            name,
            versions,
            attests,
        })),
        Call::KeepAlive { session, nonce } => Kind::KeepAlive(wire::KeepAliveRequest {
            session: session.0,
            nonce: u128_bytes(nonce),
        }),
        Call::Goodbye { session, nonce } => Kind::Goodbye(wire::GoodbyeRequest {
            session: session.0,
            nonce: u128_bytes(nonce),
        }),
        Call::OpenLockspace {
            session,
            nonce,
            name,
            options: wanted,
        } => Kind::OpenLockspace(wire::OpenLockspaceRequest {
            session: session.0,
            nonce: u128_bytes(nonce),
            name: name.into(),
            options: wanted.map(options),
        }),
        Call::LeaveLockspace {
            session,
            nonce,
            lockspace,
        } => Kind::LeaveLockspace(wire::LeaveLockspaceRequest {
            session: session.0,
            nonce: u128_bytes(nonce),
            lockspace: lockspace.0,
        }),
        Call::Replayed { replay, nonce } => Kind::Replayed(wire::ReplayedRequest {
            dead: replay.dead.0,
            lockspace: replay.lockspace.0,
            by: replay.by.0,
            nonce: u128_bytes(nonce),
        }),
        Call::Evict { session } => Kind::Evict(wire::EvictRequest { session: session.0 }),
        Call::FenceConfirmed { session } => {
            Kind::ConfirmFence(wire::ConfirmFenceRequest { session: session.0 })
        }
        Call::Map => Kind::Map(wire::MapRequest {}),
        Call::AddServer {
            server,
            peer_endpoint,
            identity,
        } => Kind::AddServer(wire::AddServerRequest {
            server: server.0,
            peer_endpoint: peer_endpoint.into(),
            identity: u128_bytes(identity),
        }),
        Call::RemoveServer { server } => {
            Kind::RemoveServer(wire::RemoveServerRequest { server: server.0 })
        }
    }
}

/// Encodes the reply to a relayed call.
#[must_use]
pub fn call_answer(answer: CallAnswer) -> wire::CallAnswered {
    use wire::call_answered::Kind;

    let kind = match answer {
        CallAnswer::Joined {
            session,
            joined,
            version,
            lease_us,
        } => Kind::Join(join_reply(CallOutcome::Done(Joined {
            session,
            joined,
            version,
            lease_us,
        }))),
        CallAnswer::Alive { map_index, replays } => {
            Kind::KeepAlive(keepalive_reply(CallOutcome::Done(Alive {
                map_index,
                replays,
            })))
        }
        CallAnswer::Opened {
            lockspace,
            options,
            replays,
        } => Kind::OpenLockspace(open_lockspace_reply(CallOutcome::Done(Opened {
            lockspace,
            options,
            replays,
        }))),
        CallAnswer::Map(map) => Kind::Map(map_reply(CallOutcome::Done(map))),
        CallAnswer::Done => Kind::Plain(plain_reply(CallOutcome::Done(()))),
        CallAnswer::NotLeader(leader) => Kind::Plain(plain_reply(CallOutcome::Leader(leader))),
        CallAnswer::Refused(why) => Kind::Plain(plain_reply(CallOutcome::Refused(why))),
        CallAnswer::Failed => Kind::Failed(wire::CallFailed {}),
    };
    wire::CallAnswered { kind: Some(kind) }
}

fn refusal(why: CommandRefusal) -> wire::ClusterRefusal {
    let mut wire = wire::ClusterRefusal::default();
    let number = match why {
        CommandRefusal::Applied => Why::Applied,
        CommandRefusal::NoSuchServer => Why::NoSuchServer,
        CommandRefusal::NotRunning => Why::NotRunning,
        CommandRefusal::Servers => Why::Servers,
        CommandRefusal::NoSuchSession => Why::NoSuchSession,
        CommandRefusal::SessionDead => Why::SessionDead,
        CommandRefusal::SessionLives => Why::SessionLives,
        CommandRefusal::Fenced => Why::Fenced,
        CommandRefusal::Sessions => Why::Sessions,
        CommandRefusal::NotYours => Why::NotYours,
        CommandRefusal::Versions { min, max } => {
            (wire.version_min, wire.version_max) = (min, max);
            Why::Versions
        }
        CommandRefusal::ReplayOwed => Why::ReplayOwed,
        CommandRefusal::NoSuchReplay => Why::NoSuchReplay,
        CommandRefusal::LockspaceNotOpen => Why::LockspaceNotOpen,
        CommandRefusal::Lockspaces => Why::Lockspaces,
        CommandRefusal::LockspacesOfSession => Why::LockspacesOfSession,
        CommandRefusal::Options(other) => {
            wire.options = Some(options(other));
            Why::Options
        }
        CommandRefusal::Epoch { now } => {
            wire.epoch = now.0;
            Why::Epoch
        }
        CommandRefusal::NotServing => Why::NotServing,
        CommandRefusal::SlotThere => Why::SlotThere,
        CommandRefusal::Moves => Why::Moves,
        CommandRefusal::Exhausted => Why::Exhausted,
        CommandRefusal::OtherStorage => Why::OtherStorage,
        CommandRefusal::LastServer => Why::LastServer,
        CommandRefusal::Leaving => Why::Leaving,
    };
    wire.why = number.into();
    wire
}

/// Returns the reply's head (a refusal, or a redirect to the leader) if the call failed, or its payload if it
/// succeeded.
fn answer<T>(answer: CallOutcome<T>) -> (Option<wire::ReplyHead>, Option<T>) {
    let head = match answer {
        CallOutcome::Done(done) => return (None, Some(done)),
        CallOutcome::Leader(leader) => wire::ReplyHead {
            leader: Some(leader.map(String::from).unwrap_or_default()),
            refusal: None,
        },
        CallOutcome::Refused(why) => wire::ReplyHead {
            leader: None,
            refusal: Some(refusal(why)),
        },
    };
    (Some(head), None)
}

#[must_use]
pub fn join(join: &Join) -> wire::JoinRequest {
    let attests = |attest: Attest| wire::Attest {
        session: attest.session.0,
        nonce: u128_bytes(attest.nonce),
    };
    wire::JoinRequest {
        nonce: u128_bytes(join.nonce),
        name: join.name.as_str().to_owned(),
        version_min: join.versions.min,
        version_max: join.versions.max,
        attests: join.attests.map(attests),
        lease_us: 0,
    }
}

#[must_use]
pub fn join_reply(reply: CallOutcome<Joined>) -> wire::JoinReply {
    let (head, done) = answer(reply);
    let Some(done) = done else {
        return wire::JoinReply {
            head,
            ..Default::default()
        };
    };
    wire::JoinReply {
        head,
        session: done.session.0,
        joined: done.joined.0,
        version: done.version,
        lease_us: done.lease_us,
    }
}

#[must_use]
pub fn keepalive_reply(reply: CallOutcome<Alive>) -> wire::KeepAliveReply {
    let (head, done) = answer(reply);
    let Some(done) = done else {
        return wire::KeepAliveReply {
            head,
            ..Default::default()
        };
    };
    wire::KeepAliveReply {
        head,
        map_index: done.map_index.0,
        replays: done.replays.into_iter().map(replay_order).collect(),
    }
}

fn replay_order(order: ReplayOrder) -> wire::ReplayOrder {
    wire::ReplayOrder {
        dead: order.dead.0,
        name: order.name.into(),
        lockspace: order.lockspace.0,
    }
}

/// Encodes a reply that has no payload.
#[must_use]
pub fn plain_reply(reply: CallOutcome<()>) -> wire::PlainReply {
    let (head, _) = answer(reply);
    wire::PlainReply { head }
}

#[must_use]
pub fn open_lockspace_reply(reply: CallOutcome<Opened>) -> wire::OpenLockspaceReply {
    let (head, done) = answer(reply);
    let Some(done) = done else {
        return wire::OpenLockspaceReply {
            head,
            ..Default::default()
        };
    };
    wire::OpenLockspaceReply {
        head,
        lockspace: done.lockspace.0,
        options: Some(options(done.options)),
        replays: done.replays.iter().map(|session| session.0).collect(),
    }
}

#[must_use]
pub fn map_reply(reply: CallOutcome<SlotMap>) -> wire::MapReply {
    let (head, done) = answer(reply);
    wire::MapReply {
        head,
        map: done.map(slot_map),
    }
}

pub(super) fn on_slot(slot: SlotId, epoch: Epoch, to: Option<ServerId>) -> wire::SlotCommand {
    wire::SlotCommand {
        slot: slot.number(),
        epoch: epoch.0,
        to: to.map(|to| to.0),
    }
}

fn replay(replay: NamedReplay) -> wire::NamedReplayCommand {
    wire::NamedReplayCommand {
        dead: replay.dead.0,
        lockspace: replay.lockspace.0,
        by: replay.by.0,
    }
}

fn fence_result(session: SessionId, outcome: &FenceOutcome) -> wire::FenceResultCommand {
    let (by, failure) = match outcome {
        FenceOutcome::Done(by) => (fenced(*by), String::new()),
        FenceOutcome::Failed(reason) => (wire::FencedBy::Unspecified, reason.as_str().to_owned()),
    };
    wire::FenceResultCommand {
        session: session.0,
        fenced: by.into(),
        failure,
    }
}

/// Encodes a Raft log entry that carries no session lease.
#[must_use]
pub fn command(command: &Command) -> Vec<u8> {
    entry(command, None)
}

/// Encodes a Raft log entry, with the lease of the session that it creates.
#[must_use]
pub fn entry(command: &Command, lease_us: Option<u64>) -> Vec<u8> {
    use log_entry::Command as Wire;

    let mut set_distrusted = None;
    let wire = match command {
        Command::ServerAdded {
            server,
            peer_endpoint,
            role: its,
        } => Wire::ServerAdded(wire::ServerAddedCommand {
            server: server.0,
            peer_endpoint: peer_endpoint.as_str().to_owned(),
            role: role(*its).into(),
        }),
        Command::ServerRemoved { server } => Wire::ServerRemoved(server.0),
        Command::ServerStarted(one) => Wire::ServerStarted(started(one)),
        Command::ServerLost { incarnation } => Wire::ServerLost(incarnation.0),
        Command::Join(one) => Wire::Join(join(one)),
        Command::Goodbye { session } => Wire::Goodbye(session.0),
        Command::Expire { session, why } => Wire::Expire(wire::ExpireCommand {
            session: session.0,
            why: death(*why).into(),
        }),
        Command::FenceResult { session, outcome } => {
            Wire::FenceResult(fence_result(*session, outcome))
        }
        Command::Replayed(one) => Wire::Replayed(replay(*one)),
        Command::ReplayerFailed(one) => Wire::ReplayerFailed(replay(*one)),
        Command::OpenLockspace {
            session,
            name,
            options: wanted,
        } => Wire::OpenLockspace(wire::OpenLockspaceRequest {
            session: session.0,
            name: name.as_str().to_owned(),
            options: wanted.map(options),
            ..wire::OpenLockspaceRequest::default()
        }),
        Command::LeaveLockspace { session, lockspace } => {
            Wire::LeaveLockspace(wire::LeaveLockspaceRequest {
                session: session.0,
                lockspace: lockspace.0,
                ..wire::LeaveLockspaceRequest::default()
            })
        }
        &Command::MoveSlot { slot, epoch, to } => Wire::MoveSlot(on_slot(slot, epoch, Some(to))),
        Command::Serving { by, slots } => Wire::Serving(serving(*by, slots)),
        &Command::RecoverSlot { slot, epoch, to } => Wire::RecoverSlot(on_slot(slot, epoch, to)),
        &Command::SlotEpochExhausted { slot, epoch } => {
            Wire::SlotEpochExhausted(on_slot(slot, epoch, None))
        }
        Command::ForceNewEpochs => Wire::ForceNewEpochs(wire::ForceNewEpochsCommand {}),
        Command::SetDistrusted {
            machine,
            is_distrusted,
        } => {
            set_distrusted = Some(wire::SetDistrustedCommand {
                machine: machine.clone(),
                is_distrusted: *is_distrusted,
            });
            Wire::Goodbye(0)
        }
    };
    let command = Some(wire);
    wire::LogEntry {
        command,
        lease_us,
        set_distrusted,
    }
    .encode_to_vec()
}

pub(super) fn started(started: &ServerStarted) -> wire::ServerStartedCommand {
    wire::ServerStartedCommand {
        server: started.server.0,
        nonce: u128_bytes(started.nonce),
        endpoint: started.endpoint.as_str().to_owned(),
        peer_endpoint: started.peer_endpoint.as_str().to_owned(),
        version_min: started.versions.min,
        version_max: started.versions.max,
    }
}

pub(super) fn serving(by: Incarnation, slots: &[(SlotId, Epoch)]) -> wire::ServingCommand {
    let slots = slots.iter();
    let slots = slots.map(|&(slot, epoch)| on_slot(slot, epoch, None));
    wire::ServingCommand {
        by: by.0,
        slots: slots.collect(),
    }
}
