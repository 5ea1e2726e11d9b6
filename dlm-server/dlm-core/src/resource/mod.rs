//! One resource: three queues of locks, and the rules for moving between them.
//!
//! | file | what |
//! |---|---|
//! | `lock.rs` | one lock |
//! | `queue.rs` | a list of locks; the counts of locks by mode |
//! | `name.rs` | compact resource names |
//! | `grant.rs` | the grant rule for arriving requests; a grant's fencing token |
//! | `pending.rs` | granting queued locks after a release |
//! | `wait.rs` | a new lock, and adopting an orphan |
//! | `convert.rs` | conversions and conversion deadlocks |
//! | `release.rs` | cancelling, unlocking, purging |
//! | `value.rs` | reading and storing the value block |
//! | `blocking.rs` | blocking callbacks |
//! | `holder_index.rs` | finding the blocking holders among many |
//!
//! Every lock is in exactly one queue: *granted* (the newest first), *converting* (granted in one mode, waiting
//! for another) or *waiting* (both served in order, conversions before new requests). A resource exists as long
//! as it has a lock.
//!
//! The behaviour is that of Linux' fs/dlm on the master of a resource (`fs/dlm/lock.c`).
//!
//! A *step* is the handling of one input of the lock table. An *orphan* is a lock that outlived its owner, and another
//! task of the session may *adopt* it. A *value* is the lock value block, and a *token* is a fencing token.

pub(crate) mod blocking;
pub(crate) mod convert;
pub(crate) mod grant;
pub(crate) mod holder_index;
pub(crate) mod lock;
pub(crate) mod name;
pub(crate) mod pending;
pub(crate) mod queue;
pub(crate) mod release;
pub(crate) mod value;
pub(crate) mod wait;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};

use bitflags::bitflags;

use crate::deadlock::Queue;
use crate::flags::RequestFlags;
use crate::ids::{LockspaceId, OpId, ResourceName, Tick, Token};
use crate::link::{Done, Event};
use crate::mode::Mode;
use crate::outputs::{Change, HeldSince, Outputs, Trace};
use crate::status::Status;
use crate::value::ValueBlock;
use lock::{Lock, LockFlags, LockKey, Locks, ResourceKey};
use name::Name;
use queue::{FewCounts, List, ModeSet, Queued, Queues};

bitflags! {
    /// A resource's internal state.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub(crate) struct ResourceFlags: u8 {
        const VALUE_INVALID = 0x1;
        /// Grants are deferred, because a dead session may have unknown locks here.
        const CLOSED = 0x2;
        /// An ending session had a lock here, and the waiters have not been reconsidered yet.
        const GRANTS_PENDING = 0x4;
    }
}

/// The table's counters that a resource updates.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counters {
    /// The last serial given out.
    pub(crate) serial: u64,
    /// The last token issued. It is table-wide, so that a freed and recreated resource never gets lower tokens.
    pub(crate) token: u64,
    /// How many locks convert or wait.
    pub(crate) waiting: usize,
}

/// The parts of the table that a resource borrows for one step.
pub(crate) struct Step<'a> {
    pub(crate) now: Tick,
    pub(crate) locks: &'a mut Locks,
    pub(crate) counters: &'a mut Counters,
    /// Values that queued conversions may yet store; see `value.rs`.
    pub(crate) unstored: &'a mut BTreeMap<LockKey, ValueBlock>,
    /// During a bulk removal of locks: the last callback to each lock since its last reply.
    pub(crate) called: Option<&'a mut BTreeMap<LockKey, Mode>>,
    pub(crate) callbacks: &'a mut VecDeque<Callbacks>,
    pub(crate) queue_length_max: usize,
    pub(crate) out: &'a mut Outputs,
}

