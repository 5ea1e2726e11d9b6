//! The duties of the lock servers' Raft leader other than replication. The leader tracks the leases of all servers and
//! sessions. It also starts the fencing of dead sessions, the replay of their journals, and the moves of slots (shards
//! of the resources) between servers.
//!
//! A leader may have been deposed without knowing it, and a deposed leader must not renew any lease. The leader
//! therefore acknowledges a renewal, even its own, only after a *quorum round* that began after the renewal arrived. A
//! quorum round is Raft's read-index check, in which a majority confirms that this server is still the leader. One
//! round covers all renewals that arrived since the previous round began. Every message wakes the other servers, so a
//! round normally waits for Raft's next heartbeat. It starts earlier, at the next tick, if a server renews its lease
//! for the first time, or repeats its request before a round has begun.
//!
//! Lease deadlines are not replicated. A new leader gives every holder a full lease, counted from the election, and
//! another full lease with each renewal. The exception is the previous leader, which has probably failed. It gets only
//! the rest of its old lease, unless it asks for a renewal in time.
//!
//! A leader whose process was stopped or starved of CPU could not read renewals during that time. It **must not declare
//! a session or a server lost for that reason, least of all itself**. Deadlines are therefore measured in *counted
//! time*, in which a long gap between two ticks counts as only a few ticks. This can only make leases longer, which is
//! harmless. Every tick still counts for some time, so all leases eventually expire however slow the leader is.
//!
//! Each decision is proposed as a command in the Raft log, and is proposed again if it has no effect. A command names
//! the state that it was based on, so a duplicate changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::cluster::limits::SESSIONS_MAX;
use dlm_core::cluster::{
    ClusterState, Command, Death, Effect, FenceNeed, FenceOutcome, Fenced, NamedReplay,
    SessionPhase, Timing,
};
use dlm_core::{Epoch, Incarnation, LockspaceId, LogIndex, SessionId, SlotId, Tick};

use super::ages::{Ages, SessionAge};
use super::fence_rule::FenceRule;
use super::unresponsive::UnresponsiveSessions;
use crate::replica::Context;

/// The time after which a proposal that was not applied is repeated.
const PROPOSE_AGAIN_US: u64 = 500_000;

/// The longest planned sleep of the leader, in ticks. A longer gap between two readings of the clock counts against
/// leases only as this many ticks plus one.
const SLEEP_TICKS_MAX: u64 = 5;

/// Like `SLEEP_TICKS_MAX`, for a leader that is the only server and so sends no heartbeats.
const SLEEP_TICKS_ALONE_MAX: u64 = 21;

/// The maximum number of sessions that the leader declares dead in one tick, and also the maximum that it declares
/// fenced. Every server applies a tick's entries in one step, which must stay short even if thousands of sessions die
/// at once.
const DEATHS_PER_TICK_MAX: usize = 32;

/// The maximum number of fence commands that the leader starts in one tick. Starting a command blocks the leader's
/// thread for about a millisecond.
const FENCES_PER_TICK_MAX: usize = 2;

/// The maximum number of fence commands that run at once, because each needs a process and some open files. Further
/// commands wait.
const FENCES_MAX: usize = 128;

/// A lease renewal that waits for a quorum round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Renewal<R> {
    /// The nonce is not checked until the round is over.
    Session {
        session: SessionId,
        nonce: u128,
        reply: R,
    },
    Server {
        incarnation: Incarnation,
        reply: R,
    },
}

/// An action that the coordinator asks the server to carry out. `R` identifies the recipient of a reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Duty<R> {
    /// Start a quorum round with this id.
    Round(Context),
    Acknowledge(Renewal<R>),
    /// Reject the renewal, because the session is dead or the server is lost.
    Deny(Renewal<R>),
    /// Append this command to the log.
    Propose(Command),
    /// Run the fence command for a dead session.
    Fence(SessionId, SessionAge),
}

