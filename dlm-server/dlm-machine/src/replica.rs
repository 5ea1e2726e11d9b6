//! A lock server's replica of the cluster's Raft log: the `raft` crate, wrapped as a state machine without I/O.
//!
//! ```text
//!   time, messages, proposals ──► step ──► persist, send, apply, read, role
//!                                  ▲           │
//!                                  └─ persisted┘
//! ```
//!
//! [`Replica::step`] takes one [`Event`] and appends [`Action`]s. **The caller must carry them out in order**, but
//! need not wait for a [`Persist`](Action::Persist) to finish. The replica holds back messages that must follow a
//! write (votes, acknowledgements of entries) until it gets [`Event::Persisted`]. Writes are persisted in the order
//! in which they were emitted.
//!
//! Reading order:
//!
//! 1. [`event`] and [`action`]: the whole interface.
//! 2. `replica/drain.rs`: turns `raft`'s `Ready` into ordered actions.
//! 3. `replica/propose.rs`: proposals, quorum rounds, membership.
//! 4. `replica/envelope.rs`: the envelope of a message, and which messages are rejected.
//! 5. `replica/log_view.rs`: the in-memory log that `raft` reads. Frequent snapshots keep it short, so it is read
//!    from the disk only at startup.
//! 6. `replica/election.rs`: election timeouts, Raft's only randomness, from our own seeded generator.
//! 7. `replica/slow_disk.rs`: a server whose disk hangs gives up its work.
//! 8. `replica/last_round.rs`: what a new leader knows about the leases of earlier ones, and
//!    `replica/witness.rs`: whether the cluster has had one.
//! 9. `replica/rollback.rs`: a storage that has gone back to an older copy.
//!
//! A *read* asks whether this server still leads. The result never relies on a leader lease. It takes a *quorum round*,
//! in which a majority responds to a heartbeat that was sent after the read was requested.

pub mod action;
pub mod event;

mod config;
mod drain;
mod election;
mod envelope;
mod last_round;
mod log_view;
mod propose;
pub(crate) mod rollback;
mod slow_disk;
mod witness;

pub use action::{Action, Context, Dropped, MessageRefusal, Role};
pub use config::{Config, PROPOSAL_BYTES_MAX, ReplicaError};
pub use envelope::MESSAGE_BYTES_MAX;
pub use event::Event;
pub use propose::SNAPSHOT_BYTES_MAX;
use rollback::Rollback;

use std::collections::{BTreeMap, VecDeque};

use dlm_core::{LogIndex, ServerId, Tick};
use raft::eraftpb::MessageType;
use raft::{RawNode, StateRole};

use crate::members::{Member, Members};
use crate::storage::{Identity, Stored};

use action::Sending;
use election::Election;
use last_round::LastRound;
use log_view::LogView;
use rollback::RollbackCheck;
use witness::Witness;

/// How far the disk lags behind the log; see `replica/slow_disk.rs`.
#[derive(Debug, Default)]
struct DiskLag {
    /// The last entry that the leader has applied, as reported with its lease renewals. Raft's own commit index is not
    /// enough, because Raft stops telling a follower what is committed if the follower acknowledges no entries.
    reported: u64,
    /// The committed entry that the disk has yet to write. `ticks` is how long the server has waited for it.
    awaited: u64,
    ticks: usize,
}

/// One server's replica of the log.
pub struct Replica {
    config: Config,
    identity: Identity,
    raw: RawNode<LogView>,
    election: Election,
    /// When `raft`'s clock was last advanced.
    ticked: Tick,
    /// The role, term and leader that were last reported.
    role: (Role, u64, Option<ServerId>),
    /// The members at the snapshot, and after each later entry that changed them.
    members: BTreeMap<u64, Members>,
    /// The last entry that was emitted to be applied.
    applied: u64,
    /// The size of the entries emitted since the last snapshot.
    applied_bytes: usize,
    /// A snapshot was requested but not yet made.
    snapshot_asked: bool,
    /// The time at which each snapshot in flight was sent, by recipient.
    snapshots_out: BTreeMap<u64, Tick>,
    /// Writes that were emitted but are not yet on disk, oldest first.
    persisting: VecDeque<Persisting>,
    /// The number of the last write.
    written: u64,
    /// The term that is known to be on the disk.
    term_on_disk: u64,
    disk_lag: DiskLag,
    /// Whether this server cannot reach a majority quickly, and so transfers the leadership to a follower that asks for
    /// it.
    is_late: bool,
    last_round: LastRound,
    witness: Witness,
    rollback: RollbackCheck,
    /// This server's proposals that are not applied yet, by log index: the term of each, and the caller's id for it.
    proposals: BTreeMap<u64, (u64, Context)>,
    /// The reads whose quorum round is in progress, by read number.
    reads: BTreeMap<u64, Context>,
    /// The number of the last read.
    read: u64,
    /// Reads that the quorum has confirmed, each with the log index that must be applied before the read completes.
    reads_waiting: VecDeque<(u64, Context)>,
}

