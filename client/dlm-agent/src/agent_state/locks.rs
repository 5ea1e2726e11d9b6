//! The lock operations of [`AgentState`]: lock, convert, unlock, cancel and purge.
//!
//! Programs that use libdlm were written for the kernel's DLM device, and rely on details of its behavior. The
//! operations therefore reproduce these details:
//!
//! - A lock's number can be used through any handle (open lockspace) of the lock's lockspace. Events go to the handle
//!   that requested the lock, with the most recent callback addresses. If a different process operates on the lock (the
//!   code calls it a *stranger*), the events go to that process instead, because its addresses are valid only there.
//! - A lock gets a value block buffer with its first operation that has VALBLK. Each conversion and unlock overwrites
//!   the buffer, and each grant that does not store the value copies the buffer back to the program.
//! - Unlocking or canceling a waiting lock produces one completion. Adopting an orphan produces no completion.

use dlm_core::link::OperationKind;
use dlm_core::value::Transfer;
use dlm_core::{LockId, LockspaceId, Mode, Owner, Refusal, RequestFlags, ResourceName};
use dlm_core::{Status, StatusFlags, Tick, ValueBlock};
use dlm_locks::limits::OPERATIONS_IN_FLIGHT_MAX;
use dlm_socket::{Addresses, Call, ECANCEL, EUNLOCK, Event, Kind, Reply};
use glock_core::session::{self, Completion, LOCKS_MAX, Request};
use rustix::io::Errno;

use super::state::{AgentState, Awaited, Caller, OWNER_STEP, Outcome, Progress};
use crate::records::{self, Grant, Lock, Operation, SpaceKey};

fn accepted(lock: u32) -> Progress {
    Progress::Replied(Reply {
        lock,
        ..Reply::default()
    })
}

fn errno(refusal: Refusal) -> Errno {
    match refusal {
        Refusal::Busy => Errno::BUSY,
        Refusal::NoSuchLock | Refusal::NoSuchOrphan => Errno::NOENT,
        Refusal::OrphanMode => Errno::AGAIN,
        Refusal::LocksPerSession | Refusal::QueueLength | Refusal::Resources => Errno::NOMEM,
        _ => Errno::INVAL,
    }
}

fn completion(outcome: session::Outcome) -> Option<Completion> {
    match outcome {
        session::Outcome::Lock(done) => Some(done),
        // The session has ended, and `Input::SessionLost` will follow.
        _ => None,
    }
}

fn with_status(status: i32) -> Event {
    Event {
        status,
        ..Event::default()
    }
}

impl Lock {
    /// Copies the call's value into the lock's buffer, if the lock has one.
    fn copy_value(&mut self, call: &Call) {
        if let (Some(buffer), Some(value)) = (&mut self.buffer, &call.value) {
            buffer.clone_from(value);
        }
    }

    fn value(&self) -> Option<ValueBlock> {
        ValueBlock::new(self.buffer.as_ref()?).ok()
    }
}

