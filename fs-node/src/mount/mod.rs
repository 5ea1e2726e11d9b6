//! Serves a node's volume as a FUSE mount, and keeps the kernel's caches coherent with the other nodes.
//!
//! The kernel caches pages, sizes and dentries, and uses them without asking the FUSE daemon. When another node changes
//! a file, the daemon must invalidate those caches, although the invalidation can block on kernel locks that the
//! daemon's own pending requests hold. The rules for doing that without deadlock are pure state machines in `fs_core`.
//! The daemon *steps* a state machine with an input, and executes its outputs.
//!
//! The files of this module use these terms:
//!
//! | term | meaning |
//! |---|---|
//! | glock | A node's cluster lock on an inode: UN (unlocked), SH (shared), DF (shared, for direct I/O) or EX (exclusive). The node keeps a glock cached until another node *revokes* it. |
//! | holder | One task's use of a glock. |
//! | loan | While the kernel may cache a file's pages, the node keeps the file's glock. The glock is then *lent* to the kernel. |
//! | recall | Invalidating a file's cached pages, in order to end the loan. |
//! | pin | A reference that prevents all nodes from freeing an inode. It is unrelated to the kernel's pinned pages. |
//! | pause | The time in which the node's lease has not been renewed, so that its locks may be invalid. Requests wait during a pause. |
//!
//! The mount consists of the following parts. **A part imports only the parts below it in the table**, which a test
//! checks.
//!
//! | part | type | purpose |
//! |---|---|---|
//! | `fuse` | `Requests` | Mounts the volume, and decodes the kernel's requests. |
//! | `daemon` | `Daemon` | Constructs the other parts, and dispatches work to them. |
//! | `supervisor` | `Supervisor` | Pauses, fails, flushes and rejoins the whole mount. |
//! | `reports` | `Reports` | Explains slow requests and the holders of locks to the operator. |
//! | `replies` | `Replies` | Tracks the pending requests, and encodes their replies. |
//! | `ioctls` | `Ioctls` | Serves the ioctls. |
//! | `growth` | | Encodes the ioctl that enlarges the volume. |
//! | `names` | `NameWork` | Serves directories, and keeps the kernel's dentries coherent. |
//! | `contents` | `Contents` | Serves files, and keeps their cached pages and sizes coherent. |
//! | `kernels` | `Workarounds` | Works around the bugs of particular kernels. |
//! | `locks` | `FileLocks` | Serves `fcntl` and `flock` locks. |
//! | `call` | `Call` | Represents one request, and has the steps that most requests share. |
//! | `basics` | `Basics` | Constructs the parts below. |
//! | `life` | `Life` | Decides from the lease when a request may begin, and when a change must be flushed. |
//! | `tasks` | `Tasks` | Runs jobs on the thread pools. |
//! | `activity` | `Counters`, `RequestLog` | Counts and logs what the mount does. |
//! | `inodes` | `Inodes` | Records what the kernel caches of each inode. |
//! | `connection` | `Connection`, `OwnCalls` | Sends notifications, and makes system calls on the mount. |
//! | `sync_device` | `SyncDevice` | Makes `sync` and `syncfs` wait for the mount. |
//! | `callers` | `Caller` | Identifies and inspects the thread that sent a request. |
//! | `threads` | | Waits for other threads. |
//! | `options` | `MountOptions` | Holds the settings. |
//! | `reply` | `Errno` | Defines errors and the functions that reply. |

pub(crate) mod activity;
mod basics;
mod call;
mod callers;
mod connection;
mod contents;
mod daemon;
mod fuse;
mod growth;
pub(crate) mod inodes;
mod ioctls;
mod kernels;
mod life;
mod locks;
mod names;
mod options;
mod replies;
mod reply;
pub(crate) mod reports;
mod supervisor;
pub(crate) mod sync_device;
mod tasks;
mod threads;

use std::fs::File;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};
use std::{io, thread};

