//! flock(2) locks on whole files, implemented as glocks that protect no cached data.

use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use dlm_locks::glocks::{GlockError, Glocks, Holder};
use dlm_locks::{GlockName, GlockType, HolderFlags, Owner, State};

use super::{IfHeld, LockKind};
use crate::cache::CachedInode;
use crate::error::IoError;
use crate::glock_request;
use crate::trylock::Trylock;
use crate::vfs::Filesystem;

/// The delay before each retry of a non-blocking request, in milliseconds, as in gfs2's `do_flock`. Another node may
/// have the glock cached but unused, and the first trylock sends that node a callback.
pub(super) const TRIES_AFTER_MS: [u64; 3] = [1, 2, 4];

/// A lock on a file as a whole. Dropping it unlocks.
pub struct FlockGuard {
    holder: Holder,
    kind: LockKind,
    /// Keeps the file open, so that it is not freed while it is locked.
    inode: Arc<CachedInode>,
    glocks: Glocks,
}

impl FlockGuard {
    pub(crate) fn new(
        filesystem: &Filesystem,
        number: u64,
        kind: LockKind,
        if_held: IfHeld,
    ) -> Result<Self, IoError> {
        let inode = filesystem.open_inode(number)?;
        let glocks = filesystem.glocks.clone();
        Ok(Self {
            holder: lock(&glocks, number, kind, if_held)?,
            kind,
            inode,
            glocks,
        })
    }

    #[must_use]
    pub const fn kind(&self) -> LockKind {
        self.kind
    }

    /// Returns true if the node's session has ended, so that another node may hold the lock.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.holder.lost()
    }

    /// Changes the lock's kind. As in Linux, the old lock is released first: another owner may get the lock in between,
    /// and after an error none is held.
    ///
    /// # Errors
    /// As [`crate::Task::flock`].
    pub fn convert(self, kind: LockKind, if_held: IfHeld) -> Result<Self, IoError> {
        if kind == self.kind {
            return Ok(self);
        }
        let Self {
            holder,
            inode,
            glocks,
            ..
        } = self;
        let number = holder.name().number;
        drop(holder);
        Ok(Self {
            holder: lock(&glocks, number, kind, if_held)?,
            kind,
            inode,
            glocks,
        })
    }
}

pub(super) const fn glock_of(number: u64) -> GlockName {
    GlockName {
        kind: GlockType::Flock,
        number,
    }
}

fn lock(glocks: &Glocks, number: u64, kind: LockKind, if_held: IfHeld) -> Result<Holder, IoError> {
    let state = match kind {
        LockKind::Shared => State::Sh,
        LockKind::Exclusive => State::Ex,
    };
    let ask = |flags| {
        // A cached state stronger than the requested one would block other nodes.
        let flags = HolderFlags::EXACT | flags;
        // The lock belongs to an open file and not to a task (gfs2's `GL_NOPID`).
        glocks.lock(glock_request(glock_of(number), state, flags, Owner(0)))
    };
    if if_held == IfHeld::Wait {
        return Ok(ask(HolderFlags::empty())?);
    }
    let mut tried = ask(Trylock::Needed.asking());
    for pause in TRIES_AFTER_MS {
        if !matches!(tried, Err(GlockError::TryFailed)) {
            break;
        }
        sleep(Duration::from_millis(pause));
        tried = ask(Trylock::Needed.quiet());
    }
    tried.map_err(|error| match error {
        GlockError::TryFailed => IoError::WouldBlock,
        error => error.into(),
    })
}
