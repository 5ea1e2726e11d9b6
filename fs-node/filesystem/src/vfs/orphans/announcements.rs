//! Tells all nodes which space is about to become free, so that an allocation waits for exactly that space.
//!
//! Unlinked inodes are freed in the background, but a program that has removed a file expects to reuse its blocks at
//! once, on every node. So a node *announces* each inode that it is about to free, by holding glocks (cluster locks) in
//! SH: one for the volume, and one for each quota that the inode is charged to. An allocation that lacks space fails
//! only after it has had the matching glocks of all journals in EX, and has tried once more.
//!
//! The allocation must not wait for later removals, which may never end, and those removals must not wait for the
//! allocation. So each of these glocks exists twice, like the two counters of Linux's SRCU. A new announcement never
//! joins the older of two held glocks, which is therefore released in time.
//!
//! A dead node's announcements last until its journal is replayed. The replaying node makes its own announcement before
//! that, and keeps it while it searches for the dead node's unlinked inodes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use dlm_locks::glocks::{GlockError, Glocks, Holder};
use dlm_locks::{GlockName, GlockType, HolderFlags, Owner, State};
use fs_core::gfs2::quota::QuotaId;

use crate::stop_points::stop_point;
use crate::trylock::Trylock;
use crate::{glock_request, locked};

/// How often a waiting allocation tries again, because the first part of a large file may give it enough space.
const RETRY_EVERY: Duration = Duration::from_millis(250);

/// How long an allocation waits in all. It holds its inode's glock meanwhile, and a dead node may never be fenced.
const SPACE_WAIT_MAX: Duration = Duration::from_secs(120);

/// Returns a glock that protects no data. The kernel's gfs2 uses only low numbers of this type.
pub(super) const fn nondisk(number: u64) -> GlockName {
    GlockName {
        kind: GlockType::Nondisk,
        number,
    }
}

/// Which allocations can use the space that an inode is about to free.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    /// The allocations that have found the volume full.
    Volume,
    /// The allocations that this quota has refused.
    Quota(QuotaId),
    /// All allocations, because the node has not read the inode's owner yet.
    Unknown,
}

impl Scope {
    /// Returns one of the scope's two glocks for a journal. A quota's index has 33 bits.
    const fn glock(self, journal: usize, side: usize) -> GlockName {
        let scope = match self {
            Self::Volume => 0,
            Self::Unknown => 1,
            Self::Quota(id) => 2 + id.index(),
        };
        nondisk((journal as u64 + 1) << 40 | (side as u64) << 36 | scope)
    }
}

/// Keeps allocations waiting until it and all its clones are dropped.
#[derive(Clone, Debug, Default)]
pub(crate) struct Announcement {
    _holders: Vec<Arc<Holder>>,
}

/// The holders that a node's announcements share. A glock has only one holder, because a second holder would queue
/// behind a waiting allocation.
#[derive(Debug, Default)]
pub(super) struct Announcer(Mutex<BTreeMap<Scope, Sides>>);

#[derive(Debug, Default)]
struct Sides {
    holders: [Weak<Holder>; 2],
    newer: usize,
}

impl Announcer {
    /// Announces space for the node that owns `journal`. The removal has already happened, so a lock error only leaves
    /// the allocations uninformed.
    pub(super) fn announce(
        &self,
        glocks: &Glocks,
        journal: usize,
        scopes: &[Scope],
    ) -> Announcement {
        let share = |shared: &mut Weak<Holder>, name| {
            shared.upgrade().or_else(|| {
                let request = glock_request(name, State::Sh, HolderFlags::empty(), Owner(0));
                let holder = Arc::new(glocks.lock(request).ok()?);
                *shared = Arc::downgrade(&holder);
                Some(holder)
            })
        };
        let is_held = |holder: &Weak<Holder>| holder.strong_count() > 0;
        let mut all = locked(&self.0);
        all.retain(|_, sides| sides.holders.iter().any(is_held));
        let mut holders = Vec::new();
        for &scope in scopes {
            let sides = all.entry(scope).or_default();
            let unheld = sides.holders.iter().position(|it| !is_held(it));
            sides.newer = unheld.unwrap_or(sides.newer);
            let name = scope.glock(journal, sides.newer);
            holders.extend(share(&mut sides.holders[sides.newer], name));
        }
        Announcement { _holders: holders }
    }
}

/// An allocation's wait for the announcements of one scope.
#[derive(Debug)]
pub(crate) struct SpaceWait {
    /// The scopes that the allocation has not looked at yet, last first.
    scopes: Vec<Scope>,
    /// The glocks of the current scope that it still has to wait for.
    held: Vec<GlockName>,
    since: Instant,
}

impl SpaceWait {
    pub(crate) fn new(scope: Scope) -> Self {
        Self {
            // An announcement can move from a dead node to the node that replays its journal, where its scope is
            // unknown, and back into its scope once that node has read the inode.
            scopes: vec![scope, Scope::Unknown, scope],
            held: Vec::new(),
            since: Instant::now(),
        }
    }

    /// Restarts the time limit, because the allocation has seen more space become free.
    pub(crate) fn note_progress(&mut self) {
        self.since = Instant::now();
    }

    /// Waits briefly, and returns whether the allocation should try again. The caller holds no resource group and no
    /// quota, because the freeing needs them.
    pub(crate) fn wait(
        &mut self,
        glocks: &Glocks,
        journals: usize,
        owner: Owner,
    ) -> Result<bool, GlockError> {
        if self.scopes.is_empty() && self.held.is_empty() || self.since.elapsed() > SPACE_WAIT_MAX {
            return Ok(false);
        }
        let request =
            |name, flags| glock_request(name, State::Ex, flags | HolderFlags::NOCACHE, owner);
        while self.held.is_empty()
            && let Some(scope) = self.scopes.pop()
        {
            let both = |journal| [0, 1].map(|side| scope.glock(journal, side));
            let mut names = Vec::from_iter((0..journals).flat_map(both));
            let tries = Vec::from_iter(
                names
                    .iter()
                    .map(|&it| request(it, Trylock::Needed.asking())),
            );
            let mut granted = glocks.fetch(&tries, Duration::MAX).into_iter();
            names.retain(|_| granted.next() == Some(false));
            self.held = names;
        }
        while let Some(&name) = self.held.last() {
            match glocks.lock_within(request(name, HolderFlags::empty()), RETRY_EVERY) {
                Ok(_) => _ = self.held.pop(),
                Err(GlockError::TimedOut) => {
                    stop_point("waiting-for-space");
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_scope_journal_and_side_has_its_own_glock() {
        let ids = [0, u32::MAX].map(|id| [QuotaId::user(id), QuotaId::group(id)]);
        let quotas = ids.into_iter().flatten().map(Scope::Quota);
        let mut numbers = BTreeSet::new();
        for scope in quotas.chain([Scope::Volume, Scope::Unknown]) {
            for (journal, side) in [(0, 0), (0, 1), (1, 0), (1, 1), (65_535, 1)] {
                assert!(numbers.insert(scope.glock(journal, side).number));
            }
        }
    }
}
