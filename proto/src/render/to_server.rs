//! Encodes any frame (a batch of messages) that a session sends to a lock server, through the generated protobuf types.
//! This is the fallback: `frames/to_server.rs` has a faster encoder for the common frames.

use dlm_core::OpId;
use dlm_core::link::{BulkOperation, Hello, OperationKind, ToServer};
use dlm_core::recovery::{Claim, ClaimedState, KnownValue};

use super::fields::{self, name_bytes, u128_bytes, value_bytes};
use super::reports::holders_report;
use crate::limits::OPERATIONS_PER_FRAME_MAX;
use crate::link::ToServerFrame;
use crate::trace::TraceContext;
use crate::wire;
use crate::wire::to_server_item::Kind;

/// Encodes a frame for a server. A report with more than [`REPORT_ENTRIES_MAX`](crate::limits::REPORT_ENTRIES_MAX)
/// entries is truncated after the last glock that fits. A graph built from it then lacks edges, but has no false ones.
///
/// # Panics
/// If the messages count as more than [`OPERATIONS_PER_FRAME_MAX`] entries. The caller must split them with
/// [`ToServerFrame::of_queue`].
#[must_use]
pub fn to_server_frame(frame: ToServerFrame) -> wire::ToServerFrame {
    let count: usize = frame.messages.iter().map(ToServerFrame::entries_of).sum();
    assert!(count <= OPERATIONS_PER_FRAME_MAX);
    let mut wire = wire::ToServerFrame {
        hello: None,
        items: Vec::with_capacity(frame.messages.len()),
        acknowledge: None,
        holders: frame.holders.as_ref().map(holders_report),
        glocks: frame.glocks.as_ref().map(super::reports::glocks_report),
        traces: frame.traces.into_iter().map(trace).collect(),
    };
    for message in frame.messages {
        let (number, kind) = match message {
            ToServer::Hello(one) => {
                wire.hello = Some(hello(&one));
                continue;
            }
            ToServer::Acknowledge { sequence } => {
                wire.acknowledge = wire.acknowledge.max(Some(sequence));
                continue;
            }
            ToServer::Operation {
                number,
                op,
                slot,
                epoch,
                kind,
            } => {
                let operation = wire::SlotOperation {
                    op: op.0,
                    slot: slot.number(),
                    epoch: epoch.0,
                    kind: Some(operation(kind)),
                };
                (number, Kind::Operation(operation))
            }
            ToServer::Everywhere { number, op, kind } => {
                (number, Kind::Everywhere(everywhere(op, kind)))
            }
            ToServer::Claims {
                number,
                slot,
                epoch,
                claims,
                done,
            } => {
                let claims = wire::SlotClaims {
                    slot: slot.number(),
                    epoch: epoch.0,
                    claims: claims.into_iter().map(claim).collect(),
                    done,
                };
                (number, Kind::Claims(claims))
            }
            // Only the decoder creates this variant, and it discards the original operation. So encode an operation
            // without a kind.
            ToServer::Unreadable { number, op, .. } => {
                let operation = wire::SlotOperation {
                    op: op.0,
                    ..wire::SlotOperation::default()
                };
                (number, Kind::Operation(operation))
            }
        };
        let kind = Some(kind);
        wire.items.push(wire::ToServerItem { number, kind });
    }
    wire
}

fn trace((op, context): (OpId, TraceContext)) -> wire::OperationTrace {
    wire::OperationTrace {
        op: op.0,
        trace: u128_bytes(context.trace),
        span: context.span,
    }
}

fn hello(hello: &Hello) -> wire::StreamHello {
    wire::StreamHello {
        version_min: hello.versions.min,
        version_max: hello.versions.max,
        session: hello.session.0,
        nonce: u128_bytes(hello.nonce),
        generation: hello.generation,
        incarnation: hello.incarnation.map(|incarnation| incarnation.0),
        after: hello.after,
    }
}

