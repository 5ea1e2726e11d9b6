//! The write side of a *gate*, the wrapper around a lock server's socket that injects network faults for tests. Without
//! a fault, bytes go straight to the socket. Otherwise they go into a queue, which a separate task, the pump, drains.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use tokio::io::{AsyncWrite, WriteHalf};
use tokio::sync::OwnedSemaphorePermit;
use tokio_stream::Stream;
use tokio_stream::wrappers::WatchStream;

use super::delay_queue::DelayQueue;
use super::link::Link;
use super::table::{Faults, Passage};
use super::timer::Timer;

#[derive(Debug)]
pub(super) struct Outgoing<S> {
    socket: WriteHalf<S>,
    /// Tells how the current faults treat this connection's bytes (a `Passage`).
    link: Arc<Link>,
    /// The queue of bytes that a fault has delayed or blocked.
    delayed: DelayQueue,
    /// Wakes the task that drains the queue, if there is one.
    pump: Option<Waker>,
    pumping: bool,
    /// Wakes the task that waits for room in the queue.
    writer: Option<Waker>,
    /// Whether to shut down the write side once the queue is drained.
    shutdown_pending: bool,
    failed: Option<io::ErrorKind>,
    lifetime: Lifetime,
}

/// How long the socket stays open.
#[derive(Debug)]
enum Lifetime {
    /// Until its owner drops it.
    Owned,
    /// Until no fault would hide the close from the peer. The permit limits the number of such sockets.
    UntilCloseVisible { _permit: OwnedSemaphorePermit },
    /// It can be closed now.
    Done,
}

impl<S: AsyncWrite + Unpin> Outgoing<S> {
    pub(super) fn new(socket: WriteHalf<S>, link: Arc<Link>) -> Self {
        Self {
            socket,
            link,
            delayed: DelayQueue::default(),
            pump: None,
            pumping: false,
            writer: None,
            shutdown_pending: false,
            failed: None,
            lifetime: Lifetime::Owned,
        }
    }

    pub(super) fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if let Some(kind) = self.failure() {
            return Poll::Ready(Err(kind.into()));
        }
        match self.link.outgoing() {
            Passage::Lost => {
                self.delayed.discard();
                self.link.mark_lost();
                Poll::Ready(Ok(bytes.len()))
            }
            Passage::Free if self.delayed.is_empty() => {
                Pin::new(&mut self.socket).poll_write(context, bytes)
            }
            passage => match self.delayed.push(bytes, passage) {
                0 if !bytes.is_empty() => {
                    self.writer = Some(context.waker().clone());
                    Poll::Pending
                }
                count => Poll::Ready(Ok(count)),
            },
        }
    }

    /// Flushes without waiting for queued bytes. As with a socket, they are sent in the background.
    pub(super) fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(kind) = self.failure() {
            return Poll::Ready(Err(kind.into()));
        }
        if self.delayed.is_empty() && self.link.outgoing() == Passage::Free {
            return Pin::new(&mut self.socket).poll_flush(context);
        }
        Poll::Ready(Ok(()))
    }

    pub(super) fn poll_shutdown(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let passage = self.link.outgoing();
        if passage == Passage::Free && self.delayed.is_empty() {
            return Pin::new(&mut self.socket).poll_shutdown(context);
        }
        if passage == Passage::Lost {
            self.link.mark_lost();
        }
        self.shutdown_pending = true;
        Poll::Ready(Ok(()))
    }

    /// Records that the owner dropped the socket. It stays open while bytes are queued or a fault blocks the link,
    /// because a real network would not deliver the close either.
    pub(super) fn on_drop(&mut self) {
        let may_close = self.delayed.is_empty() && self.is_close_visible();
        let permit = if may_close {
            None
        } else {
            self.link.try_linger()
        };
        self.lifetime = permit.map_or(Lifetime::Done, |permit| Lifetime::UntilCloseVisible {
            _permit: permit,
        });
        if let Some(pump) = self.pump.take() {
            pump.wake();
        }
    }

    /// Returns whether there is work but no pump. If so, the caller must start [`pump`].
    pub(super) fn wants_pump(&mut self) -> bool {
        let waits = !self.delayed.is_empty()
            || self.shutdown_pending
            || !matches!(self.lifetime, Lifetime::Owned);
        let wants = waits && !self.pumping && !matches!(self.lifetime, Lifetime::Done);
        self.pumping |= wants;
        wants
    }

    fn failure(&self) -> Option<io::ErrorKind> {
        let broken = self.link.is_broken();
        self.failed
            .or_else(|| broken.then_some(io::ErrorKind::ConnectionReset))
    }

    /// Returns whether the peer would see the connection close.
    fn is_close_visible(&self) -> bool {
        matches!(self.link.outgoing(), Passage::Free | Passage::Late { .. })
    }

    /// Writes the bytes that are due. Returns `Ready` when the pump is no longer needed.
    fn poll_pump(&mut self, context: &mut Context<'_>, timer: &mut Timer) -> Poll<()> {
        loop {
            if matches!(self.lifetime, Lifetime::Done) || self.failure().is_some() {
                self.delayed.discard();
                return self.stop_pump();
            }
            match self.link.outgoing() {
                Passage::Stalled | Passage::Cut => return self.wait(context),
                Passage::Lost => {
                    if self.delayed.discard() || self.shutdown_pending {
                        self.link.mark_lost();
                    }
                    self.wake_writer();
                    return self.wait(context);
                }
                Passage::Free | Passage::Late { .. } => {}
            }
            let Some((due, bytes)) = self.delayed.front() else {
                return self.poll_end(context);
            };
            if timer.poll_until(due, context).is_pending() {
                return self.wait(context);
            }
            match Pin::new(&mut self.socket).poll_write(context, bytes) {
                Poll::Pending => return self.wait(context),
                Poll::Ready(Ok(count)) if count > 0 => {
                    self.delayed.advance(count);
                    self.wake_writer();
                }
                Poll::Ready(Ok(_)) => self.failed = Some(io::ErrorKind::WriteZero),
                Poll::Ready(Err(error)) => self.failed = Some(error.kind()),
            }
        }
    }

    /// Performs any pending shutdown and stops the pump. The queue must be empty.
    fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.shutdown_pending
            && Pin::new(&mut self.socket)
                .poll_shutdown(context)
                .is_pending()
        {
            return self.wait(context);
        }
        self.shutdown_pending = false;
        self.stop_pump()
    }

    fn wait(&mut self, context: &Context<'_>) -> Poll<()> {
        self.pump = Some(context.waker().clone());
        Poll::Pending
    }

    fn stop_pump(&mut self) -> Poll<()> {
        self.pump = None;
        self.pumping = false;
        self.wake_writer();
        Poll::Ready(())
    }

    fn wake_writer(&mut self) {
        if let Some(writer) = self.writer.take() {
            writer.wake();
        }
    }
}

/// Drains the queue, and keeps the socket open until then.
pub(super) async fn pump<S: AsyncWrite + Unpin>(
    outgoing: Arc<Mutex<Outgoing<S>>>,
    mut changes: WatchStream<Faults>,
) {
    let mut timer = Timer::default();
    poll_fn(|context| {
        loop {
            match Pin::new(&mut changes).poll_next(context) {
                Poll::Ready(Some(_)) => {}
                // The gates were dropped: the server has stopped.
                Poll::Ready(None) => return Poll::Ready(()),
                Poll::Pending => break,
            }
        }
        outgoing.lock().poll_pump(context, &mut timer)
    })
    .await;
}
