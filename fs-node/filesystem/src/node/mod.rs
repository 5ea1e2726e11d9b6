//! A node is one member of the cluster filesystem. It consists of a session with the lock servers, a page cache, and
//! the *tasks* (lock owners) that do I/O. As in gfs2, a node keeps its cluster locks cached after use, and such a lock
//! is called a *glock*.

mod advisory;
mod attestation;
mod cancel;
mod claim;
mod config;
mod counting;
mod device_size;
mod error;
mod fence;
#[doc(hidden)]
pub mod freeze;
#[doc(hidden)]
pub mod generation;
mod growth;
pub(crate) mod laboratory;
mod lost_superblock;
mod membership;
mod mount;
#[doc(hidden)]
pub mod old_copy;
mod operations;
mod periodic;
mod quotas;
mod raw_page;
mod recover;
mod rescue;
pub(crate) mod start;
mod stop;
mod task;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dlm_locks::glocks::GlockCounters;
use dlm_locks::{Client, Lease, Lockspace, SessionId, SessionLost};
use fs_core::direct_io::Policy;
use fs_core::limits::PAGE_BYTES;
use glockwork_volume::Usage;

pub use crate::vfs::{GrowthError, OnWithdraw};
pub use cancel::Cancel;
pub use claim::{Claim, Presence};
pub use config::{CACHE_PAGES_DEFAULT, NodeConfig, Sharing, lockspace_name};
pub use error::NodeError;
pub use fence::Fence;
pub use growth::{Grown, Growth};
pub use quotas::{Quota, QuotaPage};
pub use raw_page::RawPage;
pub use task::{Open, Task};

use self::attestation::Attestation;
use self::counting::CountingThread;
use self::freeze::Freezing;
use self::membership::Membership;
use self::mount::Mounted;
use self::periodic::PeriodicThread;
use self::recover::Recovery;
use crate::advisory::RangeLocks;
use crate::cache::{Mapping, Protection, Share};
use crate::io::retries::Retries;
use crate::io::why_buffered::BufferedCounts;
use crate::io::{PageFaultHandler, ReadAhead};
use crate::latencies::Latencies;
use crate::store::{FaultyStore, StoreFault, has_time_for_a_write};
use crate::vfs::Filesystem;

/// How full a volume is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// Bytes available to files, used or not.
    pub bytes_total: u64,
    pub bytes_free: u64,
    /// Inodes in use.
    pub inodes: u64,
}

/// Event counts since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeCounters {
    /// Lock messages: operations sent and callbacks received.
    pub lock_messages: u64,
    /// Page faults served, for loads and stores in mappings and for copies through bounce buffers.
    pub faults: u64,
    /// Pages read from the volume.
    pub page_fills: u64,
    /// Pages written back to the volume.
    pub page_write_backs: u64,
    /// Inodes dropped from the cache because their glock was demoted.
    pub invalidations: u64,
    /// Write-backs that failed.
    pub io_errors: u64,
    /// Flushes of its journal.
    pub log_flushes: u64,
    /// Blocks written into its journal.
    pub log_blocks: u64,
    /// Metadata blocks written in place.
    pub metadata_write_backs: u64,
    /// Journals of dead nodes that this node has replayed.
    pub replays: u64,
    /// Journals that were dirty and unowned at mount, because the whole cluster went down. If a node dies alone, a
    /// survivor replays its journal before any node can take it.
    pub journals_found_dirty: u64,
}

/// The threads of `periodic.rs`: the committer and the publisher. The third thread is that of `counting.rs`.
type Writers = (PeriodicThread, PeriodicThread, CountingThread);

pub(crate) struct Inner {
    pub(crate) filesystem: Arc<Filesystem>,
    pub(crate) ranges: Arc<RangeLocks>,
    client: Client,
    lockspace: Lockspace,
    /// Whether the lockspace has the option `fenced`.
    is_fenced: bool,
    path: PathBuf,
    store: Option<Arc<FaultyStore>>,
    usage: Usage,
    faults: PageFaultHandler,
    mounted: Mounted,
    /// This mutex is held while the journal's generation mark is written.
    has_journal: Mutex<bool>,
    /// `None` without a cluster.
    membership: Option<Membership>,
    /// `None` without a cluster.
    freezing: Option<Freezing>,
    /// `None` without a cluster.
    attestation: Option<Attestation>,
    recovery: Recovery,
    /// `None` on a read-only volume.
    writers: Option<Writers>,
    sharing: Sharing,
    read_ahead: ReadAhead,
    retries: Retries,
    buffered: BufferedCounts,
    policy: AtomicU8,
    /// The session's lock messages before the node was ready.
    messages_before: AtomicU64,
    runtime: Option<tokio::runtime::Runtime>,
}

