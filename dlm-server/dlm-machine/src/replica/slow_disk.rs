//! Detects that a lock server's disk lags behind the Raft log, so that the server can hand its work over to the others.
//!
//! A server applies an entry only after the entry is on its own disk. If that disk hangs, a leader replies to no call,
//! and a follower learns of no new session. Both keep renewing their leases, however, so no failover happens.
//!
//! The server measures for how long its disk has lacked an entry that the cluster has *committed*, rather than how long
//! a write takes. An entry is committed once a majority has it on disk, so the commit proves that the other servers can
//! work without this server. If all disks are slow, commits are just as slow, and no server hands over its work. That
//! is intended: an election would have to wait for the same disks, and every lease would expire in the meantime.

use raft::StateRole;

use super::Replica;

/// How long the disk may lag, in multiples of the shortest election timeout.
const LAG_TIMEOUTS_MAX: usize = 2;

impl Replica {
    /// Returns whether this server's disk has lacked a committed entry for too long.
    #[must_use]
    pub const fn disk_lags(&self) -> bool {
        self.disk_lag.ticks >= LAG_TIMEOUTS_MAX * self.config.election_ticks
    }

    /// Returns whether the disk has lagged for two heartbeats, and so delays a read (a check that this server still
    /// leads). A read that a majority has confirmed completes only once the entries before it are applied.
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
        // Normally it is enough that the disk writes the awaited entry. Once it counts as lagging, it must catch up
        // with all committed entries.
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
