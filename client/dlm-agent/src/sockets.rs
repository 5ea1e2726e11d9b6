//! The sockets and pipes between the agent (the daemon that takes locks for a host's programs) and the programs that
//! use libdlm. They share one epoll, on which the agent's event loop waits.
//!
//! A program makes each call on a new connection. Its callbacks (*events*) go through one pipe for each *handle*, which
//! is a lockspace that the program has open. `owner` is the handle's number.
//!
//! A handle is a named pipe because the agent must notice when the last process that has the handle is gone, and the
//! kernel already counts a pipe's descriptors across `fork` and `exit`. The pipe also survives a restart of the agent,
//! so libdlm has no connection to restore.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::fs::{self, Permissions};
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dlm_socket::{Call, Event, MESSAGE_BYTES_MAX, Reply, SOCKET};
use nix::sys::socket::sockopt::PeerCredentials;
use nix::sys::socket::{UnixCredentials, getsockopt};
use prost::Message;
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::fs::{CWD, Mode, OFlags, mkfifoat, open};
use rustix::io::{Errno, write};
use rustix::net::{self, AddressFamily, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage};
use rustix::net::{SendFlags, SocketAddrUnix, SocketFlags, SocketType};
use tokio::net::unix::pipe;

use crate::callers::{self, Account, Permit, Quota};
use crate::records::EventFor;

/// How long a connection may take to send its call.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// The maximum number of events that wait for room in one pipe. A program with this many unread events gets no more
/// blocking callbacks, and its requests are refused.
const BACKLOG_MAX: usize = 1 << 16;

const ARRIVALS_AT_ONCE_MAX: usize = 256;

/// The maximum number of over-quota connections that one iteration of the event loop accepts. They use the agent's
/// reserved descriptors until the agent has replied.
const EXCESS_MAX: usize = 8;

/// If this bit is set in epoll's data, the other bits are a pipe's owner. Otherwise they are a descriptor.
const PIPE: u64 = 1 << 63;

pub(crate) struct Connection {
    pub(crate) socket: OwnedFd,
    pub(crate) credentials: UnixCredentials,
    /// `None` if the connection exceeds a limit.
    pub(crate) permit: Option<Permit>,
}

pub(crate) enum Arrival {
    Call(Box<Call>, Connection),
    /// The last copy of this handle's pipe was closed.
    Closed(u64),
}

struct Pipe {
    writer: OwnedFd,
    backlog: VecDeque<Event>,
    _permit: Permit,
}

pub(crate) struct Sockets {
    /// An epoll can be polled like a pipe.
    epoll: pipe::Receiver,
    listener: OwnedFd,
    is_listening: bool,
    /// Connections that have not sent their call yet.
    silent: HashMap<RawFd, (Connection, Instant)>,
    descriptors: Quota,
    pipes_directory: PathBuf,
    pipes: HashMap<u64, Pipe>,
    /// The pipes that are full: maps the sequence number of each one's oldest unsent event to the pipe's owner.
    backlogs: BTreeMap<u64, u64>,
}

/// Creates a listening socket that atomically replaces `path`, so that a program always finds a socket there. Binds it
/// in the agent's `directory` first, where no container can swap it for a link.
pub(crate) fn listen(directory: &Path, path: &Path, kind: SocketType) -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let listener = net::socket_with(AddressFamily::UNIX, kind, flags, None)?;
    let new = directory.join("new");
    let _ = fs::remove_file(&new);
    net::bind(&listener, &SocketAddrUnix::new(&new)?)?;
    net::listen(&listener, 4096)?;
    // The agent checks each caller by its user.
    fs::set_permissions(&new, Permissions::from_mode(0o666))?;
    fs::rename(&new, path)?;
    Ok(listener)
}

/// Sends a reply. It is not an error if the caller has disconnected.
pub(crate) fn send(socket: &OwnedFd, reply: &Reply, pipe: Option<&OwnedFd>) {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    let passed = pipe.map(AsFd::as_fd);
    if passed.is_some() {
        control.push(SendAncillaryMessage::ScmRights(passed.as_slice()));
    }
    let bytes = reply.encode_length_delimited_to_vec();
    let _ = net::sendmsg(
        socket,
        &[IoSlice::new(&bytes)],
        &mut control,
        SendFlags::NOSIGNAL,
    );
}

