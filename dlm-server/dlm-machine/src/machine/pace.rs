//! Computes when the lock server's state machine needs its next tick, so that an idle server can sleep. The idea is the
//! same as in a tickless kernel.
//!
//! While any work is in progress, ticks are due at a fixed interval (`Timing::tick_us`). An idle server needs a tick
//! only at its next deadline. That is the renewal of its own lease, a Raft timer or, on the leader, the expiry of a
//! lease that it has granted.
//!
//! No sleep lasts longer than a few heartbeat intervals. If this file overlooks some kind of pending work, the work is
//! therefore only delayed. A tick that comes early does no harm.

use dlm_core::Tick;

use super::ServerMachine;

impl ServerMachine {
    /// Returns when the next [`Input::Tick`](super::Input::Tick) is due. Any input can bring that forward.
    #[must_use]
    pub fn tick_due(&self) -> Tick {
        let soonest = self.ticked.plus(self.config.timing.tick_us);
        self.idle_until().map_or(soonest, |at| at.max(soonest))
    }

    /// Returns the earliest deadline, or `None` if any work is in progress.
    fn idle_until(&self) -> Option<Tick> {
        let is_idle = self.leader.is_some()
            && self.lease.holds(self.now)
            && !self.backlog.any
            && !self.backups.is_busy()
            && self.relayed.is_empty()
            && self.member_changes.is_empty()
            && self.proposals.are_settled()
            && !self.masters.any_starting()
            && !self.masters.trylocks.any()
            && !self.streams.spreads_map();
        let deadline = self.replica.idle_until().filter(|_| is_idle)?;
        // A lease is long enough to survive two lost renewals. A server without peers sends its renewals to itself and
        // loses none, so it can skip two and sleep longer.
        let spare = if self.replica.is_alone() { 2 } else { 0 };
        let spare_us = spare * self.config.timing.server_renewal_us;
        let deadline = deadline.min(self.lease.renew_at.plus(spare_us));
        match &self.coordinator {
            Some(coordinator) => Some(deadline.min(coordinator.idle_until(&self.state)?)),
            None => Some(deadline),
        }
    }
}
