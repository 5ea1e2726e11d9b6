//! The leader's duties beside replication: it times all leases, and starts fences, replays and moves.
//!
//! The leader acknowledges a renewal, even its own, only after a quorum round that began after the renewal
//! arrived. So a deposed leader, or one that resumes after a pause, renews nothing. A round covers all renewals
//! since the previous one began. A server's renewal starts a round at the next tick. A session's has more time
//! and waits for that round: a round costs every server two messages, and a thousand sessions would cause one at
//! each tick.
//!
//! Deadlines are local to this leader: a full lease from its election or its last acknowledgement. They count
//! only time in which this process ran and could have read a renewal. So **a stopped or starved leader declares
//! no server or session lost over renewals that it did not read**, least of all itself. A longer lease is
//! harmless, and every tick counts some time, so all leases end however slow the leader is.
//!
//! Each decision becomes a log command, and is repeated if it has no effect. Commands name the state that they
//! were based on, so a duplicate changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::cluster::limits::SESSIONS_MAX;
use dlm_core::cluster::{
    ClusterState, Command, Death, Effect, FenceNeed, FenceOutcome, Fenced, NamedReplay,
    SessionPhase, Timing,
};
use dlm_core::{Epoch, Incarnation, LockspaceId, LogIndex, SessionId, SlotId, Tick};

use super::ages::{Ages, SessionAge};
use crate::replica::Context;

/// The time after which a proposal that was not applied is repeated.
const PROPOSE_AGAIN_US: u64 = 500_000;

/// A gap between two readings of the clock counts as at most this many ticks.
const COUNTED_TICKS_MAX: u64 = 5;

/// How many sessions the leader declares dead in a tick, and how many fenced. Every server applies a tick's entries in
/// one step, which has to stay short if thousands die at once.
const DEATHS_PER_TICK_MAX: usize = 32;

/// How many fence commands the leader starts in a tick: starting one holds its thread for a millisecond or so.
const FENCES_PER_TICK_MAX: usize = 2;

/// How many fence commands run at once. Each takes a process and some open files; the others wait for their turn.
const FENCES_MAX: usize = 128;

/// A renewal that waits for its round.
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

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Duty<R> {
    /// Ask the quorum, under this context.
    Round(Context),
    Acknowledge(Renewal<R>),
    /// The session is dead, or the server is lost.
    Deny(Renewal<R>),
    /// Put this into the log.
    Propose(Command),
    /// Run the fence command for a dead session.
    Fence(SessionId, SessionAge),
}

/// The leader's half of a server, for as long as it leads.
#[derive(Debug)]
pub(super) struct Coordinator<R> {
    timing: Timing,
    /// The last reading of the clock.
    looked: Option<Tick>,
    /// The time that was counted until then, from 0.
    counted: Tick,
    /// Whether a fence command is configured on this server.
    fences: bool,
    servers: BTreeMap<Incarnation, Tick>,
    sessions: BTreeMap<SessionId, Tick>,
    /// No session's lease runs out before this time.
    sessions_safe_until: Tick,
    /// The sessions that joined, died or were purged since the last tick.
    changed: Vec<SessionId>,
    /// No slot has changed after this entry.
    pub(super) map_index: LogIndex,
    ages: Ages,
    arrived: Vec<Renewal<R>>,
    /// When the last round began.
    began: Tick,
    rounds: BTreeMap<Context, Vec<Renewal<R>>>,
    /// The earliest time to repeat each proposal.
    proposed: BTreeMap<Purpose, Tick>,
    /// Sessions whose fence command is running.
    fencing: BTreeSet<SessionId>,
    /// Sessions whose fence succeeded but is not in the log yet, so that the command runs only once.
    fenced: BTreeSet<SessionId>,
    fence_after: BTreeMap<SessionId, Tick>,
    replays: BTreeMap<(SessionId, LockspaceId, SessionId), Tick>,
    arrivals: BTreeMap<(SlotId, Epoch), Tick>,
    /// The log index at which the state was last scanned.
    scanned: Option<LogIndex>,
    /// Whether the state needs no further scan until the next entry.
    rests: bool,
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
    pub(super) const fn new(timing: Timing, fences: bool) -> Self {
        Self {
            timing,
            looked: None,
            counted: Tick(0),
            fences,
            servers: BTreeMap::new(),
            sessions: BTreeMap::new(),
            sessions_safe_until: Tick(0),
            changed: Vec::new(),
            map_index: LogIndex(0),
            ages: Ages::new(),
            arrived: Vec::new(),
            began: Tick(0),
            rounds: BTreeMap::new(),
            proposed: BTreeMap::new(),
            fencing: BTreeSet::new(),
            fenced: BTreeSet::new(),
            fence_after: BTreeMap::new(),
            replays: BTreeMap::new(),
            arrivals: BTreeMap::new(),
            scanned: None,
            rests: false,
        }
    }

