//! The helper process behind a mount's sync device, which `mod.rs` explains.
//!
//! The helper serves one file on a private FUSE mount, and attaches a loop device to that file. A write to the file
//! completes when the daemon has flushed the volume, or has shown no sign of life for the helper's timeout.
//!
//! The last close of a block device writes its dirty page. If that close happened while the process exits, the process
//! would wait for its own reply for ever. So one thread, the *holder*, keeps the loop device in a descriptor table of
//! its own. When the other threads exit, they close `/dev/fuse`, which fails the write.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, UNIX_EPOCH};
use std::{process, thread};

use fuser::{
    Config, FileAttr, FileHandle, FileType, FopenFlags, Generation, INodeNo, LockOwner, OpenFlags,
    ReplyAttr, ReplyData, ReplyEntry, ReplyOpen, ReplyWrite, Request, Session, SessionACL,
    WriteFlags,
};
use rustix::fs::Dev;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_flag,
    fsconfig_set_string, fsmount, fsopen,
};

use super::loop_device::{self, DEVICE_BYTES};
use super::protocol::{FLUSH, Message, PAGE_IS_CLEAN, PAGE_IS_DIRTY};
use crate::filesystem::locked;
use crate::filesystem::mount::threads::leave_descriptors;
use crate::filesystem::stop_points::stop_point;

/// The name of the backing file, which `losetup --list` shows.
const FILE_NAME: &str = "glockwork-sync";
const FILE: INodeNo = INodeNo(2);
/// How long the kernel may cache the file's name and attributes, which never change.
const CACHED: Duration = Duration::from_secs(24 * 60 * 60);

/// How long a write waits until the page is dirty again.
const DIRTYING_WAIT_MAX: Duration = Duration::from_millis(100);

/// The files that move a process to the root of cgroup v2, and to the roots of two controllers of cgroup v1.
const ROOT_CGROUPS: [&str; 3] = [
    "/sys/fs/cgroup/cgroup.procs",
    "/sys/fs/cgroup/freezer/cgroup.procs",
    "/sys/fs/cgroup/memory/cgroup.procs",
];

/// Runs the helper until the daemon, whose socket is the standard input, closes that socket or ends.
pub fn run_sync_process() -> io::Result<()> {
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let (mut messages, mut line) = (BufReader::new(socket.try_clone()?), String::new());
    messages.read_line(&mut line)?;
    let daemon = Arc::new(DaemonLink {
        socket,
        patience: Duration::from_millis(line.trim().parse().map_err(io::Error::other)?),
        state: Mutex::default(),
        changed: Condvar::new(),
    });
    // A frozen helper would block `sync` on the whole host, and a root cgroup cannot be frozen. Also, the page must not
    // belong to the daemon's memory cgroup, whose reclaim could make the daemon's flush wait for the page's write.
    for procs in ROOT_CGROUPS {
        let procs = File::options().write(true).open(procs);
        let _ = procs.and_then(|mut it| it.write_all(process::id().to_string().as_bytes()));
    }
    let (number, holder) = match set_up(&daemon) {
        Ok(device) => device,
        Err(error) => return writeln!(&daemon.socket, "{error}"),
    };
    let _ = writeln!(&daemon.socket, "{number}");
    for byte in messages.bytes().map_while(Result::ok) {
        daemon.receive(Message::parse(byte));
    }
    daemon.receive(None);
    // If errors are reported, the page stays dirty, so that the next `syncfs` fails.
    let leaves_clean = !locked(&daemon.state).reports_errors;
    let (done, closed) = channel();
    if holder.send(Task::Close { leaves_clean, done }).is_ok() {
        let _ = closed.recv();
    }
    Ok(())
}