/// A write in progress.
struct Persisting {
    number: u64,
    /// The number of the last `Ready` from `raft` that this write completes, if any.
    ready: Option<u64>,
    /// The term that this write persists, if any.
    term: Option<u64>,
    /// Messages to send once the write is on disk.
    then: Vec<Sending>,
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replica")
            .field("server", &self.identity.server)
            .field("role", &self.role)
            .field("applied", &self.applied)
            .finish_non_exhaustive()
    }
}

impl Replica {
    /// Creates a replica from the stored state. The same `seed` and events produce the same actions. The servers of a
    /// cluster should have different seeds. The first actions are a [`Restore`](Action::Restore) of the snapshot, and
    /// an [`Apply`](Action::Apply) for each later entry that is known to be committed.
    ///
    /// Fails if the configuration is invalid.
    pub fn new(
        now: Tick,
        config: Config,
        stored: Stored,
        seed: u64,
        out: &mut Vec<Action>,
    ) -> Result<Self, ReplicaError> {
        config.check()?;
        let identity = stored.identity;
        let snapshot = stored.snapshot.clone();
        let applied = snapshot.index;
        let term_on_disk = stored.hard.term;
        let raft_config = config.raft(identity.server, applied);
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = RawNode::new(&raft_config, LogView::new(stored), &logger)
            .map_err(|error| ReplicaError::Raft(error.to_string()))?;
        let mut replica = Self {
            config,
            identity,
            raw,
            election: Election::new(seed, config),
            ticked: now,
            role: (Role::Follower, 0, None),
            members: BTreeMap::new(),
            applied,
            applied_bytes: 0,
            snapshot_asked: false,
            snapshots_out: BTreeMap::new(),
            persisting: VecDeque::new(),
            written: 0,
            term_on_disk,
            disk_lag: DiskLag::default(),
            is_late: false,
            // The previous process may have taken part in a quorum round until now.
            last_round: LastRound(now),
            witness: Witness::default(),
            rollback: RollbackCheck::new(term_on_disk),
            proposals: BTreeMap::new(),
            reads: BTreeMap::new(),
            read: 0,
            reads_waiting: VecDeque::new(),
        };
        replica.restored(snapshot, out);
        replica.override_timeout();
        replica.drain(now, out);
        replica.lead_at_once(now, out);
        Ok(replica)
    }

    /// Starts an election at once if this server is the only voter, since no other leader can exist. As in
    /// [`tick`](Self::tick), it does not campaign while writes are pending.
    fn lead_at_once(&mut self, now: Tick, out: &mut Vec<Action>) {
        if self.decides_alone() && self.persisting.is_empty() {
            // `raft` refuses if a membership change is not yet applied. The election timeout then takes over.
            let _ = self.raw.campaign();
            self.override_timeout();
            self.drain(now, out);
        }
    }

    /// Returns whether this server is the only voter, and so wins any election that it starts.
    #[must_use]
    pub(crate) fn decides_alone(&self) -> bool {
        let us = self.members().member(self.identity.server);
        let is_us =
            |member: Member| member.voter && member.identity == self.identity.server_identity;
        us.is_some_and(is_us) && self.members().voters() == 1
    }

    /// Returns whether this server leads and has emitted all entries of earlier leaders. If so, no change to the
    /// members or the state is still pending from another leader.
    #[must_use]
    pub fn knows_all(&self) -> bool {
        let raft = &self.raw.raft;
        let term = raft.raft_log.term(self.applied);
        raft.state == StateRole::Leader && term.is_ok_and(|term| term == raft.term)
    }