/// The state that a server keeps only while it is the leader.
#[derive(Debug)]
pub(super) struct Coordinator<R> {
    timing: Timing,
    /// The last reading of the clock.
    last_reading: Option<Tick>,
    /// The longest sleep that the leader may plan after `last_reading`. A longer gap means that the leader was stalled.
    sleep_us_max: u64,
    /// The counted time at `last_reading`. It starts at 0 with the election.
    counted: Tick,
    /// Whether a fence command is configured on this server.
    fences: bool,
    pub(super) fence_rule: FenceRule,
    /// The end of each server process's lease.
    servers: BTreeMap<Incarnation, Tick>,
    /// The renewal period of the running server with the shortest lease.
    renewal_us: u64,
    /// The end of each session's lease.
    sessions: BTreeMap<SessionId, Tick>,
    /// No session's lease runs out before this time.
    sessions_safe_until: Tick,
    pub(super) unresponsive: UnresponsiveSessions,
    /// The sessions that joined, died or were purged since the last tick.
    changed: Vec<SessionId>,
    /// No slot has changed after this entry.
    pub(super) map_index: LogIndex,
    ages: Ages,
    /// The renewals that wait for the next round.
    arrived: Vec<Renewal<R>>,
    /// When each server's last renewal arrived.
    renewed_at: BTreeMap<Incarnation, Tick>,
    /// Whether the next tick starts a round for the renewals that have arrived.
    round_wanted: bool,
    /// When the last round began.
    round_began: Tick,
    /// The rounds under way, each with the renewals that it will confirm.
    rounds: BTreeMap<Context, Vec<Renewal<R>>>,
    /// The earliest time to repeat each proposal.
    proposed: BTreeMap<Purpose, Tick>,
    /// Sessions whose fence command is running.
    fencing: BTreeSet<SessionId>,
    /// Sessions whose fence succeeded but is not in the log yet, so that the command runs only once.
    fenced: BTreeSet<SessionId>,
    /// For each dead session, when its fence command may run or be retried. If no fence command is used, when the
    /// session's lease expires.
    fence_after: BTreeMap<SessionId, Tick>,
    /// The deadline of each replay, by dead session, lockspace and replaying session.
    replays: BTreeMap<(SessionId, LockspaceId, SessionId), Tick>,
    /// The bytes that each replay has read and written, by dead session and replaying session.
    pub(super) progress: BTreeMap<(SessionId, SessionId), [u64; 2]>,
    /// The deadline by which each moving slot's table must reach its new server.
    arrivals: BTreeMap<(SlotId, Epoch), Tick>,
    /// The log index at which the state was last scanned.
    scanned: Option<LogIndex>,
    /// Whether the last scan found no fence, replay or move, so that no further scan is needed until the next entry.
    is_idle: bool,
}

/// The subject of a command. Only one command per subject is in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Purpose {
    Lost(Incarnation),
    Expire(SessionId),
    Fenced(SessionId),
    Replay(SessionId, LockspaceId),
    Slot(SlotId),
}

impl<R: Copy> Coordinator<R> {
    pub(super) fn new(timing: Timing, fences: bool) -> Self {
        Self {
            timing,
            last_reading: None,
            sleep_us_max: SLEEP_TICKS_MAX * timing.tick_us,
            counted: Tick(0),
            fences,
            fence_rule: FenceRule::NONE,
            servers: BTreeMap::new(),
            renewal_us: timing.server_renewal_us,
            sessions: BTreeMap::new(),
            sessions_safe_until: Tick(0),
            unresponsive: UnresponsiveSessions::default(),
            changed: Vec::new(),
            map_index: LogIndex(0),
            ages: Ages::new(),
            arrived: Vec::new(),
            renewed_at: BTreeMap::new(),
            round_wanted: false,
            round_began: Tick(0),
            rounds: BTreeMap::new(),
            proposed: BTreeMap::new(),
            fencing: BTreeSet::new(),
            fenced: BTreeSet::new(),
            fence_after: BTreeMap::new(),
            replays: BTreeMap::new(),
            progress: BTreeMap::new(),
            arrivals: BTreeMap::new(),
            scanned: None,
            is_idle: false,
        }
    }

