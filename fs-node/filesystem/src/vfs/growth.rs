//! Grows a mounted volume by adding resource groups and journals. Also lets a node *catch up*, which means reading the
//! groups and journals that other nodes have added. A node that may have missed some is *in doubt* (`volume/shape.rs`).
//!
//! Catching up takes the glock of `rindex`, the index of groups. An operation may do that whatever other glocks it
//! holds, because this glock is last in the lock order: its holder waits only for the glock of a new group, which no
//! other task knows yet. The master directory's glock is first in the order, and is taken only to add a journal.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dlm_locks::glocks::{GlockError, HolderRequest};
use dlm_locks::{GlockName, HolderFlags, Owner, State};
use fs_core::gfs2::disk::Inum;
use fs_core::gfs2::format::{FormatError, NewGroups};
use fs_core::gfs2::journal::{Journal, add};
use fs_core::gfs2::limits::JOURNALS_MAX;
use fs_core::gfs2::space::Space;
use fs_core::gfs2::{Block, Blocks, JournalFiles, Progress, Transaction};

use super::Filesystem;
use crate::error::IoError;
use crate::glock_request;
use crate::store::{VolumeError, write_blocks};
use crate::trylock::Trylock;
use crate::volume::now;

/// The maximum number of new blocks that are collected in memory for one write.
const WRITE_BLOCKS_MAX: usize = 256;

