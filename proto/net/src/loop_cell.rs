//! The state and the queues of an event loop, shared so that other tasks can run the loop inline.
//!
//! Waking a loop costs about as much as handling most messages. So a task that has read a message handles it itself
//! if the loop is idle, and queues it otherwise. The server's engine and the client's driver both work this way.
//!
//! A message never overtakes a queued one: a task runs inline only while it has locked the state and the queues are
//! empty. For that to hold, the loop must take from its queues only inside [`LoopCell::with`].

use std::task::{Context, Poll};

use tokio::sync::Semaphore;
use tokio::task::{coop, yield_now};

use crate::inbox::Inbox;
use crate::lent::Lent;

/// All queues of one loop. They share one mutex.
pub trait Queues: Default {
    /// Returns whether the loop has nothing to take.
    fn is_empty(&self) -> bool;
}

/// The result of offering a message to the state of an idle loop.
#[derive(Debug)]
pub enum Inline<T> {
    /// The message was handled.
    Done,
    /// The message was handled and left work for the loop, which must be woken.
    Wake,
    /// The message was handled, and it took so long that the task must yield.
    Yield,
    /// The message must be queued after all.
    Queue(T),
}

/// The loop takes no more messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Closed;

#[derive(Debug, Default)]
struct Closable<Q> {
    queues: Q,
    closed: bool,
}

/// A loop's state `S` and its queues `Q`. A *lane* is a bounded queue; there are `LANES`, numbered from 0.
#[derive(Debug)]
pub struct LoopCell<Q, S, const LANES: usize> {
    inbox: Inbox<Closable<Q>>,
    state: Lent<S>,
    room: [Semaphore; LANES],
}

impl<Q: Queues, S, const LANES: usize> LoopCell<Q, S, LANES> {
    /// Creates a cell that queues all messages until [`start`](Self::start).
    pub fn new(capacities: [usize; LANES]) -> Self {
        Self {
            inbox: Inbox::default(),
            state: Lent::default(),
            room: capacities.map(Semaphore::new),
        }
    }

    /// Queues a message outside the lanes and wakes the loop. The caller bounds the number of such messages.
    ///
    /// # Errors
    /// Returns the message if the cell is closed.
    pub fn put<T>(&self, message: T, push: impl FnOnce(&mut Q, T)) -> Result<(), T> {
        self.inbox.put(|inbox| {
            if inbox.closed {
                return Err(message);
            }
            push(&mut inbox.queues, message);
            Ok(())
        })
    }

    /// Waits for room in `lane`, queues the message and wakes the loop.
    pub async fn send<T>(
        &self,
        lane: usize,
        message: T,
        push: impl FnOnce(&mut Q, T),
    ) -> Result<(), Closed> {
        let permit = self.room[lane].acquire().await;
        permit.map_err(|_| Closed)?.forget();
        self.put(message, push).map_err(|_| Closed)
    }

    /// Handles the message with `run` if the loop is idle and its queues are empty, else [sends](Self::send) it.
    pub async fn run_or_send<T>(
        &self,
        lane: usize,
        message: T,
        run: impl FnOnce(&mut S, T) -> Inline<T>,
        push: impl FnOnce(&mut Q, T),
    ) -> Result<(), Closed> {
        // A stream that always has another message must not starve other tasks.
        coop::consume_budget().await;
        match self.try_inline(message, run) {
            Inline::Done => {}
            Inline::Wake => self.inbox.put(|_| ()),
            Inline::Yield => yield_now().await,
            Inline::Queue(message) => self.send(lane, message, push).await?,
        }
        Ok(())
    }

    fn try_inline<T>(&self, message: T, run: impl FnOnce(&mut S, T) -> Inline<T>) -> Inline<T> {
        let mut message = Some(message);
        let ran = self.state.borrow(
            &self.inbox,
            |inbox| !inbox.closed && inbox.queues.is_empty(),
            |state| message.take().map(|message| run(state, message)),
        );
        let result = ran.flatten().or_else(|| message.map(Inline::Queue));
        result.expect("the message was either run or kept")
    }

