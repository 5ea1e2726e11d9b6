//! Holds a [`SlotInput::Operation`](super::SlotInput::Operation) until the slot is served.
//!
//! It stays empty in the server, which calls `SlotMaster::operate` and keeps waiting work itself.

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
