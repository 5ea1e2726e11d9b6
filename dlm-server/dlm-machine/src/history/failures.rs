//! Remembers when each step in the recovery of a dead session happened: its death, its fence, the replay of its
//! journal, the release of its locks, and the return of its client.
//!
//! The Raft log has no times, and the cluster's state forgets a session once its locks are released. So each server
//! notes the time at which it applies the log entry of a step. The leader applies an entry first.

use std::collections::VecDeque;

use dlm_core::cluster::{ClusterState, Death, Effect, Fenced, Name, Replay, SessionPhase};
use dlm_core::{SessionId, Tick};

use crate::limits::FAILURES_REMEMBERED_MAX;

/// A dead session, and the steps of its recovery so far.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Failure {
    pub session: SessionId,
    pub name: Name,
    pub why: Death,
    pub died: Tick,
    /// A session without a journal is removed by the same entry that fences it, so its kind of fence is unknown.
    pub fenced: Option<(Tick, Option<Fenced>)>,
    /// The latest command to replay the session's journal, and the name of the session that got it.
    pub replay: Option<(Tick, Name)>,
    pub released: Option<Tick>,
    /// The first session with the same name that has joined since.
    pub rejoined: Option<(Tick, SessionId)>,
}

/// The latest failures, oldest first.
#[derive(Debug, Default)]
pub(super) struct Failures(pub(super) VecDeque<Failure>);

impl Failures {
    /// Notes the effects of a log entry that was applied at `now`, and has led to `state`. `name_of` must also know a
    /// session that this entry has removed.
    pub(super) fn applied(
        &mut self,
        now: Tick,
        state: &ClusterState,
        effects: &[Effect],
        name_of: impl Fn(SessionId) -> Option<Name>,
    ) {
        for effect in effects {
            match *effect {
                Effect::SessionDied { session, why } => {
                    self.add(now, session, name_of(session), why);
                }
                Effect::ReplayWanted(Replay { dead, by, .. }) => {
                    let Some(failure) = self.find(dead) else {
                        continue;
                    };
                    let how = match state.sessions().get(&dead).map(|it| &it.phase) {
                        Some(&SessionPhase::Fenced { fenced, .. }) => Some(fenced),
                        _ => None,
                    };
                    failure.fenced.get_or_insert((now, how));
                    failure.replay = by.and_then(&name_of).map(|name| (now, name));
                }
                Effect::SessionPurged { session, .. } => {
                    if let Some(failure) = self.find(session) {
                        failure.fenced.get_or_insert((now, None));
                        failure.released = Some(now);
                    }
                }
                Effect::SessionJoined { session } => {
                    let name = state.sessions().get(&session).map(|it| &it.name);
                    for failure in self.0.iter_mut().filter(|it| Some(&it.name) == name) {
                        failure.rejoined.get_or_insert((now, session));
                    }
                }
                _ => {}
            }
        }
    }

    fn add(&mut self, now: Tick, session: SessionId, name: Option<Name>, why: Death) {
        if self.0.len() == FAILURES_REMEMBERED_MAX {
            self.0.pop_front();
        }
        self.0.push_back(Failure {
            session,
            name: name.unwrap_or_else(|| Name::lossy("?")),
            why,
            died: now,
            fenced: None,
            replay: None,
            released: None,
            rejoined: None,
        });
    }

    fn find(&mut self, session: SessionId) -> Option<&mut Failure> {
        self.0.iter_mut().rfind(|it| it.session == session)
    }
}
