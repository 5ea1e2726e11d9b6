//! Tracks the files whose acknowledged changes are not yet durable, so that `fsync` can report an error if those
//! changes are lost.
//!
//! The `fsync` can come long after the loss. For example, a program writes a file and closes it, the mount fails and
//! rejoins, and the program then opens the file again and calls `fsync`. By then the kernel may have evicted the inode,
//! and the daemon may even have been restarted. The list is therefore separate from the table of inodes, and the daemon
//! keeps a *copy* of the list in a local file.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem::take;

/// The maximum number of targets with unflushed changes. At this limit, a change is flushed before it is acknowledged.
pub(super) const UNSAVED_MAX: usize = 1 << 16;

/// The limit on lost targets that no `fsync` has reported.
pub const LOSSES_MAX: usize = 1 << 20;

/// The sequence number of a change that has failed. No flush ever covers this number.
const NEVER: u64 = u64::MAX;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Target {
    /// An inode's block and generation.
    Inode(u64, u64),
    /// A path that was given to a file. If this change is lost, the path leads to a different inode, or a later open
    /// creates a new inode.
    Path(String),
}

/// The targets whose changes a flush has made durable.
#[derive(Clone, Debug)]
pub enum Covers {
    All,
    Paths,
    One(Target),
}

#[derive(Clone, Copy, Debug)]
pub struct TooManyLosses;

/// A process or handle to which a loss has been reported.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Told {
    /// One of the processes in `Lost::suspects`, or `None` for any other process.
    Process(Option<u32>),
    Handle(u64),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Lost {
    /// The processes that were running when the loss was recorded. Any of them may have made the lost change.
    suspects: Arc<BTreeSet<u32>>,
    told: BTreeSet<Told>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Losses {
    /// The sequence number of the last change.
    last: u64,
    /// The sequence number of each target's last change.
    unsaved: BTreeMap<Target, u64>,
    lost: BTreeMap<Target, Lost>,
}

impl Losses {
    /// Restores the list of a daemon that has died.
    pub fn from_copy(targets: impl IntoIterator<Item = Target>) -> Self {
        let unsaved = targets.into_iter().map(|target| (target, NEVER)).collect();
        Self {
            unsaved,
            ..Self::default()
        }
    }

    pub(super) const fn last(&self) -> u64 {
        self.last
    }

    pub(super) fn has_unsaved(&self) -> bool {
        !self.unsaved.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.unsaved.len() >= UNSAVED_MAX
    }

    #[must_use]
    pub fn has_lost(&self) -> bool {
        !self.lost.is_empty()
    }

    #[must_use]
    pub fn count(&self) -> usize {
        self.unsaved.len() + self.lost.len()
    }

    /// Returns whether the next daemon would have to report the target, so that it belongs in the copy.
    #[must_use]
    pub fn is_listed(&self, target: &Target) -> bool {
        self.unsaved.contains_key(target)
            || self.lost.get(target).is_some_and(|it| it.told.is_empty())
    }

    pub fn listed(&self) -> impl Iterator<Item = &Target> {
        let all = self.unsaved.keys().chain(self.lost.keys());
        all.filter(|target| self.is_listed(target))
    }

    /// Notes a change, and returns whether it is the target's only unflushed change.
    pub(super) fn change(&mut self, target: &Target) -> bool {
        self.last += 1;
        if let Some(number) = self.unsaved.get_mut(target) {
            *number = self.last.max(*number);
            return false;
        }
        self.unsaved.insert(target.clone(), self.last);
        true
    }

    /// Notes a change that can no longer be made durable.
    pub(super) fn fail(&mut self, target: Target) {
        self.unsaved.insert(target, NEVER);
    }

    /// Notes that the changes up to number `last` are durable. Returns the targets that have no unflushed changes left.
    pub(super) fn save(&mut self, last: u64, covers: &Covers) -> Vec<Target> {
        let covered = match covers {
            Covers::All => self.unsaved.range(..),
            Covers::Paths => self.unsaved.range(Target::Path(String::new())..),
            Covers::One(target) => self.unsaved.range(target..=target),
        };
        let saved = Vec::from_iter(
            covered
                .filter(|&(_, &number)| number <= last)
                .map(|(target, _)| target.clone()),
        );
        for target in &saved {
            self.unsaved.remove(target);
        }
        saved
    }

    /// Counts all unflushed changes as lost.
    pub(super) fn lose(&mut self, suspects: BTreeSet<u32>) -> Result<(), TooManyLosses> {
        if self.count() > LOSSES_MAX {
            self.lost.retain(|_, lost| lost.told.is_empty());
        }
        if self.count() > LOSSES_MAX {
            return Err(TooManyLosses);
        }
        let suspects = Arc::new(suspects);
        for target in take(&mut self.unsaved).into_keys() {
            let (suspects, told) = (Arc::clone(&suspects), BTreeSet::new());
            self.lost.insert(target, Lost { suspects, told });
        }
        Ok(())
    }

    /// Returns whether an `fsync` must fail. The loss is reported once to each process that may have made the change.
    /// It is also reported to the first other process, which may be a `sync` command that the writer's script runs.
    /// Once a handle has got the error, every later `fsync` on that handle fails too.
    pub(super) fn tell(&mut self, target: &Target, handle: u64, process: Option<u32>) -> bool {
        let Some(lost) = self.lost.get_mut(target) else {
            return false;
        };
        let suspect = process.filter(|process| lost.suspects.contains(process));
        if lost.told.insert(Told::Process(suspect)) {
            lost.told.insert(Told::Handle(handle));
        }
        lost.told.contains(&Told::Handle(handle))
    }

    /// Forgets the target's loss, and returns whether it had one.
    pub(super) fn discard(&mut self, target: &Target) -> bool {
        self.lost.remove(target).is_some()
    }
}
