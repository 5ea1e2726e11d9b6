//! The protocol between `dlm lock`, which runs a command under a lock, and its watchdog process, which ends the command
//! if the lock is lost: 17-byte messages (a letter and two numbers) over a private socket pair. The first message
//! carries the command's standard input, because the watchdog's own is the socket. On a terminal, `dlm lock` is two
//! processes, which use the same protocol: the front, which is the shell's job, and the keeper, which holds the lock.

use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::time::Duration;

use glockwork_common::duration::micros;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use rustix::process::{Pid, Signal};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const MESSAGE_BYTES: usize = 17;

/// An encoded message.
pub(crate) type Message = [u8; MESSAGE_BYTES];

/// A message from `dlm lock`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// `dlm lock` is running and believes that it holds the lock. The limits apply unless the session is renewed.
    Heartbeat(Limits),
    /// The lock is lost.
    Lost,
    /// Pass this signal on to the command.
    Signal(Signal),
    /// The job's shell is gone. The command's terminal access must fail, because no shell would resume it after a stop.
    Orphaned,
    /// From the front process: whether it suspends itself because the command is stopped.
    Suspended(bool),
}

/// The command's deadlines, on a clock that keeps running while the host is suspended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    /// When to send TERM.
    pub(crate) term_at: Duration,
    /// When to send KILL.
    pub(crate) kill_at: Duration,
}

/// A message from the watchdog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Report {
    /// The command runs, and this is its process group.
    Running(Pid),
    /// The command could not be started, for this reason (errno).
    NotStarted(i32),
    /// The command was stopped by this signal.
    Stopped(i32),
    /// There was no heartbeat for too long, and the command is being ended.
    Silence,
    /// The session could not be renewed for too long, and the command is being ended.
    NotRenewed,
    /// The reply to a heartbeat.
    Alive,
    /// The command exited before the watchdog began to terminate it.
    Finished,
    /// Some processes could not be ended, and the watchdog has listed them for the user.
    Outlived,
    /// The command has ended, and so have the processes that had to end with it.
    Ended(Ending),
}

/// How a command ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// With this status.
    Exited(i32),
    /// By this signal.
    Killed(i32),
}

impl Ending {
    /// Returns the exit status that a shell would report.
    pub(crate) fn exit_code(self) -> ExitCode {
        let code = match self {
            Self::Exited(status) => status,
            Self::Killed(signal) => 128 + signal,
        };
        // A status has eight bits, and signals end at 64.
        ExitCode::from(u8::try_from(code).unwrap_or(u8::MAX))
    }
}

/// One end of the socket pair, for a process that must never block on its peer.
pub(crate) struct Link {
    socket: tokio::net::UnixStream,
    message: Message,
    read: usize,
}

impl Link {
    pub(crate) fn new(socket: UnixStream) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        Ok(Self {
            socket: tokio::net::UnixStream::from_std(socket)?,
            message: Message::default(),
            read: 0,
        })
    }

    /// Sends without waiting. A peer that lets the socket fill up is stopped or gone, which the receive path detects.
    pub(crate) fn send(&self, message: Message) {
        let _ = rustix::net::send(&self.socket, &message, SendFlags::NOSIGNAL);
    }

    /// Waits for a message; `None` if no more will come. Nothing is lost if the future is dropped.
    pub(crate) async fn receive(&mut self) -> Option<Message> {
        while self.read < MESSAGE_BYTES {
            let count = self.socket.read(&mut self.message[self.read..]).await;
            self.read += count.ok().filter(|&count| count > 0)?;
        }
        self.read = 0;
        Some(self.message)
    }

    /// Shuts down the sending side, so that the peer reads end of file.
    pub(crate) async fn finish(&mut self) {
        let _ = self.socket.shutdown().await;
    }
}

impl Order {
    pub(crate) fn message(self) -> Message {
        match self {
            Self::Heartbeat(Limits { term_at, kill_at }) => {
                message(b'h', [term_at, kill_at].map(micros))
            }
            Self::Lost => message(b'l', [0; 2]),
            Self::Signal(signal) => number(b's', signal.as_raw()),
            Self::Orphaned => number(b'o', 0),
            Self::Suspended(suspended) => number(b'z', suspended.into()),
        }
    }

    /// Waits for the next message from `dlm lock`. End of file is an error.
    pub(crate) fn receive(mut from: &UnixStream) -> io::Result<Self> {
        let mut message = Message::default();
        from.read_exact(&mut message)?;
        Self::parse(message).ok_or_else(unknown)
    }

    pub(crate) fn parse(message: Message) -> Option<Self> {
        let (letter, numbers) = parts(message);
        match letter {
            b'h' => {
                let [term_at, kill_at] = numbers.map(Duration::from_micros);
                Some(Self::Heartbeat(Limits { term_at, kill_at }))
            }
            b'l' => Some(Self::Lost),
            b'o' => Some(Self::Orphaned),
            b'z' => Some(Self::Suspended(numbers[0] != 0)),
            b's' => Signal::from_named_raw(signed(numbers)?).map(Self::Signal),
            _ => None,
        }
    }
}

impl Report {
    pub(crate) fn send(self, mut to: &UnixStream) -> io::Result<()> {
        to.write_all(&self.message())
    }

