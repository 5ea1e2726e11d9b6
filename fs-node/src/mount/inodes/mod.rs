//! The table of the inodes that the kernel knows, with the daemon's record of what the kernel caches of each. The
//! kernel forgets inodes under memory pressure, and since Linux 6.18 also on request. A *pin* keeps all nodes from
//! freeing an inode.
//!
//! An inode's number is its block. An entry holds no lock, so another node can free the inode and reuse that block. The
//! *formal number*, gfs2's generation number, tells the two inodes apart.

mod paths;
pub(crate) mod published;
pub(super) mod reads;

use std::any::Any;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::fs::File;
use std::io;
use std::mem::take;
use std::num::NonZeroU32;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use fs_core::gfs2::disk::{Dinode, FileType, Inum};
use fs_core::kernel_cache::Tick;
use fs_core::kernel_places::Input::Forgotten;
use fs_core::mounted_file::MountedFile;
use fs_node_filesystem::for_mount::{CachedInode, needs_access_time};
use parking_lot::{Mutex, MutexGuard};

use self::published::Published;
use self::reads::{DirtyPages, Repetition};
use super::callers::caller::{Caller, OwnThread, is_running};
use super::connection::own_calls::Places;
use super::reply::Errno;

/// The minimum and maximum time for which a lookup's pin *lingers* (is kept after the reply), and how many pins may
/// linger.
const LINGER: Duration = Duration::from_secs(1);
const LINGER_MAX: Duration = Duration::from_secs(10);
const LINGERING_MAX: usize = 1024;

/// How long an inode counts as contended after the node gave up its glock.
const CONTENDED: Duration = Duration::from_secs(5);

/// The node id under which the kernel knows the root.
const FUSE_ROOT: u64 = fuser::INodeNo::ROOT.0;

/// A file's *link*: the inode number of its directory, and its name there.
pub(crate) type Link = (u64, Box<[u8]>);

pub(crate) struct Inode {
    pub(crate) number: u64,
    state: Mutex<InodeState>,
}

/// The daemon's state for each inode that the kernel knows. Before Linux 6.18 there can be millions of unused inodes,
/// so any state that an unused inode does not need is in [`Busy`].
#[derive(Default)]
pub(crate) struct InodeState {
    pub(crate) formal: u64,
    /// For lock listings: the name under which the mount last saw the inode, and the thread of the last request.
    pub(crate) link: Option<Link>,
    pub(crate) thread: u32,
    /// The inode's place in [`Published`], or 0.
    slot: u32,
    /// The kernel's id of the last request.
    pub(crate) request: u64,
    /// For a directory, the last thread that has listed it.
    pub(crate) lister: u32,
    /// FUSE's lookup count: the number of replies that gave the kernel this inode, minus the lookups that the kernel
    /// has forgotten.
    pub(crate) lookups: u64,
    /// How many of `lookups` may belong to earlier inodes in the same block. The kernel keeps such an inode while it
    /// has a stale dentry, but no longer finds it by its number, so it cannot be pruned.
    pub(crate) earlier_lookups: u32,
    /// Whether this node removed the last name, and is waiting for the kernel to forget the inode
    /// (`names/unlinked.rs`).
    pub(crate) is_nameless: bool,
    /// Whether the kernel may have a dentry for the inode under another name than `link`.
    pub(crate) had_other_name: bool,
    /// Whether the kernel has received the inode's attributes or ACL since the daemon last invalidated them.
    pub(crate) has_attributes: bool,
    pub(crate) sent: Sent,
    /// Whether the last attempt to read the size has failed, as it does on a damaged volume. Own calls then fail too.
    pub(crate) is_unreadable: bool,
    pub(crate) changed_at: Option<Stamp>,
    /// When the node last gave up the inode's glock.
    pub(crate) revoked_at: Option<Stamp>,
    /// The state machine for the inode's cached pages and size in the kernel. Only `contents/machine.rs` steps it.
    pub(crate) file: MountedFile,
    busy: Option<Box<Busy>>,
}

