//! Handles a request for a new lock on one resource: grants, queues or fails it. A request can instead adopt an
//! *orphan*, a lock that has outlived the task that owned it.

use super::grant::Admission;
use super::lock::{Lock, LockFlags, LockKey, ResourceKey};
use super::{Resource, Step};
use crate::deadlock::{LockView, Queue};
use crate::flags::{RequestFlags, StatusFlags};
use crate::ids::{LockId, OpId, Owner, SessionId, Tick};
use crate::link::{Done, Event};
use crate::mode::Mode;
use crate::outputs::{Change, Outputs, Trace};
use crate::status::{Refusal, Status};

/// A request for a new lock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request {
    pub(crate) session: SessionId,
    pub(crate) op: OpId,
    pub(crate) lock: LockId,
    pub(crate) owner: Owner,
    pub(crate) mode: Mode,
    pub(crate) flags: RequestFlags,
}

impl Request {
    /// Reports that no lock was created.
    fn fail(&self, status: Status, out: &mut Outputs) {
        let op = self.op;
        let done = Done::plain(op, self.lock, status, None);
        out.events.push((self.session, Event::Done(done)));
        out.trace(|| Trace::Lock(self.view(), Change::Failed { op, status }));
    }

    /// Describes the lock that a failed request asked for.
    pub(crate) const fn view(&self) -> LockView {
        LockView {
            session: self.session,
            lock: self.lock,
            owner: self.owner,
            queue: Queue::Waiting,
            granted: None,
            requested: Some(self.mode),
            since: Tick(0),
            serial: 0,
            flags: self.flags,
        }
    }

    /// Makes the new, unqueued lock.
    pub(crate) fn lock(&self, place: ResourceKey) -> Lock {
        let mut lock = Lock {
            owner: self.owner,
            op: self.op,
            queue: Queue::Waiting,
            requested: Some(self.mode),
            ..Lock::blank(self.session, self.lock, place)
        };
        let seen = self.flags.contains(RequestFlags::VALBLK);
        lock.marks.set(LockFlags::VALUE_SEEN, seen);
        lock.accept(self.flags);
        lock
    }
}

impl Resource {
    /// Grants or queues a new lock. Returns `None` if the request failed.
    ///
    /// If the request is granted at once, no queued lock changes. If the new lock overtakes queued locks, it gets no
    /// blocking callback for them, and is marked `PASSED`.
    pub(crate) fn request(
        &mut self,
        step: &mut Step<'_>,
        place: ResourceKey,
        request: &Request,
    ) -> Option<LockKey> {
        let (mode, flags) = (request.mode, request.flags);
        match self.can_grant(mode, None, flags, step.queue_length_max) {
            Admission::Grant(offer) => {
                let key = step.locks.insert(request.lock(place));
                self.grant(step, key, offer, None, None);
                let passed = self.queue_length() > 0;
                step.locks[key].marks.set(LockFlags::PASSED, passed);
                Some(key)
            }
            Admission::Queue => {
                let key = step.locks.insert(request.lock(place));
                self.enqueue(step, key);
                step.report_queued(key, None);
                self.notify_holders(step, mode, key);
                Some(key)
            }
            Admission::TryFailed => {
                request.fail(Status::TryFailed, step.out);
                if flags.contains(RequestFlags::NOQUEUEBAST) {
                    self.notify_all(step, mode, None);
                }
                None
            }
            Admission::Full => {
                let full = Status::Refused(Refusal::QueueLength);
                request.fail(full, step.out);
                None
            }
            Admission::Deadlock | Admission::Demote => {
                unreachable!("a new lock holds nothing that others could wait for")
            }
        }
    }

    /// Gives an orphan the request's owner and flags. As in fs/dlm (`dlm_user_adopt_orphan`), the flags are not
    /// checked. The orphan may be converting, because any task that knows its id can convert it.
    pub(crate) fn adopt(&mut self, step: &mut Step<'_>, key: LockKey, request: &Request) {
        let lock = &mut step.locks[key];
        lock.marks.remove(LockFlags::ORPHAN);
        lock.owner = request.owner;
        lock.status = StatusFlags::empty();
        lock.flags = request.flags;
        lock.marks
            .set(LockFlags::ADOPTED, lock.queue == Queue::Converting);
        // `OUT_OF_TURN` marks a queued lock whose flags break FIFO order. The new flags can set the mark but not clear
        // it, because the lock keeps the place in the queue that its old flags gave it.
        let fits = !lock.marks.contains(LockFlags::OUT_OF_TURN);
        if let (true, Some(queued)) = (fits, self.queued_mut(lock.queue)) {
            let out_of_turn = request.flags.intersects(super::out_of_turn(lock.queue));
            lock.marks.set(LockFlags::OUT_OF_TURN, out_of_turn);
            queued.out_of_turn += u32::from(out_of_turn);
        }
        step.trace(key, step.locks[key].grant_change(request.op, None));
        step.answer(key, request.op, Status::Adopted, self.value_sequence());
    }
}
