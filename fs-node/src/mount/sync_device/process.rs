//! The helper process behind a mount's sync device, which `mod.rs` explains.
//!
//! The helper serves one file on a private FUSE mount, and attaches a loop device to that file. A write to the file
//! completes when the daemon has flushed the volume or has ended. If the mount has nothing to flush, or was unmounted
//! by force, the write waits for the daemon only briefly.
//!
//! The last close of a block device writes its dirty page. If that close happened while the process exits, the process
//! would wait for its own reply for ever. So one thread, the *holder*, keeps the loop device in a descriptor table of
//! its own. When the other threads exit, they close `/dev/fuse`, which fails the write.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, UNIX_EPOCH};
use std::{process, thread};

use fs_node_filesystem::for_mount::stop_point;
use fuser::{
    Config, FileAttr, FileHandle, FileType, FopenFlags, Generation, INodeNo, LockOwner, OpenFlags,
    ReplyAttr, ReplyData, ReplyEntry, ReplyOpen, ReplyWrite, Request, Session, SessionACL,
    WriteFlags,
};
use parking_lot::{Condvar, Mutex, MutexGuard};
use rustix::event::PollFlags;
use rustix::fs::Dev;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_flag,
    fsconfig_set_string, fsmount, fsopen,
};

use super::cgroups;
use super::fuse_device::has_event;
use super::loop_device::{self, DEVICE_BYTES};
use super::protocol::{
    Descriptors, FLUSH, FLUSH_FOR_SYNCFS, Greeting, Message, PAGE_IS_CLEAN, PAGE_IS_DIRTY,
};
use super::stand_in::{GRACE, MountView, StandIn};
use super::unflushed::UnflushedView;
use crate::mount::threads::leave_descriptors;

/// The name of the backing file, which `losetup --list` shows.
const FILE_NAME: &str = "glockwork-sync";
const FILE: INodeNo = INodeNo(2);
/// How long the kernel may cache the file's name and attributes, which never change.
const CACHED: Duration = Duration::from_secs(24 * 60 * 60);

/// How long a write waits until the page is dirty again.
const DIRTYING_WAIT_MAX: Duration = Duration::from_millis(100);

/// How often a write that waits for the daemon checks whether it still has to.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// Runs the helper until the daemon, whose socket is the standard input, closes that socket or ends.
pub fn run_sync_process() -> io::Result<()> {
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut messages = BufReader::new(socket.try_clone()?);
    let greeting = Greeting::receive(&mut messages)?;
    let daemon = Arc::new(DaemonLink {
        socket,
        mount: OnceLock::new(),
        state: Mutex::default(),
        changed: Condvar::new(),
    });
    let device = cgroups::move_to_root().and_then(|()| set_up(&daemon, greeting.volume));
    let (number, holder) = match device {
        Ok(device) => device,
        Err(error) => return writeln!(&daemon.socket, "{error}"),
    };
    let _ = writeln!(&daemon.socket, "{number}");
    if let Some(descriptors) = Descriptors::receive(&daemon.socket) {
        let mount = daemon.mount.get_or_init(|| {
            Arc::new(MountView {
                connection: descriptors.connection.into(),
                unflushed: UnflushedView::new(descriptors.unflushed),
                has_failed_syncfs: AtomicBool::new(false),
            })
        });
        let pings = descriptors.pings;
        let stand_in = StandIn::new(Arc::clone(mount), pings, number, greeting.patience);
        thread::Builder::new().spawn(move || stand_in.run())?;
        for byte in messages.bytes().map_while(Result::ok) {
            daemon.receive(Message::parse(byte));
        }
    }
    daemon.receive(None);
    // If errors are reported, the page stays dirty, so that the next `syncfs` fails.
    let leaves_clean = !daemon.state.lock().reports_errors;
    let (done, closed) = channel();
    if holder.send(Task::Close { leaves_clean, done }).is_ok() {
        let _ = closed.recv();
    }
    Ok(())
}

