//! Counts the rare situations that simulated cluster runs reach, and sets a minimum for each, so that tests exercise
//! them. A *slot* is a hash partition of the resources. If its master is lost, sessions report (*claim*) their locks to
//! the next one. A *paused* session has outlived its lease, and waits for a new one.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;

use dlm_core::{Epoch, OpId, SessionId, SlotId};

use super::super::StreamKey;
use crate::checkers::{Fact, History};

/// A situation that runs should reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CoveragePoint {
    /// A session's lease expired by its own clock, or a server reported it dead.
    SessionLost,
    /// A session left a lockspace.
    LockspaceLeft,
    /// A lockspace was reopened after it had ended.
    LockspaceAgain,
    /// A session released all its locks and closed.
    Goodbye,
    /// A master wanted a session evicted.
    Evicted,
    /// A slot was recovered from claims.
    Recovered,
    /// A client died or lost its session while a slot was recovering.
    DeathInRecovery,
    /// A new leader was elected while a slot was recovering.
    LeaderChangeInRecovery,
    /// A deposed server still acted as leader.
    StaleLeader,
    /// A server's lease ran out while it ran.
    ServerLeaseRanOut,
    /// A server found that it had been declared lost, and started a new incarnation.
    ServerBeganAgain,
    /// A master handed a slot's lock table over to the next master.
    PlannedMove,
    /// The same, with waiters in the table.
    PlannedMoveWithWaiters,
    /// A request's reply arrived after its first copy was lost with a stream or a master.
    LostRequestReply,
    /// The same for a conversion.
    LostConvertReply,
    /// The same for an unlock.
    LostUnlockReply,
    /// The same for a cancel.
    LostCancelReply,
    /// The same for claims.
    LostClaimsReply,
    /// A lock had a weaker mode after its master was lost.
    Weakened,
    /// A wait was cancelled.
    Cancelled,
    /// A conversion was refused because it would deadlock.
    Deadlock,
    /// A trylock failed.
    TryFailed,
    /// A client read an invalid value.
    NotValid,
    /// A client read a stored value.
    ValueRead,
    /// A task held a glock.
    GlockHeld,
    /// A glock (a node's cached lock) was wanted on another node.
    GlockWanted,
    /// A task did not get a glock: its try failed, it gave up, or its session ended.
    GlockFailed,
    /// A grant in an alternative mode, or after a demotion.
    OtherMode,
    /// The session that takes a very large number of locks got them all.
    Hoarded,
    /// A listing of all locks on a server completed.
    Listed,
    /// A session outlasted its lease.
    Paused,
    /// A paused session got a lease again, and had locks.
    Resumed,
    /// A paused session learned that it was declared dead.
    DeadInPause,
    /// A session's pause reached its time limit.
    PauseRanOut,
    /// A master used a backup's copy in place of a live session's claims.
    CopyUsed,
    /// That session came back before it was declared dead.
    BackAfterCopy,
    /// A master gave up a backup that had not been declared lost.
    BackupAbandoned,
}

impl CoveragePoint {
    /// The minimum count of each required point over the runs of one test.
    pub(crate) const MINIMUMS: [(Self, u64); 28] = [
        (Self::GlockHeld, 1000),
        (Self::GlockWanted, 1000),
        (Self::GlockFailed, 100),
        (Self::SessionLost, 60),
        (Self::LockspaceLeft, 500),
        (Self::LockspaceAgain, 300),
        (Self::Goodbye, 300),
        (Self::Evicted, 500),
        (Self::Recovered, 10_000),
        (Self::DeathInRecovery, 100),
        (Self::LeaderChangeInRecovery, 45),
        (Self::StaleLeader, 30),
        (Self::ServerLeaseRanOut, 300),
        (Self::ServerBeganAgain, 100),
        (Self::PlannedMove, 10_000),
        (Self::PlannedMoveWithWaiters, 150),
        (Self::LostRequestReply, 120),
        (Self::LostConvertReply, 70),
        (Self::LostUnlockReply, 60),
        (Self::LostCancelReply, 20),
        (Self::LostClaimsReply, 20),
        (Self::Weakened, 30),
        (Self::Cancelled, 2000),
        (Self::Deadlock, 200),
        (Self::TryFailed, 2000),
        (Self::NotValid, 1500),
        (Self::ValueRead, 5000),
        (Self::OtherMode, 600),
    ];
}

