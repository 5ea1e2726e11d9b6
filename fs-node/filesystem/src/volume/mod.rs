//! A mounted gfs2 volume: its blocks, its journal, and the location of file data.
//!
//! Before a node releases a glock (a cached cluster lock), it must write back the changes that it made under that glock
//! ([`Volume::sync_for_release`]). That work could deadlock if it needed another glock. So nothing in this module waits
//! for a glock, and callers must already hold the glocks that they need.

mod behind;
mod blocks;
mod buffer;
mod cached_only;
mod data;
mod extent_cache;
mod extents;
mod known_shape;
mod log;
mod log_state;
mod piece;
mod scattered;
mod shape;
mod transfer;
mod uncached;
mod zeros;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use dlm_locks::{GlockName, GlockType};
use fs_core::gfs2::disk::{Dinode, Geometry, LogFlags, SUPERBLOCK_OFFSET, Superblock, Time};
use fs_core::gfs2::{Block, Blocks, Changed, Changes, Corrupt, Error, Flaw, inode};

use self::behind::WriteBehind;
use self::blocks::BlockCache;

pub(crate) use self::blocks::GROUPS_AT_ONCE;
pub use self::buffer::Buffer;
pub(crate) use self::cached_only::CachedOnly;
pub(crate) use self::data::{is_plain, segments};
pub use self::transfer::Transfer;
pub(crate) use self::uncached::{Traffic, Uncached};
pub(crate) use self::zeros::ZEROED_BYTES_MIN;

use self::extent_cache::ExtentCache;
use self::known_shape::Shape;
use self::piece::Piece;
use crate::latencies::Latencies;
use crate::store::reservations::Registration;
use crate::store::{FreezeBarriers, GuardedDevice, Store, VolumeError, read_block, write_blocks};

pub(crate) use self::log_state::Log;

#[derive(Debug)]
pub struct Volume {
    store: Arc<WriteBehind>,
    /// The device beneath `store`. `None` if nothing is ever written.
    device: Option<Arc<GuardedDevice>>,
    superblock: Superblock,
    shape: Shape,
    blocks: BlockCache,
    extents: ExtentCache,
    /// Makes an operation's changes to several blocks atomic for write-back, which maps pages to blocks without a
    /// glock. Lock order: after the journal's `flushing`, before its other locks.
    mappings: RwLock<()>,
    log: OnceLock<Log>,
    withdrawn: OnceLock<String>,
    barriers: FreezeBarriers,
    piece: Piece,
}

impl Volume {
    /// Reads the superblock, which never changes while the volume is in use.
    pub(crate) fn open(
        store: Arc<dyn Store>,
        device: Option<Arc<GuardedDevice>>,
    ) -> Result<Self, VolumeError> {
        let page = fs_core::limits::PAGE_BYTES;
        // A device that is too short for a superblock has none.
        let first = read_block(&*store, SUPERBLOCK_OFFSET, page);
        let first = first.unwrap_or_else(|_| Block::from(vec![0; page]));
        let superblock = Superblock::decode(&first)?;
        let (block, sector) = (superblock.geometry.block_bytes(), store.alignment());
        if block < sector {
            return Err(VolumeError::Alignment {
                block,
                device: sector,
            });
        }
        Ok(Self {
            store: WriteBehind::new(store, device.clone()),
            device,
            superblock,
            shape: Shape::default(),
            blocks: BlockCache::default(),
            extents: ExtentCache::default(),
            mappings: RwLock::new(()),
            log: OnceLock::new(),
            withdrawn: OnceLock::new(),
            barriers: FreezeBarriers::default(),
            piece: Piece::default(),
        })
    }

    /// Fails with EROFS if no change may begin.
    pub(crate) fn writable(&self) -> io::Result<()> {
        match self.store.is_read_only() {
            true => Err(io::Error::from_raw_os_error(libc::EROFS)),
            false => Ok(()),
        }
    }

    pub const fn superblock(&self) -> &Superblock {
        &self.superblock
    }

    pub fn store(&self) -> &dyn Store {
        &*self.store
    }

    /// Returns the device of a volume that is not read-only.
    pub fn device(&self) -> &GuardedDevice {
        self.device.as_ref().expect("the volume is writable")
    }

    /// Returns the node's reservation key, if the volume uses SCSI or NVMe reservations for fencing.
    pub(crate) fn registration(&self) -> Option<&Registration> {
        self.device.as_ref()?.registration()
    }