use dlm_locks::internal::is_expired;
use fs_core::kernel_names;
use fs_core::mount_life::{self, MountLife};
use fs_core::mounted_file::Input;
use fs_node_filesystem::Node;
use fs_node_filesystem::for_mount::{KernelCaches, Latencies, stop_point};
use parking_lot::Mutex;
use tokio::time::timeout;

pub use self::activity::counters::MountCounters;

use self::activity::request_log::Follower;
use self::daemon::{Current, Daemon};
use self::fuse::session::{self, Unmounter};

pub use self::growth::grow;
pub use self::options::MountOptions;

use self::names::state::NAME_LIFETIME;
use self::reports::requests::Listing;
use self::threads::poll_until;

/// How often the mount checks the lease by its own clock, in case the session's thread hangs.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How often the daemon flushes dirty mapped pages. A node promises to flush changes every 5 s, which leaves 1 s for
/// the flush itself.
const SAVE: Duration = Duration::from_secs(4);

/// A mounted volume. Clones are the same mount. All calls may block, so do not make them on a runtime's thread.
#[derive(Clone)]
pub struct Mount {
    /// The daemon of the latest connection to the kernel. A connection that was replaced keeps its failed daemon.
    current: Arc<Mutex<Current>>,
    /// Lock this before `current`.
    unmounter: Arc<Mutex<Unmounter>>,
    ended: Ended,
    flags: Arc<Flags>,
}

type Ended = Arc<OnceLock<Result<(), String>>>;

#[derive(Default)]
struct Flags {
    /// The result of [`Mount::has_left_whole`].
    has_left_whole: AtomicBool,
    /// [`Mount::wait`] has returned.
    is_drained: AtomicBool,
}

impl Mount {
    /// Mounts the node's volume on the directory `at`, and returns when programs can use it.
    ///
    /// # Errors
    /// If the kernel or `fusermount3` refuses, or if the node has had a mount before.
    pub fn start(node: &Node, at: &Path, options: &MountOptions) -> io::Result<Self> {
        let daemon = Arc::new(Daemon::new(node, at, options)?);
        attach(&daemon)?;
        if let Some(directory) = (options.unsaved_folder.as_ref()).filter(|_| options.may_rejoin) {
            inherit_losses(&daemon, directory)?;
        }
        let first = Arc::new(Mutex::new(Arc::clone(&daemon)));
        let (current, ended) = (Arc::new(Mutex::new(Arc::clone(&first))), Ended::default());
        let unmounter = session::start(&first, at, on_end(&first, &current, &ended))?;
        let mount = Self {
            current,
            unmounter: Arc::new(unmounter.into()),
            ended,
            flags: Arc::default(),
        };
        let started = mount.start_threads(&daemon);
        started.inspect_err(|_| mount.unmount())?;
        Ok(mount)
    }

    fn daemon(&self) -> Arc<Daemon> {
        Arc::clone(&self.current.lock().lock())
    }

    /// Returns the node that serves the mount now.
    #[must_use]
    pub fn node(&self) -> Node {
        self.daemon().basics.node.clone()
    }

    /// Waits until the volume is unmounted and the last request has ended. The node can then be stopped.
    ///
    /// # Errors
    /// If the connection to the kernel broke.
    pub fn wait(&self) -> io::Result<()> {
        let (ended, daemon) = (self.ended.wait(), self.daemon());
        self.unmounter.lock().uncover();
        daemon.basics.life.step(mount_life::Input::Closing);
        daemon.locks.close();
        poll_until(|| daemon.basics.tasks.is_idle());
        daemon.supervisor.take_caches_back(&Input::Evicted);
        daemon.names.forget_all();
        poll_until(|| daemon.basics.tasks.is_idle());
        self.flags.is_drained.store(true, Ordering::SeqCst);
        ended.clone().map_err(io::Error::other)
    }

    /// Flushes the pages that were changed through mappings, and detaches the mount. Programs that still use it get
    /// EIO.
    pub fn unmount(&self) {
        let (detached, daemon) = (self.unmounter.lock().unmount(), self.daemon());
        daemon.basics.life.step(mount_life::Input::Closing);
        daemon.supervisor.take_caches_back(&Input::Recalled);
        let _ = self.ended.set(detached.map_err(|error| error.to_string()));
    }

