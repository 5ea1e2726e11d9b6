//! The fast path: takes and releases a cached, uncontended glock.
//!
//! A glock is used many times for each time that it moves between nodes, so most acquisitions take only this path. Each
//! function either has the same effect as [`Glock::step`] with [`Input::Enqueue`] or [`Input::Dequeue`], or has none.
//! `tests/quick.rs` compares the two paths.
//!
//! [`Input::Enqueue`]: super::Input::Enqueue
//! [`Input::Dequeue`]: super::Input::Dequeue

use dlm_core::{Owner, Tick, Token};

use super::Glock;
use super::event::HolderId;
use super::flags::HolderFlags;
use super::holder::Holder;
use super::parts::GlockPhase;
use super::state::State;
use crate::limits::HOLDERS_PER_GLOCK_MAX;

impl Glock {
    /// Returns whether the glock is idle, with no waiter and no demotion request.
    #[inline]
    fn is_uncontended(&self) -> bool {
        self.phase == GlockPhase::Idle && self.demand.is_none() && !self.queue.any_waiter()
    }

    /// Grants a new holder from the cached state and returns the fencing token. On `None`, nothing has changed and the
    /// caller must enqueue the holder.
    #[inline]
    pub fn hold_at_once(
        &mut self,
        now: Tick,
        id: HolderId,
        (state, flags, owner): (State, HolderFlags, Owner),
    ) -> Option<Token> {
        let holder = Holder {
            id,
            state,
            flags,
            owner,
            granted: true,
            since: now,
        };
        let fault = flags.contains(HolderFlags::FAULT);
        let is_grantable = self.is_uncontended()
            && state != State::Un
            && (self.instantiated || flags.contains(HolderFlags::SKIP))
            && self.may_grant(&holder)
            && (fault || !self.queue.contains_owner(owner))
            && self.queue.holders.len() < HOLDERS_PER_GLOCK_MAX;
        if !is_grantable {
            return None;
        }
        self.wants_unlock = false;
        self.fault_served |= flags.needs_page();
        self.queue.holders.push_back(holder);
        self.queue.granted += 1;
        Some(self.token)
    }

    /// Removes a holder if its release triggers no other work. On false, nothing has changed and the caller must
    /// dequeue the holder.
    #[inline]
    pub fn let_go_at_once(&mut self, id: HolderId) -> bool {
        if !self.is_uncontended() || self.wants_unlock {
            return false;
        }
        let with_side_effects = HolderFlags::FAULT | HolderFlags::NOCACHE;
        let mut holders = self.queue.holders.iter();
        let at = holders
            .position(|holder| holder.id == id && !holder.flags.intersects(with_side_effects));
        at.is_some_and(|at| {
            self.queue.granted -= 1;
            if at + 1 == self.queue.holders.len() {
                self.queue.holders.pop_back().is_some()
            } else {
                self.queue.holders.remove(at).is_some()
            }
        })
    }
}
