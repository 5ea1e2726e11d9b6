//! The steps from a client session's death to the release of its locks, in the lock servers' replicated state.
//!
//! A dead session may still be writing, and its filesystem journal may need recovery, so its locks cannot be released
//! immediately. The session is first declared dead, then it is fenced, then another node replays its journal, and
//! finally it is purged (removed together with its locks). Each step is a log entry, so that a new leader can continue
//! its predecessor's work. [`ClusterState::fences_wanted`] and [`ClusterState::replays_wanted`] list the unfinished
//! work.
//!
//! A replay is assigned to a session that has the lockspace open. If that session dies before it finishes, it keeps the
//! assignment until it is fenced itself, because until then it may still write. If no live session has the lockspace
//! open, the next session that opens it gets the assignment before taking a lock there. **An assignment lasts until its
//! session reports completion or dies**: it is never taken from a live session.

use alloc::collections::{BTreeMap, BTreeSet, BinaryHeap};
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::iter;

use super::ClusterState;
use super::command::{CommandRefusal, NamedReplay, Reply};
use super::effect::Effect;
use super::records::{
    Death, FenceNeed, FenceOutcome, Fenced, Replay, ReplayOrder, Replays, SessionPhase,
};
use crate::ids::{LockspaceId, LogIndex, SessionId};

impl ClusterState {
    /// Returns the hosts whose fence agents have reported them as off while they were running. Such an agent would
    /// report success without stopping its host. The names come only from the servers' settings.
    ///
    /// The list is in the log because the evidence is the host's lease renewals, which no later leader could find again
    /// after the host has died.
    ///
    /// A server of 0.1.4 ignores this list, so it may differ between replicas. Nothing else in the state depends on it.
    #[must_use]
    pub const fn distrusted(&self) -> &BTreeSet<String> {
        &self.distrusted
    }

    /// Changes the list of [`distrusted`](Self::distrusted) hosts, for a log entry or a snapshot.
    pub fn set_distrusted(&mut self, machine: String, is_distrusted: bool) {
        if is_distrusted {
            self.distrusted.insert(machine);
        } else {
            self.distrusted.remove(&machine);
        }
    }

    /// Lists the unfenced dead sessions and the fence that each needs, for a new leader.
    pub fn fences_wanted(&self) -> impl Iterator<Item = (SessionId, FenceNeed)> {
        let dead = self.indexes.dead.iter();
        dead.map(|&id| (id, self.fence_need(id)))
    }

    pub(super) fn fence_need(&self, session: SessionId) -> FenceNeed {
        let open = self.lockspaces_of(session);
        let needs = open.map(|id| match self.lockspaces[&id].options.fenced {
            true => FenceNeed::Command,
            false => FenceNeed::Configured,
        });
        needs.max().unwrap_or(FenceNeed::Lease)
    }

    /// Lists the unfinished replays, for a new leader.
    pub fn replays_wanted(&self) -> impl Iterator<Item = Replay> {
        // Skip the scan in the usual case of no replays.
        let any = !(self.indexes.assigned.is_empty() && self.indexes.unassigned.is_empty());
        self.sessions
            .iter()
            .take_while(move |_| any)
            .filter_map(|(&dead, session)| match &session.phase {
                SessionPhase::Fenced { replays, .. } => Some((dead, replays)),
                _ => None,
            })
            .flat_map(|(dead, replays)| {
                replays.iter().map(move |(&lockspace, &by)| Replay {
                    dead,
                    lockspace,
                    by,
                })
            })
    }

    /// Lists a replay command for each assigned replay, with the session that is to receive the command.
    pub fn replay_orders(&self) -> impl Iterator<Item = (SessionId, ReplayOrder)> {
        self.replays_wanted().filter_map(|replay| {
            let name = self.sessions.get(&replay.dead)?.name.clone();
            let order = ReplayOrder {
                dead: replay.dead,
                name,
                lockspace: replay.lockspace,
            };
            Some((replay.by?, order))
        })
    }

    /// Lists the dead sessions whose journals `by` must replay in a lockspace.
    pub(crate) fn replays_owed(
        &self,
        by: SessionId,
        lockspace: LockspaceId,
    ) -> impl Iterator<Item = SessionId> {
        let owed = self.indexes.owed_by(by);
        owed.filter_map(move |(dead, of)| (of == lockspace).then_some(dead))
    }