/// Why a volume did not grow, or got no further journal.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GrowthError {
    /// The request does not suit the volume, its device or its nodes.
    #[error("{0}")]
    Refused(String),
    /// A size is out of range, or the volume has reached a limit of the format.
    #[error(transparent)]
    Format(#[from] FormatError),
    #[error(transparent)]
    Io(#[from] IoError),
}

/// A callback that runs just before a step commits, and can refuse the step.
type Check<'a> = &'a dyn Fn() -> Result<(), GrowthError>;

impl Filesystem {
    /// Learns of the groups and journals that other nodes have added. Costs nothing unless the node is in doubt.
    pub(crate) fn catch_up(&self, owner: Owner) -> Result<(), IoError> {
        self.catch_up_within(owner, Duration::MAX)
    }

    /// Works like [`Self::catch_up`], but stays in doubt if another node keeps the index for longer than `patience`.
    pub(crate) fn catch_up_within(&self, owner: Owner, patience: Duration) -> Result<(), IoError> {
        if !self.volume.is_in_doubt() || self.volume.store().is_read_only() {
            return Ok(());
        }
        let request = self.index_request(owner, State::Sh, HolderFlags::empty());
        match self.glocks.lock_within(request, patience) {
            Ok(_index) => self.read_additions(),
            Err(GlockError::TimedOut) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn index_request(&self, owner: Owner, state: State, flags: HolderFlags) -> HolderRequest {
        let name = GlockName::inode(self.volume.system().group_index);
        glock_request(name, state, flags, owner)
    }

    /// Catches up for a caller that holds the glock of `rindex`.
    fn read_additions(&self) -> Result<(), IoError> {
        self.volume.catch_up().map_err(|error| match error {
            VolumeError::Format(error) => self.log_damage(error),
            error => io::Error::other(error).into(),
        })
    }

    /// Does one durable step of extending the volume up to block `end`.
    pub(crate) fn add_groups(
        &self,
        owner: Owner,
        end: u64,
        check: Check<'_>,
    ) -> Result<Progress, GrowthError> {
        let rindex = self.volume.system().group_index;
        let _index = self.hold(owner, rindex, State::Ex)?;
        self.read_additions()?;
        let geometry = self.volume.geometry();
        let Some(new) = NewGroups::plan(&self.volume.index(), geometry, end)? else {
            return Ok(Progress::Done);
        };
        self.write_unused(new.blocks())?;
        check()?;
        self.commit_groups(owner, rindex, &new)?;
        Ok(Progress::More)
    }

    /// Enters the new groups into the index, and commits that. The caller holds the glock of `rindex` in EX.
    fn commit_groups(&self, owner: Owner, rindex: u64, new: &NewGroups) -> Result<(), IoError> {
        let volume = &*self.volume;
        let known = volume.index();
        let (first, index) = (known.groups().len(), Arc::new(new.after(&known)));
        let _group = self.lock_glock(owner, index.glock(first), State::Ex, HolderFlags::empty())?;
        // The index may grow into the first new group. Only a node in doubt accepts pointers to blocks there.
        volume.doubt();
        let held = [first];
        let space = Space::new(&index, &held);
        let mut transaction = Transaction::new(volume, space, now());
        let added = new.add(&mut transaction, rindex);
        added.map_err(|error| self.log_damage(error))?;
        let changes = transaction.finish();
        let added = volume.log().add(volume, changes, None, || {
            volume.set_index(Arc::clone(&index));
        });
        added
            .and_then(|()| volume.sync(GlockName::inode(rindex)))
            .map_err(|error| self.withdraw(&error))
    }

    /// Writes blocks that nothing reads yet. The next commit makes them durable before it refers to them.
    fn write_unused(&self, blocks: impl Iterator<Item = (u64, Block)>) -> Result<(), IoError> {
        let (store, bytes) = (self.volume.store(), self.volume.geometry().block_bytes());
        let mut blocks = blocks.peekable();
        while blocks.peek().is_some() {
            let some: Vec<_> = blocks.by_ref().take(WRITE_BLOCKS_MAX).collect();
            write_blocks(store, bytes, some.iter().map(|(at, block)| (*at, block)))?;
        }
        Ok(())
    }

    /// Adds a journal of `mib` MiB, which any node can take once this returns.
    pub(crate) fn add_journal(
        &self,
        owner: Owner,
        mib: u32,
        check: Check<'_>,
    ) -> Result<(), GrowthError> {
        let journal = self.begin_journal(owner)?;
        let replaced = self
            .fill_journal(owner, journal.address, mib)
            .map_err(GrowthError::from)
            .and_then(|()| self.publish_journal(owner, journal.address, check))
            .inspect_err(|_| self.orphaned(journal))?;
        self.orphans.unnamed().remove(&journal.address);
        replaced.into_iter().for_each(|inum| self.orphaned(inum));
        // Ask the other nodes to drop the glock of `rindex`, which puts them in doubt, so that they find the journal. A
        // trylock is enough, because a mount and a replay always reread the list of journals.
        let request = self.index_request(owner, State::Ex, Trylock::Optional.asking());
        drop(self.glocks.lock(request));
        Ok(())
    }

    /// Creates the journal's file without a name, and keeps it open so that no node frees it.
    fn begin_journal(&self, owner: Owner) -> Result<Inum, IoError> {
        let master = self.volume.superblock().master.address;
        loop {
            let holder = self.hold(owner, master, State::Ex)?;
            let journal =
                self.grow(owner, master, |transaction| add::begin(transaction, master))?;
            drop(holder);
            if self.keep_unnamed(owner, journal)? {
                return Ok(journal);
            }
        }
    }

    fn fill_journal(&self, owner: Owner, journal: u64, mib: u32) -> Result<(), IoError> {
        let _journal = self.hold(owner, journal, State::Ex)?;
        let step = || {
            let goal = self.inode(journal)?.goal_data;
            self.grow(owner, goal, |transaction| {
                add::extend(transaction, journal, mib)
            })
        };
        while step()? == Progress::More {}
        let files = JournalFiles {
            journal,
            statfs: 0,
            quota: 0,
        };
        let map = Journal::find(&*self.volume, files).map_err(|error| self.log_damage(error))?;
        self.write_unused((0..map.length()).map(|position| add::empty_block(&map, position)))?;
        self.write_in_place(journal)
    }

    /// Gives the journal its name. Returns the old `jindex` and `per_node` directories, which copies have replaced.
    fn publish_journal(
        &self,
        owner: Owner,
        journal: u64,
        check: Check<'_>,
    ) -> Result<[Inum; 2], GrowthError> {
        let master = self.volume.superblock().master.address;
        let find = || {
            self.volume
                .find_system()
                .map_err(|error| self.log_damage(error))
        };
        let _master = self.hold(owner, master, State::Ex)?;
        let system = find()?;
        if system.journals.len() >= JOURNALS_MAX as usize {
            return Err(FormatError::Journals(JOURNALS_MAX + 1).into());
        }
        let _index = self.hold(owner, system.journal_index, State::Ex)?;
        let _nodes = self.hold(owner, system.per_node, State::Ex)?;
        let _journal = self.hold(owner, journal, State::Ex)?;
        check()?;
        let replaced = self.grow(owner, master, |transaction| {
            add::publish(transaction, master, &system, journal)
        })?;
        self.write_in_place(master)?;
        find()?;
        Ok(replaced)
    }

    /// Commits an inode's blocks and writes them in place, for nodes that read them without its glock.
    fn write_in_place(&self, number: u64) -> Result<(), IoError> {
        let placed = self.volume.sync_for_release(GlockName::inode(number));
        placed.map_err(|error| self.withdraw(&error))
    }
}
