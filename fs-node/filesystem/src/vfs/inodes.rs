//! Opens inodes, prefetches their glocks, and finds inodes for file handles. A node that caches an inode
//! holds the inode's second glock, `iopen`, in SH, so that no other node frees the inode after an unlink.
//!
//! A file handle names an inode by its number alone. Such a number comes from outside and may name any block.

use std::sync::Arc;
use std::time::Duration;

use dlm_locks::glocks::{GlockError, Holder};
use dlm_locks::{GlockName, GlockType, HolderFlags, Owner, State};
use fs_core::gfs2::disk::{BlockState, Dinode, DinodeFlags};
use fs_core::gfs2::{Blocks, Error};

use super::Filesystem;
use crate::cache::CachedInode;
use crate::error::IoError;
use crate::glock_request;
use crate::trylock::Trylock;

/// How long a task waits for glocks that it prefetches. A busy or dead node may have one of them.
const FETCH_MAX: Duration = Duration::from_millis(20);

/// Returns the glock that nodes hold while they have the inode open.
pub(super) const fn iopen(number: u64) -> GlockName {
    GlockName {
        kind: GlockType::Iopen,
        number,
    }
}

impl Filesystem {
    /// Opens the inode `number`. The caller must check under its glock that it exists.
    ///
    /// # Errors
    /// [`Error::NotFound`] if the number is outside the resource groups, or a lock error.
    pub fn open_inode(&self, number: u64) -> Result<Arc<CachedInode>, IoError> {
        self.open_inode_for(Owner(0), number)
    }

    /// Works like [`Self::open_inode`], and stops waiting if the program that `owner` works for is killed.
    pub fn open_inode_for(&self, owner: Owner, number: u64) -> Result<Arc<CachedInode>, IoError> {
        if !self.volume.contains(number) {
            return Err(IoError::Filesystem(Error::NotFound));
        }
        let cached = self.cache.inode(number)?;
        let is_open = || cached.iopen().is_some();
        if is_open() {
            return Ok(cached);
        }
        // Each task makes its own request, because a task that waited for the mutex could not give up. If another task
        // opens the inode first, this request may queue behind a demotion that has to wait until the inode is closed.
        let request = glock_request(iopen(number), State::Sh, HolderFlags::EXACT, Owner(0));
        let holder = match self
            .glocks
            .lock_unless(request, || is_open() || self.may_abandon(owner))
        {
            Err(GlockError::Interrupted) if is_open() => return Ok(cached),
            held => held?,
        };
        let mut open = cached.iopen();
        let is_new = open.is_none();
        if is_new {
            *open = Some(holder);
        }
        drop(open);
        if is_new {
            self.cache.reclaim(number);
        }
        Ok(cached)
    }

    /// Caches the glocks of inodes that are about to be used, and their blocks. If `opens`, also their iopen glocks.
    /// The caller holds no glock. `asker` is a task that never holds one, since the requests may outlast this call.
    pub fn fetch_inodes(&self, asker: Owner, mut numbers: Vec<u64>, state: State, opens: bool) {
        // A damaged entry may name a system file, whose glock another node never releases.
        numbers.retain(|&number| self.volume.contains(number) && !self.is_system_file(number));
        numbers.sort_unstable();
        let requests = |glock: fn(u64) -> GlockName, state, flags, owner| {
            let request = |&number: &u64| glock_request(glock(number), state, flags, owner);
            Vec::from_iter(numbers.iter().map(request))
        };
        if opens {
            let flags = Trylock::Optional.quiet() | HolderFlags::EXACT;
            let tries = requests(iopen, State::Sh, flags, Owner(0));
            self.glocks.fetch(&tries, Duration::ZERO);
        }
        // The program may never use some of these inodes, so none of them may get an absent node declared dead.
        let flags = match self.glocks.may_be_recovering() {
            true => Trylock::Optional.asking(),
            false => HolderFlags::OPTIONAL,
        };
        let waits = requests(GlockName::inode, state, flags, asker);
        self.glocks.fetch(&waits, FETCH_MAX);
        let looks = requests(GlockName::inode, State::Sh, HolderFlags::NOBLOCK, Owner(0));
        let holders = Vec::from_iter(looks.into_iter().flat_map(|look| self.glocks.lock(look)));
        self.volume.read_inodes(Vec::from_iter(
            holders.iter().map(|holder| holder.name().number),
        ));
    }

    /// Returns the inode in block `number`, with its glock in SH, if it has a name and is not a system file. The caller
    /// holds no glock, and compares the inode's formal number (its generation) with the formal number in the file
    /// handle.
    ///
    /// # Errors
    /// [`Error::NotFound`] for any other block, or a volume or lock error.
    pub fn inode_by_number(&self, owner: Owner, number: u64) -> Result<(Holder, Dinode), IoError> {
        self.catch_up(owner)?;
        // A node never gives up the glocks of its own system files, so asking for one would wait for ever.
        if self.is_system_file(number) {
            return Err(Error::NotFound.into());
        }
        // Only the bitmap can distinguish an inode from file data that looks like an inode. Without the inode's glock
        // the result can become stale, but this check avoids a glock request for each wrong number.
        self.check_linked(owner, number)?;
        let holder = self.hold(owner, number, State::Sh)?;
        self.check_linked(owner, number)?;
        let dinode = self.required_inode(number)?;
        match dinode.links == 0 || dinode.flags.contains(DinodeFlags::SYSTEM) {
            true => Err(Error::NotFound.into()),
            false => Ok((holder, dinode)),
        }
    }

    fn check_linked(&self, owner: Owner, number: u64) -> Result<(), IoError> {
        match self.block_state(owner, number)? {
            BlockState::Dinode => Ok(()),
            _ => Err(Error::NotFound.into()),
        }
    }

    /// Returns whether the inode is a system file, except for `jindex` and `per_node`, which move when a journal is
    /// added, and whose glocks no node keeps.
    fn is_system_file(&self, number: u64) -> bool {
        let system = self.volume.system();
        let common = [
            self.volume.superblock().master.address,
            system.inum,
            system.statfs,
            system.group_index,
            system.quota,
        ];
        let mut journals = system.journals.iter();
        common.contains(&number)
            || journals.any(|files| [files.journal, files.statfs, files.quota].contains(&number))
    }
}
