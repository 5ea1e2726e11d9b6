//! The fast path for the common frames from a client to a lock server: lock operations and acknowledgements. It reads
//! and writes protobuf directly, without generated code. The numeric literals are the field numbers from the `.proto`
//! files.

use dlm_core::link::{OperationKind, ToServer};
use dlm_core::{
    Epoch, LockId, LockspaceId, OpId, Owner, RequestFlags, ResourceName, SlotId, ValueBlock,
};
use prost::bytes::BufMut;

use super::reader::Reader;
use super::writer::Writer;
use crate::convert;
use crate::limits::OPERATIONS_PER_FRAME_MAX;
use crate::link::ToServerFrame;
use crate::render::fields;
use crate::spare;

/// Used to estimate a frame's operation count. Few encoded operations are smaller.
const OPERATION_BYTES: usize = 20;

/// Encodes a frame. Returns `false` and writes nothing if the frame needs the fallback encoder in `render`.
pub(super) fn write(frame: &ToServerFrame, to: &mut impl BufMut) -> bool {
    let ToServerFrame {
        messages,
        holders: None,
        glocks: None,
        traces,
    } = frame
    else {
        return false;
    };
    let is_written_here = |message: &ToServer| {
        matches!(
            message,
            ToServer::Operation { .. } | ToServer::Acknowledge { .. }
        )
    };
    if !traces.is_empty()
        || messages.len() > OPERATIONS_PER_FRAME_MAX
        || !messages.iter().all(is_written_here)
    {
        return false;
    }
    let mut writer = Writer::new();
    let mut acknowledged = None;
    for message in messages {
        match message {
            ToServer::Operation {
                number,
                op,
                slot,
                epoch,
                kind,
            } => {
                let end = writer.end();
                let kind = operation(&mut writer, kind);
                writer.message(kind, end);
                writer.number(3, epoch.0);
                writer.number(2, slot.number());
                writer.number(1, op.0);
                writer.message(2, end);
                writer.number(1, *number);
                writer.message(2, end);
                to.put_slice(writer.take());
            }
            ToServer::Acknowledge { sequence } => acknowledged = acknowledged.max(Some(*sequence)),
            _ => unreachable!("all messages were checked for the fast path"),
        }
    }
    if let Some(sequence) = acknowledged {
        writer.optional(3, sequence);
        to.put_slice(writer.take());
    }
    true
}

/// Writes an operation's fields in reverse order, and returns the number of the enclosing field.
fn operation(writer: &mut Writer, kind: &OperationKind) -> u8 {
    match kind {
        OperationKind::Request {
            lockspace,
            lock,
            name,
            mode,
            flags,
            owner,
        } => {
            writer.number(6, owner.0);
            writer.number(5, flags.bits());
            writer.number(4, fields::mode(*mode) as u64);
            let name = name.as_bytes();
            if !name.is_empty() {
                writer.bytes(3, name);
            }
            writer.number(2, lock.0);
            writer.number(1, lockspace.0);
            4
        }
        OperationKind::Convert {
            lock,
            mode,
            flags,
            owner,
            value,
        } => {
            if let Some(value) = value {
                writer.bytes(5, value.as_bytes());
            }
            writer.number(4, owner.0);
            writer.number(3, flags.bits());
            writer.number(2, fields::mode(*mode) as u64);
            writer.number(1, lock.0);
            5
        }
        OperationKind::Unlock {
            lock,
            flags,
            value,
            quiet,
        } => {
            writer.number(4, *quiet);
            if let Some(value) = value {
                writer.bytes(3, value.as_bytes());
            }
            writer.number(2, flags.bits());
            writer.number(1, lock.0);
            6
        }
        OperationKind::Cancel { lock } => {
            writer.number(1, lock.0);
            7
        }
    }
}

/// Decodes a frame. Returns `None` if it is uncommon or malformed, and needs the fallback decoder in `convert`.
pub(super) fn read(bytes: &[u8]) -> Option<ToServerFrame> {
    let mut frame = Reader::new(bytes);
    let room = (bytes.len() / OPERATION_BYTES + 1).min(OPERATIONS_PER_FRAME_MAX);
    let mut messages = spare::take(room);
    while let Some(mut item) = frame.message(2)? {
        if messages.len() == OPERATIONS_PER_FRAME_MAX {
            return None;
        }
        let number = item.number(1)?;
        let mut body = item.message(2)??;
        item.end()?;
        // Order matters: each read consumes the next field.
        messages.push(ToServer::Operation {
            number,
            op: OpId(body.number(1)?),
            slot: SlotId::new(body.number_u32(2)?)?,
            epoch: Epoch(body.number_u32(3)?),
            kind: read_kind(body)?,
        });
    }
    let acknowledged = frame.optional(3)?;
    frame.end()?;
    messages.extend(acknowledged.map(|sequence| ToServer::Acknowledge { sequence }));
    Some(ToServerFrame {
        messages,
        ..ToServerFrame::default()
    })
}

fn read_kind(mut operation: Reader<'_>) -> Option<OperationKind> {
    let field = operation.peek_field()?;
    let mut body = operation.message(field)??;
    operation.end()?;
    // Order matters: each read consumes the next field.
    let kind = match field {
        4 => OperationKind::Request {
            lockspace: LockspaceId(body.number_u32(1)?),
            lock: LockId(body.number(2)?),
            name: ResourceName::new(body.bytes(3)?.unwrap_or_default()).ok()?,
            mode: mode(body.number_u32(4)?)?,
            flags: RequestFlags::from_bits_retain(body.number_u32(5)?),
            owner: Owner(body.number(6)?),
        },
        5 => OperationKind::Convert {
            lock: LockId(body.number(1)?),
            mode: mode(body.number_u32(2)?)?,
            flags: RequestFlags::from_bits_retain(body.number_u32(3)?),
            owner: Owner(body.number(4)?),
            value: value(body.bytes(5)?)?,
        },
        6 => OperationKind::Unlock {
            lock: LockId(body.number(1)?),
            flags: RequestFlags::from_bits_retain(body.number_u32(2)?),
            value: value(body.bytes(3)?)?,
            quiet: body.number(4)? != 0,
        },
        7 => OperationKind::Cancel {
            lock: LockId(body.number(1)?),
        },
        _ => return None,
    };
    body.end()?;
    Some(kind)
}

fn mode(number: u32) -> Option<dlm_core::Mode> {
    convert::mode(number.try_into().ok()?).ok()
}

fn value(bytes: Option<&[u8]>) -> Option<Option<ValueBlock>> {
    bytes.map(ValueBlock::new).transpose().ok()
}
