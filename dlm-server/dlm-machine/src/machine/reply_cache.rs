//! A cache of the replies that sessions may not have received. It belongs to one slot (a shard of the resources), and
//! moves with the slot from one lock server to the next.
//!
//! After a planned move, clients resend every operation for which they have no reply. Some of these operations were
//! already applied: their replies are in flight, or were lost with the old server. So the old master hands over each
//! session's unacknowledged replies and waiting operations. The new master replies to a resent operation from this
//! cache, and **does not apply it again**.

use std::collections::BTreeMap;

use dlm_core::link::Event;
pub use dlm_core::peer::{HandedLedger, HandedSession};
use dlm_core::{LockId, OpId, SessionId};

use super::config::ANSWERED_MAX;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ReplyCache {
    sessions: BTreeMap<SessionId, SessionReplies>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct SessionReplies {
    /// The final replies to operations that the session may resend.
    answered: BTreeMap<OpId, Event>,
    waiting: BTreeMap<OpId, WaitingOperation>,
}

/// An operation that waits in the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct WaitingOperation {
    lock: LockId,
    /// The operation's position in the resource's queue.
    serial: u64,
    /// Whether the operation came from the previous master. If so, the session may still resend it, even after this
    /// master has replied.
    inherited: bool,
}

impl ReplyCache {
    /// Returns the reply or the queue position of an operation that was applied before.
    pub(super) fn lookup(&self, session: SessionId, op: OpId) -> Option<Event> {
        let known = self.sessions.get(&session)?;
        let answered = known.answered.get(&op).cloned();
        answered.or_else(|| {
            let &WaitingOperation { lock, serial, .. } = known.waiting.get(&op)?;
            Some(Event::Queued { op, lock, serial })
        })
    }

    /// Records that an operation waits in the table.
    pub(super) fn queued(&mut self, session: SessionId, op: OpId, lock: LockId, serial: u64) {
        let known = self.sessions.entry(session).or_default();
        let waits = WaitingOperation {
            lock,
            serial,
            inherited: false,
        };
        known.waiting.insert(op, waits);
    }

    /// Records that an operation has ended, and caches the reply if the operation came from the previous master. Other
    /// replies need no cache yet: the stream keeps them until they are acknowledged, and `hand_over` gets the rest.
    pub(super) fn done(&mut self, session: SessionId, op: OpId, answer: &Event) {
        let Some(known) = self.sessions.get_mut(&session) else {
            return;
        };
        if known.waiting.remove(&op).is_some_and(|it| it.inherited) {
            known.answer(op, answer.clone());
        }
    }

    /// Lists the locks that wait in the table, which has no such index itself.
    pub(super) fn waiters(&self) -> impl Iterator<Item = (SessionId, LockId)> {
        let sessions = self.sessions.iter();
        sessions.flat_map(|(&session, it)| it.waiting.values().map(move |op| (session, op.lock)))
    }

    pub(super) fn drop_session(&mut self, session: SessionId) {
        self.sessions.remove(&session);
    }

    /// Empties the cache for the next master, and adds the slot's `unacknowledged` events.
    pub(super) fn hand_over(
        &mut self,
        unacknowledged: impl Iterator<Item = (SessionId, Event)>,
    ) -> HandedLedger {
        let mut notices: BTreeMap<SessionId, Vec<Event>> = BTreeMap::new();
        for (session, event) in unacknowledged {
            match &event {
                Event::Done(done) => {
                    let op = done.op;
                    self.sessions.entry(session).or_default().answer(op, event);
                }
                Event::Blocking { .. } | Event::Orphaned { .. } | Event::OrphanPurged { .. } => {
                    notices.entry(session).or_default().push(event);
                    self.sessions.entry(session).or_default();
                }
                _ => {}
            }
        }
        let sessions = std::mem::take(&mut self.sessions).into_iter();
        let sessions = sessions.map(|(session, known)| HandedSession {
            session,
            answered: known.answered.into_iter().collect(),
            waiting: known
                .waiting
                .into_iter()
                .map(|(op, waits)| (op, waits.lock, waits.serial))
                .collect(),
            notices: notices.remove(&session).unwrap_or_default(),
        });
        HandedLedger {
            sessions: sessions.collect(),
        }
    }