    /// Records the effects of an applied entry.
    pub(super) fn applied(&mut self, index: LogIndex, effects: &[Effect]) {
        for effect in effects {
            match *effect {
                Effect::SessionJoined { session }
                | Effect::SessionDied { session, .. }
                | Effect::SessionPurged { session, .. } => self.changed.push(session),
                Effect::SlotMoved { .. } | Effect::SlotServes { .. } => self.map_index = index,
                _ => {}
            }
        }
    }

    /// Gives the previous leader only the rest of its lease. It has started no quorum round for `quiet_us`, and so
    /// cannot have renewed its own lease in that time. It gets at least one heartbeat interval to show that it is
    /// alive.
    pub(super) fn suspect(
        &mut self,
        incarnation: Incarnation,
        quiet_us: u64,
        state: &ClusterState,
    ) {
        let lease_us = self.server_lease_us(incarnation, state);
        let left_us = lease_us.saturating_sub(quiet_us);
        let until = self.counted.plus(left_us.max(self.timing.heartbeat_us));
        self.servers.insert(incarnation, until);
    }

    /// Returns the length of a server process's lease. A server of an older version does not announce its lease, so
    /// this server's setting is used instead.
    fn server_lease_us(&self, incarnation: Incarnation, state: &ClusterState) -> u64 {
        let announced_us = state.server_lease_us(incarnation);
        announced_us.unwrap_or(self.timing.server_lease_us)
    }

    pub(super) fn renew(&mut self, now: Tick, renewal: Renewal<R>, state: &ClusterState) {
        self.arrived.push(renewal);
        let Renewal::Server { incarnation, .. } = renewal else {
            return;
        };
        let now = self.counted_time(now);
        let before = self.renewed_at.insert(incarnation, now);
        // Start a round early for a server's first renewal, or if its previous renewal is still waiting for a round.
        // Also start early if some server's lease is shorter than the default, because that lease could expire before
        // the next heartbeat.
        self.round_wanted |= before.is_none_or(|before| before > self.round_began)
            || self.renewal_us < Timing::DEFAULT.server_renewal_us;
        // The server is alive, so it must not be declared lost because the round takes long. A new leader's first round
        // waits for disk writes, and no round ends while the majority is down.
        let renewed = now.plus(self.server_lease_us(incarnation, state));
        if !self.ran_out(self.counted, &renewal)
            && let Some(until) = self.servers.get_mut(&incarnation)
        {
            *until = renewed.max(*until);
        }
    }

    /// Makes the next tick start a quorum round, if any renewal is waiting.
    pub(super) const fn hurry(&mut self) {
        self.round_wanted = true;
    }

    /// Returns the time until which the leader may sleep, which is no later than the first lease expiry. Returns `None`
    /// if the leader has pending work.
    pub(super) fn idle_until(&self, state: &ClusterState) -> Option<Tick> {
        let is_idle = self.is_idle
            && self.scanned == Some(state.applied())
            && self.proposed.is_empty()
            && !self.round_is_due(self.counted);
        let sessions = (!self.sessions.is_empty()).then_some(self.sessions_safe_until);
        let first = self.servers.values().copied().chain(sessions).min()?;
        let last_reading = self.last_reading.filter(|_| is_idle)?;
        Some(last_reading.plus(self.sleep_us_max.min(first.since(self.counted) + 1)))
    }

    /// Allows longer sleeps if this is the only server, but never so long that a single sleep could let its own lease
    /// expire.
    pub(super) fn set_alone(&mut self, is_alone: bool) {
        let usual_us = SLEEP_TICKS_MAX * self.timing.tick_us;
        let alone_us = SLEEP_TICKS_ALONE_MAX * self.timing.tick_us;
        let alone_us = alone_us.min(3 * self.timing.server_renewal_us);
        self.sleep_us_max = if is_alone { alone_us } else { usual_us };
    }

    /// Returns how many renewals are waiting for a reply.
    pub(super) fn waiting(&self) -> usize {
        let rounds = self.rounds.values().map(Vec::len);
        self.arrived.len() + rounds.sum::<usize>()
    }