impl AgentState {
    /// Checks and starts a program's lock, unlock, cancel or purge call. Parks the call while the session or lockspace
    /// is not ready, the lock's owner is closing, or the lock is being requested anew after a restart or lost session.
    pub(super) fn operate(&mut self, kind: Kind, call: &Call, caller: &Caller) -> Outcome {
        let handle = self.handle_of(call).filter(|handle| !handle.is_closing);
        let space = self.space(handle.ok_or(Errno::NOTCONN)?.space());
        let space = space
            .filter(|space| !space.is_leaving)
            .ok_or(Errno::NOENT)?;
        if space.is_lost {
            return Err(Errno::NOTCONN);
        }
        if !self.is_joined || space.id.is_none() {
            return Ok(Progress::Parked);
        }
        if call.value.as_ref().map_or(0, Vec::len) > space.value_bytes as usize {
            return Err(Errno::INVAL);
        }
        let (space, flags) = (space.key(), records::flags(call.flags));
        match kind {
            Kind::Purge => return Ok(self.purge(space, call.process)),
            Kind::Lock if call.addresses.completion == 0 && !call.waits => {
                return Err(Errno::INVAL);
            }
            Kind::Lock if self.awaited.len() >= OPERATIONS_IN_FLIGHT_MAX => {
                let what =
                    format!("programs have {OPERATIONS_IN_FLIGHT_MAX} operations in progress");
                return Err(self.at_limit(Errno::NOMEM, &what));
            }
            Kind::Lock if !flags.contains(RequestFlags::CONVERT) => {
                return self.request(space, call);
            }
            _ => {}
        }
        let lock = self.table.numbered(space, call.lock).ok_or(Errno::NOENT)?;
        let owner = self.handles.get(&lock.owner()).filter(|_| !lock.is_orphan);
        if self.undoing.contains(&lock.id()) || owner.is_some_and(|owner| owner.is_closing) {
            return Ok(Progress::Parked);
        }
        let is_own = lock.owner() == Owner(call.handle) && !lock.is_orphan;
        if !is_own && owner.is_some_and(|owner| owner.is_hold) {
            return Err(Errno::PERM);
        }
        if lock.is_lost {
            self.undo(&lock.clone());
            return Ok(Progress::Parked);
        }
        let is_stranger = !is_own && lock.owner % OWNER_STEP != u64::from(caller.process);
        let op = self.operation(call, is_stranger);
        let mut lock = self.table.take(lock.id()).ok_or(Errno::NOENT)?;
        let outcome = match kind {
            Kind::Lock => self.convert(&mut lock, call, op),
            Kind::Unlock => self.unlock(&mut lock, call, op),
            _ => self.cancel(&mut lock, &op, Errno::DEADLK.raw_os_error()),
        };
        self.put_back(lock);
        outcome
    }

    fn operation(&self, call: &Call, is_stranger: bool) -> Box<Operation> {
        let has_limit =
            records::flags(call.flags).contains(RequestFlags::TIMEOUT) && call.timeout_ms > 0;
        let deadline = self
            .now
            .0
            .saturating_add(call.timeout_ms.saturating_mul(1000));
        Box::new(Operation {
            call: call.id,
            waits: call.waits,
            mode: call.mode,
            flags: call.flags,
            stranger: if is_stranger { call.handle } else { 0 },
            strangers_addresses: is_stranger.then_some(call.addresses),
            deadline_us: if has_limit { deadline } else { 0 },
            ..Operation::default()
        })
    }

    /// Puts a lock back into the table, unless it has neither a grant nor an operation in progress.
    pub(super) fn put_back(&mut self, mut lock: Box<Lock>) {
        if lock.grant.is_some() || lock.asking.is_some() || lock.unlocking.is_some() {
            let is_fenced = self
                .space(lock.space())
                .is_some_and(|space| space.is_fenced);
            let is_hold = !lock.is_orphan && self.is_hold(lock.owner());
            lock.is_guarded = is_fenced && !is_hold && lock.excludes();
            self.table.put(lock);
        }
    }

    fn request(&mut self, space: SpaceKey, call: &Call) -> Outcome {
        let flags = records::flags(call.flags);
        let adopts = flags.contains(RequestFlags::ORPHAN);
        let (Ok(_), Some(mode)) = (ResourceName::new(&call.name), records::mode(call.mode)) else {
            let mut locks = self.table.in_space(space);
            return Err(match adopts {
                true if locks.any(|lock| lock.is_orphan && lock.name == call.name) => Errno::AGAIN,
                true => Errno::NOENT,
                false => Errno::INVAL,
            });
        };
        if !adopts && !flags.fit_request(mode) {
            return Err(Errno::INVAL);
        }
        if self.table.len() >= LOCKS_MAX {
            let what = format!("programs have {LOCKS_MAX} locks");
            return Err(self.at_limit(Errno::NOMEM, &what));
        }
        let lock = Box::new(Lock {
            id: self.next_serial(),
            space: space.0,
            number: self.table.lowest_free(space),
            owner: call.handle,
            name: call.name.clone(),
            flags: call.flags,
            buffer: flags.contains(RequestFlags::VALBLK).then(Vec::new),
            addresses: call.addresses,
            asking: Some(self.operation(call, false)),
            ..Lock::default()
        });
        if adopts {
            // Only the master knows which of several orphans is the oldest.
            self.submit_asking(&lock, Awaited::Adoption(Box::new(call.clone())));
            return Ok(Progress::Submitted);
        }
        let number = lock.number;
        self.submit_asking(&lock, Awaited::Ask(lock.id()));
        self.put_back(lock);
        Ok(accepted(number))
    }