    /// Notes what an entry changed.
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

    pub(super) fn renew(&mut self, renewal: Renewal<R>) {
        self.arrived.push(renewal);
    }

    /// Returns how many renewals wait for an answer.
    pub(super) fn waiting(&self) -> usize {
        let rounds = self.rounds.values().map(Vec::len);
        self.arrived.len() + rounds.sum::<usize>()
    }

    /// Returns the rest of each server's lease in microseconds, or 0 if it has expired.
    pub(super) fn servers(&self, now: Tick) -> impl Iterator<Item = (Incarnation, u64)> {
        let now = self.time(now);
        let servers = self.servers.iter();
        servers.map(move |(&incarnation, until)| (incarnation, until.since(now)))
    }

    /// Returns the rest of each session's lease in microseconds.
    pub(super) fn sessions(&self, now: Tick) -> impl Iterator<Item = (SessionId, u64)> {
        let now = self.time(now);
        let sessions = self.sessions.iter();
        sessions.map(move |(&session, until)| (session, until.since(now)))
    }

    /// Returns the renewals that a deposed leader leaves unanswered.
    pub(super) fn abandoned(self) -> impl Iterator<Item = Renewal<R>> {
        self.rounds.into_values().flatten().chain(self.arrived)
    }

    /// Requeues the renewals of a round that did not start, because this server is not a confirmed leader yet.
    pub(super) fn round_dropped(&mut self, context: Context) {
        if let Some(renewals) = self.rounds.remove(&context) {
            self.arrived.splice(0..0, renewals);
        }
    }