    /// Returns the rest of each server's lease in microseconds, or 0 if it has expired.
    pub(super) fn servers(&self, now: Tick) -> impl Iterator<Item = (Incarnation, u64)> {
        let now = self.counted_time(now);
        let servers = self.servers.iter();
        servers.map(move |(&incarnation, until)| (incarnation, until.since(now)))
    }

    /// Returns the rest of each session's lease in microseconds.
    pub(super) fn sessions(&self, now: Tick) -> impl Iterator<Item = (SessionId, u64)> {
        let now = self.counted_time(now);
        let sessions = self.sessions.iter();
        sessions.map(move |(&session, until)| (session, until.since(now)))
    }

    /// Treats a session's lease as expired. This also applies to a dead session that is fenced by lease expiry.
    pub(super) fn end_lease(&mut self, now: Tick, session: SessionId) {
        let now = self.counted_time(now);
        let end = match self.sessions.get_mut(&session) {
            Some(until) => until,
            None => self.fence_after.entry(session).or_insert(now),
        };
        *end = now.min(*end);
        self.sessions_safe_until = self.sessions_safe_until.min(now);
    }

    /// Returns the renewals that are still waiting for a reply when this leader is deposed.
    pub(super) fn abandoned(self) -> impl Iterator<Item = Renewal<R>> {
        self.rounds.into_values().flatten().chain(self.arrived)
    }

    /// Requeues the renewals of a round that did not start, because this server is not a confirmed leader yet.
    pub(super) fn round_dropped(&mut self, context: Context) {
        if let Some(renewals) = self.rounds.remove(&context) {
            self.arrived.splice(0..0, renewals);
            self.hurry();
        }
    }

    /// Replies to the renewals of a finished quorum round. The round proves that this server was the leader when the
    /// round began.
    pub(super) fn round_over(
        &mut self,
        now: Tick,
        context: Context,
        state: &ClusterState,
        duties: &mut Vec<Duty<R>>,
    ) {
        let now = self.counted_time(now);
        for renewal in self.rounds.remove(&context).unwrap_or_default() {
            if self.ran_out(now, &renewal) {
                continue;
            }
            let holds = match renewal {
                Renewal::Session { session, nonce, .. } => {
                    let known = state.sessions().get(&session);
                    let lives = known.is_some_and(|one| one.is_live() && one.nonce == nonce);
                    lives && {
                        let until = now.plus(state.lease_of(session, &self.timing).us);
                        self.sessions.insert(session, until);
                        self.unresponsive.renewed(now, session, self.sessions.len());
                        self.sessions_safe_until = self.sessions_safe_until.min(until);
                        true
                    }
                }
                Renewal::Server { incarnation, .. } => {
                    state.server_of(incarnation).is_some() && {
                        // The server counts its lease from when it sent the renewal, which is even earlier than the
                        // renewal's arrival.
                        let renewed_at = self.renewed_at.get(&incarnation).copied().unwrap_or(now);
                        let renewed = renewed_at.plus(self.server_lease_us(incarnation, state));
                        let until = self.servers.entry(incarnation).or_default();
                        *until = renewed.max(*until);
                        true
                    }
                }
            };
            duties.push(if holds {
                Duty::Acknowledge(renewal)
            } else {
                Duty::Deny(renewal)
            });
        }
    }

    /// Returns whether the lease has expired according to this leader. **An expired lease is never renewed**, because
    /// the entry that ends it may already be in the log, and applying that entry gives the locks or slots away. Until
    /// then, the renewal gets no reply. The exception is an unresponsive session that the leader has not yet decided to
    /// declare dead.
    fn ran_out(&self, now: Tick, renewal: &Renewal<R>) -> bool {
        let until = match renewal {
            Renewal::Session { session, .. } if self.unresponsive.may_return(*session) => None,
            Renewal::Session { session, .. } => self.sessions.get(session),
            Renewal::Server { incarnation, .. } => self.servers.get(incarnation),
        };
        until.is_some_and(|&until| until < now)
    }

