//! Several queues for one task, under one mutex.
//!
//! With a channel per kind of message, the task would have to poll and register with each channel on every wait. That
//! takes longer than handling an uncontended lock request. An inbox is the reverse of an [outbox](crate::outbox): many
//! tasks add messages, and one task takes them.

use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

/// The queues of one task. The senders must bound their length.
#[derive(Debug, Default)]
pub(crate) struct Inbox<Q> {
    state: Mutex<State<Q>>,
}

#[derive(Debug, Default)]
struct State<Q> {
    queues: Q,
    /// The task, while it waits.
    task: Option<Waker>,
}

impl<Q> Inbox<Q> {
    /// Changes the queues and wakes the task.
    pub(crate) fn put<R>(&self, change: impl FnOnce(&mut Q) -> R) -> R {
        let mut state = self.state.lock();
        let result = change(&mut state.queues);
        let task = state.task.take();
        drop(state);
        // Wake after unlocking, because the task needs the mutex at once.
        if let Some(task) = task {
            task.wake();
        }
        result
    }

    /// Reads or changes the queues without waking the task.
    pub(crate) fn take<R>(&self, take: impl FnOnce(&mut Q) -> R) -> R {
        take(&mut self.state.lock().queues)
    }

    /// Takes from the queues. If `take` returns `None`, the next [`put`](Self::put) wakes the task.
    pub(crate) fn poll_take<R>(
        &self,
        context: &mut Context<'_>,
        take: impl FnOnce(&mut Q) -> Option<R>,
    ) -> Poll<R> {
        let mut state = self.state.lock();
        if let Some(taken) = take(&mut state.queues) {
            return Poll::Ready(taken);
        }
        let task = context.waker();
        if !state.task.as_ref().is_some_and(|one| one.will_wake(task)) {
            state.task = Some(task.clone());
        }
        Poll::Pending
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    pub(crate) struct Woken(AtomicUsize);

    impl Woken {
        pub(crate) fn times(&self) -> usize {
            self.0.load(Ordering::Relaxed)
        }
    }

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn several_puts_wake_the_task_once() {
        let woken = Arc::<Woken>::default();
        let waker = Waker::from(Arc::clone(&woken));
        let mut context = Context::from_waker(&waker);
        let inbox = Inbox::<Vec<u32>>::default();
        inbox.put(|queue| queue.push(1));
        assert_eq!(
            inbox.poll_take(&mut context, Vec::pop),
            Poll::Ready(1),
            "a queued message is taken at once"
        );
        for _ in 0..2 {
            assert!(inbox.poll_take(&mut context, Vec::pop).is_pending());
        }
        inbox.put(|queue| queue.push(2));
        inbox.put(|queue| queue.push(3));
        assert_eq!(woken.times(), 1);
        assert_eq!(inbox.take(std::mem::take), [2, 3]);
        assert!(inbox.poll_take(&mut context, Vec::pop).is_pending());
        inbox.put(|queue| queue.push(4));
        assert_eq!(woken.times(), 2);
    }
}