/// A cluster-filesystem node. Cheap to clone; all clones are the same node.
#[derive(Clone)]
pub struct Node {
    inner: Arc<Inner>,
}

impl Node {
    pub(crate) const fn inner(&self) -> &Arc<Inner> {
        &self.inner
    }

    #[must_use]
    pub fn sharing(&self) -> Sharing {
        self.inner.sharing
    }

    /// Returns the node's session, which has servers only with [`Sharing::Cluster`].
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.inner.client
    }

    /// Sets the policy for new direct I/O. I/O in progress keeps its policy.
    pub fn set_policy(&self, policy: Policy) {
        self.inner.policy.store(policy as u8, Ordering::Relaxed);
    }

    /// Returns the policy for new direct I/O.
    #[must_use]
    pub fn policy(&self) -> Policy {
        self.inner.policy()
    }

    #[must_use]
    pub fn session(&self) -> SessionId {
        self.inner.client.id()
    }

    /// Returns how long the session lives without another renewal.
    ///
    /// # Errors
    /// The reason, if the session has ended. From then on every I/O fails, and the cluster gives the locks to others.
    pub fn lease(&self) -> Result<Lease, SessionLost> {
        self.inner.client.lease()
    }

    /// Returns whether the session is alive, but so little is left of its lease that no write may begin.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.lease().is_ok_and(|lease| !has_time_for_a_write(lease))
    }

    /// Waits for the session to end, and returns the reason. Works in any tokio runtime.
    pub async fn lost(&self) -> SessionLost {
        self.inner.client.ended().await
    }

    /// Returns the oldest job in progress on the node's background threads, and its age. An age that keeps growing
    /// means that the volume hangs, or that another node does not release a lock.
    #[must_use]
    pub fn busy_with(&self) -> Option<(&'static str, Duration)> {
        let filesystem = &self.inner.filesystem;
        let duty = filesystem.retirement.duties.oldest();
        let all = duty.into_iter().chain(filesystem.volume.oldest_request());
        all.max_by_key(|&(_, age)| age)
    }

    /// Returns the volume's file or device, and the age of the oldest request that the device has yet to serve.
    #[must_use]
    pub fn disk_wait(&self) -> (&Path, Duration) {
        let oldest = self.inner.filesystem.volume.oldest_request();
        (
            &self.inner.path,
            oldest.map_or(Duration::ZERO, |(_, age)| age),
        )
    }

    #[doc(hidden)]
    #[must_use]
    pub fn disk_latencies(&self) -> Latencies {
        self.inner.filesystem.volume.latencies().unwrap_or_default()
    }

    /// Returns the name of the volume's lockspace.
    #[must_use]
    pub fn lockspace(&self) -> &str {
        self.inner.lockspace.name()
    }

    /// Injects a storage fault, which lasts for `length` or until it is replaced.
    ///
    /// # Errors
    /// [`NodeError::NoFaults`] unless the node was started with `allow_faults`.
    pub fn fail_store(&self, fault: StoreFault, length: Option<Duration>) -> Result<(), NodeError> {
        let store = self.inner.store.as_ref().ok_or(NodeError::NoFaults)?;
        store.fail(fault, length);
        Ok(())
    }

    /// Returns the currently injected storage fault.
    #[must_use]
    pub fn store_fault(&self) -> StoreFault {
        let store = self.inner.store.as_ref();
        store.map_or(StoreFault::None, |store| store.fault())
    }

    /// Gives raw access to a file's first page on the volume, for callers that exclude other nodes without glocks.
    /// Nothing else may use the file.
    ///
    /// # Errors
    /// [`NodeError::Io`] if the file has no such page.
    pub fn raw_page(&self, inode: u64) -> Result<RawPage, NodeError> {
        Ok(RawPage::new(&self.inner.filesystem, inode)?)
    }

    /// Returns whether hardly any space is left. It waits for the disk, but for no lock.
    #[doc(hidden)]
    #[must_use]
    pub fn seems_full(&self) -> bool {
        self.inner.filesystem.seems_full()
    }

    /// Returns how full the volume is. Other nodes' changes appear within 30 s.
    pub fn space(&self) -> Result<Space, NodeError> {
        let filesystem = &self.inner.filesystem;
        let numbers = filesystem.statfs(dlm_locks::Owner(0))?;
        let bytes = |blocks: i64| (blocks.max(0).cast_unsigned()) << filesystem.block_shift();
        Ok(Space {
            bytes_total: bytes(numbers.total),
            bytes_free: bytes(numbers.free),
            inodes: numbers.dinodes.max(0).cast_unsigned(),
        })
    }

    /// Maps part of a file into this process. The mapping may extend beyond the end of the file, where loads and stores
    /// fail until the file grows.
    ///
    /// # Errors
    /// [`NodeError::Range`] if the range is empty, too large or not page-aligned.
    pub fn map(
        &self,
        inode: u64,
        offset: u64,
        len: usize,
        share: Share,
        protection: Protection,
    ) -> Result<Mapping, NodeError> {
        let system = |source| NodeError::System {
            what: "mapping a file",
            source,
        };
        let page = PAGE_BYTES as u64;
        let aligned = offset.is_multiple_of(page) && len.is_multiple_of(PAGE_BYTES);
        let end = usize::try_from(offset).ok();
        let end = end.and_then(|offset| offset.checked_add(len));
        if !aligned || len == 0 || end.is_none_or(|end| end > isize::MAX as usize) {
            return Err(NodeError::Range { inode, offset, len });
        }
        let filesystem = &self.inner.filesystem;
        let cached = filesystem.open_inode(inode)?;
        filesystem.check_mappable(inode)?;
        let offset = offset as usize;
        Mapping::new(&filesystem.cache, cached, offset, len, share, protection).map_err(system)
    }

    /// Makes every I/O that waits for a lock fail with [`crate::IoError::Interrupted`] while `on`. Does not affect
    /// plain loads and stores.
    pub fn interrupt(&self, on: bool) {
        self.inner.filesystem.glocks.interrupt_all(on);
        self.inner.ranges.interrupt(on);
    }

    #[must_use]
    pub fn counters(&self) -> NodeCounters {
        let cache = &self.inner.filesystem.cache.counters;
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let log = self.inner.filesystem.volume.log().counters();
        NodeCounters {
            lock_messages: self.inner.messages() - load(&self.inner.messages_before),
            faults: load(&cache.faults),
            page_fills: load(&cache.fills),
            page_write_backs: load(&cache.write_backs),
            invalidations: load(&cache.invalidations),
            io_errors: load(&cache.io_errors),
            log_flushes: log.flushes,
            log_blocks: log.blocks,
            metadata_write_backs: log.written_back,
            replays: self.inner.recovery.replayed(),
            journals_found_dirty: self.inner.mounted.found_dirty(),
        }
    }

    #[must_use]
    pub fn glock_counters(&self) -> GlockCounters {
        self.inner.filesystem.glocks.counters()
    }

    /// Returns how many times a task has waited for a lock server.
    #[must_use]
    pub fn glock_round_trips(&self) -> u64 {
        self.inner.filesystem.glocks.round_trips()
    }

    /// Lists the node's glocks in the format of gfs2's debugfs file.
    #[must_use]
    pub fn dump(&self) -> String {
        self.inner.filesystem.glocks.dump()
    }

    /// Drops an inode's cached data and releases its glock.
    pub fn forget(&self, inode: u64) {
        let glocks = &self.inner.filesystem.glocks;
        glocks.demote(dlm_locks::GlockName::inode(inode));
    }

    /// Writes back all of this node's changes, and makes them durable.
    pub fn sync(&self) -> Result<(), NodeError> {
        Ok(self.inner.filesystem.sync_all()?)
    }
}

impl Inner {
    pub(crate) fn policy(&self) -> Policy {
        let number = self.policy.load(Ordering::Relaxed);
        Policy::ALL[usize::from(number)]
    }

    fn runtime(&self) -> &tokio::runtime::Runtime {
        self.runtime
            .as_ref()
            .expect("the runtime lives as long as the node")
    }

    fn messages(&self) -> u64 {
        let counters = self.client.counters();
        counters.operations_sent + counters.callbacks_received
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        // The last clone may be dropped on any thread, including the runtime's own.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
