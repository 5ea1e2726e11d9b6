//! One shard of a table of glocks (cluster locks that this node caches): its glocks and counters, and the fast path for
//! a cached glock. A *holder* is one task's request for a glock, and its *slot* has the table's own data about it.

use std::collections::HashMap;
use std::ops::{AddAssign, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU32, Ordering};

use dlm_core::deadlock::Role;
use dlm_core::{LockId, Owner, Tick, Token};
use foldhash::fast::RandomState;
use glock_core::glock::{GlockPhase, Why};
use glock_core::{Failure, Glock, GlockName, HolderFlags, HolderId, Output, State};
use glockwork_proto::trace::TraceContext;
use tokio::sync::oneshot;

use super::error::GlockError;
use crate::session::Session;

/// A method of `Objects` that a glock's state machine asks for.
#[derive(Clone, Copy)]
pub(super) enum Hook {
    Sync,
    Invalidate(State),
    Instantiate,
}

/// How many holder ids a shard reserves at once from the counter that all shards share.
const HOLDERS_AT_ONCE: u64 = 1 << 12;

/// A task's request for a glock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HolderRequest {
    /// The glock to hold.
    pub name: GlockName,
    /// SH, DF or EX.
    pub state: State,
    /// Options, such as trying without waiting.
    pub flags: HolderFlags,
    /// The task, or 0 for none. See [`super::Glocks::task`].
    pub owner: Owner,
    /// The purpose, shown in the lock graph (the servers' view of who waits for whom).
    pub role: Role,
}

pub(super) type GrantResult = Result<Token, GlockError>;

/// A part of the table with its own mutex. The alignment keeps shards from sharing cache lines.
#[derive(Default)]
#[repr(align(128))]
pub(super) struct Shard {
    /// Uses a fast hash: lookups are most of the cost of a cached hold. The entries are boxed, because up to half of a
    /// hash table's buckets are empty.
    pub(super) glocks: HashMap<GlockName, Box<Entry>, RandomState>,
    pub(super) counters: GlockCounters,
    /// See [`super::Glocks::round_trips`].
    pub(super) round_trips: u64,
    /// A reused buffer for the outputs of a step.
    pub(super) outputs: Vec<Output>,
    /// Requests that the cache could not grant at once, since the shard last shrank.
    pub(super) misses: usize,
    /// The reserved holder ids.
    holders: Range<u64>,
}

/// A glock's state machine and the table's own data about it.
pub(super) struct Entry {
    pub(super) glock: Glock,
    /// A new id each time the lock is created at the server; 0 before the first.
    pub(super) lock: LockId,
    pub(super) slots: Vec<HolderSlot>,
    /// Holder ids increase, so this identifies the shard's least recently used glock.
    pub(super) last_holder: HolderId,
    /// The last holder that [`super::Glocks::age_unused`] has seen, and how many calls have seen it since.
    pub(super) aged: (HolderId, u32),
    /// Whether the glock is being freed, and no task or node has asked for it since.
    pub(super) is_unwanted: bool,
    /// The hook that the state machine has asked for, while the hook waits for a thread.
    pub(super) deferred: Option<Hook>,
}

/// A holder in the queue.
pub(super) struct HolderSlot {
    pub(super) id: HolderId,
    /// The role in the request.
    pub(super) role: Role,
    /// Overrides `role` once the task has changed the role or pinned pages.
    pub(super) label: Option<Arc<HolderLabel>>,
    /// The context of the request's span, if it is sampled.
    pub(super) trace: Option<TraceContext>,
    /// Wakes the waiting task. `None` during `enqueue` and after the grant.
    pub(super) waiting: Option<oneshot::Sender<GrantResult>>,
    /// Whether the wait has a timeout.
    pub(super) is_timed: bool,
    /// Whether the holder only brings the glock into the cache, and leaves when it is granted.
    pub(super) is_prefetch: bool,
}

impl Shard {
    /// Returns an id that is unique in the session and larger than all earlier ones of this shard.
    pub(super) fn new_holder(&mut self, session: &Session) -> HolderId {
        let number = self.holders.next().unwrap_or_else(|| {
            let first = session.new_holders(HOLDERS_AT_ONCE);
            self.holders = first + 1..first + HOLDERS_AT_ONCE;
            first
        });
        HolderId(number)
    }

    /// Grants a cached, uncontended glock on the fast path. Returns `None` if the holder must be enqueued.
    #[inline]
    pub(super) fn hold_at_once(
        &mut self,
        now: Tick,
        id: HolderId,
        request: &HolderRequest,
    ) -> Option<Token> {
        let entry = self.glocks.get_mut(&request.name)?;
        let asked = (request.state, request.flags, request.owner);
        let token = entry.glock.hold_at_once(now, id, asked)?;
        // `push` would build the slot on the stack first, and reading it back stalls the CPU.
        let slot = || HolderSlot::new(id, request.role);
        entry.slots.resize_with(entry.slots.len() + 1, slot);
        entry.last_holder = id;
        self.counters.requests += 1;
        self.counters.granted += 1;
        self.counters.cached += 1;
        Some(token)
    }

