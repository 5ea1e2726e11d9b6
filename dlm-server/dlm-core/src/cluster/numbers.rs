//! Allocates lockspace ids, as part of the lock servers' replicated state.
//!
//! A lockspace ends when its last session leaves. If a script calls `dlm lock` repeatedly, the lockspace ends after
//! every lock, but fencing tokens must still increase from one lock to the next. Tokens are only guaranteed to increase
//! within a slot (a shard of the lock table), so a resource must stay in its slot when its lockspace is reopened. On
//! the other hand, an id must never be issued twice, because a master may still have state for the old lockspace.
//!
//! An id therefore has two parts. The *base* determines the slots of the lockspace's resources, and a name that is
//! reopened gets its old base again. The *generation* increases each time the base is used.
//!
//! Only a limited number of ended names is remembered, and the oldest name is forgotten first. The base of a forgotten
//! name may be given to another name. That cannot repeat an id, because the next generation of a base is never
//! forgotten.

use alloc::collections::BTreeMap;

use super::limits::ENDED_LOCKSPACES_MAX;
use super::text::Name;
use crate::ids::{GENERATION_MAX, LockspaceBase, LockspaceId, LogIndex};

/// The lockspace ids issued so far, and the names of ended lockspaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockspaceNumbers {
    /// Where the search for a free base for a new name starts: just after the last base that was allocated.
    pub base_next: LockspaceBase,
    /// The first generation of a base that was never used.
    pub generation_first: u32,
    /// The next generation of each used base. All issued generations are lower. Above [`GENERATION_MAX`], the base is
    /// used up.
    pub generations: BTreeMap<LockspaceBase, u32>,
    /// The remembered ended lockspaces, by the base that each gets if it is reopened. At most [`ENDED_LOCKSPACES_MAX`].
    pub ended: BTreeMap<LockspaceBase, EndedLockspace>,
}

/// A lockspace that no session has open any more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndedLockspace {
    /// Unique among open and ended lockspaces.
    pub name: Name,
    /// The log entry that ended it.
    pub at: LogIndex,
}

impl LockspaceNumbers {
    /// Creates the initial state, in which the first lockspace gets the id 1.
    pub(super) const fn new() -> Self {
        Self {
            base_next: LockspaceId(0).base(),
            generation_first: 1,
            generations: BTreeMap::new(),
            ended: BTreeMap::new(),
        }
    }

    /// Returns the generation for the base's next lockspace. It exceeds `GENERATION_MAX` if the base is used up.
    #[must_use]
    pub(crate) fn generation_next(&self, base: LockspaceBase) -> u32 {
        let known = self.generations.get(&base).copied();
        known.unwrap_or(self.generation_first)
    }

    /// Allocates the id for a lockspace that is being opened. `open` tells whether an open lockspace has a base.
    /// Returns `None` and changes nothing if every base is in use or has no generation left.
    pub(super) fn take(
        &mut self,
        name: &Name,
        open: impl Fn(LockspaceBase) -> bool,
    ) -> Option<LockspaceId> {
        let next = |base| LockspaceId::new(base, self.generation_next(base));
        let mut ended = self.ended.iter();
        let remembered = ended.find(|(_, one)| one.name == *name);
        let remembered = remembered.map(|(&base, _)| base);
        let id = remembered.and_then(next).or_else(|| {
            let unused = |base: &LockspaceBase| !self.ended.contains_key(base) && !open(*base);
            self.base_next.all_from().filter(unused).find_map(next)
        })?;
        let base = id.base();
        if let Some(old) = remembered {
            self.ended.remove(&old);
        }
        if remembered != Some(base) {
            self.base_next = base.following();
        }
        self.generations.insert(base, id.generation() + 1);
        Some(id)
    }

    /// Remembers a lockspace that the entry `at` has ended, and forgets the oldest if there are too many.
    pub(super) fn end(&mut self, lockspace: LockspaceId, name: Name, at: LogIndex) {
        let ended = EndedLockspace { name, at };
        self.ended.insert(lockspace.base(), ended);
        if self.ended.len() > ENDED_LOCKSPACES_MAX {
            let first = self.ended.iter().min_by_key(|(base, one)| (one.at, **base));
            let first = first.map(|(&base, _)| base);
            first.map(|base| self.ended.remove(&base));
        }
    }

    /// Skips `by` generations of every base. After a forced recovery, lost log entries may have issued them.
    pub(super) fn force(&mut self, by: u32) {
        let nexts = self.generations.values_mut();
        for next in nexts.chain([&mut self.generation_first]) {
            *next = next.saturating_add(by).min(GENERATION_MAX + 1);
        }
    }
}
