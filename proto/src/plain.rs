//! The *plain link*, a lightweight transport between a client and a lock server.
//!
//! Lock messages are small, so HTTP/2 adds considerable overhead to each of them. The plain link instead sends
//! *records* directly over the connection. A record is a frame (a batch of messages), a final status, a ping or a pong.
//! PROTOCOL.md specifies the format.
//!
//! A single task does all of a connection's I/O, inside [`Link::message`]. If the caller queues a reply to a frame, the
//! next call of that method writes the reply. A request therefore costs one read, one write and one wait.

use std::future::poll_fn;
use std::io;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf, copy, sink};
use tokio::time::{Instant, Sleep, sleep, timeout};
use tokio_stream::Stream;
use tonic::{Code, Status};

use crate::frames::Frame;
use crate::limits::FRAME_BYTES_MAX;

/// A record's kind in one byte, and the length of its payload in four.
const HEADER_BYTES: usize = 5;

const FRAME: u8 = 0;
const END: u8 = 1;
const PING: u8 = 2;
const PONG: u8 = 3;

/// The read buffer's initial size. Small, because a server has thousands of connections, mostly with short frames.
const BUFFER_BYTES_MIN: usize = 1 << 10;
/// A buffer grows up to this size while reads fill it, and shrinks to it after a longer frame. No further frame is
/// taken from the outgoing stream while this much is unwritten.
const BUFFER_BYTES_KEPT: usize = 64 << 10;

/// How long the other end has to read the last records.
const CLOSE_MAX: Duration = Duration::from_secs(1);

/// The timing of the pings that check whether the peer is alive.
#[derive(Clone, Copy, Debug)]
pub struct Probes {
    /// A ping is sent after a whole period of this length without a [response](Link::answered_by).
    pub silence: Duration,
    /// The link fails if no response arrives for this long after a ping.
    pub answer: Duration,
}

/// One end of a connection. It reads frames of type `R`, and writes those of the stream `S`.
pub struct Link<T, R, S> {
    io: T,
    /// `None` once the stream has ended.
    outgoing: Option<S>,
    /// The bytes from `start` to `end` are unread.
    input: Vec<u8>,
    start: usize,
    end: usize,
    output: Vec<u8>,
    written: usize,
    needs_flush: bool,
    owes_pong: bool,
    record_bytes_max: usize,
    probes: Probes,
    timer: Pin<Box<Sleep>>,
    is_answer: fn(&R) -> bool,
    has_heard: bool,
    /// Whether any bytes have arrived since the last probe, and whether a complete record has arrived.
    has_read: bool,
    has_parsed: bool,
    has_pinged: bool,
    reads: PhantomData<fn() -> R>,
}

fn broken(error: &io::Error) -> Status {
    Status::unavailable(error.to_string())
}

