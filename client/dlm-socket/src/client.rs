//! The blocking client through which libdlm calls `dlm agent`, the daemon that holds the locks of this host's programs.
//! Each call is one connection to the agent's socket; completions and blocking callbacks arrive as events on a pipe per
//! open lockspace. The client has no thread, lock or cached connection.

use std::io::IoSliceMut;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{env, thread};

use prost::Message;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{Errno, Result, ioctl_fionbio, read, retry_on_intr};
use rustix::net::{self, AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags};
use rustix::net::{SendFlags, SocketAddrUnix, SocketFlags, SocketType};
use rustix::process::{getegid, geteuid, getgid, getuid};
use rustix::rand::{GetRandomFlags, getrandom};

use crate::message::{Call, Event, Kind, Reply};
use crate::{DIRECTORY_DEFAULT, DIRECTORY_VARIABLE, EVENT_BYTES, MESSAGE_BYTES_MAX, SOCKET};

/// How long a call waits for the agent to restart.
const AGENT_WAIT_MAX: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The newest event sequence number read from each pipe, by descriptor, to skip events that a restarted agent repeats.
/// It is global because libdlm's `dlm_dispatch` gets only a descriptor.
static NEWEST: [AtomicU64; 1024] = [const { AtomicU64::new(0) }; 1024];

fn newest(events: BorrowedFd<'_>) -> &'static AtomicU64 {
    &NEWEST[events.as_raw_fd().unsigned_abs() as usize % NEWEST.len()]
}

/// Returns the directory of the agent's sockets. A set-user-ID program ignores [`DIRECTORY_VARIABLE`], because it calls
/// the callback addresses that the agent sends.
#[must_use]
pub fn directory() -> PathBuf {
    let is_trusted = getuid() == geteuid() && getgid() == getegid();
    let named = env::var_os(DIRECTORY_VARIABLE).filter(|name| is_trusted && !name.is_empty());
    named.map_or_else(|| DIRECTORY_DEFAULT.into(), PathBuf::from)
}

/// The last reply to an accepted call.
#[derive(Debug)]
pub struct Answer {
    pub reply: Reply,
    pipe: Option<OwnedFd>,
}

/// The callbacks that run while a call waits.
struct WaitCallbacks<'a> {
    /// Gets the lock's number as soon as it is known.
    accepted: &'a mut dyn FnMut(u32),
    /// A pipe, and the function to call if it has events.
    events: Option<(BorrowedFd<'a>, &'a mut dyn FnMut())>,
}

/// Makes a call that needs no open lockspace.
///
/// # Errors
/// The agent's errno; `ENOENT` if no agent is installed; `ENOTCONN` if it has gone and does not come back.
pub fn call(directory: &Path, call: Call) -> Result<Answer> {
    let callbacks = WaitCallbacks {
        accepted: &mut |_| {},
        events: None,
    };
    call_with_retries(directory, call, callbacks)
}

/// Like [`call`], but does not wait for an agent that is not running.
///
/// # Errors
/// As [`call`], or `ECONNREFUSED`.
pub fn call_once(directory: &Path, asked: Call) -> Result<Answer> {
    connect(&SocketAddrUnix::new(directory.join(SOCKET))?)?;
    call(directory, asked)
}

fn connect(address: &SocketAddrUnix) -> Result<OwnedFd> {
    let (family, flags) = (AddressFamily::UNIX, SocketFlags::CLOEXEC);
    let socket = net::socket_with(family, SocketType::SEQPACKET, flags, None)?;
    retry_on_intr(|| net::connect(&socket, address))?;
    Ok(socket)
}

/// Makes a call, and repeats it with the same id if the agent restarts.
fn call_with_retries(
    directory: &Path,
    mut call: Call,
    mut callbacks: WaitCallbacks<'_>,
) -> Result<Answer> {
    let mut id = [0; 8];
    retry_on_intr(|| getrandom(&mut id, GetRandomFlags::empty()))?;
    call.id = u64::from_ne_bytes(id);
    let address = SocketAddrUnix::new(directory.join(SOCKET))?;
    let mut gone_since = None;
    loop {
        match connect(&address) {
            Ok(socket) => {
                gone_since = None;
                if let Some(answer) = exchange(&socket, &call, &mut callbacks)? {
                    return Ok(answer);
                }
            }
            Err(Errno::CONNREFUSED) => {}
            Err(Errno::NOENT) if call.handle != 0 => {}
            Err(errno) => return Err(errno),
        }
        if gone_since.get_or_insert_with(Instant::now).elapsed() > AGENT_WAIT_MAX {
            return Err(Errno::NOTCONN);
        }
        thread::sleep(RETRY_PAUSE);
    }
}

