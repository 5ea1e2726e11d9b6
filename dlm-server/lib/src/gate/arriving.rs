//! The read side of a *gate*, the wrapper around a lock server's socket that injects network faults for tests.
//! Depending on the active faults, incoming bytes pass, stay unread, are delayed or are dropped.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};
use tokio_stream::Stream;
use tokio_stream::wrappers::WatchStream;

use super::delay_queue::DelayQueue;
use super::link::Link;
use super::table::{Faults, Passage};
use super::timer::Timer;

/// The size of a read whose bytes are delayed or dropped.
const CHUNK_BYTES: usize = 16 << 10;

/// How many chunks are dropped before the task yields.
const DROPS_PER_POLL: usize = 16;

#[derive(Debug)]
pub(super) struct Arriving {
    changes: WatchStream<Faults>,
    delayed: DelayQueue,
    /// The socket's end of file or error, which is delivered after the delayed bytes.
    end: Option<io::Result<()>>,
    timer: Timer,
}

impl Arriving {
    pub(super) fn new(link: &Link) -> Self {
        Self {
            changes: link.changes(),
            delayed: DelayQueue::default(),
            end: None,
            timer: Timer::default(),
        }
    }

    pub(super) fn poll_read(
        &mut self,
        link: &Link,
        mut socket: impl AsyncRead + Unpin,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // Register for changes of the faults, so that they also end any wait below.
        while let Poll::Ready(Some(_)) = Pin::new(&mut self.changes).poll_next(context) {}
        if link.is_broken() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        match link.arriving() {
            Passage::Stalled | Passage::Cut => Poll::Pending,
            Passage::Lost => self.drop_bytes(link, socket, context),
            Passage::Free if self.delayed.is_empty() && self.end.is_none() => {
                Pin::new(&mut socket).poll_read(context, buffer)
            }
            passage => self.read_delayed(passage, socket, context, buffer),
        }
    }

    fn drop_bytes(
        &mut self,
        link: &Link,
        mut socket: impl AsyncRead + Unpin,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if self.delayed.discard() || self.end.is_some() {
            link.mark_lost();
        }
        for _ in 0..DROPS_PER_POLL {
            // The socket has ended, so only a change of the faults can wake the reader.
            if self.end.is_some() {
                return Poll::Pending;
            }
            let (end, _) = ready!(read(&mut socket, context));
            link.mark_lost();
            self.end = end;
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    fn read_delayed(
        &mut self,
        passage: Passage,
        mut socket: impl AsyncRead + Unpin,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.end.is_none() && self.delayed.room() >= CHUNK_BYTES {
            let Poll::Ready((end, bytes)) = read(&mut socket, context) else {
                break;
            };
            self.delayed.push(&bytes, passage);
            self.end = end;
        }
        loop {
            let Some((due, bytes)) = self.delayed.front() else {
                return match self.end.take() {
                    None => Poll::Pending,
                    Some(Ok(())) => {
                        self.end = Some(Ok(()));
                        Poll::Ready(Ok(()))
                    }
                    Some(Err(error)) => Poll::Ready(Err(error)),
                };
            };
            ready!(self.timer.poll_until(due, context));
            let count = bytes.len().min(buffer.remaining());
            buffer.put_slice(&bytes[..count]);
            self.delayed.advance(count);
            if count > 0 || buffer.remaining() == 0 {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

type Chunk = (Option<io::Result<()>>, Vec<u8>);

/// Reads the next chunk, or returns the socket's end of file or error.
fn read(mut socket: impl AsyncRead + Unpin, context: &mut Context<'_>) -> Poll<Chunk> {
    let mut bytes = vec![0; CHUNK_BYTES];
    let mut buffer = ReadBuf::new(&mut bytes);
    let result = ready!(pin!(&mut socket).poll_read(context, &mut buffer));
    let count = buffer.filled().len();
    bytes.truncate(count);
    Poll::Ready(match result {
        Ok(()) if count > 0 => (None, bytes),
        end => (Some(end), Vec::new()),
    })
}
