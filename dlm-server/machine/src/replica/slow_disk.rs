//! Detects that a lock server's disk lags behind the Raft log, so that the server hands its work over to the others.
//!
//! A server applies an entry only after its own disk has it. If that disk hangs, a leader answers no call and a
//! follower learns of no new session, although both keep renewing their leases.
//!
//! The measure is how long the disk lacks an entry that the cluster has *committed*, not how long a write takes. The
//! commit proves that a majority makes progress without this server. If all disks are slow, no server hands over,
//! because an election would need those disks and would let every lease expire.

use raft::StateRole;

use super::Replica;

/// How long the disk may lag, in multiples of the shortest election timeout.
const PATIENCE: usize = 2;

#[derive(Debug, Default)]
pub(super) struct DiskLag {
    /// The last entry that the leader is known to have applied. Raft stops telling an unresponsive follower what is
    /// committed.
    reported: u64,
    /// The committed entry that the disk has yet to write. `ticks` is how long the server has waited for it.
    awaited: u64,
    ticks: usize,
}

impl Replica {
    /// Returns whether this server's disk has lacked a committed entry for too long.
    #[must_use]
    pub const fn disk_lags(&self) -> bool {
        self.disk_lag.ticks >= PATIENCE * self.config.election_ticks
    }

    /// Returns whether quorum rounds have waited for this server's disk for two heartbeats.
    pub(crate) fn rounds_wait_for_disk(&self) -> bool {
        !self.reads_waiting.is_empty() && self.disk_lag.ticks >= 2 * self.config.heartbeat_ticks
    }

    /// Records the leader's report that it has applied this entry.
    pub(crate) fn leader_applied(&mut self, index: u64) {
        self.disk_lag.reported = self.disk_lag.reported.max(index);
    }

    /// Updates the lag by one tick. It counts ticks, so that a pause of the whole process does not count as disk lag.
    pub(super) fn watch_disk(&mut self) {
        let lagged = self.disk_lags();
        let (log, lag) = (&self.raw.raft.raft_log, &mut self.disk_lag);
        let committed = log.committed.max(lag.reported);
        // Once the disk counts as lagging, it must catch up with all committed entries.
        let owed = if lagged { committed } else { lag.awaited };
        if self.persisting.is_empty() || log.persisted >= owed {
            (lag.awaited, lag.ticks) = (committed, 0);
        } else {
            lag.ticks += 1;
        }
        if self.disk_lags() {
            self.hand_over();
        }
    }

    /// Transfers leadership to a voter whose disk is ahead. Tries the next such voter after each election timeout.
    fn hand_over(&mut self) {
        let raft = &self.raw.raft;
        if raft.state != StateRole::Leader || raft.lead_transferee.is_some() {
            return;
        }
        let is_ahead = |id: &u64| {
            let progress = raft.prs().get(*id);
            progress.is_some_and(|progress| progress.matched > raft.raft_log.persisted)
        };
        let voters = self.members().iter().filter(|(_, member)| member.voter);
        let ahead: Vec<u64> = voters.map(|(id, _)| id.0).filter(is_ahead).collect();
        let attempt = self.disk_lag.ticks / self.config.election_ticks;
        if let Some(turn) = attempt.checked_rem(ahead.len()) {
            self.raw.transfer_leader(ahead[turn]);
        }
    }
}