impl Sockets {
    pub(crate) fn new(directory: &Path, descriptors: Quota) -> io::Result<Self> {
        let pipes_directory = directory.join("state/pipes");
        fs::create_dir_all(&pipes_directory)?;
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let mut sockets = Self {
            epoll: pipe::Receiver::from_owned_fd_unchecked(epoll)?,
            listener: listen(directory, &directory.join(SOCKET), SocketType::SEQPACKET)?,
            is_listening: false,
            silent: HashMap::new(),
            descriptors,
            pipes_directory,
            pipes: HashMap::new(),
            backlogs: BTreeMap::new(),
        };
        sockets.maintain();
        Ok(sockets)
    }

    fn watch(&self, fd: &OwnedFd) -> Result<(), Errno> {
        let data = EventData::new_u64(fd.as_raw_fd().unsigned_abs().into());
        epoll::add(&self.epoll, fd, data, EventFlags::IN)
    }

    /// Drops connections that have not sent their call in time, and resumes listening after a shortage of descriptors.
    pub(crate) fn maintain(&mut self) {
        self.silent
            .retain(|_, (_, since)| since.elapsed() < SILENCE_MAX);
        self.is_listening = self.is_listening || self.watch(&self.listener).is_ok();
    }

    /// Waits for calls and closed pipes. Dropping the future loses none.
    pub(crate) async fn next(&mut self) -> io::Result<Vec<Arrival>> {
        let mut ready = Vec::with_capacity(ARRIVALS_AT_ONCE_MAX);
        while ready.is_empty() {
            self.epoll.readable().await?;
            let at_once = rustix::time::Timespec::default();
            // If nothing is ready, this makes the runtime wait again.
            let _ = self.epoll.try_io(|| {
                let count = epoll::wait(&self.epoll, spare_capacity(&mut ready), Some(&at_once))?;
                (count > 0)
                    .then_some(())
                    .ok_or_else(|| io::ErrorKind::WouldBlock.into())
            });
        }
        // Handle closed pipes first, so that a program's locks are released before a later program's calls.
        ready.sort_by_key(|event| event.data.u64() & PIPE == 0);
        let mut arrivals = Vec::new();
        for event in ready {
            let (data, flags) = (event.data.u64(), event.flags);
            if data & PIPE == 0 {
                self.receive(data as RawFd, &mut arrivals);
            } else if flags.contains(EventFlags::ERR) {
                self.remove_pipe(data & !PIPE);
                arrivals.push(Arrival::Closed(data & !PIPE));
            } else {
                self.flush(data & !PIPE);
            }
        }
        Ok(arrivals)
    }

    /// Reads the call if `fd` is a connection that had not sent its call yet. Otherwise `fd` is the listener, and this
    /// accepts new connections.
    fn receive(&mut self, fd: RawFd, arrivals: &mut Vec<Arrival>) {
        if let Some((connection, _)) = self.silent.remove(&fd) {
            let _ = epoll::delete(&self.epoll, &connection.socket);
            return self.read_call(connection, arrivals);
        }
        let mut excess = 0;
        for _ in 0..ARRIVALS_AT_ONCE_MAX {
            let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
            let socket = match net::accept_with(&self.listener, flags) {
                Ok(socket) => socket,
                Err(Errno::AGAIN | Errno::CONNABORTED) => return,
                Err(_) => {
                    let _ = epoll::delete(&self.epoll, &self.listener);
                    self.is_listening = false;
                    return;
                }
            };
            // rustix cannot return process 0, which a caller in another PID namespace has.
            let Ok(credentials) = getsockopt(socket.as_raw_fd(), PeerCredentials) else {
                continue;
            };
            let account = callers::account(credentials.uid(), false);
            let permit = self.descriptors.take(account);
            excess += usize::from(permit.is_none());
            let connection = Connection {
                socket,
                credentials,
                permit,
            };
            self.read_call(connection, arrivals);
            if excess == EXCESS_MAX {
                return;
            }
        }
    }