    /// Sends the lock's request or conversion.
    pub(super) fn submit_asking(&mut self, lock: &Lock, awaited: Awaited) {
        let Some(op) = &lock.asking else { return };
        let (id, owner) = (lock.id(), lock.owner());
        let mode = records::mode(op.mode).unwrap_or(Mode::Nl);
        let mut flags = records::flags(op.flags);
        // In the kernel's DLM, a trylock also waits during a recovery. A `Hold` stream has its own time limit.
        let is_patient = flags.contains(RequestFlags::NOQUEUE) && !self.is_hold(owner);
        flags.set(RequestFlags::PATIENT, is_patient);
        let kind = if let Some(held) = lock.held() {
            // If an earlier agent's conversion was granted, the repeated conversion goes from `mode` to `mode`. The
            // master must not refuse it because of QUECVT, and must not store the buffer if the original conversion was
            // to read the value into it.
            let stores = !op.is_repeated || Transfer::of(Some(held), mode) == Transfer::Write;
            if op.is_repeated {
                flags.remove(RequestFlags::QUECVT);
            }
            let value = lock.value().filter(|_| stores);
            OperationKind::Convert {
                lock: id,
                mode,
                flags,
                owner,
                value,
            }
        } else {
            let lockspace = self.space(lock.space()).and_then(|space| space.id);
            OperationKind::Request {
                lockspace: LockspaceId(lockspace.unwrap_or(0)),
                lock: id,
                name: ResourceName::new(&lock.name).expect("the request was checked"),
                mode,
                flags,
                owner,
            }
        };
        if op.deadline_us != 0 && matches!(awaited, Awaited::Ask(_)) {
            self.timeouts.insert((Tick(op.deadline_us), lock.id()));
        }
        self.submit(awaited, Request::Lock(kind));
        if op.cancelled_as != 0 {
            self.submit_cancel(lock.id());
        }
    }

    pub(super) fn submit_cancel(&mut self, id: LockId) {
        let kind = OperationKind::Cancel { lock: id };
        self.submit(Awaited::Nothing, Request::Lock(kind));
    }

    pub(super) fn submit_unlock(&mut self, lock: &Lock, flags: u32, awaited: Awaited) {
        let kind = OperationKind::Unlock {
            lock: lock.id(),
            flags: records::flags(flags),
            value: lock.value().filter(|_| lock.grant.is_some()),
            quiet: false,
        };
        self.submit(awaited, Request::Lock(kind));
    }

    /// Unlocks the lock at its master, which may or may not have it, so that the agent state can request it again.
    pub(super) fn undo(&mut self, lock: &Lock) {
        self.undoing.insert(lock.id());
        self.submit_unlock(lock, 0, Awaited::Undo(lock.id()));
    }

    fn convert(&mut self, lock: &mut Lock, call: &Call, op: Box<Operation>) -> Outcome {
        let flags = records::flags(call.flags);
        if op.stranger == 0 {
            lock.addresses = call.addresses;
        }
        if flags.contains(RequestFlags::VALBLK) {
            lock.buffer.get_or_insert_default();
        }
        lock.copy_value(call);
        let mode = records::mode(op.mode).filter(|_| flags.fit_conversion());
        let mode = mode.ok_or(Errno::INVAL)?;
        let is_idle = lock.asking.is_none() && lock.unlocking.is_none();
        let held = lock.held().filter(|_| is_idle).ok_or(Errno::BUSY)?;
        if !flags.fit_order(held, mode) {
            return Err(Errno::INVAL);
        }
        (lock.flags, lock.asking) = (call.flags, Some(op));
        self.submit_asking(lock, Awaited::Ask(lock.id()));
        Ok(accepted(lock.number))
    }

