//! A node's volume as a FUSE mount, for any program.
//!
//! | file | job |
//! |---|---|
//! | `fuse/` | everything that knows the crate `fuser` |
//! | `daemon.rs` | the shared state, and the threads that serve requests |
//! | `inodes.rs` | the inodes that the kernel knows, and what it caches of each |
//! | `names.rs`, `attributes.rs`, `files.rs` | requests about names, attributes and open files |
//! | `pages.rs` | the loop around [`fs_core::kernel_cache`], which keeps pages coherent |
//! | `directories.rs` | the loop around [`fs_core::name_cache`], which keeps names coherent |
//! | `walks.rs` | fetches inodes ahead of a program that goes through a listing |
//! | `moved.rs` | files and directories that another node has moved |
//! | `sizes.rs`, `truncations.rs` | the kernel's size of a file that another node has changed |
//! | `appends.rs` | keeps appended records whole |
//! | `write_backs.rs` | gets stores into mappings out of the kernel |
//! | `caller.rs`, `unapplied.rs` | the threads behind requests, and whether they have applied their answers |
//! | `own_calls.rs` | the daemon's system calls on its own mount |
//! | `transfer.rs` | reads and writes, once that machine allows them |
//! | `direct.rs` | reads and writes past the kernel's cache |
//! | `synchronous.rs` | whether the mount has the option `sync` now |
//! | `users.rs` | the programs and paths in the lock graph |
//! | `locks.rs` | `flock` and `fcntl` |
//! | `growth.rs` | the ioctl that adds space or a journal |

mod appends;
mod attributes;
mod caller;
mod counters;
mod daemon;
mod direct;
mod directories;
mod files;
mod fuse;
mod growth;
mod inodes;
mod locks;
mod moved;
mod names;
mod options;
mod own_calls;
mod pages;
mod sizes;
mod synchronous;
mod transfer;
mod truncations;
mod unapplied;
mod users;
mod walks;
mod write_backs;

use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use std::{io, thread};

use fs_core::kernel_cache::Input;
use fs_core::name_cache;
use tokio::time::timeout;

pub use self::counters::MountCounters;
use self::daemon::{Daemon, until};
use self::fuse::session::{self, Unmounter};
pub use self::growth::grow;
pub use self::options::MountOptions;
use crate::filesystem::node::Node;
use crate::filesystem::vfs::KernelCaches;

/// How often the mount checks the lease by its own clock, in case the session's thread hangs.
const LOOK: Duration = Duration::from_millis(250);

/// The pause between two savings of the stores. It leaves a second of the promised five for the work.
const SAVE: Duration = Duration::from_secs(4);

/// A mounted volume. Clones are the same mount. All calls may block, so do not make them on a runtime's thread.
#[derive(Clone)]
pub struct Mount {
    daemon: Arc<Daemon>,
    unmounter: Arc<Unmounter>,
    ended: Arc<OnceLock<Result<(), String>>>,
}

impl Mount {
    /// Mounts the node's volume on the directory `at`, and returns when programs can use it.
    ///
    /// # Errors
    /// If the kernel or `fusermount3` refuses, or if the node has had a mount before.
    pub fn start(node: &Node, at: &Path, options: &MountOptions) -> io::Result<Self> {
        let daemon = Arc::new(Daemon::new(node, options)?);
        daemon.users.mount_point.get_or_init(|| at.into());
        let caches: Weak<dyn KernelCaches> = Arc::<Daemon>::downgrade(&daemon);
        let first = daemon.filesystem.retirement.kernel.set(caches);
        first.map_err(|_| io::Error::other("a node serves one mount; start another node"))?;
        let ended = Arc::new(OnceLock::new());
        let end = Arc::clone(&ended);
        let unmounter = session::start(&daemon, at, move |result| {
            let _ = end.set(result.map_err(|error| error.to_string()));
        })?;
        let mount = Self {
            daemon,
            unmounter: Arc::new(unmounter),
            ended,
        };
        let started = mount.watch(node).and_then(|()| mount.save_regularly());
        started.inspect_err(|_| mount.unmount())?;
        Ok(mount)
    }

