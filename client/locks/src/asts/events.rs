//! The events of the libdlm-style interface, completions (*asts*) and blocking callbacks, and the queue that carries
//! them from the session's event loop to their reader.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use dlm_core::{LockId, Mode, Owner, Status, StatusFlags, Token};
use parking_lot::Mutex;
use tokio_stream::Stream;

use crate::limits::ASTS_QUEUED_MAX;
use crate::raw::Value;

/// Identifies an operation and its completion. Unique within a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// An event of an operation or a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ast {
    /// An operation has ended. Each ends exactly once, with this event or with [`Ast::Purged`].
    Completion {
        /// The ticket that the operation returned.
        ticket: Ticket,
        /// The lock. An adopted orphan keeps its original id.
        lock: LockId,
        /// The operation's result.
        status: Status,
        /// The mode held afterwards, or `None` if the lock is not held. If it differs from the requested mode, `flags`
        /// has the reason.
        mode: Option<Mode>,
        /// The fencing token of the lock's grant.
        token: Token,
        /// DEMOTED, VALNOTVALID, ALTMODE.
        flags: StatusFlags,
        /// The resource's value, if the operation read it.
        value: Option<Value>,
    },
    /// A lock blocks another request.
    Blocking {
        /// The affected lock of this session.
        lock: LockId,
        /// The mode of the blocked request.
        mode: Mode,
    },
    /// The lock's server was lost during a conversion, so the conversion's result is unknown. Until the conversion
    /// completes, the lock holds a weaker mode than before.
    Weakened {
        /// The affected lock of this session.
        lock: LockId,
        /// The mode that is certainly held.
        mode: Mode,
    },
    /// A lock has outlived its task.
    Orphaned {
        /// The new orphan.
        lock: LockId,
        /// The task that has ended.
        owner: Owner,
    },
    /// A bulk operation has ended. The removed locks get no events of their own, unless they were waiting.
    Purged {
        /// The ticket that the operation returned.
        ticket: Ticket,
        /// The number of removed locks.
        locks: u32,
    },
}

/// The stream of events. Events of resources with the same master arrive in order. When the session ends, the stream
/// ends after its last event.
pub struct AstEvents {
    queue: Arc<AstQueue>,
    /// Events taken from the queue and not read yet.
    taken: VecDeque<Ast>,
}

impl AstEvents {
    pub(super) fn of(queue: Arc<AstQueue>) -> Self {
        let taken = VecDeque::new();
        Self { queue, taken }
    }

    /// Waits for the next event. Returns `None` if the session is over. Dropping the future loses no event.
    pub async fn next(&mut self) -> Option<Ast> {
        poll_fn(|context| self.poll(context)).await
    }

    /// Returns the next event without waiting. After [`Asts::barrier`](super::Asts::barrier), the events of all earlier
    /// operations are available.
    pub fn arrived(&mut self) -> Option<Ast> {
        if self.taken.is_empty() {
            std::mem::swap(&mut self.queue.state.lock().events, &mut self.taken);
        }
        self.taken.pop_front()
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Ast>> {
        if self.taken.is_empty() {
            let mut state = self.queue.state.lock();
            if state.events.is_empty() {
                if state.ended {
                    return Poll::Ready(None);
                }
                state.waker = Some(context.waker().clone());
                return Poll::Pending;
            }
            std::mem::swap(&mut state.events, &mut self.taken);
        }
        Poll::Ready(self.taken.pop_front())
    }
}

impl Stream for AstEvents {
    type Item = Ast;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Ast>> {
        self.get_mut().poll(context)
    }
}

impl Drop for AstEvents {
    fn drop(&mut self) {
        self.queue.end();
        self.queue.state.lock().events = VecDeque::new();
    }
}

#[derive(Default)]
pub(crate) struct AstQueue {
    state: Mutex<AstState>,
}

#[derive(Default)]
struct AstState {
    events: VecDeque<Ast>,
    /// The session has ended, or the reader was dropped.
    ended: bool,
    waker: Option<Waker>,
}

/// The queue holds [`ASTS_QUEUED_MAX`] events.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct AstsFull;

impl AstQueue {
    pub(crate) fn push(&self, event: Ast) -> Result<(), AstsFull> {
        let mut state = self.state.lock();
        if state.ended {
            return Ok(());
        }
        if state.events.len() >= ASTS_QUEUED_MAX {
            return Err(AstsFull);
        }
        state.events.push_back(event);
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
        Ok(())
    }

    pub(crate) fn end(&self) {
        let mut state = self.state.lock();
        state.ended = true;
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ast_queue_is_bounded_and_discards_events_without_a_reader() {
        let event = || Ast::Blocking {
            lock: LockId(1),
            mode: Mode::Ex,
        };
        let queue = Arc::new(AstQueue::default());
        for _ in 0..ASTS_QUEUED_MAX {
            assert_eq!(queue.push(event()), Ok(()));
        }
        assert_eq!(queue.push(event()), Err(AstsFull));
        let mut events = AstEvents::of(Arc::clone(&queue));
        assert_eq!(events.arrived(), Some(event()));
        assert_eq!(queue.push(event()), Ok(()));
        drop(events);
        assert_eq!(queue.push(event()), Ok(()));
        assert!(queue.state.lock().events.is_empty());
    }
}