    fn unlock(&mut self, lock: &mut Lock, call: &Call, op: Box<Operation>) -> Outcome {
        let flags = records::flags(call.flags);
        if op.stranger == 0 && !op.waits {
            let given = call.addresses;
            lock.addresses.status_block = given.status_block;
            if given.completion_argument != 0 {
                lock.addresses.completion_argument = given.completion_argument;
            }
        }
        if flags.contains(RequestFlags::CANCEL) {
            return self.cancel(lock, &op, ECANCEL);
        }
        // A `Hold` stream stores only what its client has given.
        if call.value.is_none() && self.is_hold(Owner(call.handle)) {
            lock.buffer = None;
        }
        lock.copy_value(call);
        let forced_twice = flags & records::flags(lock.flags) & RequestFlags::FORCEUNLOCK;
        if !flags.fit_unlock() || !forced_twice.is_empty() {
            return Err(Errno::INVAL);
        }
        if lock.unlocking.is_some() {
            return Err(Errno::BUSY);
        }
        lock.unlocking = Some(op);
        self.submit_unlock(lock, call.flags, Awaited::Unlock(lock.id()));
        Ok(accepted(lock.number))
    }

    /// Ends the lock's wait, which then completes with `status` unless its grant comes first.
    fn cancel(&mut self, lock: &mut Lock, by: &Operation, status: i32) -> Outcome {
        let is_second = records::flags(lock.flags).contains(RequestFlags::CANCEL);
        if !records::flags(by.flags).fit_unlock() || is_second {
            return Err(Errno::INVAL);
        }
        if lock.unlocking.is_some() {
            return Err(Errno::BUSY);
        }
        let Some(op) = &mut lock.asking else {
            return Ok(Progress::Replied(Reply {
                completion: by.waits.then(|| Event {
                    lock: lock.number,
                    ..Event::default()
                }),
                ..Reply::default()
            }));
        };
        (op.cancelled_as, op.canceller) = (status, by.waits.then_some(by.call));
        lock.flags |= RequestFlags::CANCEL.bits();
        if !self.undoing.contains(&lock.id()) {
            self.submit_cancel(lock.id());
        }
        Ok(accepted(lock.number))
    }

    pub(super) fn time_out(&mut self) {
        while let Some(&(at, id)) = self.timeouts.first().filter(|(at, _)| *at <= self.now) {
            self.timeouts.remove(&(at, id));
            if let Some(mut lock) = self.table.take(id) {
                let status = Errno::TIMEDOUT.raw_os_error();
                // This fails only if a cancel or an unlock is already in progress.
                let _ = self.cancel(&mut lock, &Operation::default(), status);
                self.put_back(lock);
            }
        }
    }

    /// Unlocks the orphans of a process, or all orphans if `process` is 0. The call stays parked until they are gone.
    fn purge(&mut self, space: SpaceKey, process: u32) -> Progress {
        let is_selected = |lock: &&Lock| {
            lock.is_orphan && (process == 0 || lock.owner % OWNER_STEP == u64::from(process))
        };
        let orphans = Vec::from_iter(
            self.table
                .in_space(space)
                .filter(is_selected)
                .map(|lock| (lock.id(), lock.unlocking.is_none())),
        );
        for &(id, _) in orphans.iter().filter(|(_, is_new)| *is_new) {
            if self.awaited.len() < OPERATIONS_IN_FLIGHT_MAX
                && let Some(mut lock) = self.table.take(id)
            {
                (lock.unlocking, lock.buffer) = (Some(Box::default()), None);
                self.submit_unlock(&lock, 0, Awaited::Unlock(id));
                self.put_back(lock);
            }
        }
        if orphans.is_empty() {
            accepted(0)
        } else {
            Progress::Parked
        }
    }