/// What the daemon remembers of the attributes in its last reply.
#[derive(Default)]
pub(crate) enum Sent {
    #[default]
    Nothing,
    /// A regular file or a symlink. Its state machine stores the size and the permissions.
    File { needs_access_time: bool },
    /// Any other inode. Programs can use it without sending a request, and thus even after another node has freed it.
    Whole(Box<Dinode>),
}

impl Sent {
    pub(crate) fn of(dinode: &Dinode) -> Self {
        match dinode.file_type() {
            Some(FileType::Regular | FileType::Link) => Self::File {
                needs_access_time: needs_access_time(dinode),
            },
            _ => Self::Whole(Box::new(dinode.clone())),
        }
    }

    pub(crate) fn is_directory(&self) -> bool {
        matches!(self, Self::Whole(dinode) if dinode.is_directory())
    }

    pub(crate) fn may_be_directory(&self) -> bool {
        matches!(self, Self::Nothing) || self.is_directory()
    }
}

/// A timestamp in milliseconds. It wraps around after 49 days, so use it only for hints.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp(NonZeroU32);

impl Stamp {
    pub(crate) fn now() -> Self {
        static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
        Self(NonZeroU32::new(ORIGIN.elapsed().as_millis() as u32).unwrap_or(NonZeroU32::MIN))
    }

    pub(crate) fn elapsed(self) -> Duration {
        Duration::from_millis(Self::now().0.get().wrapping_sub(self.0.get()).into())
    }
}

/// The state that only an inode in use needs.
#[derive(Default)]
pub(crate) struct Busy {
    /// One pin for each open handle or lingering lookup. The pins prevent all nodes from freeing the inode.
    pub(crate) pins: Vec<Arc<CachedInode>>,
    /// Handles with a lower number have no pin, because their file was freed before the mount rejoined the cluster.
    pub(crate) first_handle: u64,
    /// The single-use numbers under which lookups have returned this inode (`names/moved.rs`), each with the directory
    /// of its lookup. They keep this entry until the kernel forgets them, even if it has forgotten the inode itself.
    pub(crate) alias_inodes: BTreeMap<u64, u64>,
    /// The requests that wait in the state machine, by their ids there. Only `contents/jobs.rs` knows their type.
    pub(crate) jobs: HashMap<u64, Box<dyn Any + Send>>,
    /// The jobs of the writes whose pages are being invalidated, each with the invalidating thread once it has started.
    pub(crate) repairs: HashMap<u64, Option<OwnThread>>,
    /// The job and range of the last buffered write that has run out of space (`contents/failed_writes.rs`).
    pub(crate) short_write: Option<(u64, Range<u64>)>,
    /// When the last read, write or resize began to be served.
    pub(crate) served_at: Tick,
    /// The id of the request that opened the first handle.
    pub(crate) opened: u64,
    /// The thread that opened each handle, for the lock graph.
    pub(crate) openers: HashMap<u64, u32>,
    /// The number of replies with attributes, and its value when a direct write last invalidated the attributes.
    pub(crate) attributes_sent: u64,
    pub(crate) attributes_dropped: Option<u64>,
    /// The error of a write-back that the daemon acknowledged early, while the node had no lease. The next `fsync`
    /// reports the error.
    pub(crate) write_back_error: Option<Errno>,
    /// Whether a direct write has failed since the last truncation (`kernels/rollbacks.rs`).
    pub(crate) has_failed_write: bool,
    /// Whether a write had `RWF_APPEND`. `None` until a write has been inspected (`kernels/append_flag.rs`).
    pub(crate) had_append_flag: Option<bool>,
    pub(crate) dirty: DirtyPages,
    pub(crate) repetitions: VecDeque<Repetition>,
}

impl Busy {
    /// Returns whether this state can be discarded if the inode has no open file.
    fn is_idle(&self) -> bool {
        self.pins.is_empty()
            && self.first_handle == 0
            && self.alias_inodes.is_empty()
            && self.jobs.is_empty()
            && self.repairs.is_empty()
            && self.write_back_error.is_none()
            && self.dirty.is_idle()
    }
}