    /// Waits until the volume is unmounted and the last request has ended. The node can then be stopped.
    ///
    /// # Errors
    /// If the connection to the kernel broke.
    pub fn wait(&self) -> io::Result<()> {
        let ended = self.ended.wait();
        self.daemon.is_closing.store(true, Ordering::SeqCst);
        self.daemon.locks.close();
        until(|| self.daemon.is_idle());
        self.take_caches_back(&Input::Evicted);
        self.daemon.forget_all();
        until(|| self.daemon.is_idle());
        ended.clone().map_err(io::Error::other)
    }

    /// Saves the pages that were changed through mappings, and detaches the mount. Programs that still use it get EIO.
    pub fn unmount(&self) {
        let detached = self.unmounter.unmount();
        self.daemon.is_closing.store(true, Ordering::SeqCst);
        self.take_caches_back(&Input::Recalled);
        let _ = self.ended.set(detached.map_err(|error| error.to_string()));
    }

    /// Returns why the mount answers EIO, if it has failed.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        self.daemon.failure.get().cloned()
    }

    /// Returns how long programs have been waiting for a lease, if they are.
    #[must_use]
    pub fn paused_for(&self) -> Option<Duration> {
        self.daemon.node.is_paused().then_some(Duration::ZERO)
    }

    /// Withdraws the node, and returns once the kernel has dropped its caches. Dirty pages are lost. The mount calls
    /// this itself if the node loses its session or withdraws.
    pub fn fail(&self, why: &str) {
        let _ = self.daemon.failure.set(why.to_owned());
        let filesystem = &self.daemon.filesystem;
        filesystem.volume.withdraw(why);
        self.daemon.locks.close();
        self.take_caches_back(&Input::Lost);
        filesystem.retirement.client.abandon(why);
    }

    /// Makes the kernel drop its caches. The node's own tasks share the mount's glocks, so their changes cause no
    /// recall: call this after them.
    pub fn refresh(&self) {
        for inode in self.daemon.inodes.all() {
            self.daemon.step(&inode, Input::Recalled);
            self.daemon.recall_names(&inode);
            self.daemon.invalidate(inode.number);
        }
    }

    #[must_use]
    pub fn counters(&self) -> MountCounters {
        self.daemon.counters.read(self.daemon.inodes.len())
    }

    /// Steps every file with `input` until none has pages. The daemon must be refusing new requests.
    fn take_caches_back(&self, input: &Input) {
        let mut inodes = self.daemon.inodes.all();
        until(|| {
            inodes.retain(|inode| {
                self.daemon.step(inode, input.clone());
                // Without its attributes, the kernel has to ask before it searches a directory.
                self.daemon.invalidate(inode.number);
                self.daemon.step_names(inode, name_cache::Input::Evicted);
                !inode.state().is_idle()
            });
            inodes.is_empty()
        });
    }

    /// Starts the thread that fails the mount if the node is lost.
    fn watch(&self, node: &Node) -> io::Result<()> {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().build()?;
        let (mount, node) = (self.clone(), node.clone());
        let watch = move || {
            loop {
                let lost = runtime.block_on(async { timeout(LOOK, node.lost()).await.ok() });
                if mount.ended.get().is_some() {
                    return;
                }
                if let Some(lost) = lost.or_else(|| node.lease().err()) {
                    let withdrawn = mount.daemon.filesystem.volume.withdrawn();
                    return mount.fail(&withdrawn.map_or_else(|| lost.to_string(), str::to_owned));
                }
                mount.daemon.inodes.end_lingering();
                mount.daemon.unapplied.sweep();
                mount.daemon.tick_names();
            }
        };
        let thread = thread::Builder::new().name("mount-watch".into());
        thread.spawn(watch).map(drop)
    }

    /// Starts the thread that saves the stores into mappings. The kernel alone would keep them for half a minute.
    fn save_regularly(&self) -> io::Result<()> {
        let daemon = Arc::downgrade(&self.daemon);
        let save = move || {
            thread::sleep(SAVE);
            while let Some(daemon) = daemon.upgrade().filter(|it| it.check_serving().is_ok()) {
                daemon.save_stores();
                drop(daemon);
                thread::sleep(SAVE);
            }
        };
        let thread = thread::Builder::new().name("mount-save".into());
        thread.spawn(save).map(drop)
    }
}