/// Identifies a reply, however many times it is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reply {
    /// The reply to an operation on a lock.
    Op(SessionId, OpId),
    /// A new master's confirmation that it has received a session's claims.
    Claims(SessionId, SlotId, Epoch),
}

#[derive(Debug, Default)]
struct Counts {
    seen: BTreeMap<CoveragePoint, u64>,
    /// How each reply was first sent.
    first_routes: BTreeMap<Reply, Route>,
}

/// How a reply was sent: the stream, and the slot with its epoch (a counter that grows with each new master).
pub(super) type Route = (StreamKey, Option<(SlotId, Epoch)>);

/// Counters shared by all processes of a run. They belong to the scenario: processes must not communicate through them.
#[derive(Clone, Debug, Default)]
pub struct Counters(Rc<RefCell<Counts>>);

impl Counters {
    /// Counts one occurrence.
    pub fn increment(&self, what: CoveragePoint) {
        *self.0.borrow_mut().seen.entry(what).or_default() += 1;
    }

    /// Records that a server sent a reply.
    pub(crate) fn reply_sent(&self, what: Reply, route: Route) {
        let mut counts = self.0.borrow_mut();
        counts.first_routes.entry(what).or_insert(route);
    }

    /// Records that a client received a reply on `stream`, and counts `kind` if the reply's first copy was
    /// lost.
    ///
    /// A first copy that was sent on another stream is not always lost: if a slot moves to another server, both servers
    /// send the reply. So the caller's `may_arrive` decides whether that copy may still arrive.
    pub(crate) fn reply_received(
        &self,
        what: Reply,
        stream: StreamKey,
        kind: CoveragePoint,
        may_arrive: impl Fn(Route) -> bool,
    ) {
        let first = self.0.borrow_mut().first_routes.remove(&what);
        if first.is_some_and(|first| first.0 != stream && !may_arrive(first)) {
            self.increment(kind);
        }
    }

    /// Adds the points derived from the history, and returns all counts.
    #[must_use]
    pub fn counts(&self, history: &History) -> Covered {
        from_history(self, history);
        Covered(self.0.borrow().seen.clone())
    }
}

/// Counts the points that no single process can see, such as two leaders at once, from the run's recorded events.
fn from_history(counters: &Counters, history: &History) {
    let mut recovering = std::collections::BTreeSet::new();
    let mut leading = std::collections::BTreeSet::new();
    for entry in history.entries() {
        match &entry.fact {
            Fact::Recovered { slot, .. } => {
                recovering.insert(*slot);
                counters.increment(CoveragePoint::Recovered);
            }
            Fact::Served { slot } => {
                recovering.remove(slot);
            }
            Fact::Died { .. } | Fact::Lost { .. } if !recovering.is_empty() => {
                counters.increment(CoveragePoint::DeathInRecovery);
            }
            Fact::Leads { server, .. } => {
                leading.remove(server);
                if !leading.is_empty() {
                    counters.increment(CoveragePoint::StaleLeader);
                }
                leading.insert(*server);
                if !recovering.is_empty() {
                    counters.increment(CoveragePoint::LeaderChangeInRecovery);
                }
            }
            Fact::Deposed { server } => drop(leading.remove(server)),
            _ => {}
        }
    }
}

/// The coverage counts of one or more runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Covered(BTreeMap<CoveragePoint, u64>);

impl Covered {
    /// Adds another run's counts.
    pub fn add(&mut self, other: &Self) {
        for (what, count) in &other.0 {
            *self.0.entry(*what).or_default() += count;
        }
    }

    #[must_use]
    pub fn count(&self, what: CoveragePoint) -> u64 {
        self.0.get(&what).copied().unwrap_or_default()
    }

    /// Returns the points that are below their minimum, with their counts.
    #[must_use]
    pub fn missing(&self) -> Vec<(CoveragePoint, u64)> {
        let minimum = CoveragePoint::MINIMUMS.into_iter();
        minimum
            .filter(|&(what, minimum)| self.count(what) < minimum)
            .map(|(what, _)| (what, self.count(what)))
            .collect()
    }
}

impl fmt::Display for Covered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (what, count) in &self.0 {
            write!(f, "{what:?} {count}, ")?;
        }
        Ok(())
    }
}
