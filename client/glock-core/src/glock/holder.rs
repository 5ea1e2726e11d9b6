//! A glock's queue of *holders*, which are the requests of this node's tasks. The granted holders come first, followed
//! by the waiters in arrival order.

use alloc::collections::VecDeque;

use dlm_core::{Owner, Tick};

use super::event::HolderId;
use super::flags::HolderFlags;
use super::state::State;

/// One holder in the queue of a glock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Holder {
    pub id: HolderId,
    /// The state it needs.
    pub state: State,
    pub flags: HolderFlags,
    /// Its task.
    pub owner: Owner,
    /// False while the holder waits.
    pub granted: bool,
    /// When the holder was granted or, if it is waiting, enqueued.
    pub since: Tick,
}

impl Holder {
    /// Returns whether the holder fails instead of waiting for others.
    #[must_use]
    pub const fn is_try(&self) -> bool {
        self.flags
            .intersects(HolderFlags::TRY.union(HolderFlags::TRY_1CB))
    }

    /// Returns whether the lock servers must not count the holder's request as a program's need.
    #[must_use]
    pub fn is_optional(&self) -> bool {
        self.flags.contains(HolderFlags::OPTIONAL) || self.owner == Owner::HOUSEKEEPING
    }

    /// Returns whether the cached state is sufficient, ignoring other holders (part of gfs2's `may_grant`).
    #[must_use]
    pub fn accepts(&self, cached: State) -> bool {
        if cached == self.state {
            return true;
        }
        if self.flags.contains(HolderFlags::EXACT) || cached == State::Un {
            return false;
        }
        cached == State::Ex || self.flags.contains(HolderFlags::ANY)
    }

    /// Returns whether this holder is compatible with `other`. The rule is the same as between nodes: only SH with SH,
    /// and DF with DF.
    #[must_use]
    pub(crate) fn shares_with(&self, other: &Self) -> bool {
        self.state == other.state && self.state != State::Ex
    }
}

/// The holders of one glock. The granted ones are always a prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Queue {
    pub(crate) holders: VecDeque<Holder>,
    pub(crate) granted: usize,
}

impl Queue {
    /// Makes an empty queue with capacity for one holder. Most glocks never have two holders, and by default the first
    /// insertion would allocate space for four.
    pub(crate) fn with_room_for_one() -> Self {
        Self {
            holders: VecDeque::with_capacity(1),
            granted: 0,
        }
    }

    pub(crate) fn first_waiter(&self) -> Option<&Holder> {
        self.holders.get(self.granted)
    }

    pub(crate) fn waiters(&self) -> impl Iterator<Item = &Holder> {
        self.holders.range(self.granted..)
    }

    pub(crate) fn granted(&self) -> impl Iterator<Item = &Holder> {
        self.holders.range(..self.granted)
    }

    pub(crate) fn any_granted(&self) -> bool {
        self.granted > 0
    }

    pub(crate) fn any_waiter(&self) -> bool {
        self.granted < self.holders.len()
    }

    /// Returns whether any waiter is not a trylock.
    pub(crate) fn any_blocking_waiter(&self) -> bool {
        self.waiters().any(|waiter| !waiter.is_try())
    }

    /// Returns whether `holder` is compatible with all granted holders.
    pub(crate) fn shares_with_granted(&self, holder: &Holder) -> bool {
        // This rule admitted every granted holder, so they all have the same state and checking one is enough.
        self.granted()
            .next()
            .is_none_or(|first| first.shares_with(holder))
    }

    /// Returns whether the task is queued, ignoring holders that serve its page faults.
    pub(crate) fn contains_owner(&self, owner: Owner) -> bool {
        let is_same_task =
            |holder: &Holder| holder.owner == owner && !holder.flags.contains(HolderFlags::FAULT);
        owner != Owner(0) && self.holders.iter().any(is_same_task)
    }

    /// Grants the first waiter, and returns a copy of it from before the grant.
    pub(crate) fn grant_first(&mut self, now: Tick) -> Option<Holder> {
        let holder = self.holders.get_mut(self.granted)?;
        let before = *holder;
        holder.granted = true;
        holder.since = now;
        self.granted += 1;
        Some(before)
    }

    /// Removes a granted or waiting holder.
    pub(crate) fn remove(&mut self, id: HolderId) -> Option<Holder> {
        let at = self.holders.iter().position(|holder| holder.id == id)?;
        let holder = self.holders.remove(at)?;
        self.granted -= usize::from(holder.granted);
        Some(holder)
    }

    /// Removes the waiters that `matches` selects, and passes each to `on_removed`.
    pub(crate) fn remove_waiters(
        &mut self,
        matches: impl Fn(&Holder) -> bool,
        mut on_removed: impl FnMut(Holder),
    ) {
        self.holders.retain(|holder| {
            let is_removed = !holder.granted && matches(holder);
            if is_removed {
                on_removed(*holder);
            }
            !is_removed
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holder(state: State, flags: HolderFlags) -> Holder {
        let (id, owner) = (HolderId(1), Owner(0));
        Holder {
            id,
            state,
            flags,
            owner,
            granted: false,
            since: Tick(0),
        }
    }

    #[test]
    fn a_holder_accepts_its_own_state_and_others_as_its_flags_allow() {
        use HolderFlags as H;
        use State::{Df, Ex, Sh, Un};
        for (state, flags, accepts) in [
            (Sh, H::empty(), [Sh, Ex].as_slice()),
            (Df, H::empty(), &[Df, Ex]),
            (Ex, H::empty(), &[Ex]),
            (Sh, H::EXACT, &[Sh]),
            (Df, H::ANY, &[Sh, Df, Ex]),
            (Sh, H::ANY, &[Sh, Df, Ex]),
        ] {
            for cached in [Un, Sh, Df, Ex] {
                let holder = holder(state, flags);
                assert_eq!(
                    holder.accepts(cached),
                    accepts.contains(&cached),
                    "{holder:?} {cached}"
                );
            }
        }
    }

    #[test]
    fn local_holders_are_compatible_only_if_both_are_sh_or_both_df() {
        for a in [State::Sh, State::Df, State::Ex] {
            for b in [State::Sh, State::Df, State::Ex] {
                let shares = holder(a, HolderFlags::ANY).shares_with(&holder(b, HolderFlags::ANY));
                assert_eq!(shares, a == b && a != State::Ex, "{a} {b}");
                assert!(!shares || a.mode().compatible(b.mode()));
            }
        }
    }
}
