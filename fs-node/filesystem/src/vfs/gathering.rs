//! Takes the glocks of an operation that needs several, without waiting long for one glock while holding another.
//!
//! An operation that waits for a glock keeps all other nodes from the glocks that it already holds. If it waits for a
//! dead node, that lasts until the fence. And if it has taken its glocks out of order, it may deadlock. So only the
//! wait for an operation's first glock is unlimited:
//!
//! 1. Each further wait has a timeout, after which the operation fails without effect, and releases all its glocks.
//! 2. The task waits for the glock that it has missed, while it holds no other glock.
//! 3. The operation starts over.
//!
//! On busy directories, an operation could miss another glock every time. After a few attempts it therefore becomes
//! *patient*: it takes its glocks in the lock order, and waits without a timeout. A dead node causes only one miss,
//! because step 2 lasts until its fence. gfs2's rename also backs off after a timeout.

use std::cell::Cell;
use std::time::Duration;

use dlm_locks::glocks::{GlockError, Holder};
use dlm_locks::{GlockName, HolderFlags, Owner, State};
use fs_core::gfs2::{Error, Need, Transaction};

use super::Filesystem;
use crate::error::IoError;
use crate::glock_request;

/// How long an operation waits for a further glock. A live node usually hands a glock over much faster.
const FURTHER_WAIT_MAX: Duration = Duration::from_millis(200);

/// After this many timeouts, an operation becomes patient.
const MISSES_MAX: u32 = 3;

/// A glock that an operation needs in addition to its first.
#[derive(Clone, Copy)]
pub(super) enum Further {
    /// A directory that the operation changes.
    Directory(u64),
    /// Any other inode that the operation changes.
    File(u64),
    /// A directory whose parent the operation looks up.
    Ancestor(u64),
    /// The resource group with this index.
    Group(usize),
}

/// The state that an operation keeps between its attempts.
pub(super) struct Gathering<'a> {
    filesystem: &'a Filesystem,
    pub(super) owner: Owner,
    misses: u32,
    /// The glock whose wait has timed out in this attempt.
    missed: Cell<Option<Further>>,
}

impl Filesystem {
    /// Repeats an operation while it misses a glock, or finds that a name now refers to another inode.
    pub(super) fn gather<T>(
        &self,
        owner: Owner,
        operation: impl Fn(&Gathering<'_>) -> Result<T, IoError>,
    ) -> Result<T, IoError> {
        let mut gathering = Gathering {
            filesystem: self,
            owner,
            misses: 0,
            missed: Cell::new(None),
        };
        loop {
            let result = operation(&gathering);
            if let Some(missed) = gathering.missed.take() {
                gathering.misses += 1;
                drop(gathering.wait_for(missed)?);
            } else if !matches!(
                result,
                Err(IoError::Filesystem(Error::Needs(Need::Inode(_))))
            ) {
                return result;
            }
        }
    }
}

impl Gathering<'_> {
    /// Returns whether waits have no timeout any more, so that the operation must follow the lock order.
    pub(super) const fn is_patient(&self) -> bool {
        self.misses >= MISSES_MAX
    }

    /// Takes a further glock. The operation must pass any error on.
    pub(super) fn hold(&self, further: Further) -> Result<Holder, IoError> {
        if self.is_patient() {
            return self.wait_for(further);
        }
        let (filesystem, (name, state)) = (self.filesystem, self.glock_of(further));
        let was_cached = filesystem.glocks.cached(name) == State::Ex;
        let request = glock_request(name, state, HolderFlags::empty(), self.owner);
        let holder = match filesystem.glocks.lock_within(request, FURTHER_WAIT_MAX) {
            Err(GlockError::TimedOut) => {
                self.missed.set(Some(further));
                return Err(GlockError::TimedOut.into());
            }
            held => held?,
        };
        if let Further::Directory(number) = further {
            filesystem.note_directory_change(number, was_cached);
        }
        Ok(holder)
    }

    /// Works like [`Filesystem::change`], and treats the resource groups as further glocks. The operation must pass any
    /// error on.
    pub(super) fn change<T>(
        &self,
        goal: u64,
        operation: impl Fn(&mut Transaction<'_>) -> Result<T, Error>,
    ) -> Result<T, IoError> {
        let (filesystem, owner) = (self.filesystem, self.owner);
        if self.is_patient() {
            return filesystem.change(owner, goal, operation);
        }
        let result = filesystem.change_within(owner, goal, &|_| FURTHER_WAIT_MAX, operation);
        if let Err(IoError::Filesystem(Error::Needs(Need::Group(group)))) = result {
            self.missed.set(Some(Further::Group(group)));
        }
        result
    }

    fn glock_of(&self, further: Further) -> (GlockName, State) {
        match further {
            Further::Directory(number) | Further::File(number) => {
                (GlockName::inode(number), State::Ex)
            }
            Further::Ancestor(number) => (GlockName::inode(number), State::Sh),
            Further::Group(group) => (self.filesystem.volume.index().glock(group), State::Ex),
        }
    }

    fn wait_for(&self, further: Further) -> Result<Holder, IoError> {
        if let Further::Directory(number) = further {
            return self.filesystem.hold_directory_alone(self.owner, number);
        }
        let (name, state) = self.glock_of(further);
        Ok((self.filesystem).lock_glock(self.owner, name, state, HolderFlags::empty())?)
    }
}