    pub(super) fn fence_ended(
        &mut self,
        now: Tick,
        session: SessionId,
        outcome: FenceOutcome,
        duties: &mut Vec<Duty<R>>,
    ) {
        let now = self.counted_time(now);
        self.fencing.remove(&session);
        if matches!(outcome, FenceOutcome::Done(_)) {
            self.fenced.insert(session);
            return self.propose_fenced(now, session, Fenced::Command, duties);
        }
        let after = now.plus(self.timing.fence_retry_us);
        self.fence_after.insert(session, after);
        duties.push(Duty::Propose(Command::FenceResult { session, outcome }));
    }

    /// Advances the clock and appends the duties that are due. `round` must be an unused context.
    pub(super) fn tick(
        &mut self,
        reading: Tick,
        round: Context,
        state: &ClusterState,
        duties: &mut Vec<Duty<R>>,
    ) {
        let now = self.counted_time(reading);
        (self.last_reading, self.counted) = (Some(reading), now);
        if self.round_is_due(now) {
            self.round_began = now;
            self.rounds.insert(round, std::mem::take(&mut self.arrived));
            duties.push(Duty::Round(round));
        }
        self.round_wanted = false;
        self.proposed.retain(|_, again| *again > now);
        if self.scanned.is_none() {
            self.changed.extend(state.sessions().keys());
            self.map_index = state.applied();
        }
        let applied = Some(state.applied());
        let is_new = std::mem::replace(&mut self.scanned, applied) != applied;
        if is_new {
            self.track_leases(now, state);
        }
        self.end_leases(now, state, duties);
        // These scans cost more than all of the above, and usually find nothing.
        if is_new || !self.is_idle {
            let fences = self.fence(now, state, duties);
            let replays = self.time_out_replays(now, state, duties);
            let moves = self.move_slots(now, state, duties);
            self.is_idle = !(fences || replays || moves);
        }
    }

    fn round_is_due(&self, now: Tick) -> bool {
        // A busy leader may send its heartbeats between ticks.
        let has_waited = now.since(self.round_began) >= self.renewal_us;
        !self.arrived.is_empty() && (has_waited || self.round_wanted)
    }

    /// Converts a reading of the clock to counted time.
    pub(super) fn counted_time(&self, now: Tick) -> Tick {
        let passed_us = self.last_reading.map_or(0, |last| now.since(last));
        let counted_us_max = self.sleep_us_max + self.timing.tick_us;
        self.counted.plus(passed_us.min(counted_us_max))
    }

    fn propose(
        &mut self,
        now: Tick,
        purpose: Purpose,
        command: Command,
        duties: &mut Vec<Duty<R>>,
    ) {
        let again = now.plus(PROPOSE_AGAIN_US);
        if let std::collections::btree_map::Entry::Vacant(vacant) = self.proposed.entry(purpose) {
            vacant.insert(again);
            duties.push(Duty::Propose(command));
        }
    }

    /// Updates the running servers and live sessions after a new entry. Each new one gets a full lease.
    fn track_leases(&mut self, now: Tick, state: &ClusterState) {
        let running: BTreeSet<Incarnation> = state.running().map(|one| one.incarnation).collect();
        self.servers.retain(|known, _| running.contains(known));
        self.renewed_at.retain(|known, _| running.contains(known));
        let mut shortest_us = self.timing.server_lease_us;
        for incarnation in running {
            let lease_us = self.server_lease_us(incarnation, state);
            shortest_us = shortest_us.min(lease_us);
            self.servers
                .entry(incarnation)
                .or_insert_with(|| now.plus(lease_us));
        }
        let renewals = self.timing.server_lease_us / self.timing.server_renewal_us.max(1);
        self.renewal_us = self
            .timing
            .server_renewal_us
            .min(shortest_us / renewals.max(1));
        self.ages.update(now, state, &self.changed, &self.timing);
        for session in self.changed.drain(..) {
            if state
                .sessions()
                .get(&session)
                .is_some_and(|one| one.is_live())
            {
                let fresh = now.plus(state.lease_of(session, &self.timing).us);
                self.sessions.entry(session).or_insert(fresh);
                self.sessions_safe_until = self.sessions_safe_until.min(fresh);
            } else {
                self.sessions.remove(&session);
                self.unresponsive.forget(session);
            }
        }
    }