    /// Reads the call, or waits for it. Closes a connection without a permit instead of waiting; the library then
    /// repeats the call.
    fn read_call(&mut self, connection: Connection, arrivals: &mut Vec<Arrival>) {
        let (socket, mut bytes) = (&connection.socket, [0; MESSAGE_BYTES_MAX]);
        match net::recv(socket, &mut bytes, RecvFlags::empty()) {
            Ok((length @ 1.., _)) => {
                if let Ok(call) = Call::decode(&bytes[..length]) {
                    arrivals.push(Arrival::Call(Box::new(call), connection));
                }
            }
            Err(Errno::AGAIN) if connection.permit.is_some() && self.watch(socket).is_ok() => {
                self.silent
                    .insert(socket.as_raw_fd(), (connection, Instant::now()));
            }
            _ => {}
        }
    }

    /// Makes a handle's pipe, and returns the program's end.
    pub(crate) fn new_pipe(&mut self, owner: u64, account: Account) -> Result<OwnedFd, Errno> {
        let path = self.pipes_directory.join(owner.to_string());
        let _ = fs::remove_file(&path);
        mkfifoat(CWD, &path, Mode::RUSR | Mode::WUSR)?;
        // Open the program's end for writing too, so that it sees no end of file while no agent runs.
        let programs = open(&path, OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())?;
        self.reopen_pipe(owner, account)?;
        Ok(programs)
    }

    /// Opens the agent's end of a pipe. Fails with `ENXIO` if no program has the other end open.
    pub(crate) fn reopen_pipe(&mut self, owner: u64, account: Account) -> Result<(), Errno> {
        let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let writer = open(
            self.pipes_directory.join(owner.to_string()),
            flags,
            Mode::empty(),
        )?;
        let data = EventData::new_u64(owner | PIPE);
        epoll::add(&self.epoll, &writer, data, EventFlags::OUT | EventFlags::ET)?;
        let pipe = Pipe {
            writer,
            backlog: VecDeque::new(),
            // The pipe replaces the connection that opened it, so do not check the limit again.
            _permit: self.descriptors.inherit(account),
        };
        self.pipes.insert(owner, pipe);
        Ok(())
    }

    pub(crate) fn remove_pipe(&mut self, owner: u64) {
        if let Some(pipe) = self.pipes.remove(&owner) {
            let _ = epoll::delete(&self.epoll, &pipe.writer);
            pipe.backlog
                .front()
                .map(|first| self.backlogs.remove(&first.sequence));
        }
        let _ = fs::remove_file(self.pipes_directory.join(owner.to_string()));
    }

    pub(crate) fn has_full_backlog(&self, owner: u64) -> bool {
        let pipe = self.pipes.get(&owner);
        pipe.is_some_and(|pipe| pipe.backlog.len() >= BACKLOG_MAX)
    }

    /// Writes an event to a handle's pipe, or queues it if the pipe is full.
    pub(crate) fn send_event(&mut self, owner: u64, event: Event) {
        if event.blocked_mode.is_some() && self.has_full_backlog(owner) {
            return;
        }
        if let Some(pipe) = self.pipes.get_mut(&owner) {
            pipe.backlog.push_back(event);
            if pipe.backlog.len() == 1 {
                self.flush(owner);
            }
        }
    }

    fn flush(&mut self, owner: u64) {
        let Some(pipe) = self.pipes.get_mut(&owner) else {
            return;
        };
        while let Some(event) = pipe.backlog.front() {
            self.backlogs.remove(&event.sequence);
            if write(&pipe.writer, &event.record()).is_err() {
                self.backlogs.insert(event.sequence, owner);
                return;
            }
            pipe.backlog.pop_front();
        }
    }

    /// Returns the smallest sequence number that waits for room in its pipe.
    pub(crate) fn first_unsent(&self) -> Option<u64> {
        self.backlogs.keys().next().copied()
    }

    /// Returns all events that wait for room in their pipes, in order.
    pub(crate) fn unsent(&self) -> Vec<EventFor> {
        let backlogs = self.backlogs.values().flat_map(|&handle| {
            let events = self.pipes[&handle].backlog.iter().cloned();
            events.map(move |event| EventFor { handle, event })
        });
        let mut events = Vec::from_iter(backlogs);
        events.sort_by_key(|one| one.event.sequence);
        events
    }
}