/// Mounts the backing file, and starts the threads that serve it and that hold its loop device.
fn set_up(daemon: &Arc<DaemonLink>, volume: u8) -> io::Result<(Dev, Sender<Task>)> {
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
    thread::Builder::new().spawn(move || match open_device(&path, volume) {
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
fn open_device(path: &str, volume: u8) -> io::Result<(File, Dev)> {
    leave_descriptors()?;
    let backing = File::options().read(true).write(true).open(path)?;
    let (device, number) = loop_device::attach(&backing, volume)?;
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
    /// Unset until the mount exists.
    mount: OnceLock<Arc<MountView>>,
    state: Mutex<LinkState>,
    changed: Condvar,
}

#[derive(Default)]
struct LinkState {
    /// When the unanswered request was sent, if there is such a request.
    asked_at: Option<Instant>,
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
        let mut state = self.state.lock();
        match message {
            Some(Message::Flushed) => (state.asked_at, state.is_flushed) = (None, true),
            Some(Message::Failed) => (state.asked_at, state.is_flushed) = (None, false),
            Some(Message::ReportErrors) => state.reports_errors = true,
            Some(Message::IgnoreErrors) => state.reports_errors = false,
            None => state.has_ended = true,
        }
        self.announce_change(state);
    }

    fn note_dirtied(&self) {
        let mut state = self.state.lock();
        state.dirtyings_due -= 1;
        self.announce_change(state);
    }

    /// Wakes the waiting threads, and tells the daemon if the page is dirty again. A stopped daemon is told only once
    /// it has replied, so that messages cannot fill the socket.
    fn announce_change(&self, mut state: MutexGuard<'_, LinkState>) {
        if state.is_reported_clean && state.dirtyings_due == 0 && state.asked_at.is_none() {
            state.is_reported_clean = false;
            let _ = (&self.socket).write_all(&[PAGE_IS_DIRTY]);
        }
        self.changed.notify_all();
    }

    /// Has the holder make the page dirty. If that takes long, tells the daemon that the page is clean, and returns.
    fn make_dirty_by(&self, holder: &Sender<Task>) {
        let mut state = self.state.lock();
        // The mutex ensures that this task comes before `Task::Close`.
        if state.has_ended || holder.send(Task::MakeDirty).is_err() {
            return;
        }
        state.dirtyings_due += 1;
        let is_due = |state: &mut LinkState| state.dirtyings_due > 0;
        self.changed
            .wait_while_for(&mut state, is_due, DIRTYING_WAIT_MAX);
        if is_due(&mut state) && !state.is_reported_clean {
            state.is_reported_clean = true;
            let _ = (&self.socket).write_all(&[PAGE_IS_CLEAN]);
        }
    }

    /// Asks the daemon for a flush, and returns whether all changes are durable.
    fn flush(&self) -> bool {
        let Some(mount) = self.mount.get() else {
            return true;
        };
        // An earlier request may have been sent before the latest changes, so its reply does not count.
        let mut state = match self.await_reply(mount) {
            Ok(state) => state,
            Err(is_durable) => return is_durable,
        };
        state.asked_at = Some(Instant::now());
        drop(state);
        let request = match mount.has_failed_syncfs.swap(false, Ordering::SeqCst) {
            true => FLUSH_FOR_SYNCFS,
            false => FLUSH,
        };
        (&self.socket).write_all(&[request]).is_ok()
            && (self.await_reply(mount)).map_or_else(|is_durable| is_durable, |it| it.is_flushed)
    }

    /// Waits until no request is unanswered. If a longer wait is pointless, returns as the error whether all changes
    /// are durable.
    fn await_reply(&self, mount: &MountView) -> Result<MutexGuard<'_, LinkState>, bool> {
        let mut state = self.state.lock();
        while !state.has_ended {
            let Some(asked_at) = state.asked_at else {
                return Ok(state);
            };
            if asked_at.elapsed() >= GRACE {
                let is_durable = !mount.unflushed.is_set();
                if is_durable || has_event(&mount.connection, PollFlags::ERR) {
                    return Err(is_durable);
                }
            }
            self.changed.wait_for(&mut state, CHECK_EVERY);
        }
        Err(false)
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
        self.daemon.flush() || !self.daemon.state.lock().reports_errors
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