    /// Returns why the mount replies with EIO, if it has failed.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        self.daemon().basics.life.failure().cloned()
    }

    /// Returns how long programs have been waiting for a lease, if they are.
    #[must_use]
    pub fn paused_for(&self) -> Option<Duration> {
        self.daemon().basics.life.pause_length()
    }

    /// Returns the age of the oldest pending request.
    #[doc(hidden)]
    #[must_use]
    pub fn longest_wait(&self) -> Duration {
        self.daemon().replies.longest_wait()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn list_requests(&self) -> Listing {
        self.daemon().reports.list_requests()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn follow_requests(&self) -> Follower {
        self.daemon().basics.request_log.follow()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn latencies(&self) -> Latencies {
        self.daemon().basics.counters.latencies.clone()
    }

    /// Returns whether this kernel can zero a write that extends a mapped file.
    #[doc(hidden)]
    #[must_use]
    pub fn kernel_zeroes_appends(&self) -> bool {
        self.daemon().basics.connection.abilities().zeroes_last_page
    }

    /// Explains why `syncfs` cannot wait for this mount, if the mount therefore flushes each change.
    #[doc(hidden)]
    #[must_use]
    pub fn sync_warning(&self) -> Option<String> {
        self.daemon()
            .basics
            .connection
            .kernel()
            .sync_warning
            .clone()
    }

    /// Returns whether the mount lost no data although it failed, because it was unmounted during a pause with no
    /// unflushed changes.
    #[doc(hidden)]
    #[must_use]
    pub fn has_left_whole(&self) -> bool {
        self.flags.has_left_whole.load(Ordering::SeqCst)
    }

    /// Returns the FUSE device and the list of inodes, for the mount's sentinel.
    #[doc(hidden)]
    pub fn sentinel_files(&self) -> io::Result<(File, File)> {
        let daemon = self.daemon();
        (daemon.supervisor).sentinel_files(daemon.basics.node.lease().ok())
    }

    /// Returns whether an unmount has begun.
    #[doc(hidden)]
    #[must_use]
    pub fn is_ending(&self) -> bool {
        self.daemon().basics.life.ask(MountLife::is_closing)
    }

    /// Withdraws the node permanently, and returns once the kernel has dropped its caches. Dirty pages are lost. The
    /// mount fails automatically if the node loses its session or withdraws.
    pub fn fail(&self, why: &str) {
        // A rejoin holds this mutex from its last check until the new daemon serves.
        let current = self.current.lock();
        let daemon = Arc::clone(&current.lock());
        daemon.basics.life.step(mount_life::Input::Barred);
        drop(current);
        daemon.supervisor.fail(why);
    }

    /// Works like [`Self::fail`] for a node that has ended by itself, so the mount may still rejoin.
    #[doc(hidden)]
    pub fn lose(&self, why: &str) {
        self.daemon().supervisor.fail(why);
    }

    /// Returns whether the mount has [`MountOptions::may_rejoin`], and has failed only because its session expired.
    #[doc(hidden)]
    #[must_use]
    pub fn may_rejoin(&self) -> bool {
        let daemon = self.daemon();
        daemon.basics.life.ask(MountLife::may_rejoin)
            && self.ended.get().is_none()
            && is_expired(daemon.basics.node.client())
    }

    /// Describes what a failed mount waits for before its node may be replaced, if anything.
    #[doc(hidden)]
    #[must_use]
    pub fn awaited(&self) -> Option<String> {
        let daemon = self.daemon();
        let is_idle = daemon.basics.tasks.is_idle()
            && daemon
                .basics
                .inodes
                .all()
                .iter()
                .all(|it| it.state().file.is_idle());
        let busy = || (!is_idle).then(|| "its remaining requests to finish".to_owned());
        daemon.supervisor.lost_lock().or_else(busy)
    }

    /// Lets a new node serve a failed mount. The old node must have stopped, and `awaited` must return `None`.
    ///
    /// # Errors
    /// If the mount may not join again. It then stays failed.
    #[doc(hidden)]
    pub fn hand_over(&self, node: &Node) -> io::Result<()> {
        self.rejoin(node).map(drop)
    }

    /// Works like [`Self::hand_over`]. If a new mount had to replace the failed one, returns why.
    #[doc(hidden)]
    pub fn rejoin(&self, node: &Node) -> io::Result<Option<&'static str>> {
        let old = self.daemon();
        let loss = old.supervisor.loss();
        let new = Arc::new(match loss {
            None => old.successor(node)?,
            Some(_) => old.for_new_mount(node)?,
        });
        attach(&new)?;
        match loss {
            None => self.go_on_in_place(&new).inspect_err(|_| {
                old.basics.life.step(mount_life::Input::AdoptionFailed);
                (new.basics.inodes.all().iter()).for_each(|inode| inode.state().drop_all_pins());
            })?,
            Some(loss) => self.replace(&new).map_err(|error| {
                old.basics.life.step(mount_life::Input::Barred);
                io::Error::other(format!("{loss}, and the mount cannot be replaced: {error}"))
            })?,
        }
        if let Err(error) = self.start_threads(&new) {
            self.fail(&format!("it cannot start a thread: {error}"));
        }
        Ok(loss)
    }

    fn go_on_in_place(&self, new: &Arc<Daemon>) -> io::Result<()> {
        new.supervisor.adopt_inodes()?;
        let current = self.current.lock();
        self.pass_life_on(&current, new)?;
        *current.lock() = Arc::clone(new);
        Ok(())
    }

    fn replace(&self, new: &Arc<Daemon>) -> io::Result<()> {
        let (mut unmounter, mut current) = (self.unmounter.lock(), self.current.lock());
        self.pass_life_on(&current, new)?;
        let next = Arc::new(Mutex::new(Arc::clone(new)));
        unmounter.replace(&next, on_end(&next, &self.current, &self.ended))?;
        *current = next;
        Ok(())
    }

    /// Gives the new daemon the failed one's list of losses, unless the mount must not rejoin any more.
    fn pass_life_on(&self, current: &Current, new: &Daemon) -> io::Result<()> {
        let old = Arc::clone(&current.lock());
        match self.ended.get().is_none() && old.basics.life.ask(MountLife::may_rejoin) {
            true => new.basics.life.succeed(&old.basics.life),
            false => Err(io::Error::other("it was unmounted or told to withdraw")),
        }
    }

    /// Removes the list of files with unflushed changes, unless the next mount has a loss to report. The node must have
    /// stopped.
    #[doc(hidden)]
    pub fn close(&self) {
        let daemon = self.daemon();
        if daemon.basics.life.failure().is_none() {
            daemon.basics.life.note_if_saved();
        }
        daemon.basics.life.close_list();
    }

    /// Makes the kernel drop its caches. Call this after the node's own tasks have changed files. Those tasks share the
    /// mount's glocks, so their changes cause no recall.
    pub fn refresh(&self) {
        self.daemon().supervisor.refresh();
    }

    #[must_use]
    pub fn counters(&self) -> MountCounters {
        let daemon = self.daemon();
        daemon.basics.counters.read(daemon.basics.inodes.len())
    }

    fn start_threads(&self, daemon: &Arc<Daemon>) -> io::Result<()> {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().build()?;
        let (mount, watched) = (self.clone(), Arc::clone(daemon));
        let thread = thread::Builder::new().name("mount-watch".into());
        thread.spawn(move || mount.watch(&watched, &runtime))?;
        let daemon = Arc::downgrade(daemon);
        let thread = thread::Builder::new().name("mount-save".into());
        thread.spawn(move || save_regularly(&daemon)).map(drop)
    }

    /// Pauses and resumes the mount with its lease, and fails it if the node is lost.
    fn watch(&self, daemon: &Arc<Daemon>, runtime: &tokio::runtime::Runtime) {
        let (node, mut interval) = (&daemon.basics.node, Duration::ZERO);
        let mut ticked_at = Instant::now();
        loop {
            let lost = runtime.block_on(async { timeout(interval, node.lost()).await.ok() });
            if self.flags.is_drained.load(Ordering::SeqCst) {
                return;
            }
            let lease = match lost.map_or_else(|| node.lease(), Err) {
                Ok(lease) => lease,
                Err(lost) => {
                    let withdrawn = daemon.basics.filesystem.volume.withdrawn();
                    return daemon
                        .supervisor
                        .fail(withdrawn.unwrap_or(&lost.to_string()));
                }
            };
            daemon.contents.replace_stuck_reaper();
            let Some(next) = daemon.supervisor.follow_lease(lease) else {
                let unsaved = daemon.basics.life.unsaved();
                (self.flags.has_left_whole).store(unsaved.is_none(), Ordering::SeqCst);
                let loss = unsaved.map(|what| format!(", and could not flush {what}"));
                let loss = loss.unwrap_or_default();
                return self.fail(&format!(
                    "it was unmounted while the lock servers were unreachable{loss}"
                ));
            };
            interval = next.min(LEASE_POLL_INTERVAL);
            daemon.basics.inodes.end_lingering();
            daemon.names.end_grace();
            if ticked_at.elapsed() > NAME_LIFETIME / 2 {
                daemon.names.confirm_applied();
                daemon.names.step_names(kernel_names::Input::Tick);
                ticked_at = Instant::now();
            }
        }
    }
}

/// Returns the function that ends the mount when the connection that `own` serves ends, unless that connection has been
/// replaced.
fn on_end(
    own: &Current,
    current: &Arc<Mutex<Current>>,
    ended: &Ended,
) -> impl FnOnce(io::Result<()>) + Send + use<> {
    let (own, current, ended) = (Arc::clone(own), Arc::clone(current), Arc::clone(ended));
    move |result| {
        let current = current.lock();
        if Arc::ptr_eq(&own, &current) {
            let _ = ended.set(result.map_err(|error| error.to_string()));
        }
    }
}

/// Registers a daemon for its node's callbacks about the kernel's caches.
fn attach(daemon: &Arc<Daemon>) -> io::Result<()> {
    let caches: Weak<dyn KernelCaches> = Arc::<Daemon>::downgrade(daemon);
    let first = daemon.basics.filesystem.retirement.kernel.set(caches);
    first.map_err(|_| io::Error::other("a node serves one mount; start another node"))
}

/// Periodically flushes pages that were changed through mappings, which the kernel would otherwise leave dirty for half
/// a minute. Also evicts surplus inodes. Returns when the daemon stops serving.
fn save_regularly(daemon: &Weak<Daemon>) {
    thread::sleep(SAVE);
    while let Some(daemon) = daemon
        .upgrade()
        .filter(|it| it.basics.life.check_serving().is_ok())
    {
        stop_point("before-save");
        // A paused mount cannot write, and a waiting own call would keep it from being unmounted.
        if !daemon.basics.life.is_paused() {
            daemon.contents.save_stores();
        }
        if daemon.basics.connection.abilities().prunes {
            let surplus = daemon
                .basics
                .inodes
                .surplus(daemon.basics.options.inodes_max);
            daemon.basics.connection.kernel().prune(&surplus);
        }
        drop(daemon);
        thread::sleep(SAVE);
    }
}

/// Takes over the list of losses that the previous daemon of this volume and mount point has left in `directory`.
fn inherit_losses(daemon: &Daemon, directory: &Path) -> io::Result<()> {
    let uuid = u128::from_be_bytes(daemon.basics.filesystem.volume.superblock().uuid);
    let at = daemon.basics.inodes.mount_point().to_string_lossy();
    let at = at.replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
    // A file's name has at most 255 bytes.
    let name = format!("{uuid:032x}{}", &at[at.len().saturating_sub(200)..]);
    daemon.basics.life.open_list(directory.join(name))
}