fn operation(kind: OperationKind) -> wire::slot_operation::Kind {
    use wire::slot_operation::Kind;

    match kind {
        OperationKind::Request {
            lockspace,
            lock,
            name,
            mode,
            flags,
            owner,
        } => Kind::Request(wire::Request {
            lockspace: lockspace.0,
            lock: lock.0,
            name: name_bytes(&name),
            mode: fields::mode(mode).into(),
            flags: flags.bits(),
            owner: owner.0,
        }),
        OperationKind::Convert {
            lock,
            mode,
            flags,
            owner,
            value,
        } => Kind::Convert(wire::Convert {
            lock: lock.0,
            mode: fields::mode(mode).into(),
            flags: flags.bits(),
            owner: owner.0,
            value: value.as_ref().map(value_bytes),
        }),
        OperationKind::Unlock {
            lock,
            flags,
            value,
            quiet,
        } => Kind::Unlock(wire::Unlock {
            lock: lock.0,
            flags: flags.bits(),
            value: value.as_ref().map(value_bytes),
            quiet,
        }),
        OperationKind::Cancel { lock } => Kind::Cancel(wire::Cancel { lock: lock.0 }),
    }
}

fn everywhere(op: OpId, kind: BulkOperation) -> wire::EverywhereOperation {
    use wire::everywhere_operation::Kind;

    let kind = match kind {
        BulkOperation::OwnerEnded { owner } => {
            Kind::OwnerEnded(wire::OwnerEnded { owner: owner.0 })
        }
        BulkOperation::PurgeOrphans { lockspace, owner } => {
            Kind::PurgeOrphans(wire::PurgeOrphans {
                lockspace: lockspace.0,
                owner: owner.map(|owner| owner.0),
            })
        }
        BulkOperation::LeaveLockspace { lockspace } => Kind::LeaveLockspace(wire::LeaveLockspace {
            lockspace: lockspace.0,
        }),
    };
    wire::EverywhereOperation {
        op: op.0,
        kind: Some(kind),
    }
}

/// Encodes a claim: a lock that the session reports to a new master after the old one was lost.
pub(crate) fn claim(claim: Claim) -> wire::Claim {
    wire::Claim {
        lock: claim.lock.0,
        lockspace: claim.lockspace.0,
        name: name_bytes(&claim.name),
        owner: claim.owner.0,
        flags: claim.flags.bits(),
        stands: Some(stands(claim.stands)),
        granted: fields::mode_or_none(claim.granted).into(),
        token: claim.token.0,
        orphan: claim.orphan,
        uses_values: claim.uses_values,
        value_sequence: claim.value_sequence,
        value: claim.value.as_ref().map(known_value),
    }
}

fn stands(stands: ClaimedState) -> wire::claim::Stands {
    match stands {
        ClaimedState::Granted { mode, unanswered } => wire::claim::Stands::Held(wire::ClaimHeld {
            mode: fields::mode(mode).into(),
            unanswered: unanswered.map(|op| op.0),
        }),
        ClaimedState::Converting {
            held,
            wanted,
            op,
            serial,
            given,
        } => wire::claim::Stands::Converting(wire::ClaimConverting {
            held: fields::mode(held).into(),
            wanted: fields::mode(wanted).into(),
            op: op.0,
            serial,
            given: given.as_ref().map(value_bytes),
        }),
        ClaimedState::Waiting { wanted, op, serial } => {
            wire::claim::Stands::Waiting(wire::ClaimWaiting {
                wanted: fields::mode(wanted).into(),
                op: op.0,
                serial,
            })
        }
        ClaimedState::Unlocked { op, ends } => wire::claim::Stands::Unlocked(wire::ClaimUnlocked {
            op: op.0,
            ends: ends.map(|op| op.0),
        }),
    }
}

fn known_value(value: &KnownValue) -> wire::KnownValue {
    wire::KnownValue {
        sequence: value.sequence,
        bytes: value_bytes(&value.bytes),
        valid: value.valid,
    }
}