    /// Declares servers lost and sessions dead if their leases have expired.
    fn end_leases(&mut self, now: Tick, state: &ClusterState, duties: &mut Vec<Duty<R>>) {
        let servers = self.servers.iter().filter(|(_, until)| **until < now);
        for incarnation in servers.map(|(&one, _)| one).collect::<Vec<_>>() {
            let lost = Command::ServerLost { incarnation };
            self.propose(now, Purpose::Lost(incarnation), lost, duties);
        }
        let soon = now.plus(self.timing.session_lease_us / 2);
        if soon <= self.sessions_safe_until {
            return;
        }
        self.sessions_safe_until = self.sessions.values().copied().min().unwrap_or(now);
        let replayers = BTreeSet::from_iter(self.replays.keys().map(|&(.., by)| by));
        let over = self.sessions.iter().filter(|&(&session, &until)| {
            until < soon
                && until.since(now) <= state.lease_of(session, &self.timing).us / 2
                && self.unresponsive.must_die(
                    now,
                    (session, until),
                    replayers.contains(&session),
                    state,
                )
        });
        let over = over.map(|(&session, _)| session).take(DEATHS_PER_TICK_MAX);
        for session in over.collect::<Vec<_>>() {
            let why = Death::LeaseRanOut;
            let expire = Command::Expire { session, why };
            self.propose(now, Purpose::Expire(session), expire, duties);
        }
    }

    /// Advances the fencing of dead sessions, and returns whether any session still needs a fence.
    ///
    /// A session that had a lockspace open is fenced by the fence command. If no command is configured, lease expiry
    /// serves as the fence, unless the lockspace requires real fencing, in which case an operator must confirm the
    /// fence. A session whose lease expired has already stopped by its own clock. An evicted session may still hold a
    /// lease from any leader, so the leader must wait for a full lease.
    fn fence(&mut self, now: Tick, state: &ClusterState, duties: &mut Vec<Duty<R>>) -> bool {
        let wanted: Vec<(SessionId, FenceNeed)> = self.fence_rule.wanted(state).collect();
        let is_wanted = |id: &SessionId| wanted.binary_search_by_key(id, |one| one.0).is_ok();
        self.fence_after.retain(|session, _| is_wanted(session));
        self.fenced.retain(is_wanted);
        let (mut done, mut due) = (Vec::new(), Vec::new());
        for &(session, need) in &wanted {
            if self.fenced.contains(&session) {
                done.push((session, Fenced::Command));
                continue;
            }
            if need > FenceNeed::Lease && self.fences {
                let after = *self.fence_after.entry(session).or_insert(now);
                if after <= now && !self.fencing.contains(&session) {
                    due.push((after, died_at(state, session), session));
                }
                continue;
            }
            if need == FenceNeed::Command {
                continue;
            }
            let over = match state.sessions().get(&session).map(|one| &one.phase) {
                Some(SessionPhase::Dead {
                    why: Death::LeaseRanOut,
                    ..
                }) => now,
                _ => now.plus(state.lease_of(session, &self.timing).us),
            };
            let over = *self.fence_after.entry(session).or_insert(over);
            if over <= now {
                done.push((session, Fenced::Lease));
            }
        }
        for (session, by) in done.into_iter().take(DEATHS_PER_TICK_MAX) {
            self.propose_fenced(now, session, by, duties);
        }
        // Start the fence that has waited longest first, so that failing fences do not starve other fences. Break ties
        // in the order in which the sessions died, so that a new leader begins with the fence that may have powered off
        // the previous leader.
        due.sort_unstable();
        let room = FENCES_PER_TICK_MAX.min(FENCES_MAX - self.fencing.len());
        for (.., session) in due.into_iter().take(room) {
            self.fencing.insert(session);
            duties.push(Duty::Fence(
                session,
                self.ages.of(now, session, &self.timing),
            ));
        }
        !wanted.is_empty()
    }

