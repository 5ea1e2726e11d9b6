//! A client session's calls to the leader of the lock servers: finding the leader, timeouts and retries. A *job* is the
//! purpose of a call, such as a keepalive, and stays the same over its attempts.
//!
//! If a server names a leader that has not replied to this session, that server acts as a *relay* and forwards the
//! call.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use dlm_core::cluster::{Endpoint, Timing};
use dlm_core::{LockspaceId, SessionId, Tick};

use super::call::{Call, CallAnswer, CallId};
use super::event::{Action, Tag};

/// The maximum number of server addresses that a session remembers, from its configuration and from the slot map.
pub const ENDPOINTS_MAX: usize = 64;

/// A call pauses after this many redirects: the servers disagree about the leader.
const REDIRECTS_MAX: u32 = 3;

/// How many timed-out or failed attempts of a call are remembered, so that a late reply still counts.
const ABANDONED_MAX: usize = 8;

/// Why a call is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Job {
    Join,
    KeepAlive,
    Map,
    Goodbye,
    /// Opens a lockspace. Here and below, the first number distinguishes and orders the caller's requests.
    Open(u64),
    /// Leaves a lockspace after removing this many locks.
    Leave(u64, LockspaceId, u64),
    /// Reports that a dead session's journal was replayed.
    Replayed(u64, LockspaceId, SessionId),
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Pending {
    request: Call,
    /// Failures in a row.
    failed: u32,
    redirects: u32,
    state: State,
    /// The server that got the last attempt.
    contact: Option<Endpoint>,
    /// The leader, if `contact` relays the attempt.
    target: Option<Endpoint>,
    /// Earlier attempts, the newest first, and when each was sent.
    abandoned: Vec<(CallId, Tick)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    Due(Tick),
    UnderWay { call: CallId, sent: Tick },
}

#[derive(Clone, Debug)]
pub(super) struct Calls {
    jobs: BTreeMap<Job, Pending>,
    endpoints: Vec<Endpoint>,
    /// The index of the endpoint to try if the leader is unknown.
    at: usize,
    leader: Option<Endpoint>,
    /// The servers that have not replied to their last call.
    unreachable: BTreeSet<Endpoint>,
    /// The last server that delivered the leader's reply to this session in time.
    pub(super) relay: Option<Endpoint>,
    next: u64,
    pub(super) backoff: Backoff,
}

/// A randomized exponential backoff.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Backoff(u64);

impl Backoff {
    pub(super) const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns a random pause between half and all of a bound that doubles with each failure, up to a limit.
    pub(super) fn delay_us(&mut self, timing: &Timing, failed: u32) -> u64 {
        let doubled = timing.reconnect_us_min.saturating_mul(1 << failed.min(20));
        let bound = doubled.min(timing.reconnect_us_max).max(2);
        // SplitMix64: spreads well, and needs one word.
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bound / 2 + (mixed ^ (mixed >> 31)) % (bound / 2)
    }
}

impl Calls {
    pub(super) fn new(endpoints: Vec<Endpoint>, seed: u64) -> Self {
        Self {
            jobs: BTreeMap::new(),
            endpoints,
            at: 0,
            leader: None,
            unreachable: BTreeSet::new(),
            relay: None,
            next: 1,
            backoff: Backoff::new(seed),
        }
    }

    /// Starts a call, unless the job already has one.
    pub(super) fn begin(&mut self, now: Tick, job: Job, request: Call) {
        self.jobs.entry(job).or_insert(Pending {
            request,
            failed: 0,
            redirects: 0,
            state: State::Due(now),
            contact: None,
            target: None,
            abandoned: Vec::new(),
        });
    }

    /// Returns whether the job's call is in progress or due.
    pub(super) fn is_pending(&self, job: Job) -> bool {
        self.jobs.contains_key(&job)
    }