    /// See [`GuardedDevice::oldest_request`].
    pub fn oldest_request(&self) -> Option<(&'static str, Duration)> {
        self.device.as_ref()?.oldest_request()
    }

    pub(crate) fn latencies(&self) -> Option<Latencies> {
        Some(self.device.as_ref()?.latencies())
    }

    pub const fn barriers(&self) -> &FreezeBarriers {
        &self.barriers
    }

    /// Ends all writing, and waits for the writes in progress. The node may close its session only after this.
    pub(crate) fn stop_writes(&self) {
        self.device.as_ref().inspect(|device| device.stop_writes());
    }

    /// Returns this node's journal.
    pub fn log(&self) -> &Log {
        self.log.get().expect("the mount has claimed a journal")
    }

    /// Sets the journal for all further changes.
    pub(crate) fn set_log(&self, log: Log) {
        assert!(self.log.set(log).is_ok(), "a node has one journal");
    }

    /// Reads the inode in block `number`. The caller holds its glock.
    ///
    /// # Errors
    /// As [`inode`].
    pub(crate) fn inode(&self, number: u64) -> Result<Dinode, Error> {
        if !self.contains(number) {
            return Err(Error::NotFound);
        }
        // The caller's number may be stale, so a block without an inode is not corruption.
        inode(self, number).map_err(|error| match error {
            Error::Corrupt(Corrupt {
                block,
                flaw: Flaw::NoMetadata | Flaw::Kind { .. },
            }) if block == number => Error::NotFound,
            error => error,
        })
    }

    /// Returns a block's newest version, if the node has that in memory.
    fn in_memory(&self, under: GlockName, number: u64) -> Option<Block> {
        self.blocks
            .get(under, number)
            .or_else(|| self.log.get()?.latest(number))
    }

    /// Reads, in one batch, those of the blocks that are not in memory. Ignores errors, because a later read of the
    /// single block reports them.
    fn read_missing(&self, blocks: impl Iterator<Item = (GlockName, u64)>) -> BTreeMap<u64, Block> {
        let missing = blocks.filter(|&(under, number)| {
            self.reaches(number) && self.in_memory(under, number).is_none()
        });
        let numbers = Vec::from_iter(missing.map(|(_, number)| number));
        let blocks = self.read_scattered(&numbers).unwrap_or_default();
        numbers.into_iter().zip(blocks).collect()
    }

    /// Caches the blocks of these inodes, whose glocks the caller holds.
    pub(crate) fn read_inodes(&self, numbers: Vec<u64>) {
        for (number, block) in
            self.read_missing(numbers.into_iter().map(|it| (GlockName::inode(it), it)))
        {
            if self.blocks.get(GlockName::inode(number), number).is_none() {
                self.blocks.put(GlockName::inode(number), number, block);
            }
        }
    }

    /// Prepares a glock's release to another node, which may read or change its blocks: writes them in place, and
    /// ensures that they are never replayed from the journal. If this fails, the glock must not be released.
    pub(crate) fn sync_for_release(&self, name: GlockName) -> io::Result<()> {
        self.drain(name)?;
        match self.log.get() {
            Some(log) => log.sync_for_release(self, name),
            None => Ok(()),
        }
    }

    /// Makes a glock's changes durable, along with writes that bypassed the journal.
    pub(crate) fn sync(&self, name: GlockName) -> io::Result<()> {
        self.alive()?;
        let log = self.log();
        self.store.flush_with(|| match log.has_uncommitted(name) {
            true => log.flush(self, LogFlags::SYNC),
            false => Ok(()),
        })
    }

    /// Makes all queued and written blocks durable, if there are any.
    pub(crate) fn flush_if_written(&self) -> io::Result<()> {
        match self.store.needs_flush() {
            true => self.store.flush(),
            false => Ok(()),
        }
    }

    /// Returns a number that grows with each change of data or metadata.
    pub(crate) fn activity(&self) -> u64 {
        self.log().operations() + self.store.writes()
    }

    /// See [`WriteBehind::unflushed_bytes`].
    pub fn unflushed_bytes(&self) -> Option<usize> {
        self.store.unflushed_bytes()
    }

    /// Waits until the device has the data that were queued under a glock.
    pub fn drain(&self, name: GlockName) -> io::Result<()> {
        self.store.drain_under(name)
    }

    /// Tells the device that it may forget these bytes.
    pub(crate) fn discard(&self, offset: u64, len: u64) -> io::Result<()> {
        self.store.discard(offset, len)
    }

