//! The messages between a mount's daemon and the helper process of its sync device (`mod.rs`), on two Unix sockets.
//!
//! On the first socket, the daemon sends a [`Greeting`]. The helper replies with a line that has the loop device's
//! number, or an error message. Once the mount exists, the daemon sends its [`Descriptors`]. Every later message is one
//! byte. The helper ends at EOF.
//!
//! On the second socket, the helper checks that the daemon is running. Each *ping* is a line with the pairs of numbers
//! from the FORGET requests that the helper has read (`stand_in.rs`). The daemon replies with one byte.

use std::io::{self, BufRead, IoSlice, IoSliceMut, Write};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};

/// The helper's request for a flush. The helper sends the next request only after the reply.
pub(super) const FLUSH: u8 = b'?';
/// Works like [`FLUSH`], after the helper has failed a SYNCFS request. The flush also has to do that request's work.
pub(super) const FLUSH_FOR_SYNCFS: u8 = b'!';

/// The helper could not make the device's page dirty in time, so a `sync` may find nothing to write. The daemon must
/// flush each change before it acknowledges that change, until the helper sends [`PAGE_IS_DIRTY`]. There is no reply.
pub(super) const PAGE_IS_CLEAN: u8 = b'-';
pub(super) const PAGE_IS_DIRTY: u8 = b'+';

/// The daemon's first message.
pub(super) struct Greeting {
    /// How long `syncfs` waits for a stopped daemon that has unflushed changes.
    pub(super) patience: Duration,
    /// Chooses the loop device that the helper tries first.
    pub(super) volume: u8,
}

impl Greeting {
    pub(super) fn send(&self, mut socket: &UnixStream) -> io::Result<()> {
        writeln!(socket, "{} {}", self.patience.as_millis(), self.volume)
    }

    pub(super) fn receive(mut socket: impl BufRead) -> io::Result<Self> {
        let mut line = String::new();
        socket.read_line(&mut line)?;
        let (millis, volume) = line.trim().split_once(' ').unwrap_or_default();
        Ok(Self {
            patience: Duration::from_millis(millis.parse().map_err(io::Error::other)?),
            volume: volume.parse().map_err(io::Error::other)?,
        })
    }
}

/// What the helper needs in order to act for a stopped daemon.
pub(super) struct Descriptors<T> {
    /// A clone of the mount's `/dev/fuse`.
    pub(super) connection: T,
    /// The flag of `unflushed.rs`.
    pub(super) unflushed: T,
    /// The second socket.
    pub(super) pings: T,
}

const CONTROL_BYTES: usize = rustix::cmsg_space!(ScmRights(3));

impl Descriptors<BorrowedFd<'_>> {
    pub(super) fn send(self, socket: &UnixStream) -> io::Result<()> {
        let all = [self.connection, self.unflushed, self.pings];
        let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&all));
        let data = [IoSlice::new(&[0])];
        sendmsg(socket, &data, &mut control, SendFlags::NOSIGNAL)?;
        Ok(())
    }
}

impl Descriptors<OwnedFd> {
    /// Returns `None` if the daemon has closed the socket instead.
    pub(super) fn receive(socket: &UnixStream) -> Option<Self> {
        let (mut space, mut byte) = ([MaybeUninit::uninit(); CONTROL_BYTES], [0]);
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let data = &mut [IoSliceMut::new(&mut byte)];
        recvmsg(socket, data, &mut control, RecvFlags::CMSG_CLOEXEC).ok()?;
        let RecvAncillaryMessage::ScmRights(mut all) = control.drain().next()? else {
            return None;
        };
        Some(Self {
            connection: all.next()?,
            unflushed: all.next()?,
            pings: all.next()?,
        })
    }
}

/// A later message from the daemon.
#[derive(Clone, Copy)]
#[repr(u8)]
pub(super) enum Message {
    /// All changes that were acknowledged before the request are durable.
    Flushed,
    /// Some changes are not durable.
    Failed,
    /// From now on, a write to the device fails if its flush fails.
    ReportErrors,
    /// From now on, every write to the device succeeds, as at the start.
    IgnoreErrors,
}

impl Message {
    pub(super) fn parse(byte: u8) -> Option<Self> {
        let all = [
            Self::Flushed,
            Self::Failed,
            Self::ReportErrors,
            Self::IgnoreErrors,
        ];
        all.into_iter().find(|&message| message as u8 == byte)
    }
}