    pub(super) fn len(&self) -> usize {
        self.jobs.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    pub(super) fn clear(&mut self) {
        self.jobs.clear();
    }

    pub(super) const fn new_id(&mut self) -> CallId {
        self.next += 1;
        CallId(self.next - 1)
    }

    fn under_way(&self, call: CallId) -> Option<(Job, Tick)> {
        self.jobs
            .iter()
            .find_map(|(&job, pending)| match pending.state {
                State::UnderWay { call: id, sent } if id == call => Some((job, sent)),
                _ => None,
            })
    }

    pub(super) fn relay_of(&self, call: CallId) -> Option<&Endpoint> {
        let pending = &self.jobs[&self.under_way(call)?.0];
        pending.target.as_ref().and(pending.contact.as_ref())
    }

    /// Notes that an attempt got no reply. If it was relayed, the next attempt goes directly to that leader.
    fn unanswered(&mut self, now: Tick, timing: &Timing, job: Job) {
        let Pending {
            contact, target, ..
        } = &self.jobs[&job];
        if let Some(target) = target {
            self.unreachable.remove(target);
        } else if self.unreachable.len() < ENDPOINTS_MAX {
            self.unreachable.extend(contact.clone());
        }
        // Advance to the next endpoint only if the current endpoint has failed. Otherwise, several calls that fail
        // together could skip the only working server.
        let kept = (contact.as_ref() != self.endpoints.get(self.at)).then_some(self.at);
        self.failed(now, timing, job);
        self.at = kept.unwrap_or(self.at);
    }

    /// Adds a server to try.
    pub(super) fn learn(&mut self, endpoint: &Endpoint) {
        if self.endpoints.len() < ENDPOINTS_MAX && !self.endpoints.contains(endpoint) {
            self.endpoints.push(endpoint.clone());
        }
    }

    /// Makes the calls that are due, and gives up those that take too long.
    pub(super) fn tick<T: Tag>(&mut self, now: Tick, timing: &Timing, out: &mut Vec<Action<T>>) {
        // Usually no call is pending.
        if self.is_empty() {
            return;
        }
        let late = |pending: &Pending| match pending.state {
            State::UnderWay { sent, .. } => now.since(sent) >= timing.call_us_max,
            State::Due(_) => false,
        };
        let late: Vec<Job> = self
            .jobs
            .iter()
            .filter(|(_, pending)| late(pending))
            .map(|(&job, _)| job)
            .collect();
        for job in late {
            self.unanswered(now, timing, job);
        }
        for pending in self.jobs.values_mut() {
            if !matches!(pending.state, State::Due(due) if due <= now) {
                continue;
            }
            let known = pending.target.as_ref().or(self.leader.as_ref());
            let Some(endpoint) = known.or_else(|| self.endpoints.get(self.at)) else {
                continue;
            };
            if pending.target.is_none() {
                pending.contact = Some(endpoint.clone());
            }
            let call = CallId(self.next);
            self.next += 1;
            pending.state = State::UnderWay { call, sent: now };
            out.push(Action::Call {
                call,
                endpoint: endpoint.clone(),
                request: Box::new(pending.request.clone()),
            });
        }
    }

    /// Handles a reply. If the reply ends the call, returns it with the job and the send time; otherwise schedules a
    /// retry.
    pub(super) fn answered(
        &mut self,
        now: Tick,
        timing: &Timing,
        call: CallId,
        answer: CallAnswer,
    ) -> Option<(Job, Tick, CallAnswer)> {
        let Some((job, sent)) = self.under_way(call) else {
            return self.answered_late(call, answer);
        };
        if let Some(contact) = &self.jobs[&job].contact {
            self.unreachable.remove(contact);
        }
        match answer {
            CallAnswer::Failed => self.unanswered(now, timing, job),
            CallAnswer::NotLeader(None) => self.failed(now, timing, job),
            CallAnswer::NotLeader(Some(leader)) => self.redirected(now, timing, job, leader),
            answer if is_answer_to(job, &answer) => {
                let contact = self.jobs.remove(&job).and_then(|pending| pending.contact);
                // Any server can reply to a request for the slot map.
                if job != Job::Map {
                    self.relay = contact;
                }
                return Some((job, sent, answer));
            }
            // A reply of the wrong kind counts as a failure.
            _ => self.failed(now, timing, job),
        }
        None
    }

    /// Accepts the reply to an abandoned attempt if it reports success.
    fn answered_late(
        &mut self,
        call: CallId,
        answer: CallAnswer,
    ) -> Option<(Job, Tick, CallAnswer)> {
        let (job, sent) = self.jobs.iter().find_map(|(&job, pending)| {
            let attempt = pending.abandoned.iter().find(|(id, _)| *id == call)?;
            Some((job, attempt.1))
        })?;
        if !is_answer_to(job, &answer) || matches!(answer, CallAnswer::Refused(_)) {
            return None;
        }
        self.jobs.remove(&job);
        Some((job, sent, answer))
    }

    fn redirected(&mut self, now: Tick, timing: &Timing, job: Job, leader: Endpoint) {
        let Some(pending) = self.jobs.get_mut(&job) else {
            return;
        };
        pending.redirects += 1;
        if pending.redirects > REDIRECTS_MAX {
            self.failed(now, timing, job);
        } else {
            pending.state = State::Due(now);
            pending.target = self.unreachable.get(&leader).cloned();
            if pending.target.is_none() {
                self.leader = Some(leader);
            }
        }
    }

    /// Schedules a retry at the next server, after a pause.
    pub(super) fn failed(&mut self, now: Tick, timing: &Timing, job: Job) {
        self.leader = None;
        self.at = (self.at + 1) % self.endpoints.len().max(1);
        if let Some(pending) = self.jobs.get_mut(&job) {
            let pause_us = self.backoff.delay_us(timing, pending.failed);
            if let State::UnderWay { call, sent } = pending.state {
                pending.abandoned.truncate(ABANDONED_MAX - 1);
                pending.abandoned.insert(0, (call, sent));
            }
            pending.failed += 1;
            (pending.redirects, pending.target) = (0, None);
            pending.state = State::Due(now.plus(pause_us));
        }
    }

    /// Returns the time of the next retry or timeout.
    pub(super) fn wake_at(&self, timing: &Timing) -> Option<Tick> {
        let times = self.jobs.values().map(|pending| match pending.state {
            State::Due(due) => due,
            State::UnderWay { sent, .. } => sent.plus(timing.call_us_max),
        });
        times.min()
    }
}

/// Returns whether the reply is of the right kind for the job.
const fn is_answer_to(job: Job, answer: &CallAnswer) -> bool {
    matches!(
        (job, answer),
        (_, CallAnswer::Refused(_))
            | (Job::Join, CallAnswer::Joined { .. })
            | (Job::KeepAlive, CallAnswer::Alive { .. })
            | (Job::Map, CallAnswer::Map(_))
            | (Job::Open(_), CallAnswer::Opened { .. })
            | (
                Job::Goodbye | Job::Leave(..) | Job::Replayed(..),
                CallAnswer::Done
            )
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_answer_ends_the_call_and_counts_from_its_own_attempt() {
        let timing = Timing::DEFAULT;
        let mut calls = Calls::new([Endpoint::lossy("a:1")].into(), 1);
        let (session, nonce) = (SessionId(1), 1);
        calls.begin(Tick(7), Job::KeepAlive, Call::KeepAlive { session, nonce });
        let mut out = Vec::<Action<crate::session::Ticket>>::new();
        for now in [7, 600_000, 700_000] {
            calls.tick(Tick(now), &timing, &mut out);
        }
        assert_eq!(out.len(), 2);
        let alive = CallAnswer::Alive {
            map_index: dlm_core::LogIndex(1),
            replays: Vec::new(),
        };
        let mut answer =
            |call, answer| calls.answered(Tick(800_000), &timing, CallId(call), answer);
        assert_eq!(answer(1, CallAnswer::Failed), None);
        assert_eq!(
            answer(1, alive.clone()),
            Some((Job::KeepAlive, Tick(7), alive.clone()))
        );
        assert_eq!(answer(2, alive), None);
    }
}