    pub(super) fn fence_result(
        &mut self,
        session: SessionId,
        outcome: FenceOutcome,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, CommandRefusal> {
        let known = self.sessions.get_mut(&session);
        let fence = match known.map(|known| &mut known.phase) {
            None => return Err(CommandRefusal::NoSuchSession),
            Some(SessionPhase::Live) => return Err(CommandRefusal::SessionLives),
            Some(SessionPhase::Fenced { .. }) => return Err(CommandRefusal::Fenced),
            Some(SessionPhase::Dead { fence, .. }) => fence,
        };
        match outcome {
            FenceOutcome::Done(how) => self.fenced(session, how, effects),
            FenceOutcome::Failed(reason) => {
                fence.failures = fence.failures.saturating_add(1);
                fence.failure = Some(reason);
                effects.push(Effect::FenceFailed {
                    session,
                    failures: fence.failures,
                });
            }
        }
        Ok(Reply::Done)
    }

    /// Marks a dead session as fenced. Purges it from lockspaces that need no replay, assigns its journals to surviving
    /// sessions, and reassigns the replays that were assigned to it.
    pub(super) fn fenced(&mut self, session: SessionId, fenced: Fenced, effects: &mut Vec<Effect>) {
        self.indexes.dead.remove(&session);
        let open: Vec<LockspaceId> = self.lockspaces_of(session).collect();
        let replayed = |id: &LockspaceId| self.lockspaces[id].options.replayed;
        let (journals, others): (Vec<_>, Vec<_>) = open.into_iter().partition(replayed);
        if journals.is_empty() {
            self.purge(session, true, effects);
        } else {
            for lockspace in others {
                self.purge_lockspace(session, lockspace, effects);
            }
            let replays: Replays = journals
                .iter()
                .map(|&lockspace| (lockspace, None))
                .collect();
            if let Some(known) = self.sessions.get_mut(&session)
                && let SessionPhase::Dead { at, why, .. } = known.phase
            {
                known.phase = SessionPhase::Fenced {
                    at,
                    why,
                    fenced,
                    replays,
                };
            }
        }
        let mut to_assign: BTreeSet<_> = self.indexes.owed_by(session).collect();
        to_assign.extend(journals.into_iter().map(|lockspace| (session, lockspace)));
        self.assign_replays(to_assign, effects);
    }

    /// Removes a fenced session from one lockspace.
    fn purge_lockspace(
        &mut self,
        session: SessionId,
        lockspace: LockspaceId,
        effects: &mut Vec<Effect>,
    ) {
        effects.push(Effect::LockspaceLeft {
            session,
            lockspace,
            dirty: true,
        });
        self.close_lockspace(session, lockspace, effects);
    }

    /// Assigns each of these journals to a survivor, if there is one. No other journal can be unassigned while a live
    /// session has its lockspace open (the invariant `replays-in-shape`).
    pub(super) fn assign_replays(
        &mut self,
        journals: BTreeSet<(SessionId, LockspaceId)>,
        effects: &mut Vec<Effect>,
    ) {
        let mut unassigned = Vec::new();
        let mut survivors = Survivors::default();
        for (dead, lockspace) in journals {
            let by = survivors.choose(self, lockspace);
            if let Some(known) = self.sessions.get_mut(&dead)
                && let SessionPhase::Fenced { replays, .. } = &mut known.phase
            {
                match replays.insert(lockspace, by).flatten() {
                    Some(before) => self.indexes.assigned.remove(&(before, lockspace, dead)),
                    None => self.indexes.unassigned.remove(&(lockspace, dead)),
                };
            }
            let wanted = Effect::ReplayWanted(Replay {
                dead,
                lockspace,
                by,
            });
            if let Some(by) = by {
                self.indexes.assigned.insert((by, lockspace, dead));
                effects.push(wanted);
            } else {
                self.indexes.unassigned.insert((lockspace, dead));
                unassigned.push(wanted);
            }
        }
        effects.append(&mut unassigned);
    }

    /// Checks that the replaying session is live and assigned to this replay.
    fn check_assigned(&self, replay: NamedReplay) -> Result<(), CommandRefusal> {
        self.live(replay.by)?;
        let mut owed = self.replays_owed(replay.by, replay.lockspace);
        let assigned = owed.any(|owed| owed == replay.dead);
        assigned.then_some(()).ok_or(CommandRefusal::NoSuchReplay)
    }

    pub(super) fn replayed(
        &mut self,
        replay: NamedReplay,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, CommandRefusal> {
        self.check_assigned(replay)?;
        let (dead, lockspace) = (replay.dead, replay.lockspace);
        let Some(known) = self.sessions.get_mut(&dead) else {
            return Err(CommandRefusal::NoSuchReplay);
        };
        let SessionPhase::Fenced { replays, .. } = &mut known.phase else {
            return Err(CommandRefusal::NoSuchReplay);
        };
        replays.remove(&lockspace);
        self.indexes.assigned.remove(&(replay.by, lockspace, dead));
        if replays.is_empty() {
            self.purge(dead, true, effects);
        } else {
            self.purge_lockspace(dead, lockspace, effects);
        }
        Ok(Reply::Done)
    }

    pub(super) fn replayer_failed(
        &mut self,
        at: LogIndex,
        replay: NamedReplay,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, CommandRefusal> {
        self.check_assigned(replay)?;
        self.expire(at, replay.by, Death::ReplayFailed, effects)
    }
}

/// The live sessions of each lockspace, and the number of replays assigned to each session. One log entry may assign
/// thousands of journals. With this cache, each lockspace is scanned only once per entry.
#[derive(Default)]
struct Survivors {
    /// Ordered by the session's replay count at insertion, which may have grown since.
    queues: BTreeMap<LockspaceId, BinaryHeap<Reverse<(usize, SessionId)>>>,
    chosen: BTreeMap<SessionId, usize>,
}

impl Survivors {
    /// Chooses the lockspace's live session with the fewest replays. The oldest wins a tie.
    fn choose(&mut self, state: &ClusterState, lockspace: LockspaceId) -> Option<SessionId> {
        let queue = self.queues.entry(lockspace).or_insert_with(|| {
            // The members, the assignments and the sessions are all ordered by session id, so each list needs to be
            // scanned only once.
            let mut members = state.lockspaces[&lockspace].sessions.iter().peekable();
            let mut assigned = state.indexes.assigned.iter().map(|&(by, ..)| by).peekable();
            let sessions = state.sessions.iter();
            let live =
                sessions.filter(|(id, one)| members.next_if_eq(id).is_some() && one.is_live());
            let owing = live.map(|(&id, _)| {
                let passed = iter::from_fn(|| assigned.next_if(|&by| by <= id));
                Reverse((passed.filter(|&by| by == id).count(), id))
            });
            owing.collect()
        });
        loop {
            let mut first = queue.peek_mut()?;
            let Reverse((owed, session)) = *first;
            let owes = self.chosen.entry(session).or_insert(owed);
            if *owes == owed {
                *owes += 1;
                return Some(session);
            }
            *first = Reverse((*owes, session));
        }
    }
}
