//! A connection whose first bytes we exchange or inspect before rustls or hyper ("the library") takes it over.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf, copy, sink};
use tokio::time::timeout;

use crate::greeting::HEADER_BYTES;
use crate::pacing::Paced;

/// How long a refused caller has to read the reason.
const LINGER_MAX: Duration = Duration::from_millis(250);

/// A stream of bytes in both directions.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

/// Sends a final message and waits for the peer to close. Closing with unread bytes would reset the connection, which
/// can destroy the message.
pub(crate) async fn dismiss(io: &mut impl Io, words: &[u8]) {
    let leave = async {
        io.write_all(words).await?;
        io.shutdown().await?;
        copy(io, &mut sink()).await
    };
    // The connection ends either way.
    let _ = timeout(LINGER_MAX, leave).await;
}

/// A connection, with `T` attached for as long as it is open.
pub struct Socket<T = ()> {
    io: Box<dyn Io>,
    /// Bytes that we have read and the library has yet to read.
    pub(crate) read_ahead: Vec<u8>,
    /// How many of the bytes that the library writes first we have already sent.
    pub(crate) written_ahead: usize,
    /// The first bytes that arrived. If the library fails, they identify the peer's protocol.
    pub(crate) first: Vec<u8>,
    /// Set if reads are throttled, so that many clients cannot delay the traffic between lock servers.
    pub(crate) paced: Option<Paced<()>>,
    pub(crate) attached: T,
}

impl<T> Socket<T> {
    pub(crate) fn new(io: Box<dyn Io>, attached: T) -> Self {
        Self {
            io,
            read_ahead: Vec::new(),
            written_ahead: 0,
            first: Vec::new(),
            paced: None,
            attached,
        }
    }
}

impl<T: Unpin> AsyncRead for Socket<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.read_ahead.is_empty() {
            let bytes = self.read_ahead.len().min(buffer.remaining());
            buffer.put_slice(self.read_ahead.drain(..bytes).as_slice());
            return Poll::Ready(Ok(()));
        }
        let before = buffer.filled().len();
        let Self { io, paced, .. } = &mut *self;
        let io = Pin::new(io);
        ready!(match paced {
            Some(paced) => paced.poll_with(context, |_, context| io.poll_read(context, buffer)),
            None => io.poll_read(context, buffer),
        })?;
        if let missing @ 1.. = HEADER_BYTES - self.first.len() {
            self.first
                .extend(buffer.filled()[before..].iter().take(missing));
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: Unpin> AsyncWrite for Socket<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.written_ahead == 0 {
            return Pin::new(&mut self.io).poll_write(context, bytes);
        }
        let skipped = self.written_ahead.min(bytes.len());
        self.written_ahead -= skipped;
        Poll::Ready(Ok(skipped))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.written_ahead == 0 {
            return Pin::new(&mut self.io).poll_write_vectored(context, slices);
        }
        let first = slices.iter().find(|slice| !slice.is_empty());
        self.poll_write(context, first.map_or(&[][..], |slice| slice))
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}