impl InodeState {
    pub(crate) fn is_contended(&self) -> bool {
        self.revoked_at.is_some_and(|at| at.elapsed() < CONTENDED)
    }

    pub(crate) fn busy(&mut self) -> &mut Busy {
        self.busy.get_or_insert_default()
    }

    /// Works like [`Self::busy`], but allocates nothing.
    pub(crate) fn if_busy(&mut self) -> Option<&mut Busy> {
        self.busy.as_deref_mut()
    }

    pub(crate) fn pin(&self) -> Option<&Arc<CachedInode>> {
        self.busy.as_ref()?.pins.last()
    }

    pub(crate) fn has_pin_for(&self, handle: u64) -> bool {
        self.busy.iter().all(|it| handle >= it.first_handle)
    }

    /// Drops a closed handle's pin.
    pub(crate) fn unpin(&mut self, handle: u64) {
        if self.has_pin_for(handle) {
            self.drop_pin();
        }
    }

    fn drop_pin(&mut self) {
        self.busy().pins.pop();
        self.shrink();
    }

    pub(crate) fn drop_all_pins(&mut self) {
        if let Some(busy) = self.if_busy() {
            busy.pins.clear();
        }
    }

    /// Returns the directory whose lookup returned this alias inode, unless the kernel has forgotten the alias.
    pub(crate) fn parent_of(&self, alias_inode: u64) -> Option<u64> {
        self.busy.as_ref()?.alias_inodes.get(&alias_inode).copied()
    }

    pub(crate) fn drop_alias_inodes(&mut self) {
        if let Some(busy) = self.if_busy() {
            busy.alias_inodes.clear();
        }
    }

    /// Frees the memory that an unused inode does not need.
    pub(crate) fn shrink(&mut self) {
        if !self.file.is_open() {
            self.busy.take_if(|it| it.is_idle());
        }
    }
}

impl Inode {
    pub(crate) fn inum(&self) -> Inum {
        let (formal, address) = (self.state().formal, self.number);
        Inum { formal, address }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, InodeState> {
        self.state.lock()
    }
}

/// The table of inodes, by number. Lock the table before an inode.
pub(crate) struct Inodes {
    root: u64,
    mount_point: PathBuf,
    table: Mutex<HashMap<u64, Arc<Inode>>>,
    /// The files with a handle that allows a writable shared mapping. Lock this after an inode.
    pub(crate) mappable: Mutex<HashMap<u64, Arc<Inode>>>,
    pub(crate) places: Places,
    pub(crate) published: Published,
    lingering: Mutex<VecDeque<(Instant, Caller, Arc<Inode>)>>,
}

impl Inodes {
    /// Creates the table of a new mount, whose kernel knows only the root.
    pub(crate) fn new(root: Inum, mount_point: PathBuf) -> Self {
        let inodes = Self {
            root: root.address,
            mount_point,
            table: Mutex::default(),
            mappable: Mutex::default(),
            places: Places::default(),
            published: Published::default(),
            lingering: Mutex::default(),
        };
        inodes.remember(root);
        inodes
    }

