//! The fallback decoder for the frames (batches of protobuf messages) that a client sends to a lock server.
//!
//! **Common frames never reach this file, because `frames/to_server.rs` decodes them directly from their bytes.** This
//! file decodes all other frames, and reports what is wrong with a malformed frame.

use dlm_core::link::{BulkOperation, Hello, OperationKind, ToServer};
use dlm_core::recovery::{Claim, ClaimedState, KnownValue};
use dlm_core::{
    Epoch, Incarnation, LockId, LockspaceId, OpId, Owner, Refusal, RequestFlags, ResourceName,
    SessionId, Token, ValueBlock,
};
use prost::bytes::Bytes;

use super::fields::{nonce, repeated, required, slot_id};
use super::reports::{glocks_report, holders_report};
use super::{mode, mode_or_none, resource_name, value};
use crate::error::WireError;
use crate::limits::OPERATIONS_PER_FRAME_MAX;
use crate::link::ToServerFrame;
use crate::trace::TraceContext;
use crate::wire;

/// Decodes a frame from a session. An operation with an invalid resource name or value block becomes
/// [`ToServer::Unreadable`].
///
/// # Errors
/// [`WireError::HelloNotAlone`], [`WireError::OperationsTooMany`], [`WireError::ItemKind`],
/// [`WireError::OperationKind`], or the error of an invalid field.
pub fn to_server_frame(frame: wire::ToServerFrame) -> Result<ToServerFrame, WireError> {
    let alone = frame.items.is_empty()
        && frame.acknowledge.is_none()
        && frame.holders.is_none()
        && frame.glocks.is_none()
        && frame.traces.is_empty();
    if frame.hello.is_some() && !alone {
        return Err(WireError::HelloNotAlone);
    }
    // Check the limit before decoding any item.
    let count: usize = frame.items.iter().map(entries_of).sum();
    let count = count.max(frame.traces.len());
    if count > OPERATIONS_PER_FRAME_MAX {
        return Err(WireError::OperationsTooMany { count });
    }
    let mut messages = Vec::with_capacity(frame.items.len() + 1);
    if let Some(wire) = frame.hello {
        messages.push(ToServer::Hello(Box::new(hello(&wire)?)));
    }
    for each in frame.items {
        messages.push(item(each)?);
    }
    let acknowledge = frame.acknowledge;
    messages.extend(acknowledge.map(|sequence| ToServer::Acknowledge { sequence }));
    Ok(ToServerFrame {
        messages,
        holders: frame.holders.map(holders_report).transpose()?,
        glocks: frame.glocks.map(glocks_report).transpose()?,
        traces: frame.traces.iter().map(trace).collect::<Result<_, _>>()?,
    })
}

fn trace(wire: &wire::OperationTrace) -> Result<(OpId, TraceContext), WireError> {
    let trace = <[u8; 16]>::try_from(&wire.trace[..]).map(u128::from_be_bytes);
    let context = TraceContext::new(trace.unwrap_or_default(), wire.span);
    Ok((OpId(wire.op), context.ok_or(WireError::Trace)?))
}

/// Counts entries as [`ToServerFrame::entries_of`] does.
fn entries_of(item: &wire::ToServerItem) -> usize {
    match &item.kind {
        Some(wire::to_server_item::Kind::Claims(of)) => (2 * of.claims.len()).max(1),
        _ => 1,
    }
}

fn hello(wire: &wire::StreamHello) -> Result<Hello, WireError> {
    Ok(Hello {
        versions: dlm_core::cluster::Versions {
            min: wire.version_min,
            max: wire.version_max,
        },
        session: SessionId(wire.session),
        nonce: nonce(&wire.nonce)?,
        generation: wire.generation,
        incarnation: wire.incarnation.map(Incarnation),
        after: wire.after,
    })
}

fn item(wire: wire::ToServerItem) -> Result<ToServer, WireError> {
    use wire::to_server_item::Kind;

    let number = wire.number;
    match wire.kind.ok_or(WireError::ItemKind { number })? {
        Kind::Operation(wire) => operation(number, wire),
        Kind::Everywhere(wire) => {
            let op = OpId(wire.op);
            let kind = wire.kind.ok_or(WireError::OperationKind { op: op.0 })?;
            let kind = everywhere(&kind);
            Ok(ToServer::Everywhere { number, op, kind })
        }
        Kind::Claims(wire) => Ok(ToServer::Claims {
            number,
            slot: slot_id(wire.slot)?,
            epoch: Epoch(wire.epoch),
            claims: repeated(wire.claims, claim)?,
            done: wire.done,
        }),
    }
}

