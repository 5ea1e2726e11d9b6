//! Finds this host's mount daemons, and waits for them to exit. Waiting is necessary because umount(2) returns before a
//! daemon has closed its journal.
//!
//! Each daemon describes itself in a *record*, a memfd that other processes find through /proc ([`here`]). The daemon
//! holds a flock on the record until it exits, so a process that gets this lock knows that the daemon has ended.
//!
//! The daemon appends four fields, each followed by a zero byte: the volume, the directory, the mount's identity, and
//! its final error or nothing. Readers find a field by counting zero bytes, so only the last field may change. The
//! *state*, a line about the mount's current problem, therefore has a second memfd.

use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::os::fd::AsRawFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::ensure;
use dlm_admin::nodes::here::{self, LINE_BYTES, STATE_NAME};
use dlm_locks::Servers;
use glockwork_common::terminal::Stderr;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use rustix::fs::{FlockOperation, MemfdFlags, flock, memfd_create};
use rustix::io::Errno;
use rustix::mount::UnmountFlags;

use super::{directory, sentinel};

const RECORD_NAME: &str = "glockwork-mount";
const RECORD_BYTES_MAX: usize = 32 << 10;

/// How long to wait for a daemon to exit. A daemon does not exit while a lazy unmount or a mount namespace keeps its
/// mount alive.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);
/// How long to wait before telling the user about the wait.
const QUIET_MAX: Duration = Duration::from_secs(2);
/// How long a daemon that was just killed may look alive, because it has not been scheduled yet.
const DYING_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// This process's record.
#[derive(Clone, Copy)]
pub(crate) struct Record {
    fields: &'static File,
    state: &'static File,
    identity_at: u64,
}

impl Record {
    /// Publishes the record until the process ends. Call it on the main thread, with resolved paths.
    pub(crate) fn new(volume: &Path, directory: &Path) -> io::Result<Self> {
        // Readers look only at processes named `fs-node`, but mount(8) runs this program by a link with another name.
        rustix::thread::set_name(c"fs-node")?;
        let create = |name| {
            let file = File::from(memfd_create(name, MemfdFlags::CLOEXEC)?);
            io::Result::Ok(&*Box::leak(Box::new(file)))
        };
        let (mut fields, mut state) = (create(RECORD_NAME)?, create(STATE_NAME)?);
        flock(fields, FlockOperation::LockExclusive)?;
        write!(fields, "{}\0{}\0", volume.display(), directory.display())?;
        let identity_at = fields.stream_position()?;
        state.write_all(&[0; LINE_BYTES])?;
        write!(state, "{}\0", directory.display())?;
        Ok(Self {
            fields,
            state,
            identity_at,
        })
    }

    /// Opens the socket of `fs-node requests`. Every user can connect to it.
    pub(crate) fn listen(self) -> io::Result<UnixListener> {
        UnixListener::bind_addr(&socket_of(self.fields)?)
    }

    /// Names the cluster whose `dlm status` shows the state. Call it once.
    pub(crate) fn belongs_to(mut self, servers: &Servers) {
        let _ = write!(self.state, "{servers}\0");
    }

    /// Publishes the mount's current problem, or clears it.
    pub(crate) fn state(self, line: Option<&str>) {
        let mut bytes = line.unwrap_or_default().replace('\n', " ").into_bytes();
        bytes.truncate(LINE_BYTES - 1);
        bytes.push(0);
        let _ = self.state.write_all_at(&bytes, 0);
    }

    /// Publishes the identity of the mount, or of a new mount that has replaced it.
    pub(crate) fn mounted(mut self, identity: &str) {
        let _ = self.fields.seek(SeekFrom::Start(self.identity_at));
        self.append(identity);
        let _ = (self.fields).set_len(self.identity_at + identity.len() as u64 + 1);
    }

    pub(crate) fn ended(self, error: Option<&anyhow::Error>) {
        self.append(&error.map(ToString::to_string).unwrap_or_default());
    }

    fn append(mut self, field: &str) {
        // If this write fails, readers interpret the truncated record as a crash.
        let _ = self.fields.write_all(format!("{field}\0").as_bytes());
    }
}

/// Derives a socket's address from its daemon's record. The address is in the abstract namespace, so it needs no
/// directory, and disappears with the daemon.
fn socket_of(record: &File) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(format!("{RECORD_NAME}-{}", record.metadata()?.ino()))
}

#[derive(Clone, Copy)]
pub(crate) enum Field {
    Volume,
    Directory,
    Identity,
    Error,
}

/// Another process with a record.
pub(crate) struct Daemon {
    pub(super) process: PathBuf,
    record: File,
    is_killed: bool,
}

