//! The queue of unsent messages for one network stream, which sends them in batches called frames.
//!
//! Senders put messages in. Whenever the transport asks for more, the stream takes as many as fit into a frame. So
//! frames grow automatically if the peer or the network is slow, and no message is delayed to fill a frame.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use tokio_stream::Stream;

/// Holds the unsent messages, and builds frames from them.
pub trait Queue: Send + 'static {
    /// The stream's item.
    type Item: Send;

    /// Takes the next item, if there is anything to send.
    fn take(&mut self) -> Option<Self::Item>;
}

/// The queue between the senders and one stream.
#[derive(Debug)]
pub struct Outbox<Q> {
    state: Mutex<State<Q>>,
}

#[derive(Debug)]
struct State<Q> {
    queue: Q,
    ended: bool,
    stream: Option<Waker>,
    /// The task that waits in `ended`.
    waiter: Option<Waker>,
}

impl<Q: Queue> Outbox<Q> {
    /// Creates an outbox and the stream that drains it.
    #[must_use]
    pub fn new(queue: Q) -> (Arc<Self>, OutboxStream<Q>) {
        let outbox = Arc::new(Self {
            state: Mutex::new(State {
                queue,
                ended: false,
                stream: None,
                waiter: None,
            }),
        });
        let stream = OutboxStream {
            outbox: Arc::clone(&outbox),
        };
        (outbox, stream)
    }

    /// Changes the queue and wakes the stream. Messages that are added after the stream has ended are never sent.
    pub fn put<R>(&self, change: impl FnOnce(&mut Q) -> R) -> R {
        self.put_along(|queue| (change(queue), true))
    }

    /// Changes the queue, and wakes the stream only if `change` returns true. Otherwise the messages are sent with the
    /// next urgent one, or after [`Outbox::wake_for`].
    pub fn put_along<R>(&self, change: impl FnOnce(&mut Q) -> (R, bool)) -> R {
        let mut state = self.lock();
        let (result, wakes) = change(&mut state.queue);
        let stream = match wakes {
            true => state.stream.take(),
            false => None,
        };
        drop(state);
        wake(stream);
        result
    }

    /// Wakes the stream if `has_waited` finds that deferred messages have waited long enough.
    pub fn wake_for(&self, has_waited: impl FnOnce(&mut Q) -> bool) {
        self.put_along(|queue| ((), has_waited(queue)));
    }

    /// Ends the stream after the queued messages.
    pub fn end(&self) {
        let (stream, waiter) = {
            let mut state = self.lock();
            state.ended = true;
            (state.stream.take(), state.waiter.take())
        };
        wake(stream);
        wake(waiter);
    }

    /// Waits until the outbox is ended or its stream is dropped. Only one task may wait.
    pub async fn ended(&self) {
        poll_fn(|context| {
            let mut state = self.lock();
            if state.ended {
                return Poll::Ready(());
            }
            let waker = context.waker();
            if !state
                .waiter
                .as_ref()
                .is_some_and(|one| one.will_wake(waker))
            {
                state.waiter = Some(waker.clone());
            }
            Poll::Pending
        })
        .await;
    }

    fn lock(&self) -> MutexGuard<'_, State<Q>> {
        self.state
            .lock()
            .expect("no task panicked while it held the queue")
    }
}

/// Call this without holding the mutex, which the woken task may need.
fn wake(one: Option<Waker>) {
    if let Some(one) = one {
        one.wake();
    }
}

/// Yields one stream's frames as its transport asks for them. The transport drops it when the peer is gone.
#[derive(Debug)]
pub struct OutboxStream<Q: Queue> {
    outbox: Arc<Outbox<Q>>,
}

impl<Q: Queue> Stream for OutboxStream<Q> {
    type Item = Q::Item;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Q::Item>> {
        let mut state = self.outbox.lock();
        if let Some(item) = state.queue.take() {
            return Poll::Ready(Some(item));
        }
        if state.ended {
            return Poll::Ready(None);
        }
        state.stream = Some(context.waker().clone());
        Poll::Pending
    }
}

impl<Q: Queue> Drop for OutboxStream<Q> {
    fn drop(&mut self) {
        self.outbox.end();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;
    use crate::inbox::tests::Woken;

    #[derive(Default)]
    struct Numbers(Vec<u32>);

    impl Queue for Numbers {
        type Item = Vec<u32>;

        fn take(&mut self) -> Option<Vec<u32>> {
            let all = std::mem::take(&mut self.0);
            (!all.is_empty()).then_some(all)
        }
    }

    type Frames = OutboxStream<Numbers>;

    fn next(stream: &mut Frames, woken: &Arc<Woken>) -> Poll<Option<Vec<u32>>> {
        let waker = Waker::from(Arc::clone(woken));
        Pin::new(stream).poll_next(&mut Context::from_waker(&waker))
    }

    #[test]
    fn a_frame_takes_all_that_is_queued_and_the_end_comes_after_it() {
        let woken = Arc::<Woken>::default();
        let (outbox, mut stream) = Outbox::new(Numbers::default());
        outbox.put(|queue| queue.0.push(1));
        outbox.put(|queue| queue.0.push(2));
        assert_eq!(next(&mut stream, &woken), Poll::Ready(Some(vec![1, 2])));
        assert_eq!(next(&mut stream, &woken), Poll::Pending);
        outbox.put_along(|queue| (queue.0.push(3), false));
        outbox.wake_for(|queue| queue.0.is_empty());
        assert_eq!(woken.times(), 0, "a deferred message wakes nothing");
        outbox.wake_for(|queue| !queue.0.is_empty());
        assert_eq!(woken.times(), 1);
        outbox.put(|queue| queue.0.push(4));
        outbox.end();
        assert_eq!(woken.times(), 1, "the stream was already woken");
        assert_eq!(next(&mut stream, &woken), Poll::Ready(Some(vec![3, 4])));
        assert_eq!(next(&mut stream, &woken), Poll::Ready(None));
    }

    #[test]
    fn dropping_the_stream_wakes_the_task_waiting_for_the_end() {
        let woken = Arc::<Woken>::default();
        let (outbox, stream) = Outbox::new(Numbers::default());
        let waker = Waker::from(Arc::clone(&woken));
        let mut context = Context::from_waker(&waker);
        let mut ended = pin!(outbox.ended());
        assert!(ended.as_mut().poll(&mut context).is_pending());
        drop(stream);
        assert_eq!(woken.times(), 1);
        assert!(ended.poll(&mut context).is_ready());
    }
}