    pub(crate) fn get(&self, number: u64) -> Option<Arc<Inode>> {
        self.table.lock().get(&number).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<Inode>> {
        self.table.lock().values().cloned().collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.table.lock().len()
    }

    /// Lists the least recently used inodes, if there are more than `most`. The list is longer than the excess by an
    /// eighth of `most`, so that evictions are rare.
    pub(crate) fn surplus(&self, most: usize) -> Vec<u64> {
        if self.len() <= most {
            return Vec::new();
        }
        let mut all = Vec::from_iter(self.all().iter().map(|it| (it.state().request, it.number)));
        all.sort_unstable();
        all.truncate(all.len().saturating_sub(most - most / 8));
        all.into_iter().map(|(_, number)| number).collect()
    }

    /// Counts a reply that gives the kernel this inode.
    pub(crate) fn remember(&self, inum: Inum) -> Arc<Inode> {
        let mut table = self.table.lock();
        let inode = table.entry(inum.address).or_insert_with(|| {
            Arc::new(Inode {
                number: inum.address,
                state: Mutex::new(InodeState {
                    formal: inum.formal,
                    ..InodeState::default()
                }),
            })
        });
        let mut state = inode.state();
        state.lookups += 1;
        self.publish(inum.address, &mut state);
        if state.formal != inum.formal {
            (state.formal, state.is_nameless) = (inum.formal, false);
            state.earlier_lookups = (state.lookups - 1).try_into().unwrap_or(u32::MAX);
            (state.sent, state.link, state.had_other_name) = (Sent::Nothing, None, false);
            state.drop_alias_inodes();
            self.places.note(Forgotten(inum.address));
        }
        Arc::clone(inode)
    }

    /// Starts to share the list of inodes with a sentinel, and returns the file that has the list.
    pub(crate) fn share(&self) -> io::Result<File> {
        let file = self.published.open()?;
        for inode in self.all() {
            self.publish(inode.number, &mut inode.state());
        }
        Ok(file)
    }

    /// Updates an inode's entry in the sentinel's list.
    pub(crate) fn publish(&self, number: u64, state: &mut InodeState) {
        // An inode without lookups may have left the table already.
        if state.slot != 0 || state.lookups > 0 {
            let node = if number == self.root {
                FUSE_ROOT
            } else {
                number
            };
            (self.published).set(&mut state.slot, node, state.file.is_open());
        }
    }

    pub(crate) fn remove_if_unused(&self, number: u64) {
        let mut table = self.table.lock();
        let Some(mut state) = table.get(&number).map(|inode| inode.state()) else {
            return;
        };
        let has_alias_inodes = state.busy.iter().any(|it| !it.alias_inodes.is_empty());
        if state.lookups == 0 && !has_alias_inodes && state.file.is_idle() {
            self.places.note(Forgotten(number));
            self.published.remove(take(&mut state.slot));
            drop(state);
            table.remove(&number);
        }
    }

    /// Pins an inode for a while, so that the open after a lookup finds it even if another node has replaced it.
    pub(crate) fn linger(&self, caller: Caller, inode: Arc<Inode>, pin: Arc<CachedInode>) {
        inode.state().busy().pins.push(pin);
        let mut lingering = self.lingering.lock();
        lingering.push_back((Instant::now(), caller, inode));
        if lingering.len() > LINGERING_MAX
            && let Some((.., oldest)) = lingering.pop_front()
        {
            oldest.state().drop_pin();
        }
    }

    /// Drops the pins that lookups have left for an open that may follow.
    pub(crate) fn end_lingering_now(&self) {
        let lingering = take(&mut *self.lingering.lock());
        for (.., inode) in lingering {
            inode.state().drop_pin();
        }
    }

    /// Drops the pins that lookups have left on an inode that the kernel has forgotten, so that no open can follow.
    pub(crate) fn end_lingering_of(&self, forgotten: &Arc<Inode>) {
        if forgotten.state().pin().is_none() {
            return;
        }
        let mut lingering = self.lingering.lock();
        let before = lingering.len();
        lingering.retain(|(.., inode)| !Arc::ptr_eq(inode, forgotten));
        for _ in lingering.len()..before {
            forgotten.state().drop_pin();
        }
    }

    /// Drops the pins of old lookups, unless their threads may still be waiting for a CPU.
    pub(crate) fn end_lingering(&self) {
        let mut lingering = self.lingering.lock();
        let old = lingering.partition_point(|(since, ..)| since.elapsed() > LINGER);
        let old = Vec::from_iter(lingering.drain(..old));
        drop(lingering);
        for (since, caller, inode) in old.into_iter().rev() {
            if is_running(caller.pid) && since.elapsed() < LINGER_MAX {
                self.lingering.lock().push_front((since, caller, inode));
            } else {
                inode.state().drop_pin();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unused_inode_is_small() {
        assert!(size_of::<Inode>() <= 256, "{}", size_of::<Inode>());
    }
}
