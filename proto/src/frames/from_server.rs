//! The fast path for the common frames from a lock server to a client: completions, notices that a request was queued,
//! and blocking callbacks. It reads and writes protobuf directly, without generated code. The numeric literals are the
//! field numbers from the `.proto` files.

use dlm_core::link::{Done, Event, FromServer};
use dlm_core::{Epoch, LockId, OpId, SlotId, StatusFlags, Token, ValueBlock};
use prost::bytes::BufMut;

use super::reader::Reader;
use super::writer::Writer;
use crate::convert;
use crate::limits::OPERATIONS_PER_FRAME_MAX;
use crate::link::FromServerFrame;
use crate::render::fields;
use crate::spare;

/// Used to estimate a frame's event count. Few encoded events are smaller.
const EVENT_BYTES: usize = 20;

/// Encodes a frame. Returns `false` and writes nothing if the frame needs the fallback encoder in `render`.
pub(super) fn write(frame: &FromServerFrame, to: &mut impl BufMut) -> bool {
    let FromServerFrame {
        messages,
        holders_query: None,
        glocks_query: None,
    } = frame
    else {
        return false;
    };
    let is_written_here = |message: &FromServer| {
        matches!(
            message,
            FromServer::Event {
                event: Event::Done(_) | Event::Queued { .. } | Event::Blocking { .. },
                ..
            }
        )
    };
    if messages.len() > OPERATIONS_PER_FRAME_MAX || !messages.iter().all(is_written_here) {
        return false;
    }
    let mut writer = Writer::new();
    for message in messages {
        let FromServer::Event {
            sequence,
            slot,
            event,
        } = message
        else {
            unreachable!("all messages were checked for the fast path");
        };
        let end = writer.end();
        let kind = write_event(&mut writer, event);
        writer.message(kind, end);
        if let Some((slot, epoch)) = slot {
            writer.number(3, epoch.0);
            writer.optional(2, slot.number());
        }
        writer.number(1, *sequence);
        writer.message(1, end);
        writer.message(2, end);
        to.put_slice(writer.take());
    }
    true
}

/// Writes an event's fields in reverse order, and returns the number of the enclosing field.
fn write_event(writer: &mut Writer, event: &Event) -> u8 {
    match event {
        Event::Done(done) => {
            let (status, refusal) = fields::status(done.status);
            writer.number(10, done.value_sequence);
            if let Some((number, value)) = &done.value {
                writer.number(9, *number);
                writer.bytes(8, value.as_bytes());
            }
            writer.number(7, done.flags.bits());
            writer.number(6, done.token.0);
            writer.number(5, fields::mode_or_none(done.mode) as u64);
            writer.number(4, refusal as u64);
            writer.number(3, status as u64);
            writer.number(2, done.lock.0);
            writer.number(1, done.op.0);
            4
        }
        Event::Queued { op, lock, serial } => {
            writer.number(3, *serial);
            writer.number(2, lock.0);
            writer.number(1, op.0);
            5
        }
        Event::Blocking { lock, mode } => {
            writer.number(2, fields::mode(*mode) as u64);
            writer.number(1, lock.0);
            6
        }
        _ => unreachable!("all messages were checked for the fast path"),
    }
}

/// Decodes a frame. Returns `None` if it is uncommon or malformed, and needs the fallback decoder in `convert`.
pub(super) fn read(bytes: &[u8]) -> Option<FromServerFrame> {
    let mut frame = Reader::new(bytes);
    let room = (bytes.len() / EVENT_BYTES + 1).min(OPERATIONS_PER_FRAME_MAX);
    let mut messages = spare::take(room);
    while let Some(mut item) = frame.message(2)? {
        let mut body = item.message(1)??;
        item.end()?;
        // Order matters: each read consumes the next field.
        let sequence = body.number(1)?;
        let slot = body.optional(2)?;
        let epoch = Epoch(body.number_u32(3)?);
        let slot = match slot {
            Some(number) => Some((SlotId::new(number.try_into().ok()?)?, epoch)),
            None => None,
        };
        messages.push(FromServer::Event {
            sequence,
            slot,
            event: read_event(body)?,
        });
    }
    frame.end()?;
    Some(FromServerFrame {
        messages,
        ..FromServerFrame::default()
    })
}

fn read_event(mut event: Reader<'_>) -> Option<Event> {
    let field = event.peek_field()?;
    let mut body = event.message(field)??;
    event.end()?;
    // Order matters: each read consumes the next field.
    let read = match field {
        4 => Event::Done(read_done(&mut body)?),
        5 => Event::Queued {
            op: OpId(body.number(1)?),
            lock: LockId(body.number(2)?),
            serial: body.number(3)?,
        },
        6 => Event::Blocking {
            lock: LockId(body.number(1)?),
            mode: convert::mode(to_i32(body.number_u32(2)?)?).ok()?,
        },
        _ => return None,
    };
    body.end()?;
    Some(read)
}

fn read_done(body: &mut Reader<'_>) -> Option<Done> {
    let (op, lock) = (OpId(body.number(1)?), LockId(body.number(2)?));
    let (status, refusal) = (to_i32(body.number_u32(3)?)?, to_i32(body.number_u32(4)?)?);
    let mode = convert::mode_or_none(to_i32(body.number_u32(5)?)?).ok()?;
    let token = Token(body.number(6)?);
    // Ignore unknown bits: they come from a newer server.
    let flags = StatusFlags::from_bits_truncate(body.number_u32(7)? as u8);
    let value = body.bytes(8)?.map(ValueBlock::new).transpose().ok()?;
    let value_number = body.number(9)?;
    Some(Done {
        op,
        lock,
        status: convert::status(status, refusal).ok()?,
        mode,
        token,
        flags,
        value: value.map(|value| (value_number, value)),
        value_sequence: body.number(10)?,
    })
}

fn to_i32(number: u32) -> Option<i32> {
    number.try_into().ok()
}
