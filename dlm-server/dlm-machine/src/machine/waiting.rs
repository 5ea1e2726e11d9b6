//! Holds the lock operations and other work that a server cannot process yet, grouped by the reason for the wait.
//!
//! For example, a request may arrive for a slot (a shard of the resources) that is still recovering, or for an *epoch*
//! (an assignment of the slot to a server) that this server has not seen in the log yet. When the reason no longer
//! applies, the work moves to the run queue of its *master*, which holds the slot's lock table.
//!
//! Both blocked and queued work count against the session's limit, [`EVENTS_KEPT_MAX`](super::EVENTS_KEPT_MAX).

use dlm_core::link::OperationKind;
use dlm_core::operation::Action;
use dlm_core::{Epoch, LockspaceId, LogIndex, SessionId, SlotId, Tick};

use super::ServerMachine;
use super::master_state::{WaitReason, Work};
use super::message::Output;
use super::per_slot::Key;

impl ServerMachine {
    #[cold]
    pub(super) fn block(&mut self, reason: WaitReason, key: Key, work: Work) {
        self.count_held_back(&work, true);
        let queue = self.masters.waiting.entry((reason, key)).or_default();
        queue.push_back((self.now, work));
    }

    pub(super) fn unblock(
        &mut self,
        reason: WaitReason,
        key: Key,
    ) -> impl Iterator<Item = Work> + use<> {
        let queue = self
            .masters
            .waiting
            .remove(&(reason, key))
            .unwrap_or_default();
        for (_, work) in &queue {
            self.count_held_back(work, false);
        }
        queue.into_iter().map(|(_, work)| work)
    }

    /// Raises (if `more`) or lowers the count of work that is held back for the work's session.
    pub(super) fn count_held_back(&mut self, work: &Work, more: bool) {
        if let Some(session) = work.session() {
            self.streams.held_back(session, more);
        }
    }

    /// Returns the session if its work must wait for [`WaitReason::Lockspace`].
    pub(super) fn lacks_lockspace(&self, key: Key, work: &Work) -> Option<SessionId> {
        let session = work.session()?;
        let is_open = |lockspace: &LockspaceId| {
            let known = self.state.lockspaces().get(lockspace);
            known.is_some_and(|known| known.sessions.contains(&session))
        };
        let all_open = match work {
            Work::Operation(operation) => match &operation.action {
                Action::Single(OperationKind::Request { lockspace, .. }) => is_open(lockspace),
                _ => true,
            },
            Work::Claims { claims, .. } => claims.iter().all(|claim| is_open(&claim.lockspace)),
            Work::Image(_) | Work::Purge(_) | Work::Leave(_) => true,
        };
        let queue = (WaitReason::Lockspace(session), key);
        let waits = !all_open || self.masters.waiting.contains_key(&queue);
        (waits && self.masters.all.contains_key(&key)).then_some(session)
    }

    /// Releases the work for all epochs of the slot that this server has applied.
    pub(super) fn release_epochs(&mut self, slot: SlotId, out: &mut Vec<Output>) {
        let at = |epoch| (WaitReason::Epoch, (slot, epoch));
        let applied = at(Epoch(0))..=at(self.state.slot(slot).epoch);
        while let Some((&(reason, key), _)) = self.masters.waiting.range(applied.clone()).next() {
            for work in self.unblock(reason, key) {
                self.route(key, work, out);
            }
        }
    }

    /// Routes a session's blocked work again after it has opened a lockspace.
    pub(super) fn release_opened(&mut self, session: SessionId, out: &mut Vec<Output>) {
        let queues = self.masters.waiting.keys().copied();
        let queues = queues.filter(|&(reason, _)| reason == WaitReason::Lockspace(session));
        for (reason, key) in queues.collect::<Vec<_>>() {
            for work in self.unblock(reason, key) {
                self.route(key, work, out);
            }
        }
    }

    /// Releases work whose lockspace was certainly not open when it arrived, so that the table refuses it.
    ///
    /// The leader has just acknowledged a lease renewal that this server sent at time `sent`. Before it replies, the
    /// leader runs a new quorum round and applies all entries committed before that round. So its log index `applied`
    /// covers every opening that any leader had confirmed to a session by `sent`. Once this server has applied that
    /// index too, it knows all openings that work from before `sent` can rely on.
    pub(super) fn release_unopened(
        &mut self,
        sent: Tick,
        applied: LogIndex,
        out: &mut Vec<Output>,
    ) {
        if self.state.applied() < applied {
            // The next renewal brings the same index or a higher one.
            return;
        }
        let due = self.masters.waiting.iter().filter(|((reason, _), queue)| {
            matches!(reason, WaitReason::Lockspace(_))
                && queue.front().is_some_and(|(at, _)| *at <= sent)
        });
        for (reason, key) in due.map(|(&at, _)| at).collect::<Vec<_>>() {
            let mut works = self.unblock(reason, key);
            // The argument above covers only the first item: the others may have arrived after the renewal.
            if let Some(first) = works.next() {
                self.submit(key, first, out);
            }
            for work in works {
                self.route(key, work, out);
            }
        }
    }

    /// Moves the work that waits for [`WaitReason::Service`] to the front of the master's run queue, from
    /// where it is done in bounded steps.
    pub(super) fn release_served(&mut self, key: Key) {
        if let Some(mastered) = self.masters.all.get_mut(&key)
            && let Some(queue) = self.masters.waiting.remove(&(WaitReason::Service, key))
        {
            for (_, work) in queue.into_iter().rev() {
                mastered.run_queue.works.push_front((0, work));
            }
            self.backlog.any = true;
        }
    }

    /// Drops the blocked work of a session that has ended.
    pub(super) fn drop_blocked(&mut self, session: SessionId) {
        self.masters
            .waiting
            .retain(|&(reason, _), queue| match reason {
                WaitReason::Epoch => {
                    queue.retain(|(_, work)| work.session() != Some(session));
                    !queue.is_empty()
                }
                WaitReason::Lockspace(of) => of != session,
                // These queues can be too long to search. The work is skipped when it is dequeued instead.
                WaitReason::Service => true,
            });
    }
}
