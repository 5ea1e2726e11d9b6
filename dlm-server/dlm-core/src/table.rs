//! The lock table, which holds resources, sessions and their locks.
//!
//! The table validates each operation and checks the limits. The code in `resource/` then applies the operation to its
//! resource. The rest of the table is in `table/`:
//!
//! - `state.rs` has its fields.
//! - `owners.rs` lists each session's locks.
//! - `sweep.rs` removes many locks at once.
//! - `background.rs` splits long jobs into pieces.
//! - `index.rs` looks up locks and resources.
//! - `remnants.rs` remembers freed resources.

pub(crate) mod background;
mod index;
mod owners;
mod remnants;
pub(crate) mod restore;
mod state;
mod sweep;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::deadlock::Queue;
use crate::flags::{RequestFlags, StatusFlags};
use crate::ids::{LockId, LockspaceId, OpId, ResourceName, SessionId, Tick, Token};
use crate::invariants;
use crate::limits::Limits;
use crate::link::{BulkOperation, Done, Event, OperationKind};
use crate::message::LockspaceOptions;
use crate::mode::Mode;
use crate::operation::{Action, Operation};
use crate::outputs::{Change, Outputs, Trace};
use crate::resource::convert::Conversion;
#[cfg(debug_assertions)]
use crate::resource::holder_index;
use crate::resource::lock::{LockKey, Locks, ResourceKey};
use crate::resource::wait::Request;
use crate::resource::{Counters, Resource, ResourceFlags, Step};
use crate::slab::Slab;
use crate::status::{Refusal, Status};
use crate::value::{ValueBlock, ValueLength};
use remnants::Remnants;

pub(crate) use index::Index;
pub use state::LockTable;
pub(crate) use state::{Scope, Session};

/// A lock's mode and token, and the sequence number of its resource's value.
pub(crate) type Holding = (Mode, Token, u64);

/// The recipient of a reply.
#[derive(Clone, Copy)]
struct Address {
    session: SessionId,
    op: OpId,
    lock: LockId,
}

impl LockTable {
    /// Makes an empty table. Clients choose the names and lock ids that are hashed, so `seed` must be secret. No
    /// output depends on it.
    #[must_use]
    pub fn new(limits: Limits, seed: u64) -> Self {
        Self {
            limits,
            lockspaces: BTreeMap::new(),
            sessions: BTreeMap::new(),
            index: Index::new(seed),
            resources: Slab::new(),
            locks: Locks::new(),
            unstored: BTreeMap::new(),
            counters: Counters::default(),
            closed: BTreeSet::new(),
            remnants: Remnants::default(),
            callbacks: VecDeque::new(),
            background: VecDeque::new(),
        }
    }

    /// Adds a session unless it is known.
    pub fn add_session(&mut self, session: SessionId) {
        self.sessions.entry(session).or_default();
    }

    /// Sets a lockspace's options. Has no effect once the lockspace is configured or open.
    pub fn configure_lockspace(&mut self, lockspace: LockspaceId, options: LockspaceOptions) {
        self.lockspaces.entry(lockspace).or_insert(options);
    }

    /// Lets a known session use a lockspace. The caller limits the number of lockspaces.
    pub fn open_lockspace(&mut self, session: SessionId, lockspace: LockspaceId) {
        if let Some(session) = self.sessions.get_mut(&session) {
            session.lockspaces.insert(lockspace);
            self.lockspaces.entry(lockspace).or_default();
        }
    }