impl Step<'_> {
    /// Replies to `op` with the lock's current state.
    #[inline]
    pub(crate) fn answer(&mut self, key: LockKey, op: OpId, status: Status, value_sequence: u64) {
        self.send(key, self.locks[key].done(op, status, value_sequence));
    }

    // Without inlining, the reply would be copied once more.
    #[inline(always)]
    fn send(&mut self, key: LockKey, done: Done) {
        self.out
            .events
            .push((self.locks[key].session, Event::Done(done)));
        if let Some(called) = &mut self.called {
            called.remove(&key);
        }
    }

    #[inline]
    pub(crate) fn trace(&mut self, key: LockKey, change: Change) {
        self.out
            .trace(|| Trace::Lock(self.locks[key].view(), change));
    }

    /// Reports that the lock's operation waits.
    pub(crate) fn report_queued(&mut self, key: LockKey, from: Option<HeldSince>) {
        let Lock {
            session,
            op,
            id: lock,
            serial,
            ..
        } = self.locks[key];
        self.out
            .events
            .push((session, Event::Queued { op, lock, serial }));
        self.trace(key, Change::Queued { op, from });
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Resource {
    pub(crate) lockspace: LockspaceId,
    pub(crate) name: Name,
    pub(crate) granted: List,
    /// Allocated only if locks queue, if many are granted, or if there is a value.
    pub(crate) queues: Option<Box<Queues>>,
    /// The modes of granted and converting locks. The holder index counts any overflow.
    pub(crate) held: FewCounts,
    /// The token of the last grant, zero before the first.
    pub(crate) token: Token,
    /// The modes granted under `token`.
    pub(crate) token_modes: ModeSet,
    pub(crate) flags: ResourceFlags,
}

// Part of the same budget as `Lock`.
const _: () = assert!(size_of::<Resource>() <= 72);

impl Resource {
    pub(crate) fn new(lockspace: LockspaceId, name: &ResourceName) -> Self {
        Self {
            lockspace,
            name: Name::new(name),
            granted: List::default(),
            queues: None,
            held: FewCounts::default(),
            token: Token::default(),
            token_modes: ModeSet::default(),
            flags: ResourceFlags::empty(),
        }
    }

    /// Makes the record that precedes the traces of its locks.
    pub(crate) fn trace(&self) -> Trace {
        Trace::Resource(self.lockspace, self.name.to_name())
    }

    pub(crate) const fn value_invalid(&self) -> bool {
        self.flags.contains(ResourceFlags::VALUE_INVALID)
    }

    pub(crate) const fn closed(&self) -> bool {
        self.flags.contains(ResourceFlags::CLOSED)
    }

    /// Returns whether it has no lock, and so can be freed.
    pub(crate) fn is_empty(&self) -> bool {
        self.granted.is_empty() && self.queue_length() == 0
    }

    pub(crate) fn queues(&self) -> &Queues {
        self.queues.as_deref().unwrap_or(Queues::NONE)
    }

    pub(crate) fn converting(&self) -> &Queued {
        &self.queues().converting
    }

    pub(crate) fn waiting(&self) -> &Queued {
        &self.queues().waiting
    }

    /// Returns how many locks convert or wait.
    pub(crate) fn queue_length(&self) -> usize {
        self.converting().list.len() + self.waiting().list.len()
    }

    pub(crate) fn list(&self, queue: Queue) -> &List {
        match queue {
            Queue::Granted => &self.granted,
            Queue::Converting => &self.converting().list,
            Queue::Waiting => &self.waiting().list,
        }
    }

    /// Returns the converting or waiting queue, or `None` for [`Queue::Granted`].
    fn queued_mut(&mut self, queue: Queue) -> Option<&mut Queued> {
        if queue == Queue::Granted {
            return None;
        }
        let queues = self.queues.get_or_insert_default();
        Some(match queue {
            Queue::Converting => &mut queues.converting,
            _ => &mut queues.waiting,
        })
    }

    /// Sets an unqueued lock's `since` and `serial`, and inserts it into `lock.queue`: at the front if it is granted or
    /// has `HEADQUE`, otherwise at the back.
    pub(crate) fn enqueue(&mut self, step: &mut Step<'_>, key: LockKey) {
        step.counters.serial += 1;
        let lock = &mut step.locks[key];
        lock.since = step.now;
        lock.serial = step.counters.serial;
        let (flags, queue) = (lock.flags, lock.queue);
        let is_out_of_turn = flags.intersects(out_of_turn(queue));
        lock.marks.set(LockFlags::OUT_OF_TURN, is_out_of_turn);
        let first = queue == Queue::Granted || flags.contains(RequestFlags::HEADQUE);
        self.insert_lock(step, key, first);
    }

    /// Inserts an unqueued lock at either end of `lock.queue`, and counts it. Its serial and marks must already
    /// fit that position.
    #[inline]
    pub(crate) fn insert_lock(&mut self, step: &mut Step<'_>, key: LockKey, first: bool) {
        let lock = &step.locks[key];
        let (queue, granted, requested) = (lock.queue, lock.granted, lock.requested);
        let out_of_turn = lock.marks.contains(LockFlags::OUT_OF_TURN);
        if let Some(mode) = granted {
            self.count_holder(step.locks, mode);
        }
        if queue == Queue::Granted {
            if first {
                self.granted.push_front(step.locks, key);
            } else {
                self.granted.push_back(step.locks, key);
            }
            return self.index_holder(step.locks, key);
        }
        self.index_noorder(step, key, true);
        if let (Some(queued), Some(mode)) = (self.queued_mut(queue), requested) {
            queued.wanted.add(mode);
            queued.out_of_turn += u32::from(out_of_turn);
            if first {
                queued.list.push_front(step.locks, key);
            } else {
                queued.list.push_back(step.locks, key);
            }
            step.counters.waiting += 1;
        }
    }

    /// Removes a lock from its queue and updates the counts. Every removal goes through here.
    #[inline]
    fn dequeue(&mut self, step: &mut Step<'_>, key: LockKey) {
        let lock = &step.locks[key];
        let (queue, requested) = (lock.queue, lock.requested);
        if let Some(mode) = lock.granted {
            self.uncount_holder(mode);
        }
        if queue == Queue::Granted {
            self.unindex_holder(step.locks, key);
            self.granted.remove(step.locks, key);
            return self.shrink();
        }
        self.index_noorder(step, key, false);
        let lock = &mut step.locks[key];
        let out_of_turn = lock.marks.contains(LockFlags::OUT_OF_TURN);
        lock.marks
            .remove(LockFlags::OUT_OF_TURN | LockFlags::ADOPTED);
        if let (Some(queued), Some(mode)) = (self.queued_mut(queue), requested) {
            queued.wanted.remove(mode);
            queued.out_of_turn -= u32::from(out_of_turn);
            queued.list.remove(step.locks, key);
            step.counters.waiting -= 1;
        }
        self.shrink();
    }
}

/// Callbacks that are still due on a resource with many holders.
#[derive(Clone, Debug)]
pub(crate) struct Callbacks {
    pub(crate) place: ResourceKey,
    wanted: Mode,
    requester: Option<LockKey>,
    /// The mode to send, by the lock's held mode and the mode of its last callback.
    callback_for: [[Option<Mode>; Mode::ALL.len()]; Mode::ALL.len()],
    /// Callbacks go to the newest holder first. Holders whose serial is at most this value have not been visited yet.
    newest: u64,
}

/// The flags that break FIFO order for conversions.
const OUT_OF_TURN_CONVERTING: RequestFlags = RequestFlags::HEADQUE
    .union(RequestFlags::NODLCKWT)
    .union(RequestFlags::NOORDER);

/// The flags that break FIFO order for new requests.
pub(crate) const OUT_OF_TURN_WAITING: RequestFlags = RequestFlags::NOORDER;

/// Returns the flags that break FIFO order in this queue.
pub(crate) const fn out_of_turn(queue: Queue) -> RequestFlags {
    match queue {
        Queue::Granted => RequestFlags::empty(),
        Queue::Converting => OUT_OF_TURN_CONVERTING,
        Queue::Waiting => OUT_OF_TURN_WAITING,
    }
}