    /// Delivers an operation's completion to the call that waits for it, or else as an event.
    fn complete(&mut self, lock: &Lock, op: &Operation, event: Event) {
        let Addresses {
            status_block,
            completion,
            completion_argument,
            ..
        } = op.strangers_addresses.unwrap_or(lock.addresses);
        let event = Event {
            lock: lock.number,
            ..event
        };
        self.timeouts.remove(&(Tick(op.deadline_us), lock.id()));
        for call in op.canceller.into_iter().chain(op.waits.then_some(op.call)) {
            let reply = Reply {
                lock: lock.number,
                completion: Some(event.clone()),
                ..Reply::default()
            };
            self.reply(call, reply);
        }
        let handle = match op.stranger {
            _ if op.waits => return,
            0 if lock.is_orphan => return,
            0 => lock.owner(),
            stranger => Owner(stranger),
        };
        let event = Event {
            status_block,
            callback: completion,
            argument: completion_argument,
            ..event
        };
        self.queue_event(handle, event);
    }

    /// Handles the master's reply to a request or conversion, and delivers the completion.
    pub(super) fn asked(&mut self, id: LockId, outcome: session::Outcome, grant: Option<Grant>) {
        let Some(done) = completion(outcome) else {
            return;
        };
        let Some(mut lock) = self.table.take(id) else {
            return;
        };
        // If an unlock ended the wait, `unlocked` delivers the completion.
        let is_unlocked = done.status == Status::Unlocked && lock.unlocking.is_some();
        if let Some(op) = lock.asking.take_if(|_| !is_unlocked) {
            let before = lock.held();
            lock.grant = grant;
            if done.status != Status::Cancelled && op.cancelled_as != 0 {
                lock.flags &= !RequestFlags::CANCEL.bits();
            }
            let mut event = completion_event(&mut lock, &op, before, done);
            if !self.is_hold(lock.owner()) {
                // The kernel's DLM has no such flag.
                event.flags &= !u32::from(StatusFlags::RECOVERING.bits());
            }
            self.complete(&lock, &op, event);
        }
        self.put_back(lock);
    }

    /// Handles the master's reply to an unlock. Also completes a waiting request or conversion that the unlock ended.
    pub(super) fn unlocked(&mut self, id: LockId, outcome: session::Outcome, grant: Option<Grant>) {
        let Some(done) = completion(outcome) else {
            return;
        };
        let Some(mut lock) = self.table.take(id) else {
            return;
        };
        let Some(op) = lock.unlocking.take() else {
            return self.put_back(lock);
        };
        let status = match done.status {
            Status::Refused(refusal) if grant.is_some() => errno(refusal).raw_os_error(),
            _ => EUNLOCK,
        };
        // If the request has failed meanwhile, its completion was the lock's last.
        let is_owed = lock.grant.is_some() || lock.asking.is_some() || op.waits;
        if let Some(ended) = lock.asking.take_if(|_| status == EUNLOCK) {
            let shares_event = |op: &Operation| !op.waits && op.stranger == 0;
            if shares_event(&ended) && shares_event(&op) && ended.canceller.is_none() {
                self.timeouts.remove(&(Tick(ended.deadline_us), id));
            } else {
                self.complete(&lock, &ended, with_status(status));
            }
        }
        if is_owed {
            self.complete(&lock, &op, with_status(status));
        }
        lock.grant = grant;
        self.put_back(lock);
    }

    /// Handles the master's reply to a call that adopts an orphan (a persistent lock whose owner has ended).
    pub(super) fn adopted(&mut self, call: &Call, outcome: session::Outcome, grant: Option<Grant>) {
        let Some(done) = completion(outcome) else {
            return self.refuse(call.id, Errno::NOTCONN);
        };
        let (id, grant) = match done.status {
            // An earlier agent may have adopted the orphan, and died before it got the reply.
            Status::Refused(refusal) => match self.orphan_for(call) {
                Some(lock) if refusal == Refusal::NoSuchOrphan => (lock.id(), lock.grant.clone()),
                _ => return self.refuse(call.id, errno(refusal)),
            },
            _ => (done.lock, grant),
        };
        let Some(mut lock) = self.table.take(id) else {
            return self.refuse(call.id, Errno::NOENT);
        };
        (lock.owner, lock.is_orphan, lock.grant) = (call.handle, false, grant);
        (lock.flags, lock.addresses) = (call.flags, call.addresses);
        let completion = Event {
            lock: lock.number,
            ..Event::default()
        };
        let reply = Reply {
            lock: lock.number,
            completion: call.waits.then_some(completion),
            ..Reply::default()
        };
        self.reply(call.id, reply);
        self.put_back(lock);
    }

