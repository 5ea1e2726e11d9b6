//! The masters of a server's slots, and the work that is queued for them. `masters.rs` routes that work, and
//! `backlog.rs` runs it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dlm_core::cluster::Death;
use dlm_core::link::{BulkOperation, OperationKind};
use dlm_core::operation::{Action, Operation};
use dlm_core::recovery::{Claim, ImageChunk, MasterOutputs, PhaseName, SlotInput, SlotMaster};
use dlm_core::{Epoch, LockspaceId, OpId, Owner, ServerId, SessionId, SlotId, Tick};

use super::backup::{Fetch, SlotBackup, StandIns};
use super::message::{OrderId, Ordered, Output};
use super::per_slot::{Key, PerSlot};
use super::reply_cache::{HandedLedger, ReplyCache};

#[derive(Debug, Default)]
pub(super) struct Masters {
    pub(super) all: PerSlot<Mastered>,
    /// Masters that may not be serving yet, and so need ticks for their timeouts.
    pub(super) starting: BTreeSet<Key>,
    pub(super) waiting: Waiting,
    pub(super) trylocks: Trylocks,
    /// The bulk operations in progress. A bulk operation removes locks in all slots, such as the locks of an owner that
    /// has ended. Each entry has the masters that have not replied yet, and the number of locks removed so far.
    pub(super) bulk: BTreeMap<(SessionId, OpId), (BTreeSet<Key>, u32)>,
    /// Operators' purges that some master has not finished.
    pub(super) purges: BTreeMap<OrderId, Purge>,
    /// Sessions that masters want evicted.
    pub(super) evict: BTreeMap<SessionId, Death>,
    /// Masters that are running out of fencing tokens, and so need a new epoch.
    pub(super) tokens_low: BTreeSet<Key>,
}

/// A slot's master, and the server's state for it.
#[derive(Debug)]
pub(super) struct Mastered {
    pub(super) master: SlotMaster,
    /// The replies to operations that a client may resend after the slot has moved.
    pub(super) replies: ReplyCache,
    /// Set if the master gets, or got, its table from the previous master.
    pub(super) arrival: Option<Arrival>,
    /// Set once the master has stopped, to send its table to the next master.
    pub(super) departure: Option<Departure>,
    pub(super) run_queue: RunQueue,
    /// The sessions whose claims include a pending operation, which gets its reply at the end of the recovery.
    pub(super) unanswered: BTreeSet<SessionId>,
    /// The operator's purge in progress, and the session that it concerns.
    pub(super) purge: Option<(OrderId, SessionId)>,
    /// Set while a backup may have usable copies of this table's locks.
    pub(super) backup: Option<SlotBackup>,
    /// Set if the master may use the copies of the previous master's backup.
    pub(super) fetch: Option<Fetch>,
    pub(super) stand_ins: StandIns,
}

/// The operation that caused a master's step, if any.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cause {
    pub(super) session: Option<SessionId>,
    /// Set if the client does not wait for the reply.
    pub(super) lazy_reply: Option<OpId>,
}

/// A unit of work for a master.
#[derive(Debug)]
pub(super) enum Work {
    Operation(Operation),
    Claims {
        session: SessionId,
        claims: Vec<Claim>,
        done: bool,
    },
    /// A piece of the previous master's table.
    Image(ImageChunk),
    /// An operator's purge of orphans.
    Purge(OrderId),
    /// The slot goes to another server, or to another epoch here.
    Leave(Departure),
}

impl Work {
    pub(super) const fn session(&self) -> Option<SessionId> {
        match self {
            Self::Operation(operation) => Some(operation.session),
            Self::Claims { session, .. } => Some(*session),
            Self::Image(_) | Self::Purge(_) | Self::Leave(_) => None,
        }
    }
}

impl Masters {
    /// Returns whether a master was still recovering or receiving its table at the last tick, or was created since.
    pub(super) fn any_starting(&self) -> bool {
        !self.starting.is_empty()
    }

    /// Returns the masters that are in `phase`, which is `Recovering` or `Arriving`. It also removes from `starting`
    /// the masters that have left these two phases, because no master returns to them.
    pub(super) fn starting_in(&mut self, phase: PhaseName) -> Vec<Key> {
        let (all, starting) = (&self.all, &mut self.starting);
        let phase_of = |key: &Key| Some(all.get(key)?.master.phase());
        starting.retain(|key| {
            let begins = [PhaseName::Recovering, PhaseName::Arriving];
            phase_of(key).is_some_and(|phase| begins.contains(&phase))
        });
        let those = starting.iter().copied();
        those.filter(|key| phase_of(key) == Some(phase)).collect()
    }
}

/// A step starts no more work after this many units of [`ServerMachine::work_done`], which take about a millisecond.
pub const STEP_WORK: u64 = 2048;

/// Pending work that belongs to no single master.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// Events that some master has not handled yet. `discarded` counts the earlier events, which are no longer stored.
    pub(super) events: VecDeque<SlotInput>,
    pub(super) discarded: usize,
    /// Masters whose memory has to be freed.
    pub(super) dropped: Vec<SlotMaster>,
    /// Whether any work may be pending. If false, none is.
    pub(super) any: bool,
    /// Where each of the two round-robin loops of `catch_up` stopped. Index 0 is the last master that ran in the loop
    /// over masters with queued work, and index 1 is the last master that ran in the loop over all masters.
    pub(super) cursors: [Option<Key>; 2],
    /// See [`ServerMachine::work_done`].
    pub(super) done: u64,
    /// The value of `done` at which this step has used its budget.
    pub(super) until: u64,
}