impl Daemon {
    /// Lists the daemons that this user may inspect.
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        here::published(RECORD_NAME).map(|one| Self {
            process: one.process,
            record: one.file,
            is_killed: one.is_killed,
        })
    }

    /// Returns `None` until the daemon has written the field.
    pub(crate) fn get(&self, field: Field) -> Option<String> {
        let mut bytes = vec![0; RECORD_BYTES_MAX];
        let length = self.record.read_at(&mut bytes, 0).ok()?;
        let text = String::from_utf8_lossy(&bytes[..length]);
        text.split_terminator('\0')
            .nth(field as usize)
            .map(str::to_owned)
    }

    pub(crate) fn has(&self, field: Field, path: &Path) -> bool {
        self.get(field)
            .is_some_and(|text| text == path.to_string_lossy())
    }

    /// Connects to the socket of [`Record::listen`].
    pub(crate) fn connect(&self) -> io::Result<UnixStream> {
        let stream = UnixStream::connect_addr(&socket_of(&self.record)?)?;
        match peer_uid(&stream)? == self.record.metadata()?.uid() {
            true => Ok(stream),
            false => Err(io::Error::other("another user has taken its socket")),
        }
    }

    pub(crate) fn is_unmounted(&self) -> bool {
        let identity = self.get(Field::Identity);
        identity.is_some_and(|identity| !directory::identities(&self.process).contains(&identity))
    }

    /// Returns whether the daemon has ended within [`WAIT_MAX`] of `since`.
    pub(crate) fn wait(&self, since: Instant) -> bool {
        let ends_within = |limit| loop {
            let has_ended = flock(&self.record, FlockOperation::NonBlockingLockShared).is_ok();
            if has_ended || since.elapsed() >= limit {
                return has_ended;
            }
            sleep(POLL_INTERVAL);
        };
        ends_within(QUIET_MAX) || {
            let directory = self.get(Field::Directory).unwrap_or_default();
            Stderr::line(format_args!(
                "fs-node: waiting for the daemon of {directory} to close the volume"
            ));
            ends_within(WAIT_MAX)
        }
    }
}

/// Waits for the daemons of `volume` that have been unmounted. The caller's own check reports any that remain.
pub(crate) fn await_unmounted(volume: &Path) {
    let Ok(volume) = volume.canonicalize() else {
        return;
    };
    let since = Instant::now();
    for daemon in Daemon::all().filter(|one| one.has(Field::Volume, &volume) && one.is_unmounted())
    {
        daemon.wait(since);
    }
}

/// Clears the mounts of dead daemons from a resolved directory, and checks that a volume can be mounted there.
pub(crate) fn vacate(at: &Path) -> anyhow::Result<()> {
    let shown = at.display();
    while let Some(identity) = directory::mounted_on(at) {
        ensure!(
            is_dead(at, &identity),
            "{shown}: a volume is already mounted there; unmount it first with fs-node umount"
        );
        // The sentinel, a process that aborts a dead daemon's FUSE connection, may have been killed too. Only root can
        // unmount by force, but the mount's owner may write the abort file.
        let _ = sentinel::abort_file(&identity).and_then(|mut file| file.write(b"1"));
        directory::unmount(at, UnmountFlags::DETACH | UnmountFlags::FORCE)?;
        Stderr::line(format_args!(
            "fs-node: {shown}: cleared the mount of a dead daemon"
        ));
    }
    ensure!(
        at.is_dir(),
        "{shown} is not a usable directory; name another one"
    );
    Ok(())
}

/// Returns whether the mount's daemon has ended. Sends a FUSE request only if the daemon's process is not visible,
/// because a daemon that is stopped or hangs would never reply.
pub(crate) fn is_dead(at: &Path, identity: &str) -> bool {
    let since = Instant::now();
    loop {
        match Daemon::all().find(|one| one.get(Field::Identity).as_deref() == Some(identity)) {
            Some(daemon) if daemon.is_killed || since.elapsed() >= DYING_MAX => {
                return daemon.is_killed;
            }
            Some(_) => sleep(10 * POLL_INTERVAL),
            // Do not use stat, because the kernel may serve it from its cache.
            None => {
                return matches!(
                    rustix::fs::statfs(at),
                    Err(Errno::NOTCONN | Errno::CONNABORTED)
                );
            }
        }
    }
}

/// Returns the peer's user id. rustix cannot be used, because it fails if the peer is outside this process's PID
/// namespace.
pub(crate) fn peer_uid(stream: &UnixStream) -> io::Result<u32> {
    Ok(getsockopt(stream.as_raw_fd(), PeerCredentials)?.uid())
}