    /// Answers the renewals of a round, which proved that this server led when the round began.
    pub(super) fn round_over(
        &mut self,
        now: Tick,
        context: Context,
        state: &ClusterState,
        duties: &mut Vec<Duty<R>>,
    ) {
        let now = self.time(now);
        for renewal in self.rounds.remove(&context).unwrap_or_default() {
            if self.ran_out(now, &renewal) {
                continue;
            }
            let holds = match renewal {
                Renewal::Session { session, nonce, .. } => {
                    let known = state.sessions().get(&session);
                    let lives = known.is_some_and(|one| one.is_live() && one.nonce == nonce);
                    lives && {
                        self.sessions
                            .insert(session, self.timing.session_expires(now));
                        true
                    }
                }
                Renewal::Server { incarnation, .. } => {
                    state.server_of(incarnation).is_some() && {
                        self.servers
                            .insert(incarnation, self.timing.server_expires(now));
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

    /// Returns whether the lease has expired by this leader's count. **An expired lease is never renewed**: the
    /// entry that ends it may be in the log already, and applying it gives the locks or slots away. Until then
    /// the renewal gets no reply.
    fn ran_out(&self, now: Tick, renewal: &Renewal<R>) -> bool {
        let until = match renewal {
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
        let now = self.time(now);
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
        looked: Tick,
        round: Context,
        state: &ClusterState,
        duties: &mut Vec<Duty<R>>,
    ) {
        let now = self.time(looked);
        (self.looked, self.counted) = (Some(looked), now);
        if self.round_is_due(now) {
            self.began = now;
            self.rounds.insert(round, std::mem::take(&mut self.arrived));
            duties.push(Duty::Round(round));
        }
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
        self.end_leases(now, duties);
        // These scans cost more than all of the above, and usually find nothing.
        if is_new || !self.rests {
            let fences = self.fence(now, state, duties);
            let replays = self.count_replays(now, state, duties);
            let moves = self.move_slots(now, state, duties);
            self.rests = !(fences || replays || moves);
        }
    }

    fn round_is_due(&self, now: Tick) -> bool {
        let of_server = |one: &Renewal<R>| matches!(one, Renewal::Server { .. });
        // If no server renews within its usual interval, a session does not wait any longer.
        let has_waited = now.since(self.began) >= self.timing.server_renewal_us;
        !self.arrived.is_empty() && (has_waited || self.arrived.iter().any(of_server))
    }

    /// Returns the counted time, to which all deadlines here refer.
    fn time(&self, now: Tick) -> Tick {
        let passed_us = self.looked.map_or(0, |looked| now.since(looked));
        let counted_us_max = COUNTED_TICKS_MAX * self.timing.tick_us;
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
        let fresh = self.timing.server_expires(now);
        for incarnation in running {
            self.servers.entry(incarnation).or_insert(fresh);
        }
        self.ages.look(now, state, &self.changed, &self.timing);
        let fresh = self.timing.session_expires(now);
        for session in self.changed.drain(..) {
            if state
                .sessions()
                .get(&session)
                .is_some_and(|one| one.is_live())
            {
                self.sessions.entry(session).or_insert(fresh);
            } else {
                self.sessions.remove(&session);
            }
        }
    }

    /// Declares servers lost and sessions dead if their leases have expired.
    fn end_leases(&mut self, now: Tick, duties: &mut Vec<Duty<R>>) {
        let servers = self.servers.iter().filter(|(_, until)| **until < now);
        for incarnation in servers.map(|(&one, _)| one).collect::<Vec<_>>() {
            let lost = Command::ServerLost { incarnation };
            self.propose(now, Purpose::Lost(incarnation), lost, duties);
        }
        if now <= self.sessions_safe_until {
            return;
        }
        // A lease that is given later ends later than all of these.
        self.sessions_safe_until = self.sessions.values().copied().min().unwrap_or(now);
        let over = self.sessions.iter().filter(|(_, until)| **until < now);
        let over = over.map(|(&session, _)| session).take(DEATHS_PER_TICK_MAX);
        for session in over.collect::<Vec<_>>() {
            let why = Death::LeaseRanOut;
            let expire = Command::Expire { session, why };
            self.propose(now, Purpose::Expire(session), expire, duties);
        }
    }

    /// Advances the fences of dead sessions, and returns whether there are any.
    ///
    /// A session that had a lockspace open is fenced by the command. Without a command, the end of its lease is
    /// the fence, unless the lockspace demands more: then an operator must confirm. A session whose lease
    /// expired has already stopped by its own clock. An evicted one may still hold a lease from any leader, so a
    /// full lease must pass.
    fn fence(&mut self, now: Tick, state: &ClusterState, duties: &mut Vec<Duty<R>>) -> bool {
        let wanted: Vec<(SessionId, FenceNeed)> = state.fences_wanted().collect();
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
                    due.push((after, session));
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
                _ => self.timing.session_expires(now),
            };
            let over = *self.fence_after.entry(session).or_insert(over);
            if over <= now {
                done.push((session, Fenced::Lease));
            }
        }
        for (session, by) in done.into_iter().take(DEATHS_PER_TICK_MAX) {
            self.propose_fenced(now, session, by, duties);
        }
        // The longest wait first, so that fences that keep failing hold up no other.
        due.sort_unstable();
        let room = FENCES_PER_TICK_MAX.min(FENCES_MAX - self.fencing.len());
        for (_, session) in due.into_iter().take(room) {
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

    /// Gives up on replayers that take too long. Returns whether any replay is assigned.
    fn count_replays(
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

    /// Begins the moves that are due, and gives up those whose table does not arrive. Returns whether there are
    /// any.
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
        // A new master copies the state, so with thousands of sessions one move a tick is enough for a step.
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

#[cfg(test)]
mod tests {
    use dlm_core::LogIndex;
    use dlm_core::cluster::{Endpoint, Join, Name, Role, ServerStarted, Versions};

    use super::*;

    const TIMING: Timing = Timing::DEFAULT;
    const SESSION: SessionId = SessionId(1);
    const PROCESS: Incarnation = Incarnation(2);

    fn state() -> ClusterState {
        let server = dlm_core::ServerId(1);
        let endpoint = Endpoint::new("here").expect("an address");
        let versions = Versions { min: 1, max: 1 };
        let commands = [
            Command::ServerAdded {
                server,
                peer_endpoint: endpoint.clone(),
                role: Role::Voter,
            },
            Command::ServerStarted(ServerStarted {
                server,
                nonce: 1,
                endpoint: endpoint.clone(),
                peer_endpoint: endpoint,
                versions,
            }),
            Command::Join(Join {
                nonce: 2,
                name: Name::new("client").expect("a name"),
                versions,
                attests: None,
            }),
        ];
        let mut state = ClusterState::new();
        for (at, command) in (1..).zip(commands) {
            state.apply(LogIndex(at), command, &mut Vec::new());
        }
        state
    }

    /// Ticks until `until`, and returns the resulting duties.
    fn run(coordinator: &mut Coordinator<()>, from: u64, until: u64) -> Vec<Duty<()>> {
        let mut duties = Vec::new();
        for now in (from..=until).step_by(10_000) {
            coordinator.tick(Tick(now), Context(now), &state(), &mut duties);
        }
        duties
    }

    fn renewal() -> Renewal<()> {
        Renewal::Session {
            session: SESSION,
            nonce: 2,
            reply: (),
        }
    }

    fn is_expire(duty: &Duty<()>) -> bool {
        matches!(duty, Duty::Propose(Command::Expire { session, .. }) if *session == SESSION)
    }

    #[test]
    fn a_renewal_is_acknowledged_by_the_round_that_began_after_it() {
        let mut coordinator = Coordinator::new(TIMING, false);
        let renewal = Renewal::Server {
            incarnation: PROCESS,
            reply: (),
        };
        assert_eq!(run(&mut coordinator, 0, 0), []);
        coordinator.renew(renewal);
        let round = Context(10_000);
        assert_eq!(run(&mut coordinator, 10_000, 10_000), [Duty::Round(round)]);
        coordinator.renew(renewal);
        let mut duties = Vec::new();
        coordinator.round_over(Tick(11_000), round, &state(), &mut duties);
        assert_eq!(duties, [Duty::Acknowledge(renewal)]);
        // The second one came after that round began, and waits for the next one.
        assert_eq!(coordinator.waiting(), 1);
        coordinator.round_over(Tick(12_000), round, &state(), &mut duties);
        assert_eq!(duties.len(), 1);
    }

    #[test]
    fn sessions_wait_until_a_server_renews_but_not_for_long() {
        let mut coordinator = Coordinator::new(TIMING, false);
        run(&mut coordinator, 0, 100_000);
        let server = Renewal::Server {
            incarnation: PROCESS,
            reply: (),
        };
        let period_us = TIMING.server_renewal_us;
        for (at, comes) in [(110_000, Some(server)), (200_000, None)] {
            coordinator.renew(server);
            run(&mut coordinator, at, at);
            coordinator.renew(renewal());
            assert_eq!(run(&mut coordinator, at + 10_000, at + 30_000), []);
            if let Some(one) = comes {
                coordinator.renew(one);
            }
            let wait_us = if comes.is_some() { 40_000 } else { period_us };
            let duties = run(&mut coordinator, at + 40_000, at + wait_us);
            assert_eq!(duties, [Duty::Round(Context(at + wait_us))]);
            assert_eq!(coordinator.arrived, []);
        }
    }

    #[test]
    fn a_session_that_was_declared_dead_is_not_renewed_before_the_log_says_so() {
        let mut coordinator = Coordinator::new(TIMING, false);
        let duties = run(&mut coordinator, 0, TIMING.session_lease_us + 10_000);
        assert!(duties.iter().any(is_expire));
        let now = TIMING.session_lease_us + 20_000;
        coordinator.renew(renewal());
        let round = Context(now);
        assert!(run(&mut coordinator, now, now).contains(&Duty::Round(round)));
        let mut duties = Vec::new();
        coordinator.round_over(Tick(now), Context(now), &state(), &mut duties);
        assert_eq!(duties, []);
    }

    #[test]
    fn a_leader_that_was_stopped_counts_on_from_there() {
        let mut coordinator = Coordinator::new(TIMING, false);
        run(&mut coordinator, 0, 100_000);
        let woken = 100_000 + TIMING.session_lease_us;
        let counted_us = 100_000 + COUNTED_TICKS_MAX * TIMING.tick_us;
        let before = woken + TIMING.server_lease_us - counted_us;
        assert_eq!(run(&mut coordinator, woken, before), []);
        let duties = run(
            &mut coordinator,
            before + 10_000,
            woken + TIMING.session_lease_us,
        );
        assert!(duties.iter().any(is_expire));
    }

    /// The fence's result takes a while to reach the log.
    #[test]
    fn a_fence_command_that_succeeded_is_not_run_again() {
        let mut state = state();
        let mut apply = |at, command| state.apply(LogIndex(at), command, &mut Vec::new());
        let name = Name::new("locks").expect("a name");
        let (session, options, why) = (SESSION, None, Death::Evicted);
        let open = Command::OpenLockspace {
            session,
            name,
            options,
        };
        apply(4, open);
        apply(5, Command::Expire { session, why });
        let mut coordinator: Coordinator<()> = Coordinator::new(TIMING, true);
        let mut duties = Vec::new();
        coordinator.tick(Tick(0), Context(0), &state, &mut duties);
        let fences =
            |duties: &[Duty<()>]| duties.iter().any(|duty| matches!(duty, Duty::Fence(..)));
        assert!(fences(&duties));
        duties.clear();
        let done = FenceOutcome::Done(Fenced::Command);
        coordinator.fence_ended(Tick(5_000), session, done.clone(), &mut duties);
        for now in (10_000..2 * PROPOSE_AGAIN_US).step_by(10_000) {
            coordinator.tick(Tick(now), Context(now), &state, &mut duties);
        }
        let fenced = Duty::Propose(Command::FenceResult {
            session,
            outcome: done,
        });
        assert!(!fences(&duties));
        assert_eq!(duties.iter().filter(|duty| **duty == fenced).count(), 2);
    }

    #[test]
    fn few_fence_commands_run_at_once_and_those_that_fail_hold_up_no_other() {
        let mut state = state();
        for number in 2..=1000 {
            let (session, name) = (SessionId(number), Name::lossy("many"));
            let join = Join {
                nonce: u128::from(number) + 1,
                name: name.clone(),
                versions: Versions { min: 1, max: 1 },
                attests: None,
            };
            let (options, why) = (None, Death::Evicted);
            for command in [
                Command::Join(join),
                Command::OpenLockspace {
                    session,
                    name,
                    options,
                },
                Command::Expire { session, why },
            ] {
                state.apply(LogIndex(state.applied().0 + 1), command, &mut Vec::new());
            }
        }
        let mut coordinator: Coordinator<()> = Coordinator::new(TIMING, true);
        let mut tried = BTreeSet::new();
        for tick in 0..1000 {
            let (now, before) = (Tick(tick * TIMING.tick_us), coordinator.fencing.len());
            coordinator.tick(now, Context(tick), &state, &mut Vec::new());
            assert!(coordinator.fencing.len() <= FENCES_MAX.min(before + FENCES_PER_TICK_MAX));
            if tick % 100 == 99 {
                for session in coordinator.fencing.clone() {
                    let failed = FenceOutcome::Failed(dlm_core::cluster::Reason::lossy("no"));
                    coordinator.fence_ended(now, session, failed, &mut Vec::new());
                    tried.insert(session);
                }
            }
        }
        assert_eq!(tried.len(), 999);
    }

    /// Models a single server on a busy host: its own renewal waits until it runs again.
    #[test]
    fn a_leader_that_hardly_runs_does_not_give_itself_up() {
        let mut coordinator = Coordinator::new(TIMING, false);
        let slow_us = 2 * TIMING.server_lease_us;
        for look in 0..100 {
            let now = Tick(look * slow_us);
            let mut duties = Vec::new();
            coordinator.tick(now, Context(look), &state(), &mut duties);
            coordinator.round_over(now, Context(look), &state(), &mut duties);
            let lost = |duty: &Duty<()>| matches!(duty, Duty::Propose(Command::ServerLost { .. }));
            assert!(!duties.iter().any(lost), "look {look}");
            coordinator.renew(Renewal::Server {
                incarnation: PROCESS,
                reply: (),
            });
        }
    }

    #[test]
    fn leases_end_however_slow_the_leader_is() {
        let mut coordinator = Coordinator::new(TIMING, false);
        let looks = TIMING.session_lease_us / (COUNTED_TICKS_MAX * TIMING.tick_us);
        let mut duties = Vec::new();
        for look in 0..looks + 2 {
            let now = Tick(look * TIMING.session_lease_us);
            coordinator.tick(now, Context(look), &state(), &mut duties);
        }
        assert!(duties.iter().any(is_expire));
    }
}