    /// Handles one event, and appends the resulting actions.
    pub fn step(&mut self, now: Tick, event: Event, out: &mut Vec<Action>) {
        self.step_all(now, [event], out);
    }

    /// Handles a batch of events with one write, and one message to each other server. Moving all lock tables takes
    /// hundreds of entries, and a synchronous write for each would outlast the leases.
    pub fn step_all(
        &mut self,
        now: Tick,
        events: impl IntoIterator<Item = Event>,
        out: &mut Vec<Action>,
    ) {
        self.tick(now);
        for event in events {
            self.handle(now, event, out);
        }
        self.override_timeout();
        self.drain(now, out);
    }

    fn handle(&mut self, now: Tick, event: Event, out: &mut Vec<Action>) {
        match event {
            Event::Tick => {}
            Event::Message { from, bytes } => {
                if let Err(why) = self.message(now, from, &bytes) {
                    out.push(Action::MessageRefused { from, why });
                }
            }
            Event::Persisted { number } => self.persisted(number, out),
            Event::Propose { context, bytes } => self.propose(context, bytes, out),
            Event::Read { context } => {
                self.last_round = LastRound(now);
                self.read(context, out);
            }
            Event::Change { context, change } => self.change(context, change, out),
            Event::TransferLeader { to } => self.transfer(to),
            Event::SnapshotMade { index, bytes } => self.snapshot_made(index, bytes, out),
        }
    }

    #[must_use]
    pub fn identity(&self) -> Identity {
        self.identity
    }

    /// Returns why this server's log contradicts the cluster's log, once a leader's message has revealed a
    /// contradiction. The replica then accepts no more messages, so it neither votes nor receives votes. The caller
    /// must stop, and never use the storage again.
    #[must_use]
    pub const fn rollback(&self) -> Option<Rollback> {
        self.rollback.found
    }

    /// Returns the last entry that was emitted to be applied.
    #[must_use]
    pub fn applied(&self) -> LogIndex {
        LogIndex(self.applied)
    }

    /// Returns the role, the term and the leader (if known), as last reported by [`Action::RoleChanged`].
    #[must_use]
    pub fn role(&self) -> (Role, u64, Option<ServerId>) {
        self.role
    }

    /// Returns the members as of the last applied entry.
    #[must_use]
    pub fn members(&self) -> &Members {
        let last = self.members.last_key_value();
        last.expect("the snapshot has members").1
    }

    /// Returns how many entries a member's log is behind the leader's, or `None` if this server does not lead. A
    /// learner is promoted when it has caught up.
    #[must_use]
    pub fn lag(&self, server: ServerId) -> Option<u64> {
        if self.raw.raft.state != StateRole::Leader {
            return None;
        }
        let last = self.raw.raft.raft_log.last_index();
        let progress = self.raw.raft.prs().get(server.0)?;
        Some(last.saturating_sub(progress.matched))
    }

    /// Returns the latest time at which an earlier leader can have begun a successful quorum round. Leaders renew
    /// leases only after such a round, so this bounds their leases. Valid once this server has won an election.
    pub(crate) const fn last_round(&self) -> Tick {
        self.last_round.0
    }

    /// Lets this server's votes report that there has been no cluster-wide outage, provided that the election ends
    /// before `until`.
    pub(crate) const fn witness_until(&mut self, until: Tick) {
        self.witness.own = until;
    }

    /// Returns whether a voter in this server's election has reported that there was no cluster-wide outage.
    pub(crate) fn has_witness(&self, now: Tick) -> bool {
        now < self.witness.voters
    }

    pub(crate) const fn set_late(&mut self, is_late: bool) {
        self.is_late = is_late;
    }

    /// Asks the leader to transfer the leadership to this server. The next step sends the message.
    pub(crate) fn ask_for_lead(&mut self) {
        self.raw.transfer_leader(self.identity.server.0);
    }

    /// Returns whether the cluster has no other member, not even a learner.
    pub(crate) fn is_alone(&self) -> bool {
        self.members().iter().count() == 1
    }