/// Mounts the backing file, and starts the threads that serve it and that hold its loop device.
fn set_up(daemon: &Arc<DaemonLink>) -> io::Result<(Dev, Sender<Task>)> {
    // Only the exit of the process closes this file.
    std::mem::forget(loop_device::hold_namespace()?);
    let (root, connection) = mount_privately()?;
    let (holder, received) = channel();
    let file = BackingFile {
        daemon: Arc::clone(daemon),
        holder: holder.clone(),
    };
    let session = Session::from_fd(file, connection, SessionACL::All, Config::default())?;
    thread::Builder::new().spawn(move || {
        // Without a server, the device is useless. The daemon notices the exit.
        if session.run().is_err() {
            process::exit(1);
        }
    })?;
    // `/proc/self` refers to the main thread, whose descriptor table the holder leaves.
    let path = format!("/proc/self/fd/{}/{FILE_NAME}", root.as_raw_fd());
    let ((report, attached), (dirtied, reports)) = (channel(), channel());
    // The holder cannot use the socket, which is not in its descriptor table.
    let link = Arc::clone(daemon);
    thread::Builder::new().spawn(move || reports.iter().for_each(|()| link.note_dirtied()))?;
    thread::Builder::new().spawn(move || match open_device(&path) {
        Ok((device, number)) => {
            let _ = report.send(Ok(number));
            hold(device, &received, &dirtied);
        }
        Err(error) => _ = report.send(Err(error)),
    })?;
    Ok((attached.recv().map_err(io::Error::other)??, holder))
}

/// Makes a FUSE mount that is attached nowhere. Returns its root and its `/dev/fuse`.
fn mount_privately() -> io::Result<(OwnedFd, OwnedFd)> {
    let context = fsopen("fuse", FsOpenFlags::FSOPEN_CLOEXEC);
    let context = context.map_err(|errno| io::Error::other(format!("fsopen: {errno}")))?;
    let connection = File::options().read(true).write(true).open("/dev/fuse")?;
    fsconfig_set_string(&context, "fd", connection.as_raw_fd().to_string())?;
    for (name, value) in [("rootmode", "40000"), ("user_id", "0"), ("group_id", "0")] {
        fsconfig_set_string(&context, name, value)?;
    }
    // The requests come from a kernel thread.
    fsconfig_set_flag(&context, "allow_other")?;
    fsconfig_create(&context)?;
    let flags = FsMountFlags::FSMOUNT_CLOEXEC;
    let root = fsmount(&context, flags, MountAttrFlags::empty())?;
    Ok((root, connection.into()))
}

/// Opens a new loop device for the file `path`, in a descriptor table of this thread's own, and makes its page dirty.
fn open_device(path: &str) -> io::Result<(File, Dev)> {
    leave_descriptors()?;
    let backing = File::options().read(true).write(true).open(path)?;
    let (device, number) = loop_device::attach(&backing)?;
    make_dirty(&device)?;
    Ok((device, number))
}

fn make_dirty(device: &File) -> io::Result<()> {
    device.write_all_at(&[0; DEVICE_BYTES], 0)
}

/// A task for the holder.
enum Task {
    MakeDirty,
    Close {
        leaves_clean: bool,
        done: Sender<()>,
    },
}

/// Runs the holder's tasks. Sends to `dirtied` each time that it has made the page dirty.
fn hold(device: File, tasks: &Receiver<Task>, dirtied: &Sender<()>) {
    for task in tasks {
        match task {
            Task::MakeDirty => {
                stop_point("before-dirtying");
                if make_dirty(&device).is_err() {
                    // No later `sync` would wait. The daemon notices the exit, and makes up for the device.
                    process::exit(1);
                }
                let _ = dirtied.send(());
            }
            Task::Close { leaves_clean, done } => {
                if leaves_clean {
                    let _ = device.sync_data();
                }
                drop(device);
                let _ = done.send(());
                return;
            }
        }
    }
}

/// The helper's side of its connection to the daemon.
struct DaemonLink {
    socket: UnixStream,
    patience: Duration,
    state: Mutex<LinkState>,
    changed: Condvar,
}

#[derive(Default)]
struct LinkState {
    /// When the unanswered request times out, if there is such a request.
    deadline: Option<Instant>,
    /// The reply to the last request that has one.
    is_flushed: bool,
    reports_errors: bool,
    has_ended: bool,
    /// How many [`Task::MakeDirty`] the holder has yet to do.
    dirtyings_due: usize,
    /// Whether the daemon was last told [`PAGE_IS_CLEAN`].
    is_reported_clean: bool,
}

impl DaemonLink {
    /// Notes a message from the daemon. `None` stands for the daemon's end.
    fn receive(&self, message: Option<Message>) {
        let mut state = locked(&self.state);
        match message {
            Some(Message::Working) => state.deadline = Some(Instant::now() + self.patience),
            Some(Message::Flushed) => (state.deadline, state.is_flushed) = (None, true),
            Some(Message::Failed) => (state.deadline, state.is_flushed) = (None, false),
            Some(Message::ReportErrors) => state.reports_errors = true,
            Some(Message::IgnoreErrors) => state.reports_errors = false,
            None => state.has_ended = true,
        }
        self.announce_change(state);
    }