/// One master's queue of work that waits for the lease, for the budget, or for an unfinished job.
#[derive(Debug)]
pub(super) struct RunQueue {
    /// How many session events the master has handled. Events from before its creation count as handled.
    pub(super) events_handled: usize,
    /// The queued work, each item with the number of session events that came before it.
    pub(super) works: VecDeque<(usize, Work)>,
}

impl Backlog {
    pub(super) const fn begin_step(&mut self) {
        self.until = self.done + STEP_WORK;
    }

    pub(super) const fn has_budget(&self) -> bool {
        self.done < self.until
    }

    /// Charges a master's step to the budget. `touched` is how many locks and resources its table had touched before.
    pub(super) fn charge(&mut self, master: &SlotMaster, touched: u64, out: &MasterOutputs) {
        let outputs = out.table.events.len() + out.slot.len();
        self.done += 1 + master.table().touched() - touched + outputs as u64;
        self.any |= master.is_busy();
    }

    /// Counts all session events so far, including those that are no longer stored.
    pub(super) fn events(&self) -> usize {
        self.discarded + self.events.len()
    }

    /// Makes the run queue of a new master.
    pub(super) fn run_queue(&self) -> RunQueue {
        RunQueue {
            events_handled: self.events(),
            works: VecDeque::new(),
        }
    }

    /// Queues an event for all masters.
    pub(super) fn broadcast(&mut self, event: SlotInput) {
        self.events.push_back(event);
        self.any = true;
    }

    /// Queues a dropped master, so that freeing its memory counts against the budget of a step.
    pub(super) fn free(&mut self, master: SlotMaster) {
        self.dropped.push(master);
        self.any = true;
    }

    /// Returns whether no work or event is queued for a master. It may still be busy.
    pub(super) fn is_clear(&self, run_queue: &RunQueue) -> bool {
        run_queue.works.is_empty() && run_queue.events_handled == self.events()
    }

    pub(super) fn is_idle(&self, mastered: &Mastered) -> bool {
        self.is_clear(&mastered.run_queue) && !mastered.master.is_busy()
    }
}

/// An incoming table.
#[derive(Debug)]
pub(super) struct Arrival {
    pub(super) from: ServerId,
    /// The piece that is being requested, and when the request is repeated.
    pub(super) next: u32,
    pub(super) ask_at: Tick,
    /// The reply cache that came with the first piece. It is installed once the whole table has arrived.
    pub(super) handed: Option<HandedLedger>,
}

impl Arrival {
    pub(super) const fn new(from: ServerId) -> Self {
        Self {
            from,
            next: 0,
            ask_at: Tick(0),
            handed: None,
        }
    }
}

/// An outgoing table.
#[derive(Debug)]
pub(super) struct Departure {
    pub(super) to: ServerId,
    /// The slot's epoch at the next master.
    pub(super) epoch: Epoch,
    /// The reply cache as of the master's stop. It goes with the first piece.
    pub(super) handed: Option<HandedLedger>,
}

/// A purge of orphans that is in progress.
#[derive(Debug)]
pub(super) struct Purge {
    pub(super) session: SessionId,
    pub(super) lockspace: LockspaceId,
    pub(super) owner: Option<Owner>,
    /// How many masters have not finished it.
    pub(super) missing: usize,
    pub(super) locks: u64,
    pub(super) slots: Vec<SlotId>,
}

impl Purge {
    pub(super) fn answer(self, order: OrderId) -> Output {
        let Self {
            locks, mut slots, ..
        } = self;
        slots.sort_unstable();
        let outcome = Ordered::Purged { locks, slots };
        Output::Ordered { order, outcome }
    }
}

#[derive(Debug, Default)]
pub(super) struct Trylocks {
    pub(super) held: Vec<Held>,
    /// The sessions that were asked for a sign of life and have not replied yet.
    pub(super) asked: BTreeSet<SessionId>,
}

#[derive(Debug)]
pub(super) struct Held {
    pub(super) key: Key,
    pub(super) operation: Operation,
    pub(super) since: Tick,
}

impl Trylocks {
    #[inline]
    pub(super) const fn any(&self) -> bool {
        !self.held.is_empty()
    }
}

impl Held {
    pub(super) fn must_precede(&self, later: &Action) -> bool {
        use OperationKind::{Convert, Request};
        match (later, self.operation.as_try()) {
            (Action::Single(later), Some(own)) => later.lock() == own.lock(),
            (
                Action::Bulk(BulkOperation::OwnerEnded { owner: ended }),
                Some(Request { owner, .. } | Convert { owner, .. }),
            ) => ended == owner,
            (
                Action::Bulk(BulkOperation::LeaveLockspace { lockspace: left }),
                Some(Request { lockspace, .. }),
            ) => left == lockspace,
            _ => true,
        }
    }
}

/// The event that blocked work waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WaitReason {
    /// The work names an epoch that this server has not applied yet.
    Epoch,
    /// The work names a lockspace that the session has not opened as far as this server knows, or is queued behind such
    /// work. The request may still be valid: the Raft leader confirms an opening once it has applied that log entry,
    /// and this server may apply the entry later. [`ServerMachine::release_unopened`] decides when to refuse the work.
    Lockspace(SessionId),
    /// The master is recovering, is receiving its table, or has run out of fencing tokens. The work waits here and not
    /// in the master, because the reply cache that comes with the table may already have its reply.
    Service,
}

/// All blocked work with its time of arrival: first in, first out for each reason and master.
pub(super) type Waiting = BTreeMap<(WaitReason, Key), VecDeque<(Tick, Work)>>;