    /// Returns whether this server leads and has sent a heartbeat in the current tick of `raft`'s clock.
    pub(crate) fn just_sent_heartbeat(&self) -> bool {
        let raft = &self.raw.raft;
        raft.state == StateRole::Leader && raft.heartbeat_elapsed() == 0 && !self.is_alone()
    }

    /// Returns when the next timer is due, or `None` if the replica needs every tick.
    pub(crate) fn idle_until(&self) -> Option<Tick> {
        let raft = &self.raw.raft;
        if !self.persisting.is_empty() || !self.snapshots_out.is_empty() {
            return None;
        }
        let ticks = match raft.state {
            StateRole::Leader if self.is_alone() => return Some(Tick(u64::MAX)),
            StateRole::Leader => {
                (self.config.heartbeat_ticks).saturating_sub(raft.heartbeat_elapsed())
            }
            StateRole::Follower => self
                .election
                .ticks_left(raft)
                .min(self.catch_up_ticks_max()),
            StateRole::Candidate | StateRole::PreCandidate => return None,
        };
        Some(self.ticked.plus(ticks as u64 * self.config.tick_us))
    }

    /// Returns the maximum number of ticks that `tick` makes up for at once, and so the longest that a follower may
    /// sleep. It is a little more than a heartbeat's interval, so that the next heartbeat normally wakes an idle
    /// follower before its timer does.
    const fn catch_up_ticks_max(&self) -> usize {
        self.config.heartbeat_ticks + 3
    }

    /// Advances `raft`'s coarse clock to `now`. After a process pause it catches up by only a few ticks, so that the
    /// server reads its queued messages before it concludes that the leader is gone.
    fn tick(&mut self, now: Tick) {
        let period = self.config.tick_us;
        let due = now.since(self.ticked) / period;
        if due == 0 {
            return;
        }
        self.ticked = self.ticked.plus(due * period);
        for _ in 0..due.min(self.catch_up_ticks_max() as u64) {
            self.watch_disk();
            // A server with pending writes does not campaign, because it could win with entries that are not yet
            // durable.
            let leads = self.raw.raft.state == StateRole::Leader;
            if leads || self.persisting.is_empty() {
                self.election.before_tick(&self.raw.raft);
                self.raw.tick();
                self.override_timeout();
                if self.election.asks_again(&self.raw.raft) {
                    // `raft` refuses if a membership change is not yet applied.
                    let _ = self.raw.campaign();
                    self.override_timeout();
                }
            }
        }
        self.retry_snapshots(now);
    }

    /// Reports snapshots as lost if they were not acknowledged in time. The next heartbeat reply then makes `raft` send
    /// another.
    fn retry_snapshots(&mut self, now: Tick) {
        let (limit, raw) = (self.config.snapshot_wait_us, &mut self.raw);
        self.snapshots_out.retain(|&to, &mut since| {
            let waits = now.since(since) < limit;
            if !waits {
                raw.report_snapshot(to, raft::SnapshotStatus::Failure);
            }
            waits
        });
    }

    fn message(&mut self, now: Tick, from: ServerId, bytes: &[u8]) -> Result<(), MessageRefusal> {
        let message = envelope::open(self.identity, self.members(), from, bytes)?;
        self.rollback.received(&self.raw.raft, &message);
        if self.rollback().is_some() {
            return Ok(());
        }
        self.last_round.received(now, &message);
        self.witness.received(&message);
        if message.get_msg_type() == MessageType::MsgTransferLeader {
            if self.is_late && message.term == self.raw.raft.term {
                self.transfer(from);
            }
            return Ok(());
        }
        // A leader that hands over asks this server to campaign at once. As in `tick`, it must not do so while writes
        // are pending.
        let elects = message.get_msg_type() == MessageType::MsgTimeoutNow;
        if elects && !self.persisting.is_empty() {
            return Ok(());
        }
        // `raft` may reject a message, such as a stale one or one from a non-member. That needs no handling.
        let _ = self.raw.step(message);
        Ok(())
    }

    /// Replaces `raft`'s random election timeout with our seeded one. Must follow every operation on `raft`.
    fn override_timeout(&mut self) {
        self.election.override_timeout(&mut self.raw.raft);
    }
}

#[cfg(test)]
mod tests;