    pub(crate) fn message(self) -> Message {
        match self {
            Self::Running(group) => number(b'r', group.as_raw_pid()),
            Self::NotStarted(errno) => number(b'n', errno),
            Self::Stopped(signal) => number(b't', signal),
            Self::Silence => number(b'q', 0),
            Self::NotRenewed => number(b'u', 0),
            Self::Alive => number(b'a', 0),
            Self::Finished => number(b'f', 0),
            Self::Outlived => number(b'v', 0),
            Self::Ended(Ending::Exited(status)) => number(b'e', status),
            Self::Ended(Ending::Killed(signal)) => number(b'k', signal),
        }
    }

    pub(crate) fn parse(message: Message) -> io::Result<Self> {
        let (letter, numbers) = parts(message);
        let number = signed(numbers).ok_or_else(unknown)?;
        Ok(match letter {
            b'r' => Self::Running(Pid::from_raw(number).ok_or_else(unknown)?),
            b'n' => Self::NotStarted(number),
            b't' => Self::Stopped(number),
            b'q' => Self::Silence,
            b'u' => Self::NotRenewed,
            b'a' => Self::Alive,
            b'f' => Self::Finished,
            b'v' => Self::Outlived,
            b'e' => Self::Ended(Ending::Exited(number)),
            b'k' => Self::Ended(Ending::Killed(number)),
            _ => return Err(unknown()),
        })
    }
}

fn message(letter: u8, numbers: [u64; 2]) -> Message {
    let mut message = Message::default();
    message[0] = letter;
    for (place, number) in message[1..].chunks_exact_mut(8).zip(numbers) {
        place.copy_from_slice(&number.to_le_bytes());
    }
    message
}

/// Encodes a message with one `i32`.
fn number(letter: u8, number: i32) -> Message {
    message(letter, [i64::from(number).cast_unsigned(), 0])
}

fn parts(message: Message) -> (u8, [u64; 2]) {
    let number = |at: usize| u64::from_le_bytes(message[at..at + 8].try_into().expect("8 bytes"));
    (message[0], [number(1), number(9)])
}

fn signed([number, _]: [u64; 2]) -> Option<i32> {
    i32::try_from(number.cast_signed()).ok()
}

fn unknown() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "an invalid message")
}

/// Sends the command's standard input, with the first message.
pub(crate) fn send_stdin(to: &UnixStream, stdin: BorrowedFd<'_>, order: Order) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    let descriptors = [stdin];
    assert!(control.push(SendAncillaryMessage::ScmRights(&descriptors)));
    let message = order.message();
    sendmsg(
        to,
        &[IoSlice::new(&message)],
        &mut control,
        SendFlags::NOSIGNAL,
    )?;
    Ok(())
}

/// Receives the command's standard input and the first message. Fails if either is missing.
pub(crate) fn receive_stdin(from: &UnixStream) -> io::Result<(OwnedFd, Order)> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut message = Message::default();
    let parts = &mut [IoSliceMut::new(&mut message)];
    recvmsg(from, parts, &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let descriptors = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    match (descriptors, Order::parse(message)) {
        (Some(stdin), Some(order)) => Ok((stdin, order)),
        _ => Err(unknown()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::fd::AsFd;

    use super::*;

    const LIMITS: Limits = Limits {
        term_at: Duration::from_micros(0x1234_5678_9abc),
        kill_at: Duration::from_secs(123_456_789),
    };

    #[test]
    fn messages_round_trip() {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let heartbeat = Order::Heartbeat(LIMITS);
        for order in [
            heartbeat,
            Order::Lost,
            Order::Orphaned,
            Order::Suspended(true),
            Order::Signal(Signal::TTIN),
        ] {
            (&ours).write_all(&order.message()).unwrap();
            assert_eq!(Order::receive(&theirs).unwrap(), order);
        }
        for report in [
            Report::Running(Pid::from_raw(77_777).unwrap()),
            Report::NotStarted(2),
            Report::Stopped(19),
            Report::Alive,
            Report::Finished,
            Report::Outlived,
            Report::Silence,
            Report::NotRenewed,
            Report::Ended(Ending::Exited(255)),
            Report::Ended(Ending::Killed(9)),
        ] {
            report.send(&theirs).unwrap();
            let mut message = Message::default();
            (&ours).read_exact(&mut message).unwrap();
            assert_eq!(Report::parse(message).unwrap(), report);
        }
        drop(ours);
        assert!(Order::receive(&theirs).is_err());
    }

    #[test]
    fn malformed_messages_are_rejected() {
        assert_eq!(Order::parse(number(b'?', 0)), None);
        assert_eq!(Order::parse(number(b's', -1)), None);
        assert_eq!(Order::parse(message(b's', [1 << 40, 0])), None);
        assert!(Report::parse(number(b'?', 0)).is_err());
        assert!(Report::parse(number(b'r', 0)).is_err());
    }

    #[test]
    fn a_descriptor_goes_over_the_link() {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let (reading, mut writing) = io::pipe().unwrap();
        send_stdin(&ours, reading.as_fd(), Order::Heartbeat(LIMITS)).unwrap();
        let (received, order) = receive_stdin(&theirs).unwrap();
        assert_eq!(order, Order::Heartbeat(LIMITS));
        drop(reading);
        writing.write_all(b"over").unwrap();
        drop(writing);
        let mut text = String::new();
        File::from(received).read_to_string(&mut text).unwrap();
        assert_eq!(text, "over");
        (&ours).write_all(b"short").unwrap();
        assert!(receive_stdin(&theirs).is_err(), "no descriptor was sent");
    }
}