fn operation(number: u64, wire: wire::SlotOperation) -> Result<ToServer, WireError> {
    use wire::slot_operation::Kind;

    let op = OpId(wire.op);
    let slot = slot_id(wire.slot)?;
    let epoch = Epoch(wire.epoch);
    let kind = wire.kind.ok_or(WireError::OperationKind { op: op.0 })?;
    let (lock, kind) = match kind {
        Kind::Request(wire) => (wire.lock, request(&wire)?),
        Kind::Convert(wire) => (wire.lock, convert(wire)?),
        Kind::Unlock(wire) => (wire.lock, unlock(wire)),
        Kind::Cancel(wire) => {
            let lock = LockId(wire.lock);
            (wire.lock, Ok(OperationKind::Cancel { lock }))
        }
    };
    Ok(match kind {
        Ok(kind) => ToServer::Operation {
            number,
            op,
            slot,
            epoch,
            kind,
        },
        Err(why) => ToServer::Unreadable {
            number,
            op,
            lock: LockId(lock),
            why,
        },
    })
}

/// A decoded operation, or the reason to refuse it. Unlike a `WireError`, a refusal does not end the stream.
type Refusable<T> = Result<T, Refusal>;

fn request(wire: &wire::Request) -> Result<Refusable<OperationKind>, WireError> {
    let mode = mode(wire.mode)?;
    let name = ResourceName::new(&wire.name);
    Ok(name.map(|name| OperationKind::Request {
        lockspace: LockspaceId(wire.lockspace),
        lock: LockId(wire.lock),
        name,
        mode,
        flags: RequestFlags::from_bits_retain(wire.flags),
        owner: Owner(wire.owner),
    }))
}

fn convert(wire: wire::Convert) -> Result<Refusable<OperationKind>, WireError> {
    let mode = mode(wire.mode)?;
    Ok(given_value(wire.value).map(|value| OperationKind::Convert {
        lock: LockId(wire.lock),
        mode,
        flags: RequestFlags::from_bits_retain(wire.flags),
        owner: Owner(wire.owner),
        value,
    }))
}

fn unlock(wire: wire::Unlock) -> Refusable<OperationKind> {
    Ok(OperationKind::Unlock {
        lock: LockId(wire.lock),
        flags: RequestFlags::from_bits_retain(wire.flags),
        value: given_value(wire.value)?,
        quiet: wire.quiet,
    })
}

fn given_value(bytes: Option<Bytes>) -> Refusable<Option<ValueBlock>> {
    bytes.map(|bytes| ValueBlock::new(&bytes)).transpose()
}

fn everywhere(wire: &wire::everywhere_operation::Kind) -> BulkOperation {
    use wire::everywhere_operation::Kind;

    match wire {
        Kind::OwnerEnded(ended) => BulkOperation::OwnerEnded {
            owner: Owner(ended.owner),
        },
        Kind::PurgeOrphans(purge) => BulkOperation::PurgeOrphans {
            lockspace: LockspaceId(purge.lockspace),
            owner: purge.owner.map(Owner),
        },
        Kind::LeaveLockspace(leave) => BulkOperation::LeaveLockspace {
            lockspace: LockspaceId(leave.lockspace),
        },
    }
}

/// Decodes a lock that a session reports to a new master, so that the master can rebuild its lock table.
pub(crate) fn claim(wire: wire::Claim) -> Result<Claim, WireError> {
    Ok(Claim {
        lock: LockId(wire.lock),
        lockspace: LockspaceId(wire.lockspace),
        name: resource_name(&wire.name)?,
        owner: Owner(wire.owner),
        flags: RequestFlags::from_bits_retain(wire.flags),
        stands: stands(&required("state of a claimed lock", wire.stands)?)?,
        granted: mode_or_none(wire.granted)?,
        token: Token(wire.token),
        orphan: wire.orphan,
        uses_values: wire.uses_values,
        value_sequence: wire.value_sequence,
        value: wire.value.as_ref().map(known_value).transpose()?,
    })
}

fn stands(wire: &wire::claim::Stands) -> Result<ClaimedState, WireError> {
    Ok(match wire {
        wire::claim::Stands::Held(held) => ClaimedState::Granted {
            mode: mode(held.mode)?,
            unanswered: held.unanswered.map(OpId),
        },
        wire::claim::Stands::Converting(converting) => ClaimedState::Converting {
            held: mode(converting.held)?,
            wanted: mode(converting.wanted)?,
            op: OpId(converting.op),
            serial: converting.serial,
            given: converting.given.as_deref().map(value).transpose()?,
        },
        wire::claim::Stands::Waiting(waiting) => ClaimedState::Waiting {
            wanted: mode(waiting.wanted)?,
            op: OpId(waiting.op),
            serial: waiting.serial,
        },
        wire::claim::Stands::Unlocked(unlocked) => ClaimedState::Unlocked {
            op: OpId(unlocked.op),
            ends: unlocked.ends.map(OpId),
        },
    })
}

fn known_value(wire: &wire::KnownValue) -> Result<KnownValue, WireError> {
    Ok(KnownValue {
        sequence: wire.sequence,
        bytes: value(&wire.bytes)?,
        valid: wire.valid,
    })
}

#[cfg(test)]
mod tests;