    /// Releases a holder on the fast path if that affects nothing else. Returns false if it must be dequeued.
    pub(super) fn let_go_at_once(&mut self, name: GlockName, id: HolderId) -> bool {
        let entry = self.glocks.get_mut(&name);
        entry.is_some_and(|entry| entry.glock.let_go_at_once(id) && entry.take_slot(id).is_some())
    }

    pub(super) fn slot_mut(&mut self, name: GlockName, id: HolderId) -> Option<&mut HolderSlot> {
        let slots = &mut self.glocks.get_mut(&name)?.slots;
        slots.iter_mut().find(|slot| slot.id == id)
    }

    pub(super) fn wait_for(
        &mut self,
        name: GlockName,
        id: HolderId,
    ) -> oneshot::Receiver<GrantResult> {
        let (sender, receiver) = oneshot::channel();
        // Without a slot the sender is dropped, and the receiver gets an error.
        if let Some(slot) = self.slot_mut(name, id) {
            slot.waiting = Some(sender);
        }
        receiver
    }
}

impl HolderSlot {
    pub(super) const fn new(id: HolderId, role: Role) -> Self {
        Self {
            id,
            role,
            label: None,
            trace: None,
            waiting: None,
            is_timed: false,
            is_prefetch: false,
        }
    }
}

impl Entry {
    /// Returns the context of the first traced waiter. A request that follows another holder's release belongs to that
    /// trace.
    pub(super) fn trace(&self) -> Option<TraceContext> {
        let mut waiting = self.slots.iter().filter(|slot| slot.waiting.is_some());
        waiting.find_map(|slot| slot.trace)
    }

    pub(super) fn take_slot(&mut self, id: HolderId) -> Option<HolderSlot> {
        let at = self.slots.iter().position(|slot| slot.id == id)?;
        Some(self.slots.swap_remove(at))
    }

    pub(super) fn waiting(&mut self, id: HolderId) -> Option<oneshot::Sender<GrantResult>> {
        let slot = self.slots.iter_mut().find(|slot| slot.id == id)?;
        slot.waiting.take()
    }
}

/// A holder's role and pin count for the lock graph. It exists only for the few holders that change them.
#[derive(Debug)]
pub(super) struct HolderLabel {
    role: AtomicU8,
    pub(super) pins: AtomicU32,
}

impl HolderLabel {
    pub(super) fn new(role: Role) -> Self {
        Self {
            role: AtomicU8::new(number(role)),
            pins: AtomicU32::new(0),
        }
    }

    pub(super) fn role(&self) -> Role {
        let number = self.role.load(Ordering::Relaxed);
        ROLES[usize::from(number) % ROLES.len()]
    }

    pub(super) fn set_role(&self, role: Role) {
        self.role.store(number(role), Ordering::Relaxed);
    }

    pub(super) fn pins(&self) -> u32 {
        self.pins.load(Ordering::Relaxed)
    }
}

const ROLES: [Role; 3] = [Role::Operation, Role::Pin, Role::Fault];

const fn number(role: Role) -> u8 {
    match role {
        Role::Operation => 0,
        Role::Pin => 1,
        Role::Fault => 2,
    }
}

/// Counts of a glock table since it was made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GlockCounters {
    /// Requested holders, including failed trylocks.
    pub requests: u64,
    /// Holders granted.
    pub granted: u64,
    /// Granted holders that were granted at once from the cached state, without a message.
    pub cached: u64,
    /// Holders that had to wait for any reason.
    pub waits: u64,
    /// Trylocks that failed.
    pub try_failed: u64,
    /// Waits that were interrupted.
    pub interrupted: u64,
    /// Messages to the lock manager.
    pub messages: u64,
    /// The messages that were demotions or unlocks.
    pub demotions: u64,
    /// Blocking callbacks: another node wanted what was cached here.
    pub callbacks: u64,
}

impl GlockCounters {
    pub(super) fn failed(&mut self, why: Failure) {
        self.try_failed += u64::from(why == Failure::TryFailed);
        self.interrupted += u64::from(why == Failure::Interrupted);
    }

    /// Counts a message from a glock that has entered `phase`.
    pub(super) fn sent(&mut self, phase: &GlockPhase) {
        self.messages += 1;
        let demotes =
            matches!(phase, GlockPhase::Asking(asking) if asking.change.why == Why::Demote);
        self.demotions += u64::from(demotes);
    }
}

impl AddAssign for GlockCounters {
    fn add_assign(&mut self, other: Self) {
        self.requests += other.requests;
        self.granted += other.granted;
        self.cached += other.cached;
        self.waits += other.waits;
        self.try_failed += other.try_failed;
        self.interrupted += other.interrupted;
        self.messages += other.messages;
        self.demotions += other.demotions;
        self.callbacks += other.callbacks;
    }
}