    /// Stores the state until the returned guard is dropped. The state usually refers to its cell, so without the
    /// guard neither would ever be freed.
    pub fn start(&self, state: Box<S>) -> Running<'_, S> {
        self.state.begin(state);
        Running(&self.state)
    }

    /// Locks the state for the loop; blocks while another task runs inline.
    ///
    /// # Panics
    /// If the loop is not running, or if a task panicked while it ran inline.
    pub fn with<R>(&self, act: impl FnOnce(&mut S) -> R) -> R {
        self.state.own(act)
    }

    /// Lets the loop take from its queues without waiting.
    pub fn take<R>(&self, take: impl FnOnce(&mut Q) -> R) -> R {
        self.inbox.take(|inbox| take(&mut inbox.queues))
    }

    /// Lets the loop take from its queues. If `take` returns `None`, the next queued message wakes the loop.
    pub fn poll_take<R>(
        &self,
        context: &mut Context<'_>,
        take: impl FnOnce(&mut Q) -> Option<R>,
    ) -> Poll<R> {
        self.inbox
            .poll_take(context, |inbox| take(&mut inbox.queues))
    }

    /// Frees the capacity for one message in `lane`. The loop calls this for each message that it takes from a lane.
    pub fn make_room(&self, lane: usize) {
        self.room[lane].add_permits(1);
    }

    /// Returns how many more messages fit into `lane`.
    pub fn room(&self, lane: usize) -> usize {
        self.room[lane].available_permits()
    }

    /// Refuses all further messages, also those that wait for room, and returns the queued ones.
    pub fn close(&self) -> Q {
        self.room.iter().for_each(Semaphore::close);
        self.inbox.take(|inbox| {
            inbox.closed = true;
            std::mem::take(&mut inbox.queues)
        })
    }
}

/// Drops the loop's state when the loop returns, panics or is cancelled.
#[derive(Debug)]
#[must_use]
pub struct Running<'a, S>(&'a Lent<S>);

impl<S> Drop for Running<'_, S> {
    fn drop(&mut self) {
        drop(self.0.end());
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::task::Waker;

    use super::*;
    use crate::inbox::tests::Woken;

    type Cell = LoopCell<Vec<u32>, u32, 1>;

    const SENT: Poll<Result<(), Closed>> = Poll::Ready(Ok(()));

    impl Queues for Vec<u32> {
        fn is_empty(&self) -> bool {
            self.as_slice().is_empty()
        }
    }

    fn poll<F: Future>(future: F) -> Poll<F::Output> {
        pin!(future).poll(&mut Context::from_waker(Waker::noop()))
    }

    async fn add(cell: &Cell, number: u32) -> Result<(), Closed> {
        let run = |sum: &mut u32, number| {
            *sum += number;
            Inline::Done
        };
        cell.run_or_send(0, number, run, Vec::push).await
    }

    #[test]
    fn a_message_runs_inline_only_if_the_loop_is_idle_and_nothing_is_queued() {
        let cell = Cell::new([8]);
        assert_eq!(poll(add(&cell, 1)), SENT);
        let running = cell.start(Box::new(0));
        assert_eq!(poll(add(&cell, 2)), SENT);
        assert_eq!(cell.take(std::mem::take), [1, 2]);
        assert_eq!(poll(add(&cell, 4)), SENT);
        cell.with(|sum| assert_eq!((*sum, poll(add(&cell, 8))), (4, SENT)));
        assert_eq!(cell.take(std::mem::take), [8]);
        drop(running);
        assert_eq!(poll(add(&cell, 16)), SENT);
        assert_eq!(cell.close(), [16]);
    }

    #[test]
    fn an_inline_handler_can_wake_the_loop_yield_or_queue_the_message() {
        let cell = Cell::new([1]);
        let _running = cell.start(Box::new(0));
        let woken = Arc::<Woken>::default();
        let waker = Waker::from(Arc::clone(&woken));
        let taken = cell.poll_take(&mut Context::from_waker(&waker), Vec::pop);
        assert!(taken.is_pending());
        let offer = |result| poll(cell.run_or_send(0, 7, move |_, _| result, Vec::push));
        assert_eq!(offer(Inline::Done), SENT);
        assert!(offer(Inline::Yield).is_pending());
        assert_eq!(woken.times(), 0);
        assert_eq!(offer(Inline::Wake), SENT);
        assert!(woken.times() > 0);
        assert_eq!(offer(Inline::Queue(7)), SENT);
        assert_eq!(cell.close(), [7]);
    }

    #[test]
    fn a_sender_waits_for_room_until_the_cell_closes() {
        let cell = Cell::new([1]);
        assert_eq!(poll(add(&cell, 1)), SENT);
        let _running = cell.start(Box::new(0));
        let (mut second, mut third) = (pin!(add(&cell, 2)), pin!(add(&cell, 3)));
        assert!(poll(&mut second).is_pending() && poll(&mut third).is_pending());
        assert_eq!((cell.take(Vec::pop), cell.room(0)), (Some(1), 0));
        cell.make_room(0);
        assert_eq!(poll(second), SENT);
        assert_eq!(cell.close(), [2]);
        assert_eq!(poll(third), Poll::Ready(Err(Closed)));
        assert_eq!(poll(add(&cell, 4)), Poll::Ready(Err(Closed)));
        assert_eq!(cell.put(5, Vec::push), Err(5));
    }
}