    /// Applies or refuses an operation. `now` must never decrease.
    ///
    /// Work on many locks is only started. Call [`LockTable::finish`] before the next operation, or use a
    /// [`SlotMaster`](crate::recovery::SlotMaster), which does that work in bounded pieces.
    pub fn operate(&mut self, now: Tick, operation: &Operation, out: &mut Outputs) {
        let Operation { session, op, .. } = *operation;
        let kind = match &operation.action {
            Action::Single(kind) => kind,
            Action::Bulk(bulk) => return self.start_bulk(session, op, *bulk, out),
        };
        let address = |lock| Address { session, op, lock };
        let result = match *kind {
            OperationKind::Request {
                lockspace,
                lock,
                ref name,
                mode,
                flags,
                owner,
            } => {
                let request = Request {
                    session,
                    op,
                    lock,
                    owner,
                    mode,
                    flags,
                };
                self.request(now, lockspace, name, &request, out)
            }
            OperationKind::Convert {
                lock,
                mode,
                flags,
                owner,
                ref value,
            } => {
                let conversion = Conversion {
                    op,
                    owner,
                    mode,
                    flags,
                    value: value.clone(),
                    status: StatusFlags::empty(),
                    from: None,
                };
                self.convert(now, session, lock, conversion, out)
            }
            OperationKind::Unlock { lock, flags, .. } if flags.contains(RequestFlags::CANCEL) => {
                self.cancel(now, address(lock), flags, out)
            }
            OperationKind::Unlock {
                lock,
                flags,
                ref value,
                ..
            } => self.unlock(now, address(lock), flags, value.clone(), out),
            OperationKind::Cancel { lock } => {
                self.cancel(now, address(lock), RequestFlags::CANCEL, out)
            }
        };
        if let Err(refusal) = result {
            let holding = self.holding(session, kind.lock());
            self.fail(session, op, kind, Status::Refused(refusal), holding, out);
        }
    }

    fn start_bulk(&mut self, session: SessionId, op: OpId, bulk: BulkOperation, out: &mut Outputs) {
        let scope = match bulk {
            BulkOperation::OwnerEnded { owner } => Scope::Owner(owner),
            BulkOperation::PurgeOrphans { lockspace, owner } => Scope::Orphans(lockspace, owner),
            BulkOperation::LeaveLockspace { lockspace } => Scope::Lockspace(lockspace),
        };
        self.start_sweep(session, scope, Some(op), out);
    }

    fn request(
        &mut self,
        now: Tick,
        lockspace: LockspaceId,
        name: &ResourceName,
        request: &Request,
        out: &mut Outputs,
    ) -> Result<(), Refusal> {
        let flags = request.flags;
        let session = self.session(request.session)?;
        if !session.lockspaces.contains(&lockspace) {
            return Err(Refusal::NoSuchLockspace);
        }
        if flags.contains(RequestFlags::CONVERT) {
            return Err(Refusal::NoSuchLock);
        }
        if flags.contains(RequestFlags::ORPHAN) {
            return self.adopt(now, lockspace, name, request, out);
        }
        if !flags.fit_request(request.mode) {
            return Err(Refusal::Flags);
        }
        if session.locks >= self.limits.locks_per_session_max {
            return Err(Refusal::LocksPerSession);
        }
        let vacant = (request.session, request.lock);
        if self.index.lock(&self.locks, vacant).is_some() {
            return Err(Refusal::LockIdInUse);
        }
        let place = self.find_or_create(now, lockspace, name)?;
        let key = self.on_resource(now, place, out, |resource, step| {
            resource.request(step, place, request)
        });
        match key {
            Some(key) => self.register_lock(key),
            None => self.free_if_empty(now, place),
        }
        Ok(())
    }

    fn convert(
        &mut self,
        now: Tick,
        session: SessionId,
        lock: LockId,
        mut conversion: Conversion,
        out: &mut Outputs,
    ) -> Result<(), Refusal> {
        let key = self.find(session, lock)?;
        let (flags, mode) = (conversion.flags, conversion.mode);
        self.locks[key].note_value(flags);
        let lock = &self.locks[key];
        if !flags.fit_conversion() {
            return Err(Refusal::Flags);
        }
        let (Queue::Granted, Some(held)) = (lock.queue, lock.granted) else {
            return Err(Refusal::Busy);
        };
        if !flags.fit_order(held, mode) {
            return Err(Refusal::Flags);
        }
        let place = lock.resource;
        conversion.from = Some((held, lock.since));
        conversion.value = self.fitted(place, conversion.value)?;
        self.on_resource(now, place, out, |resource, step| {
            resource.convert(step, key, conversion)
        })
    }

