//! Keeps tokio's run queue short when thousands of tasks become ready at once.
//!
//! tokio runs tasks in the order in which they were woken. A message between lock servers passes through several tasks.
//! If each of those tasks had to queue behind the tasks of 4,096 clients, the message would be delayed for longer than
//! a lease.
//!
//! So the clients' tasks are woken through a second FIFO queue, [`Turns`], which moves only a few of them to the run
//! queue at a time. All other tasks go directly to the run queue, and so overtake the waiting clients.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker};

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio_stream::Stream;

/// A FIFO queue that paces wakeups: its tasks are woken in order, in small batches.
#[derive(Clone, Debug)]
pub struct Turns(Arc<Mutex<Line>>);

#[derive(Debug)]
struct Line {
    at_once: usize,
    /// How many more tasks may be woken without waiting.
    free: usize,
    /// While this is not empty, a task runs [`Turns::serve`].
    waiting: VecDeque<Arc<QueuedWaker>>,
}

impl Default for Turns {
    /// Wakes 16 tasks at a time, which is about a millisecond of reading or writing.
    fn default() -> Self {
        Self::new(16)
    }
}

impl Turns {
    pub(crate) fn new(at_once: usize) -> Self {
        let (free, waiting) = (at_once, VecDeque::new());
        Self(Arc::new(Mutex::new(Line {
            at_once,
            free,
            waiting,
        })))
    }

    /// Makes a future or a stream wait in this queue whenever it is woken.
    pub fn pace<T>(&self, inner: T) -> Paced<T> {
        let (queue, wakers) = (self.clone(), None);
        Paced {
            inner,
            queue,
            wakers,
        }
    }

    /// Yields until this queue wakes the task again.
    pub(crate) async fn wait(&self) {
        let mut queued = false;
        let once = poll_fn(|context| {
            if std::mem::replace(&mut queued, true) {
                return Poll::Ready(());
            }
            context.waker().wake_by_ref();
            Poll::Pending
        });
        self.pace(once).await;
    }

    /// Wakes the next batch, then reschedules itself behind that batch in the runtime's queue.
    fn serve(&self, context: &Context<'_>) -> Poll<()> {
        let mut line = self.0.lock();
        let count = line.at_once.min(line.waiting.len());
        line.free = line.at_once - count;
        let next: Vec<_> = line.waiting.drain(..count).collect();
        let done = line.waiting.is_empty();
        drop(line);
        for place in next {
            place.waits.store(false, Ordering::SeqCst);
            place.task.wake_by_ref();
        }
        if done {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

#[derive(Debug)]
struct QueuedWaker {
    line: Weak<Mutex<Line>>,
    task: Waker,
    /// Whether this waker is queued. It is never queued twice.
    waits: AtomicBool,
}

impl Wake for QueuedWaker {
    fn wake(self: Arc<Self>) {
        let Some(queue) = self.line.upgrade().map(Turns) else {
            return;
        };
        let mut line = queue.0.lock();
        // Outside a runtime, no task could serve the queue.
        if line.free > 0 || Handle::try_current().is_err() {
            line.free = line.free.saturating_sub(1);
            drop(line);
            self.task.wake_by_ref();
        } else if !self.waits.swap(true, Ordering::SeqCst) {
            line.waiting.push_back(Arc::clone(&self));
            if line.waiting.len() == 1 {
                drop(line);
                tokio::spawn(poll_fn(move |context| queue.serve(context)));
            }
        }
    }
}

/// A future or a stream whose wakeups go through the queue; see [`Turns::pace`].
#[derive(Debug)]
pub struct Paced<T> {
    inner: T,
    queue: Turns,
    /// The task's own waker, and the one that goes through the queue.
    wakers: Option<(Waker, Waker)>,
}

impl<T: Unpin> Paced<T> {
    pub(crate) fn poll_with<R>(
        &mut self,
        context: &Context<'_>,
        poll: impl FnOnce(Pin<&mut T>, &mut Context<'_>) -> R,
    ) -> R {
        let task = context.waker();
        self.wakers.take_if(|(own, _)| !own.will_wake(task));
        let (_, paced) = self.wakers.get_or_insert_with(|| {
            let place = QueuedWaker {
                line: Arc::downgrade(&self.queue.0),
                task: task.clone(),
                waits: AtomicBool::new(false),
            };
            (task.clone(), Arc::new(place).into())
        });
        poll(Pin::new(&mut self.inner), &mut Context::from_waker(paced))
    }
}

impl<T: Future + Unpin> Future for Paced<T> {
    type Output = T::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T::Output> {
        self.poll_with(context, T::poll)
    }
}

impl<T: Stream + Unpin> Stream for Paced<T> {
    type Item = T::Item;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T::Item>> {
        self.poll_with(context, T::poll_next)
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::{mpsc, oneshot};

    use super::*;

    #[tokio::test]
    async fn an_unpaced_task_overtakes_paced_tasks_which_keep_their_order() {
        let (queue, (ran, mut order)) = (Turns::new(16), mpsc::unbounded_channel());
        let mut bells = Vec::new();
        for number in 0..4096 {
            let (bell, rung) = oneshot::channel::<()>();
            let (rung, ran) = (queue.pace(rung), ran.clone());
            tokio::spawn(async move {
                let _ = rung.await;
                ran.send(Some(number))
            });
            bells.push(bell);
        }
        // By the time this task runs, all the others are waiting.
        tokio::spawn(async {}).await.unwrap();
        drop(bells);
        tokio::spawn(async move { ran.send(None) });
        let mut all = Vec::new();
        while order.recv_many(&mut all, 4096).await > 0 {}
        assert_eq!(all.iter().position(Option::is_none), Some(16));
        assert!(all.into_iter().flatten().eq(0..4096));
    }
}