/// Sends a call and reads its replies. Returns `None` if the agent has gone.
fn exchange(
    socket: &OwnedFd,
    call: &Call,
    callbacks: &mut WaitCallbacks<'_>,
) -> Result<Option<Answer>> {
    let bytes = call.encode_to_vec();
    if retry_on_intr(|| net::send(socket, &bytes, SendFlags::NOSIGNAL)).is_err() {
        return Ok(None);
    }
    loop {
        if let Some((events, dispatch)) = &mut callbacks.events {
            let mut both =
                [socket.as_fd(), *events].map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN));
            retry_on_intr(|| poll(&mut both, None))?;
            if both[0].revents().is_empty() {
                if !both[1].revents().contains(PollFlags::IN) {
                    return Err(Errno::BADF);
                }
                dispatch();
                continue;
            }
        }
        let Some(answer) = receive(socket)? else {
            return Ok(None);
        };
        if answer.reply.errno != 0 {
            return Err(Errno::from_raw_os_error(answer.reply.errno));
        }
        (callbacks.accepted)(answer.reply.lock);
        if !call.waits || answer.reply.completion.is_some() {
            return Ok(Some(answer));
        }
    }
}

fn receive(socket: &OwnedFd) -> Result<Option<Answer>> {
    let mut bytes = [0; MESSAGE_BYTES_MAX];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let received = retry_on_intr(|| {
        let buffers = &mut [IoSliceMut::new(&mut bytes)];
        net::recvmsg(socket, buffers, &mut control, RecvFlags::CMSG_CLOEXEC)
    });
    // A reply has a length prefix and is thus never empty, so 0 bytes mean that the agent has gone.
    let Some(length) = received
        .ok()
        .map(|got| got.bytes)
        .filter(|&length| length > 0)
    else {
        return Ok(None);
    };
    let reply = Reply::decode_length_delimited(&bytes[..length]).map_err(|_| Errno::PROTO)?;
    let pipe = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut passed) => passed.next(),
        _ => None,
    });
    Ok(Some(Answer { reply, pipe }))
}

/// An open lockspace.
#[derive(Debug)]
pub struct Handle {
    directory: PathBuf,
    handle: u64,
    secret: u64,
    events: OwnedFd,
}

impl Handle {
    /// Makes a call of the kind [`Kind::Create`] or [`Kind::Open`].
    ///
    /// # Errors
    /// As [`call`].
    pub fn open(directory: &Path, opening: Call) -> Result<Self> {
        let Answer { reply, pipe } = call(directory, opening)?;
        let events = pipe.ok_or(Errno::MFILE)?;
        newest(events.as_fd()).store(0, Ordering::Relaxed);
        Ok(Self {
            directory: directory.to_owned(),
            handle: reply.handle,
            secret: reply.secret,
            events,
        })
    }

    /// Returns the pipe, for [`next_event`] and for `poll`.
    #[must_use]
    pub fn events(&self) -> BorrowedFd<'_> {
        self.events.as_fd()
    }

    /// Makes a call in the lockspace. `accepted` gets the lock's number before the call waits. If there is a
    /// `dispatch`, it runs whenever the pipe has events meanwhile.
    ///
    /// # Errors
    /// As [`call`].
    pub fn call(
        &self,
        call: Call,
        accepted: &mut dyn FnMut(u32),
        dispatch: Option<&mut dyn FnMut()>,
    ) -> Result<Reply> {
        let call = Call {
            handle: self.handle,
            secret: self.secret,
            ..call
        };
        let events = dispatch.map(|dispatch| (self.events(), dispatch as &mut dyn FnMut()));
        let callbacks = WaitCallbacks { accepted, events };
        Ok(call_with_retries(&self.directory, call, callbacks)?.reply)
    }

    /// Closes the pipe. If no other process has the pipe open, waits until the locks are gone.
    pub fn close(self) {
        drop(self.events);
        let closing = Call {
            handle: self.handle,
            secret: self.secret,
            ..Call::of(Kind::Close)
        };
        // An agent that is not running finds the pipe closed when it starts.
        let _ = call_once(&self.directory, closing);
    }
}

/// Takes the next event from a pipe, if it has one. Leaves the descriptor non-blocking, because another thread or
/// process may take an event between a `poll` and the `read`.
///
/// # Errors
/// If `events` is not such a pipe.
pub fn next_event(events: BorrowedFd<'_>) -> Result<Option<Event>> {
    ioctl_fionbio(events, true)?;
    loop {
        let mut record = [0; EVENT_BYTES];
        match retry_on_intr(|| read(events, &mut record)) {
            Ok(EVENT_BYTES) => {}
            Ok(_) => return Err(Errno::PROTO),
            Err(Errno::AGAIN) => return Ok(None),
            Err(errno) => return Err(errno),
        }
        let event = Event::decode_length_delimited(&record[..]).map_err(|_| Errno::PROTO)?;
        let before = newest(events).fetch_max(event.sequence, Ordering::Relaxed);
        if !event.repeated || event.sequence > before {
            return Ok(Some(event));
        }
    }
}