    fn propose_fenced(
        &mut self,
        now: Tick,
        session: SessionId,
        by: Fenced,
        duties: &mut Vec<Duty<R>>,
    ) {
        let outcome = FenceOutcome::Done(by);
        let fenced = Command::FenceResult { session, outcome };
        self.propose(now, Purpose::Fenced(session), fenced, duties);
    }

    /// Restarts the timeouts of all replays assigned to the session `by`, if one of those replays has made progress. A
    /// session replays journals one at a time, so its other replays cannot make progress meanwhile.
    pub(super) fn note_progress(&mut self, dead: SessionId, by: SessionId, bytes: [u64; 2]) {
        let is_ordered = self.replays.keys().any(|it| (it.0, it.2) == (dead, by));
        if is_ordered && self.progress.insert((dead, by), bytes) != Some(bytes) {
            for (_, until) in self.replays.iter_mut().filter(|(it, _)| it.2 == by) {
                *until = self.counted.plus(self.timing.replay_us_max);
            }
        }
    }

    /// Gives up on replayers that show no progress for too long. Returns whether any replay is assigned.
    fn time_out_replays(
        &mut self,
        now: Tick,
        state: &ClusterState,
        duties: &mut Vec<Duty<R>>,
    ) -> bool {
        let named = state.replays_wanted().filter_map(|replay| {
            let by = replay.by?;
            Some((replay.dead, replay.lockspace, by))
        });
        let named: BTreeSet<_> = named.collect();
        self.replays.retain(|known, _| named.contains(known));
        self.progress
            .retain(|known, _| named.iter().any(|it| (it.0, it.2) == *known));
        let any = !named.is_empty();
        for key @ (dead, lockspace, by) in named {
            let fresh = now.plus(self.timing.replay_us_max);
            if *self.replays.entry(key).or_insert(fresh) < now {
                let failed = Command::ReplayerFailed(NamedReplay {
                    dead,
                    lockspace,
                    by,
                });
                self.propose(now, Purpose::Replay(dead, lockspace), failed, duties);
            }
        }
        any
    }

    /// Starts the slot moves that are due, and abandons moves whose table does not arrive in time. Returns whether any
    /// move is due or in progress.
    fn move_slots(&mut self, now: Tick, state: &ClusterState, duties: &mut Vec<Duty<R>>) -> bool {
        let moving = state.slots().filter(|(_, slot)| slot.is_moving());
        let moving: BTreeSet<_> = moving.map(|(id, slot)| (id, slot.epoch)).collect();
        self.arrivals.retain(|known, _| moving.contains(known));
        let due = state.moves_due();
        let any = !(moving.is_empty() && due.is_empty());
        for key @ (slot, epoch) in moving {
            let fresh = now.plus(self.timing.handover_us_max);
            if *self.arrivals.entry(key).or_insert(fresh) < now {
                let to = None;
                let recover = Command::RecoverSlot { slot, epoch, to };
                self.propose(now, Purpose::Slot(slot), recover, duties);
            }
        }
        // A new master copies the cluster state. With thousands of sessions, one move per tick is as much work as a
        // step should do.
        let full = duties.len() + SESSIONS_MAX / state.sessions().len().max(1);
        for (slot, epoch, to) in due {
            if duties.len() == full {
                break;
            }
            let moves = Command::MoveSlot { slot, epoch, to };
            self.propose(now, Purpose::Slot(slot), moves, duties);
        }
        any
    }
}

fn died_at(state: &ClusterState, session: SessionId) -> Option<LogIndex> {
    match state.sessions().get(&session)?.phase {
        SessionPhase::Dead { at, .. } | SessionPhase::Fenced { at, .. } => Some(at),
        SessionPhase::Live => None,
    }
}

#[cfg(test)]
mod tests;
