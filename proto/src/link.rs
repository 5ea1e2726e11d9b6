//! *Frames*: the batches of messages on the stream between a client's session and a lock server. [`dlm_core::link`]
//! defines the messages.

use std::collections::VecDeque;

use dlm_core::OpId;
use dlm_core::link::{FromServer, ToServer};

use crate::glocks::{GlocksQuery, GlocksReport};
use crate::holders::{HoldersReport, QueryId};
use crate::limits::OPERATIONS_PER_FRAME_MAX;
use crate::spare::{self, Spared};
use crate::trace::TraceContext;

/// A batch of messages from a session to a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ToServerFrame {
    /// The messages, in order. A hello is alone in its frame, and an acknowledgement comes last.
    pub messages: Vec<ToServer>,
    /// The reply to a holders query.
    pub holders: Option<HoldersReport>,
    /// The reply to a glocks query. Never in the same frame as `holders`, because both are large.
    pub glocks: Option<GlocksReport>,
    /// The trace contexts of this frame's traced operations, at most one per message.
    pub traces: Vec<(OpId, TraceContext)>,
}

/// A batch of messages from a server to a session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FromServerFrame {
    /// The messages, in order. A welcome comes first. A request for a keepalive comes last, and at most once.
    pub messages: Vec<FromServer>,
    /// A query for the session's local holders.
    pub holders_query: Option<QueryId>,
    /// A query for the session's glocks.
    pub glocks_query: Option<GlocksQuery>,
}

impl ToServerFrame {
    /// Returns how many entries a message counts towards [`OPERATIONS_PER_FRAME_MAX`]. A claim (a lock reported to a
    /// new master) counts as two, because it may carry two value blocks.
    #[must_use]
    pub fn entries_of(message: &ToServer) -> usize {
        match message {
            ToServer::Hello(_) | ToServer::Acknowledge { .. } => 0,
            ToServer::Operation { .. }
            | ToServer::Everywhere { .. }
            | ToServer::Unreadable { .. } => 1,
            ToServer::Claims { claims, .. } => (2 * claims.len()).max(1),
        }
    }

    /// Fills a frame from the front of a queue. Takes at least one message unless the queue is empty.
    #[must_use]
    pub fn of_queue(queue: &mut VecDeque<ToServer>) -> Self {
        // A hello must be alone in its frame.
        let ends = |message: &ToServer| matches!(message, ToServer::Hello(_));
        Self {
            messages: first_of(queue, Self::entries_of, ends),
            ..Self::default()
        }
    }
}

impl FromServerFrame {
    /// Returns how many entries a message counts towards [`OPERATIONS_PER_FRAME_MAX`].
    #[must_use]
    pub fn entries_of(message: &FromServer) -> usize {
        match message {
            FromServer::Welcome(welcome) => welcome.map.slots.len().max(1),
            FromServer::Map(map) => map.slots.len().max(1),
            FromServer::Event { .. } | FromServer::Refused { .. } => 1,
            FromServer::KeepAliveWanted => 0,
        }
    }

    /// Fills a frame from the front of a queue. Takes at least one message unless the queue is empty.
    #[must_use]
    pub fn of_queue(queue: &mut VecDeque<FromServer>) -> Self {
        Self {
            messages: first_of(queue, Self::entries_of, |_| false),
            ..Self::default()
        }
    }
}

fn first_of<T: Spared>(
    queue: &mut VecDeque<T>,
    entries_of: impl Fn(&T) -> usize,
    ends: impl Fn(&T) -> bool,
) -> Vec<T> {
    if queue.is_empty() {
        return Vec::new();
    }
    let mut room = OPERATIONS_PER_FRAME_MAX;
    let mut count = 0;
    for message in queue.iter() {
        let Some(left) = room.checked_sub(entries_of(message)) else {
            break;
        };
        room = left;
        count += 1;
        if ends(message) {
            break;
        }
    }
    let count = count.max(1).min(queue.len());
    if count == queue.len() {
        // Usually all messages fit. Take the queue's buffer instead of copying them, and give the queue a new one.
        return core::mem::replace(queue, spare::take(count).into()).into();
    }
    queue.drain(..count).collect()
}

#[cfg(test)]
mod tests {
    use dlm_core::link::OperationKind;
    use dlm_core::{Epoch, LockId, SlotId};

    use super::*;

    fn cancel(number: u64) -> ToServer {
        ToServer::Operation {
            number,
            op: OpId(number),
            slot: SlotId::new(0).expect("a slot"),
            epoch: Epoch(1),
            kind: OperationKind::Cancel { lock: LockId(1) },
        }
    }

    #[test]
    fn a_queue_goes_out_in_order_and_no_frame_is_too_full() {
        let count = OPERATIONS_PER_FRAME_MAX as u64 + 3;
        let mut queue: VecDeque<ToServer> = (1..=count).map(cancel).collect();
        let first = ToServerFrame::of_queue(&mut queue).messages;
        let second = ToServerFrame::of_queue(&mut queue).messages;
        assert_eq!((first.len(), second.len()), (OPERATIONS_PER_FRAME_MAX, 3));
        let all: Vec<ToServer> = first.into_iter().chain(second).collect();
        assert_eq!(all, (1..=count).map(cancel).collect::<Vec<_>>());
        assert!(ToServerFrame::of_queue(&mut queue).messages.is_empty());
    }
}