    fn note_dirtied(&self) {
        let mut state = locked(&self.state);
        state.dirtyings_due -= 1;
        self.announce_change(state);
    }

    /// Wakes the waiting threads, and tells the daemon if the page is dirty again. A stopped daemon is told only once
    /// it has replied, so that messages cannot fill the socket.
    fn announce_change(&self, mut state: MutexGuard<'_, LinkState>) {
        if state.is_reported_clean && state.dirtyings_due == 0 && state.deadline.is_none() {
            state.is_reported_clean = false;
            let _ = (&self.socket).write_all(&[PAGE_IS_DIRTY]);
        }
        self.changed.notify_all();
    }

    /// Has the holder make the page dirty. If that takes long, tells the daemon that the page is clean, and returns.
    fn make_dirty_by(&self, holder: &Sender<Task>) {
        let mut state = locked(&self.state);
        // The mutex ensures that this task comes before `Task::Close`.
        if state.has_ended || holder.send(Task::MakeDirty).is_err() {
            return;
        }
        state.dirtyings_due += 1;
        let is_due = |state: &mut LinkState| state.dirtyings_due > 0;
        let waited = (self.changed).wait_timeout_while(state, DIRTYING_WAIT_MAX, is_due);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner).0;
        if is_due(&mut state) && !state.is_reported_clean {
            state.is_reported_clean = true;
            let _ = (&self.socket).write_all(&[PAGE_IS_CLEAN]);
        }
    }

    /// Asks the daemon for a flush, and returns whether the flush has succeeded in time.
    fn flush(&self) -> bool {
        // While an earlier request is overdue, this fails at once. So a call that writes the page twice, as `syncfs`
        // does, waits for only one timeout.
        let Some(mut state) = self.await_reply() else {
            return false;
        };
        state.deadline = Some(Instant::now() + self.patience);
        drop(state);
        (&self.socket).write_all(&[FLUSH]).is_ok()
            && self.await_reply().is_some_and(|state| state.is_flushed)
    }

    /// Waits until no request is unanswered. Returns `None` after the timeout, or if the daemon has ended.
    fn await_reply(&self) -> Option<MutexGuard<'_, LinkState>> {
        let mut state = locked(&self.state);
        while !state.has_ended {
            let Some(deadline) = state.deadline else {
                return Some(state);
            };
            let left = deadline.checked_duration_since(Instant::now())?;
            let waited = self.changed.wait_timeout(state, left);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        None
    }
}

/// The private mount: a directory with one file, which reads as zeros.
struct BackingFile {
    daemon: Arc<DaemonLink>,
    holder: Sender<Task>,
}

impl BackingFile {
    /// Serves a write of the page, and returns whether the write succeeds.
    fn write_page(&self) -> bool {
        // The page must be dirty again before the flush begins. Otherwise a `sync` could find it clean, although a
        // change has missed the flush.
        self.daemon.make_dirty_by(&self.holder);
        self.daemon.flush() || !locked(&self.daemon.state).reports_errors
    }
}

impl fuser::Filesystem for BackingFile {
    fn lookup(&self, _: &Request, _: INodeNo, _: &OsStr, reply: ReplyEntry) {
        reply.entry(&CACHED, &attributes(FILE), Generation(0));
    }

    fn getattr(&self, _: &Request, node: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&CACHED, &attributes(node));
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _: u64,
        len: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        reply.data(&[0; DEVICE_BYTES][..DEVICE_BYTES.min(len as usize)]);
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.write_page() {
            true => reply.written(data.len() as u32),
            false => reply.error(fuser::Errno::EIO),
        }
    }
}

fn attributes(node: INodeNo) -> FileAttr {
    FileAttr {
        ino: node,
        size: DEVICE_BYTES as u64,
        blocks: 0,
        atime: UNIX_EPOCH,
        mtime: UNIX_EPOCH,
        ctime: UNIX_EPOCH,
        crtime: UNIX_EPOCH,
        kind: match node {
            FILE => FileType::RegularFile,
            _ => FileType::Directory,
        },
        perm: 0o700,
        nlink: 1,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: DEVICE_BYTES as u32,
        flags: 0,
    }
}