    fn unlock(
        &mut self,
        now: Tick,
        address: Address,
        flags: RequestFlags,
        value: Option<ValueBlock>,
        out: &mut Outputs,
    ) -> Result<(), Refusal> {
        let key = self.find(address.session, address.lock)?;
        let lock = &self.locks[key];
        lock.check_unlock(flags)?;
        let place = lock.resource;
        let value = self.fitted(place, value)?;
        self.on_resource(now, place, out, |resource, step| {
            resource.unlock(step, key, address.op, flags, value);
        });
        self.free_lock(now, key);
        Ok(())
    }

    fn cancel(
        &mut self,
        now: Tick,
        address: Address,
        flags: RequestFlags,
        out: &mut Outputs,
    ) -> Result<(), Refusal> {
        let key = self.find(address.session, address.lock)?;
        let lock = &self.locks[key];
        lock.check_cancel(flags)?;
        if lock.queue == Queue::Granted {
            let sequence = self.resources[lock.resource].value_sequence();
            let done = lock.done(address.op, Status::NothingToCancel, sequence);
            out.events.push((address.session, Event::Done(done)));
            return Ok(());
        }
        let gone = self.on_resource(now, lock.resource, out, |resource, step| {
            resource.cancel(step, key, address.op, flags)
        });
        if gone {
            self.free_lock(now, key);
        }
        Ok(())
    }

    /// Fails the wait that the deadlock search chose as its victim, unless the wait with this serial is already over.
    pub(crate) fn end_wait(
        &mut self,
        now: Tick,
        session: SessionId,
        lock: LockId,
        serial: u64,
        out: &mut Outputs,
    ) {
        let Ok(key) = self.find(session, lock) else {
            return;
        };
        let lock = &self.locks[key];
        if lock.queue == Queue::Granted || lock.serial != serial {
            return;
        }
        let gone = self.on_resource(now, lock.resource, out, |resource, step| {
            resource.end_wait(step, key, Status::Deadlock)
        });
        if gone {
            self.free_lock(now, key);
        }
    }

    pub(crate) fn holding(&self, session: SessionId, lock: LockId) -> Option<Holding> {
        let lock = &self.locks[self.find(session, lock).ok()?];
        let sequence = self.resources[lock.resource].value_sequence();
        Some((lock.granted?, lock.token, sequence))
    }

    /// Replies to an operation that changes nothing, and traces it.
    #[cold]
    pub(crate) fn fail(
        &self,
        session: SessionId,
        op: OpId,
        kind: &OperationKind,
        status: Status,
        holding: Option<Holding>,
        out: &mut Outputs,
    ) {
        let lock = kind.lock();
        let done = Done {
            value_sequence: holding.map_or(0, |(.., sequence)| sequence),
            ..Done::plain(
                op,
                lock,
                status,
                holding.map(|(mode, token, _)| (mode, token)),
            )
        };
        out.events.push((session, Event::Done(done)));
        let subject = match *kind {
            OperationKind::Request {
                lockspace,
                ref name,
                mode,
                flags,
                owner,
                ..
            } => {
                let request = Request {
                    session,
                    op,
                    lock,
                    owner,
                    mode,
                    flags,
                };
                Some((lockspace, name.clone(), request.view()))
            }
            _ => self.lock(session, lock),
        };
        if let Some((lockspace, name, mut view)) = subject {
            if let OperationKind::Convert { mode, .. } = *kind {
                view.requested.get_or_insert(mode);
            }
            out.trace(|| Trace::Resource(lockspace, name));
            out.trace(|| Trace::Lock(view, Change::Failed { op, status }));
        }
    }

