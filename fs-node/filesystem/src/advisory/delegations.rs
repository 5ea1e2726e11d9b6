//! Records which files have a *delegation* (`member.rs`), and decides when a node asks for one.
//!
//! Ending a delegation costs another owner three round trips. So a node asks only after a streak of locks that the
//! delegation would have granted, and a delegation ends by itself after a second.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use dlm_locks::Owner;
use fs_core::ranges::LockKind;

use super::blocks::Blocks;
use crate::locked;

/// The number of locks after which a node requests a delegation. Shared locks must follow each other without an
/// exclusive lock in between, and exclusive locks must fall within [`DELEGATION_TIME_MAX`].
const STREAK_MIN: u32 = 16;

/// The lifetime of a delegation. It is limited so that the lock graph shows long-term holders and idle nodes hold none.
pub(super) const DELEGATION_TIME_MAX: Duration = Duration::from_secs(1);

/// The maximum number of files that have a delegation, or whose locks are being counted towards a delegation.
const DELEGATIONS_MAX: usize = 1024;

/// The system call that takes a lock. As in Linux, the locks of the two calls are independent of each other.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Family {
    Fcntl,
    Flock,
}

/// The locks of one family in the file with this inode number.
pub(super) type File = (u64, Family);

/// The locks of a *member*, which is an owner that a delegation covers. No task waits for the file's serialization lock
/// while it holds the mutex around them, because ending a delegation needs that mutex.
pub(super) struct Delegated {
    pub(super) owner: Owner,
    pub(super) blocks: Blocks,
    pub(super) is_published: bool,
}

pub(super) type Entry = Arc<tokio::sync::Mutex<Delegated>>;
pub(super) type Members = Vec<Weak<tokio::sync::Mutex<Delegated>>>;

#[derive(Default)]
pub(super) struct Delegations(Mutex<HashMap<File, Delegation>>);

enum Delegation {
    Earning(Streaks),
    Asking,
    Held(LockKind, Members),
}

struct Streaks {
    shared: u32,
    exclusive: u32,
    /// The time of the first lock that `exclusive` counts.
    since: Instant,
}

impl Streaks {
    /// Counts a lock, and returns the length of its streak.
    fn count(&mut self, kind: LockKind, now: Instant) -> u32 {
        if kind == LockKind::Shared {
            self.shared += 1;
            return self.shared;
        }
        if self.exclusive == 0 || now.duration_since(self.since) > DELEGATION_TIME_MAX {
            (self.exclusive, self.since) = (0, now);
        }
        self.shared = 0;
        self.exclusive += 1;
        self.exclusive
    }
}

impl Delegations {
    pub(super) fn is_held(&self, inode: u64) -> bool {
        let files = locked(&self.0);
        let is_held = |family| matches!(files.get(&(inode, family)), Some(Delegation::Held(..)));
        is_held(Family::Fcntl) || is_held(Family::Flock)
    }

    /// Counts a lock, and returns whether the caller should ask for a delegation of that kind. If so, the caller must
    /// follow with [`Self::begin`] or [`Self::end`].
    pub(super) fn earn(&self, file: File, kind: LockKind, now: Instant) -> bool {
        let mut files = locked(&self.0);
        if files.len() >= DELEGATIONS_MAX && !files.contains_key(&file) {
            files.retain(|_, file| !matches!(file, Delegation::Earning(_)));
            return false;
        }
        let file = files.entry(file).or_insert(Delegation::Earning(Streaks {
            shared: 0,
            exclusive: 0,
            since: now,
        }));
        let Delegation::Earning(streaks) = file else {
            return false;
        };
        let has_earned = streaks.count(kind, now) >= STREAK_MIN;
        if has_earned {
            *file = Delegation::Asking;
        }
        has_earned
    }

    pub(super) fn begin(&self, file: File, kind: LockKind, first: &Entry) {
        locked(&self.0).insert(file, Delegation::Held(kind, vec![Arc::downgrade(first)]));
    }

    /// Adds the member that `make` returns, if the file has a delegation that can grant it locks of `kind`. Returns
    /// the delegation's kind and the member.
    pub(super) fn admit(
        &self,
        file: File,
        kind: LockKind,
        make: impl FnOnce() -> Entry,
    ) -> Option<(LockKind, Entry)> {
        let mut files = locked(&self.0);
        let Some(Delegation::Held(held, members)) = files.get_mut(&file) else {
            return None;
        };
        let is_exclusive = *held == LockKind::Exclusive;
        if is_exclusive || members.len() == members.capacity() {
            members.retain(|member| member.strong_count() > 0);
        }
        if kind > *held || is_exclusive && !members.is_empty() {
            return None;
        }
        let member = make();
        members.push(Arc::downgrade(&member));
        Some((*held, member))
    }

    /// Admits no more members, and returns the present ones.
    pub(super) fn end(&self, file: File) -> Members {
        match locked(&self.0).remove(&file) {
            Some(Delegation::Held(_, members)) => members,
            _ => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use LockKind::{Exclusive, Shared};

    const FILE: File = (7, Family::Fcntl);

    fn member() -> Entry {
        Arc::new(tokio::sync::Mutex::new(Delegated {
            owner: Owner(1),
            blocks: Blocks::default(),
            is_published: false,
        }))
    }

    #[test]
    fn a_writer_resets_the_count_of_shared_locks_and_a_delegation_is_requested_once() {
        let (delegations, now) = (Delegations::default(), Instant::now());
        let earn = |kind| delegations.earn(FILE, kind, now);
        assert!((1..STREAK_MIN).all(|_| !earn(Shared)));
        assert!(!earn(Exclusive));
        let asking = (1..=3 * STREAK_MIN).filter(|_| earn(Shared));
        assert_eq!(Vec::from_iter(asking), [STREAK_MIN]);
    }

    #[test]
    fn only_frequent_exclusive_locks_earn_a_delegation() {
        let (delegations, start) = (Delegations::default(), Instant::now());
        let earn = |step: Duration, n| delegations.earn(FILE, Exclusive, start + step * n);
        assert!((0..1000).all(|n| !earn(DELEGATION_TIME_MAX / 10, n)));
        delegations.end(FILE);
        let asking = (1..=STREAK_MIN).filter(|&n| earn(DELEGATION_TIME_MAX / 100, n));
        assert_eq!(Vec::from_iter(asking), [STREAK_MIN]);
    }

    #[test]
    fn an_exclusive_delegation_has_one_member_at_a_time_and_a_shared_one_no_writer() {
        let (delegations, first) = (Delegations::default(), member());
        let admits = |file, kind| delegations.admit(file, kind, member).is_some();
        delegations.begin(FILE, Shared, &first);
        assert!(admits(FILE, Shared) && !admits(FILE, Exclusive));
        delegations.begin(FILE, Exclusive, &first);
        assert!(!admits(FILE, Shared) && !admits(FILE, Exclusive));
        drop(first);
        assert!(admits(FILE, Shared) && admits(FILE, Exclusive));
        assert!(!admits((7, Family::Flock), Exclusive));
    }

    #[test]
    fn the_number_of_files_that_earn_a_delegation_is_limited() {
        let (delegations, now) = (Delegations::default(), Instant::now());
        let earn = |inode| delegations.earn((inode, Family::Fcntl), Shared, now);
        let earns = |inode: &u64| (0..=STREAK_MIN).any(|_| earn(*inode));
        let files = 2 * DELEGATIONS_MAX as u64;
        (files..2 * files).for_each(|inode| assert!(!earn(inode)));
        assert_eq!((0..files).filter(earns).count(), DELEGATIONS_MAX);
    }
}