    /// Returns the orphan that a call would adopt, if an earlier agent knew that orphan.
    fn orphan_for(&self, call: &Call) -> Option<&Lock> {
        let mut locks = self
            .table
            .in_space(self.handles.get(&Owner(call.handle))?.space());
        locks.find(|lock| {
            let is_idle = lock.is_orphan && lock.unlocking.is_none() && lock.id <= self.inherited;
            is_idle && lock.name == call.name && lock.held() == records::mode(call.mode)
        })
    }

    pub(super) fn blocking(&mut self, id: LockId, mode: Mode) {
        let has_callback = |lock: &&Lock| !lock.is_orphan && lock.addresses.blocking != 0;
        if let Some(lock) = self.table.get(id).filter(has_callback) {
            let event = Event {
                blocked_mode: Some(mode as u32),
                callback: lock.addresses.blocking,
                argument: lock.addresses.blocking_argument,
                lock: lock.number,
                ..Event::default()
            };
            self.queue_event(lock.owner(), event);
        }
    }

    pub(super) fn purged(&mut self, id: LockId) {
        if let Some(mut lock) = self.table.take(id) {
            lock.grant = None;
            self.put_back(lock);
        }
    }

    /// Forgets a lockspace's locks, and completes their operations with `why`.
    pub(super) fn drop_locks(&mut self, space: SpaceKey, why: Errno) {
        for id in Vec::from_iter(self.table.in_space(space).map(|lock| lock.id())) {
            self.undoing.remove(&id);
            let Some(lock) = self.table.take(id) else {
                continue;
            };
            for op in lock.asking.iter().chain(&lock.unlocking) {
                self.complete(&lock, op, with_status(why.raw_os_error()));
            }
        }
    }
}

/// Builds the completion of a request or conversion of a lock that held `before`, and updates its buffer.
fn completion_event(
    lock: &mut Lock,
    op: &Operation,
    before: Option<Mode>,
    done: Completion,
) -> Event {
    let status = match done.status {
        Status::Granted => 0,
        Status::TryFailed => Errno::AGAIN.raw_os_error(),
        Status::Deadlock => Errno::DEADLK.raw_os_error(),
        Status::Cancelled if op.cancelled_as != 0 => op.cancelled_as,
        Status::Cancelled => ECANCEL,
        Status::Refused(refusal) => errno(refusal).raw_os_error(),
        _ => EUNLOCK,
    };
    let (asked, mut flags) = (records::flags(op.flags), done.flags);
    let transfer = done.mode.map(|mode| Transfer::of(before, mode));
    let reads = asked.contains(RequestFlags::VALBLK) && transfer == Some(Transfer::Read);
    if op.is_repeated && before.is_some() {
        // The reply that the earlier agent missed may have carried the value, or reported a demotion.
        if status == 0 && reads && done.value.is_none() {
            flags |= StatusFlags::VALNOTVALID;
        }
        let is_weaker = status != 0 && done.mode != before;
        if is_weaker || asked.contains(RequestFlags::CONVDEADLK) {
            flags |= StatusFlags::DEMOTED;
        }
    }
    // After a lost session, a resource without a value may have been created anew, and so lost its value.
    if status == 0 && reads && std::mem::take(&mut lock.is_value_suspect) && done.value.is_none() {
        flags |= StatusFlags::VALNOTVALID;
    }
    if let (Some(value), Some(buffer)) = (done.value, &mut lock.buffer) {
        *buffer = value.as_bytes().to_vec();
    }
    let copies = status == 0 && transfer != Some(Transfer::Write);
    Event {
        status,
        flags: flags.bits().into(),
        value: lock.buffer.clone().filter(|_| copies),
        token: done.token.0,
        ..Event::default()
    }
}