impl<T, R, W, S> Link<T, R, S>
where
    T: AsyncRead + AsyncWrite + Unpin,
    R: Frame,
    W: Frame,
    S: Stream<Item = Result<W, Status>> + Unpin,
{
    /// Takes over a connection after its preface.
    pub fn new(io: T, outgoing: S, probes: Probes) -> Self {
        Self {
            io,
            outgoing: Some(outgoing),
            input: vec![0; BUFFER_BYTES_MIN],
            start: 0,
            end: 0,
            output: Vec::new(),
            written: 0,
            needs_flush: false,
            owes_pong: false,
            record_bytes_max: FRAME_BYTES_MAX,
            probes,
            timer: Box::pin(sleep(probes.silence)),
            is_answer: |_| true,
            has_heard: false,
            has_read: false,
            has_parsed: false,
            has_pinged: false,
            reads: PhantomData,
        }
    }

    /// Selects the frames that count as a response like a pong, because they prove that the peer receives our data. By
    /// default, all frames count.
    #[must_use]
    pub const fn answered_by(mut self, is_answer: fn(&R) -> bool) -> Self {
        self.is_answer = is_answer;
        self
    }

    /// Accepts records of up to `bytes`, instead of [`FRAME_BYTES_MAX`].
    #[must_use]
    pub const fn with_record_bytes_max(mut self, bytes: usize) -> Self {
        self.record_bytes_max = bytes;
        self
    }

    /// Waits for the next frame, and writes the outgoing frames meanwhile. Dropping the future loses no frame.
    ///
    /// # Errors
    /// The status that the peer has sent, or the status that gRPC would return for the same failure.
    pub async fn message(&mut self) -> Result<Option<R>, Status> {
        poll_fn(|context| self.poll_message(context)).await
    }

    /// Writes the rest of the outgoing stream, which must have been ended. Then waits for the other end to close:
    /// closing with unread bytes resets the connection, which can destroy the last records.
    pub async fn close(mut self) {
        let closing = async {
            poll_fn(|context| self.poll_write(context)).await?;
            self.io.shutdown().await?;
            copy(&mut self.io, &mut sink()).await
        };
        let _ = timeout(CLOSE_MAX, closing).await;
    }

    fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<R>, Status>> {
        loop {
            // Return buffered frames before writing, so that the replies to frames that arrived together are sent
            // together.
            if let Some(frame) = self.parse()? {
                self.has_heard = self.has_heard || (self.is_answer)(&frame);
                return Poll::Ready(Ok(Some(frame)));
            }
            if let Poll::Ready(Err(error)) = self.poll_write(context) {
                return Poll::Ready(Err(broken(&error)));
            }
            match self.poll_read(context) {
                Poll::Ready(Ok(0)) => return Poll::Ready(Ok(None)),
                Poll::Ready(Ok(_)) => self.has_read = true,
                Poll::Ready(Err(error)) => return Poll::Ready(Err(broken(&error))),
                Poll::Pending => {
                    ready!(self.timer.as_mut().poll(context));
                    self.probe()?;
                }
            }
        }
    }

    fn probe(&mut self) -> Result<(), Status> {
        // On a slow link, the pong may be queued behind a long record that is still arriving.
        let is_receiving = self.has_read && !self.has_parsed;
        let pings = !self.has_heard && !is_receiving;
        (self.has_heard, self.has_read, self.has_parsed) = (false, false, false);
        if std::mem::replace(&mut self.has_pinged, pings) && pings {
            return Err(Status::unavailable(
                "the other end does not respond to pings",
            ));
        }
        if pings {
            self.push_record(PING, |_| {});
        }
        let wait = if pings {
            self.probes.answer
        } else {
            self.probes.silence
        };
        self.timer.as_mut().reset(Instant::now() + wait);
        Ok(())
    }

    /// Takes the next frame from the input, if it has arrived completely.
    fn parse(&mut self) -> Result<Option<R>, Status> {
        while let Some((&[kind, ref length @ ..], rest)) =
            self.input[self.start..self.end].split_first_chunk::<HEADER_BYTES>()
        {
            let length = u32::from_be_bytes(*length) as usize;
            if length > self.record_bytes_max {
                return Err(Status::out_of_range(format!(
                    "a record has more than {} bytes",
                    self.record_bytes_max
                )));
            }
            let Some(payload) = rest.get(..length) else {
                break;
            };
            self.start += HEADER_BYTES + length;
            self.has_parsed = true;
            match (kind, payload) {
                (FRAME, _) => return Ok(Some(R::read(payload)?)),
                (END, [code, message @ ..]) => {
                    return Err(Status::new(
                        Code::from_i32((*code).into()),
                        String::from_utf8_lossy(message),
                    ));
                }
                (PING, _) => self.owes_pong = true,
                (PONG, _) => self.has_heard = true,
                _ => {
                    return Err(Status::internal(format!(
                        "there is no record of kind {kind}"
                    )));
                }
            }
        }
        Ok(None)
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let was_full = self.end == self.input.len();
        if self.start > 0 {
            self.input.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        let size = self.input.len();
        if self.end == size || (was_full && size < BUFFER_BYTES_KEPT) {
            // Grow the buffer with the bytes received, not with the length that a header announces.
            self.input.resize(2 * size, 0);
        } else if self.end == 0 && size > BUFFER_BYTES_KEPT {
            self.input = vec![0; BUFFER_BYTES_KEPT];
        }
        let mut free = ReadBuf::new(&mut self.input[self.end..]);
        ready!(Pin::new(&mut self.io).poll_read(context, &mut free))?;
        self.end += free.filled().len();
        Poll::Ready(Ok(free.filled().len()))
    }

    fn push_record(&mut self, kind: u8, payload: impl FnOnce(&mut Vec<u8>)) {
        self.output.extend([kind, 0, 0, 0, 0]);
        let start = self.output.len();
        payload(&mut self.output);
        let length = (self.output.len() - start) as u32;
        self.output[start - 4..start].copy_from_slice(&length.to_be_bytes());
    }

    /// Writes until the outgoing stream has nothing more.
    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            let mut is_drained = false;
            // While the socket is full, messages stay in the sender's queue, which is bounded and batches them.
            if self.output.is_empty() {
                is_drained = self.take_outgoing(context);
            }
            while self.written < self.output.len() {
                let rest = &self.output[self.written..];
                match ready!(Pin::new(&mut self.io).poll_write(context, rest))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    bytes => (self.written, self.needs_flush) = (self.written + bytes, true),
                }
            }
            self.output.clear();
            self.output.shrink_to(2 * BUFFER_BYTES_KEPT);
            self.written = 0;
            if is_drained {
                if self.needs_flush {
                    ready!(Pin::new(&mut self.io).poll_flush(context))?;
                    self.needs_flush = false;
                }
                return Poll::Ready(Ok(()));
            }
        }
    }

    /// Fills the output, and returns whether the outgoing stream has nothing more.
    fn take_outgoing(&mut self, context: &mut Context<'_>) -> bool {
        if std::mem::take(&mut self.owes_pong) {
            self.push_record(PONG, |_| {});
        }
        while self.output.len() < BUFFER_BYTES_KEPT {
            let next = self
                .outgoing
                .as_mut()
                .map(|stream| Pin::new(stream).poll_next(context));
            match next {
                Some(Poll::Ready(Some(Ok(frame)))) => {
                    self.push_record(FRAME, |output| frame.write(output))
                }
                Some(Poll::Ready(Some(Err(status)))) => {
                    self.outgoing = None;
                    self.push_record(END, |output| {
                        output.push(status.code() as u8);
                        output.extend(status.message().as_bytes());
                    });
                }
                Some(Poll::Ready(None)) => self.outgoing = None,
                Some(Poll::Pending) | None => return true,
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use prost::bytes::BufMut;
    use tokio::io::{AsyncReadExt, DuplexStream, duplex};

    use super::*;
    use crate::frames::FrameError;

    impl Frame for Vec<u8> {
        fn write(self, to: &mut impl BufMut) {
            to.put_slice(&self);
        }

        fn read(bytes: &[u8]) -> Result<Self, FrameError> {
            Ok(bytes.to_vec())
        }
    }

    type Items = Vec<Result<Vec<u8>, Status>>;
    type End = Link<DuplexStream, Vec<u8>, tokio_stream::Iter<<Items as IntoIterator>::IntoIter>>;

    fn end(io: DuplexStream, items: Items, silence_ms: u64, answer_ms: u64) -> End {
        let [silence, answer] = [silence_ms, answer_ms].map(Duration::from_millis);
        Link::new(io, tokio_stream::iter(items), Probes { silence, answer })
    }

    #[tokio::test]
    async fn fragmented_frames_of_any_size_arrive_whole_before_the_final_status() {
        for (piece, largest) in [
            (1, 3000),
            (7, 3000),
            (1 << 10, 1 << 17),
            (1 << 24, FRAME_BYTES_MAX),
        ] {
            let sizes = [
                0,
                1,
                BUFFER_BYTES_MIN - HEADER_BYTES,
                largest,
                2,
                BUFFER_BYTES_MIN,
            ];
            let frames = sizes.map(|size| Vec::from_iter((0..size).map(|at| at as u8)));
            let items = frames
                .iter()
                .cloned()
                .map(Ok)
                .chain([Err(Status::aborted("why"))]);
            let (one, other) = duplex(piece);
            let mut writer = end(one, items.collect(), 60_000, 60_000);
            tokio::spawn(async move { writer.message().await });
            let mut reader = end(other, Vec::new(), 60_000, 60_000);
            for frame in frames {
                assert!(reader.message().await.unwrap() == Some(frame));
            }
            let status = reader.message().await.unwrap_err();
            assert_eq!((status.code(), status.message()), (Code::Aborted, "why"));
            assert!(reader.input.len() <= 2 * largest.max(BUFFER_BYTES_KEPT));
        }
    }

    #[tokio::test]
    async fn a_record_that_is_too_long_or_unknown_ends_the_link() {
        for (header, code) in [
            ([0, 0, 0x40, 0, 1], Code::OutOfRange),
            ([9, 0, 0, 0, 0], Code::Internal),
        ] {
            let (mut one, other) = duplex(64);
            one.write_all(&header).await.unwrap();
            let error = end(other, Vec::new(), 60_000, 60_000)
                .message()
                .await
                .unwrap_err();
            assert_eq!(error.code(), code);
        }
    }

    #[tokio::test]
    async fn frames_that_answer_nothing_do_not_keep_a_link() {
        let (mut deaf, other) = duplex(1 << 16);
        let mut link = end(other, Vec::new(), 50, 50).answered_by(|_| false);
        let chatter = async {
            for _ in 0..10_000 {
                deaf.write_all(&[FRAME, 0, 0, 0, 0]).await.unwrap();
                sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::select! {
            () = chatter => panic!("the link lasts"),
            () = async { while link.message().await.is_ok() {} } => {}
        }
    }

    #[tokio::test]
    async fn a_ping_is_answered_and_silence_after_one_ends_the_link() {
        let (mut one, other) = duplex(64);
        one.write_all(&[PING, 0, 0, 0, 0]).await.unwrap();
        let error = end(other, Vec::new(), 1, 1).message().await.unwrap_err();
        assert_eq!(error.code(), Code::Unavailable);
        let mut written = Vec::new();
        one.read_to_end(&mut written).await.unwrap();
        assert_eq!(written, [PONG, 0, 0, 0, 0, PING, 0, 0, 0, 0]);
    }
}