    /// Acts on a resource, then checks its invariants.
    pub(crate) fn on_resource<T>(
        &mut self,
        now: Tick,
        place: ResourceKey,
        out: &mut Outputs,
        act: impl FnOnce(&mut Resource, &mut Step<'_>) -> T,
    ) -> T {
        let result = self.lend(now, place, out, None, act);
        if let Err(violation) = invariants::check_always(self, place) {
            panic!("{violation}");
        }
        #[cfg(debug_assertions)]
        self.check_in_full(place);
        result
    }

    /// Checks all invariants of a resource, unless callbacks are pending. Restores the work counter afterwards, so that
    /// it has the same value as in a release build.
    #[cfg(debug_assertions)]
    fn check_in_full(&self, place: ResourceKey) {
        let touched = self.locks.touched.get();
        if self.callbacks.is_empty() {
            assert_eq!(invariants::check_resource(self, place), Ok(()));
        }
        assert!(holder_index::is_consistent(
            &self.resources[place],
            &self.locks
        ));
        self.locks.touched.set(touched);
    }

    /// Acts on a resource, and lends it the other parts of the table that it needs.
    fn lend<T>(
        &mut self,
        now: Tick,
        place: ResourceKey,
        out: &mut Outputs,
        called: Option<&mut BTreeMap<LockKey, Mode>>,
        act: impl FnOnce(&mut Resource, &mut Step<'_>) -> T,
    ) -> T {
        let resource = &mut self.resources[place];
        out.trace(|| resource.trace());
        let mut step = Step {
            now,
            locks: &mut self.locks,
            counters: &mut self.counters,
            unstored: &mut self.unstored,
            called,
            callbacks: &mut self.callbacks,
            queue_length_max: self.limits.queue_length_max,
            out,
        };
        act(resource, &mut step)
    }

    /// Finds or creates a resource.
    fn find_or_create(
        &mut self,
        now: Tick,
        lockspace: LockspaceId,
        name: &ResourceName,
    ) -> Result<ResourceKey, Refusal> {
        let hash = match self.index.look_up(&self.resources, lockspace, name) {
            Ok(place) => return Ok(place),
            Err(hash) => hash,
        };
        if self.resources.len() >= self.limits.resources_max {
            return Err(Refusal::Resources);
        }
        let mut resource = Resource::new(lockspace, name);
        let invalid = self.remnants.take(now, lockspace, name);
        resource.flags.set(ResourceFlags::VALUE_INVALID, invalid);
        if self.closed.contains(&lockspace) {
            resource.flags.insert(ResourceFlags::CLOSED);
            resource.lose_value(self.value_length(lockspace));
        }
        let place = self.resources.insert(resource);
        self.index.insert_resource(&self.resources, place, hash);
        Ok(place)
    }

    /// Pads a value to its lockspace's length, or refuses it if it is too long.
    fn fitted(
        &self,
        place: ResourceKey,
        value: Option<ValueBlock>,
    ) -> Result<Option<ValueBlock>, Refusal> {
        let Some(value) = value else { return Ok(None) };
        let fitted = value.fitted(self.value_length(self.resources[place].lockspace));
        fitted.ok_or(Refusal::ValueLength).map(Some)
    }

    pub(crate) fn value_length(&self, lockspace: LockspaceId) -> ValueLength {
        let options = self.lockspaces.get(&lockspace).copied().unwrap_or_default();
        options.value_length
    }

    pub(crate) fn free_if_empty(&mut self, now: Tick, place: ResourceKey) {
        if self.resources[place].is_empty() {
            self.index.remove_resource(&self.resources, place);
            let resource = self.resources.remove(place);
            if resource.value_invalid() {
                let name = (resource.lockspace, resource.name.to_name());
                self.remnants.insert(now, name);
            }
        }
    }

    pub(crate) fn find(&self, session: SessionId, lock: LockId) -> Result<LockKey, Refusal> {
        self.session(session)?;
        let key = self.index.lock(&self.locks, (session, lock));
        key.ok_or(Refusal::NoSuchLock)
    }

    fn session(&self, session: SessionId) -> Result<&Session, Refusal> {
        self.sessions.get(&session).ok_or(Refusal::NoSuchSession)
    }
}