    /// Writes an inode block in which only times changed: through the journal if that has the block, otherwise in
    /// place.
    pub(crate) fn write_inode_block(
        &self,
        under: GlockName,
        number: u64,
        block: Block,
    ) -> io::Result<()> {
        let journaled = self.log.get().filter(|log| log.latest(number).is_some());
        if let Some(log) = journaled {
            let changed = Changed {
                block,
                under,
                is_data: false,
            };
            let blocks = [(number, changed)].into();
            let changes = Changes {
                blocks,
                ..Changes::default()
            };
            return log.add(self, changes, None, || {});
        }
        write_blocks(&*self.store, block.len(), [(number, &block)])?;
        self.blocks.put(under, number, block);
        Ok(())
    }

    /// Keeps all block mappings stable until the guard is dropped.
    pub(crate) fn mappings(&self) -> RwLockReadGuard<'_, ()> {
        self.mappings.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the block mappings for a change.
    fn change_mappings(&self) -> RwLockWriteGuard<'_, ()> {
        self.mappings
            .write()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Empties the block cache.
    pub(crate) fn forget_all(&self) {
        self.blocks.clear();
        self.extents.clear();
    }

    /// Drops the cached blocks that a glock covers.
    pub(crate) fn forget(&self, name: GlockName) {
        if self.store.has(name) {
            // Only a lost glock is dropped without a sync, and its blocks may belong to another node by now.
            self.store
                .stop("a glock was lost before its data were written");
        }
        self.blocks.forget(name);
        if name.kind == GlockType::Inode {
            self.forget_extents(name.number, &(0..u64::MAX));
        }
        self.shape.lost(name);
    }

    /// Stops all writes, because the volume is inconsistent or its device failed. Returns whether this is the first
    /// withdrawal.
    pub fn withdraw(&self, why: &str) -> bool {
        self.device.as_ref().inspect(|device| device.close(why));
        self.store.stop(why);
        self.withdrawn.set(why.to_owned()).is_ok()
    }

    /// Returns the reason for the withdrawal, if any.
    pub fn withdrawn(&self) -> Option<&str> {
        self.withdrawn.get().map(String::as_str)
    }

    /// Fails if the volume was withdrawn. This only avoids useless work; the [`GuardedDevice`] stops the writes.
    fn alive(&self) -> io::Result<()> {
        match self.withdrawn() {
            None => Ok(()),
            Some(why) => Err(io::Error::other(format!("the volume was withdrawn: {why}"))),
        }
    }
}

impl Blocks for Volume {
    fn geometry(&self) -> Geometry {
        self.superblock.geometry
    }

    fn contains(&self, number: u64) -> bool {
        self.may_contain(number)
    }

    fn count_contained(&self, numbers: Range<u64>) -> u64 {
        if numbers.is_empty() {
            return 0;
        }
        let index = self.index();
        match index.group_of(numbers.start) {
            group @ Some(_) if group == index.group_of(numbers.end - 1) => {
                numbers.end - numbers.start
            }
            _ => numbers.take_while(|&number| self.contains(number)).count() as u64,
        }
    }

    fn read_ahead(&self, numbers: &[u64], under: GlockName) {
        for (number, block) in self.read_missing(numbers.iter().map(|&number| (under, number))) {
            self.blocks.put(under, number, block);
        }
    }

    fn read(&self, number: u64, under: GlockName) -> Result<Block, Error> {
        if !self.reaches(number) {
            return Err(Corrupt::pointer(number, number).into());
        }
        if let Some(block) = self.blocks.get(under, number) {
            return Ok(block);
        }
        // The journal's copy is newer than the one in place.
        let journaled = self.log.get().and_then(|log| log.latest(number));
        let block = match journaled {
            Some(block) => block,
            None => {
                let bytes = self.geometry().block_bytes();
                let buffer = &mut *Buffer::new(bytes);
                let read = self.store.read_exact(number * bytes as u64, buffer);
                read.map_err(|error| {
                    tracing::error!(block = number, %error, "a block cannot be read");
                    Error::Io { block: number }
                })?;
                Block::from(&*buffer)
            }
        };
        self.blocks.put(under, number, Block::clone(&block));
        Ok(block)
    }
}

/// Returns the wall-clock time, for timestamps.
pub fn now() -> Time {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let since = since.unwrap_or_default();
    Time {
        seconds: since.as_secs().cast_signed(),
        nanoseconds: since.subsec_nanos(),
    }
}