    /// Installs the previous master's cache. Returns the events that must be resent.
    pub(super) fn take_over(&mut self, handed: HandedLedger) -> Vec<(SessionId, Event)> {
        let mut notices = Vec::new();
        for part in handed.sessions {
            let known = self.sessions.entry(part.session).or_default();
            for (op, answer) in part.answered {
                known.answer(op, answer);
            }
            let waiting = part.waiting.into_iter();
            let inherited = true;
            known.waiting.extend(waiting.map(|(op, lock, serial)| {
                let waits = WaitingOperation {
                    lock,
                    serial,
                    inherited,
                };
                (op, waits)
            }));
            let again = part.notices.into_iter();
            notices.extend(again.map(|event| (part.session, event)));
        }
        notices
    }
}

impl SessionReplies {
    /// Caches a reply. A full cache drops its oldest reply. This is safe because the server accepts only a limited
    /// number of operations beyond an unacknowledged reply, so the session must have received the oldest reply.
    fn answer(&mut self, op: OpId, answer: Event) {
        self.answered.insert(op, answer);
        if self.answered.len() > ANSWERED_MAX {
            self.answered.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use dlm_core::link::Done;
    use dlm_core::{Mode, Status, Token};

    use super::*;

    const SESSION: SessionId = SessionId(1);

    fn done(op: u64) -> Event {
        let held = Some((Mode::Ex, Token(op)));
        Event::Done(Done::plain(OpId(op), LockId(op), Status::Granted, held))
    }

    fn moved(
        cache: &mut ReplyCache,
        unacknowledged: Vec<Event>,
    ) -> (ReplyCache, Vec<(SessionId, Event)>) {
        let unacknowledged = unacknowledged.into_iter().map(|event| (SESSION, event));
        let handed = cache.hand_over(unacknowledged);
        let mut next = ReplyCache::default();
        let again = next.take_over(handed);
        (next, again)
    }

    /// The session resends a waiting operation, which is granted meanwhile.
    #[test]
    fn the_reply_to_an_operation_that_waited_across_a_move_is_cached() {
        let mut first = ReplyCache::default();
        first.queued(SESSION, OpId(1), LockId(1), 7);
        let (mut second, _) = moved(&mut first, vec![done(2)]);
        let (op, lock, serial) = (OpId(1), LockId(1), 7);
        let queued = Event::Queued { op, lock, serial };
        assert_eq!(second.lookup(SESSION, OpId(1)), Some(queued));
        assert_eq!(second.lookup(SESSION, OpId(2)), Some(done(2)));
        assert_eq!(second.lookup(SESSION, OpId(3)), None);
        second.done(SESSION, OpId(1), &done(1));
        assert_eq!(second.lookup(SESSION, OpId(1)), Some(done(1)));
        // The slot moves again before the session resends.
        let (third, _) = moved(&mut second, Vec::new());
        assert_eq!(third.lookup(SESSION, OpId(1)), Some(done(1)));
        assert_eq!(third.lookup(SESSION, OpId(2)), Some(done(2)));
    }

    /// The reply goes over this server's stream, whose sequence numbers already exclude duplicates.
    #[test]
    fn the_reply_to_an_operation_that_waited_only_here_is_not_cached() {
        let mut cache = ReplyCache::default();
        cache.queued(SESSION, OpId(1), LockId(1), 7);
        cache.done(SESSION, OpId(1), &done(1));
        assert_eq!(cache.lookup(SESSION, OpId(1)), None);
    }

    /// The old master may be lost before it has delivered the callback.
    #[test]
    fn an_unacknowledged_callback_is_resent() {
        let (lock, mode) = (LockId(1), Mode::Pr);
        let blocking = Event::Blocking { lock, mode };
        let (_, again) = moved(&mut ReplyCache::default(), vec![blocking.clone()]);
        assert_eq!(again, [(SESSION, blocking)]);
    }
}
