//! A FIFO queue for lock operations that arrive while their lock table is still being recovered or transferred.
//!
//! Only [`SlotInput::Operation`](super::SlotInput::Operation) fills it. The real server calls `SlotMaster::operate`
//! instead, and queues such operations itself.

use alloc::collections::{BTreeMap, VecDeque};

use crate::ids::SessionId;
use crate::operation::Operation;

#[derive(Clone, Debug, Default)]
pub(super) struct Operations {
    queue: VecDeque<Operation>,
    counts: BTreeMap<SessionId, usize>,
}

impl Operations {
    /// Appends an operation. Returns false if its session is at the limit.
    pub(super) fn push(&mut self, session: SessionId, operation: Operation, max: usize) -> bool {
        let count = self.counts.entry(session).or_default();
        if *count >= max {
            return false;
        }
        *count += 1;
        self.queue.push_back(operation);
        true
    }

    pub(super) fn pop(&mut self) -> Option<Operation> {
        let first = self.queue.pop_front();
        if first.is_none() {
            self.counts.clear();
        }
        first
    }

    pub(super) fn drop_session(&mut self, session: SessionId) {
        self.counts.remove(&session);
        self.queue.retain(|it| it.session != session);
    }
}
