//! One resource in the slow reference model against which tests compare the real lock table. It has three lists of
//! locks, which every rule scans.
//!
//! It follows the rules in the comments and recorded runs of Linux' fs/dlm lock by lock, without the real resource's
//! counts, shortcuts and queue types. A *step* handles one input.

use std::collections::BTreeMap;

use dlm_core::deadlock::Queue;
use dlm_core::{LockId, Mode, OpId, Output, Owner, Refusal, RequestFlags as F, SessionId};
use dlm_core::{Status, StatusFlags, Token, ValueBlock};

pub(crate) type Id = (SessionId, LockId);

#[derive(Clone, Debug)]
pub(crate) struct Lock {
    pub(crate) id: Id,
    pub(crate) owner: Owner,
    pub(crate) op: OpId,
    pub(crate) flags: F,
    pub(crate) granted: Option<Mode>,
    pub(crate) requested: Option<Mode>,
    /// The mode of its last blocking callback since its grant, or NL if it had none.
    pub(crate) told: Mode,
    pub(crate) status: StatusFlags,
    pub(crate) orphan: bool,
    /// Whether an operation with `VALBLK` was tried on it.
    pub(crate) values_seen: bool,
    /// Whether `values_seen` was set when its last operation was accepted. Only then can it read or store the value.
    pub(crate) values_attached: bool,
    /// The value that came with its pending conversion, to be stored at the grant.
    pub(crate) given: Option<ValueBlock>,
}

#[derive(Default)]
pub(crate) struct Resource {
    pub(crate) granted: Vec<Lock>,
    pub(crate) converting: Vec<Lock>,
    pub(crate) waiting: Vec<Lock>,
    pub(crate) value: Option<ValueBlock>,
    pub(crate) invalid: bool,
}

/// The outputs and context of one step.
pub(crate) struct Step<'a> {
    pub(crate) out: &'a mut Vec<Output>,
    /// Set while many locks of a session are removed in one step: the mode of the last blocking callback to each lock
    /// since that lock's last reply. It suppresses callbacks that would only repeat an earlier one.
    pub(crate) called: Option<&'a mut BTreeMap<Id, Mode>>,
    pub(crate) queue_length_max: usize,
}

/// Whether a lock can be granted. `Demote` is a conversion deadlock that `CONVDEADLK` resolves by falling back to NL.
enum Decision {
    Grant(Mode),
    Demote,
    Deadlock,
    Wait,
}

impl Step<'_> {
    pub(crate) fn answer(
        &mut self,
        lock: &Lock,
        op: OpId,
        status: Status,
        value: Option<ValueBlock>,
    ) {
        if let Some(called) = &mut self.called {
            called.remove(&lock.id);
        }
        self.out.push(Output::Done {
            session: lock.id.0,
            op,
            lock: lock.id.1,
            status,
            mode: lock.granted,
            token: Token(0),
            flags: lock.status,
            value,
            value_sequence: 0,
        });
    }

    /// Sends a blocking callback for `mode`, and records `told` in the lock even if the callback is suppressed.
    fn send_callback(&mut self, lock: &mut Lock, mode: Mode, told: Mode) {
        lock.told = told;
        // A callback is not delivered to an orphan, or if its mode is compatible with the lock's granted mode.
        if lock.orphan || lock.granted.is_some_and(|held| held.compatible(mode)) {
            return;
        }
        if let Some(called) = &mut self.called {
            let last = called.get(&lock.id).copied();
            if last.is_some_and(|last| last == mode || (last > mode && last > Mode::Pr)) {
                return;
            }
            called.insert(lock.id, mode);
        }
        self.out.push(Output::Blocking {
            session: lock.id.0,
            lock: lock.id.1,
            mode,
        });
    }
}

impl Resource {
    pub(crate) fn all(&self) -> impl Iterator<Item = (Queue, &Lock)> {
        let granted = self.granted.iter().map(|lock| (Queue::Granted, lock));
        let converting = self.converting.iter().map(|lock| (Queue::Converting, lock));
        let waiting = self.waiting.iter().map(|lock| (Queue::Waiting, lock));
        granted.chain(converting).chain(waiting)
    }

    pub(crate) fn find(&self, id: Id) -> Option<(Queue, &Lock)> {
        self.all().find(|(_, lock)| lock.id == id)
    }

    pub(crate) fn find_mut(&mut self, id: Id) -> Option<&mut Lock> {
        let lists = [&mut self.granted, &mut self.converting, &mut self.waiting];
        lists.into_iter().flatten().find(|lock| lock.id == id)
    }

    fn take(&mut self, id: Id) -> (Queue, Lock) {
        let lists = [
            (Queue::Granted, &mut self.granted),
            (Queue::Converting, &mut self.converting),
            (Queue::Waiting, &mut self.waiting),
        ];
        for (queue, list) in lists {
            if let Some(index) = list.iter().position(|lock| lock.id == id) {
                return (queue, list.remove(index));
            }
        }
        panic!("{id:?} is in no list")
    }

    fn fits(&self, lock: &Lock, mode: Mode) -> bool {
        let holders = self.granted.iter().chain(&self.converting);
        let mut others = holders.filter(|other| other.id != lock.id);
        others.all(|other| other.granted.is_none_or(|held| held.compatible(mode)))
    }

    /// Returns whether compatibility and queue order allow a grant in `mode`. `arrives` is true for an operation that
    /// has just arrived, and false for one that waits in a queue.
    fn is_grantable(&self, lock: &Lock, mode: Mode, arrives: bool) -> bool {
        let first_of = |list: &[Lock]| list.first().is_some_and(|first| first.id == lock.id);
        let converts = lock.granted.is_some();
        // A conversion cannot request EXPEDITE, but gets the flag if it is adopted with it while it waits. It must then
        // still be compatible with the other locks.
        if lock.flags.contains(F::EXPEDITE) && !converts {
            return true;
        }
        self.fits(lock, mode)
            && match (converts, arrives) {
                (true, true) => !lock.flags.contains(F::QUECVT) || self.converting.is_empty(),
                _ if lock.flags.contains(F::NOORDER) => true,
                (true, false) => first_of(&self.converting),
                (false, true) => self.converting.is_empty() && self.waiting.is_empty(),
                (false, false) => self.converting.is_empty() && first_of(&self.waiting),
            }
    }

    /// Detects a conversion deadlock: the lock blocks an earlier conversion, or it and a later one block each other.
    fn is_deadlocked(&self, lock: &Lock) -> bool {
        let stops = |one: &Lock, other: &Lock| match (one.granted, other.requested) {
            (Some(held), Some(wanted)) => !held.compatible(wanted),
            _ => false,
        };
        let own_place = self.converting.iter().position(|other| other.id == lock.id);
        self.converting.iter().enumerate().any(|(place, other)| {
            let is_ahead = own_place.is_none_or(|own| place < own);
            other.id != lock.id && stops(lock, other) && (is_ahead || stops(other, lock))
        })
    }

    /// Decides on a lock's requested mode, and falls back to the alternative mode of `ALTPR` or `ALTCW`.
    fn can_grant(&self, lock: &Lock, arrives: bool) -> Decision {
        let wanted = lock.requested.expect("a requested mode");
        if self.is_grantable(lock, wanted, arrives) {
            return Decision::Grant(wanted);
        }
        let may_queue = !lock.flags.contains(F::NOQUEUE);
        if lock.granted.is_some() && may_queue && self.is_deadlocked(lock) {
            return match lock.flags.contains(F::CONVDEADLK) {
                true => Decision::Demote,
                false => Decision::Deadlock,
            };
        }
        let other = if wanted != Mode::Pr && lock.flags.contains(F::ALTPR) {
            Mode::Pr
        } else if wanted != Mode::Cw && lock.flags.contains(F::ALTCW) {
            Mode::Cw
        } else {
            return Decision::Wait;
        };
        match self.is_grantable(lock, other, arrives) {
            true => Decision::Grant(other),
            false => Decision::Wait,
        }
    }

    /// Grants a lock that is in no list.
    fn grant(&mut self, step: &mut Step<'_>, mut lock: Lock, mode: Mode) {
        if Some(mode) != lock.requested {
            lock.status |= StatusFlags::ALTMODE;
        }
        let read = self.move_value(&mut lock, mode);
        lock.granted = Some(mode);
        lock.requested = None;
        lock.told = Mode::Nl;
        lock.given = None;
        step.answer(&lock, lock.op, Status::Granted, read);
        self.granted.insert(0, lock);
    }

    /// Transfers the value block at a grant in mode `to`. A holder of PW or EX stores or invalidates it, except from PW
    /// to EX. Otherwise the lock reads it, unless its mode goes down. Returns the value that was read.
    fn move_value(&mut self, lock: &mut Lock, to: Mode) -> Option<ValueBlock> {
        let carries = lock.flags.contains(F::VALBLK) && lock.values_attached;
        let held = lock.granted.unwrap_or(Mode::Nl);
        let mut read = None;
        if held >= Mode::Pw && (held, to) != (Mode::Pw, Mode::Ex) {
            if lock.flags.contains(F::IVVALBLK) {
                self.invalid = true;
                return None;
            }
            if !carries {
                return None;
            }
            self.value = Some(lock.given.clone()?);
            self.invalid = false;
        } else if to >= held {
            if !carries {
                return None;
            }
            read = Some(self.value.clone()?);
        }
        if self.invalid {
            lock.status |= StatusFlags::VALNOTVALID;
        }
        read
    }

    fn enqueue(list: &mut Vec<Lock>, lock: Lock) {
        let place = if lock.flags.contains(F::HEADQUE) {
            0
        } else {
            list.len()
        };
        list.insert(place, lock);
    }

    /// Sends a blocking callback to each holder in `list` that blocks `requester`, unless an earlier one covers it.
    fn notify_blockers(list: &mut [Lock], step: &mut Step<'_>, requester: &Lock) {
        let wanted = requester.requested.expect("a requested mode");
        for lock in list.iter_mut().filter(|lock| lock.id != requester.id) {
            let Some(held) = lock.granted else { continue };
            let is_due = match (held, wanted) {
                (Mode::Pr, Mode::Cw) | (Mode::Cw, Mode::Pr) => lock.told < Mode::Ex,
                _ => lock.told < wanted && !held.compatible(wanted),
            };
            if is_due {
                step.send_callback(lock, wanted, wanted);
            }
        }
    }

    fn is_full(&self, step: &Step<'_>) -> bool {
        self.converting.len() + self.waiting.len() >= step.queue_length_max
    }

    fn fail(&mut self, step: &mut Step<'_>, lock: &Lock, op: OpId) {
        let mut answer = lock.clone();
        answer.requested = None;
        step.answer(&answer, op, Status::TryFailed, None);
        if lock.flags.contains(F::NOQUEUEBAST) {
            Self::notify_blockers(&mut self.granted, step, lock);
            Self::notify_blockers(&mut self.converting, step, lock);
        }
    }

    pub(crate) fn request(&mut self, step: &mut Step<'_>, lock: Lock) {
        if let Decision::Grant(mode) = self.can_grant(&lock, true) {
            self.grant(step, lock, mode);
        } else if lock.flags.contains(F::NOQUEUE) {
            self.fail(step, &lock, lock.op);
        } else if self.is_full(step) {
            let full = Status::Refused(Refusal::QueueLength);
            step.answer(&lock, lock.op, full, None);
        } else {
            Self::notify_blockers(&mut self.granted, step, &lock);
            Self::enqueue(&mut self.waiting, lock);
        }
    }

    /// Handles a conversion. `lock` is the granted lock as it will be if the conversion is accepted.
    pub(crate) fn convert(&mut self, step: &mut Step<'_>, mut lock: Lock, op: OpId) {
        let mut decision = self.can_grant(&lock, true);
        let may_queue = !lock.flags.contains(F::NOQUEUE);
        let fails = matches!(decision, Decision::Deadlock) && !lock.flags.contains(F::NODLCKWT);
        if !matches!(decision, Decision::Grant(_)) && may_queue && !fails && self.is_full(step) {
            let (_, old) = self.find(lock.id).expect("a granted lock");
            let mut old = old.clone();
            old.status = StatusFlags::empty();
            step.answer(&old, op, Status::Refused(Refusal::QueueLength), None);
            return;
        }
        // The granted lock takes the conversion's flags and owner even if the conversion then fails.
        let kept = Lock {
            requested: None,
            given: None,
            ..lock.clone()
        };
        *self.find_mut(lock.id).expect("a granted lock") = kept;
        if matches!(decision, Decision::Demote) {
            lock.granted = Some(Mode::Nl);
            lock.status |= StatusFlags::DEMOTED;
            self.find_mut(lock.id).expect("a granted lock").granted = Some(Mode::Nl);
            self.grant_converting(step, &mut false);
            let wanted = lock.requested.expect("a requested mode");
            decision = match self.is_grantable(&lock, wanted, true) {
                true => Decision::Grant(wanted),
                false => Decision::Wait,
            };
        }
        if let Decision::Grant(mode) = decision {
            self.take(lock.id);
            lock.op = op;
            self.grant(step, lock, mode);
            self.settle(step);
        } else if fails {
            lock.requested = None;
            step.answer(&lock, op, Status::Deadlock, None);
        } else if may_queue {
            let told = self.take(lock.id).1.told;
            Self::notify_blockers(&mut self.granted, step, &lock);
            Self::enqueue(&mut self.converting, Lock { op, told, ..lock });
        } else {
            self.fail(step, &lock, op);
        }
    }

    /// Grants conversions until none is grantable. Returns the strongest mode that the remaining ones request. Sets
    /// `cw` if a blocked one requests CW: that mode sorts below PR but conflicts with it, so the strongest can hide it.
    fn grant_converting(&mut self, step: &mut Step<'_>, cw: &mut bool) -> Option<Mode> {
        let mut after_demotion = false;
        loop {
            let (mut granted, mut demoted, mut strongest) = (false, false, None);
            let ids: Vec<Id> = self.converting.iter().map(|lock| lock.id).collect();
            for id in ids {
                let lock = self.find(id).expect("a converting lock").1.clone();
                match self.can_grant(&lock, false) {
                    Decision::Grant(mode) => {
                        let (_, lock) = self.take(id);
                        self.grant(step, lock, mode);
                        granted = true;
                    }
                    Decision::Demote => {
                        let lock = self.find_mut(id).expect("a converting lock");
                        lock.granted = Some(Mode::Nl);
                        lock.status |= StatusFlags::DEMOTED;
                        demoted = true;
                    }
                    Decision::Deadlock => {
                        let lock = self.find_mut(id).expect("a converting lock");
                        let wanted = lock.requested.expect("a converting lock");
                        if lock.flags.contains(F::NODLCKWT) && lock.told < wanted {
                            step.send_callback(lock, wanted, wanted);
                        }
                    }
                    Decision::Wait => {
                        strongest = strongest.max(lock.requested);
                        *cw |= lock.requested == Some(Mode::Cw);
                    }
                }
            }
            if granted {
                continue;
            }
            if !demoted || after_demotion {
                return strongest;
            }
            after_demotion = true;
        }
    }

    /// Grants all grantable locks after a release, then sends callbacks to the holders that block the rest.
    pub(crate) fn settle(&mut self, step: &mut Step<'_>) {
        let mut cw = false;
        let mut strongest = self.grant_converting(step, &mut cw);
        let ids: Vec<Id> = self.waiting.iter().map(|lock| lock.id).collect();
        for id in ids {
            let lock = self.find(id).expect("a waiting lock").1.clone();
            if let Decision::Grant(mode) = self.can_grant(&lock, false) {
                let (_, lock) = self.take(id);
                self.grant(step, lock, mode);
            } else {
                strongest = strongest.max(lock.requested);
                cw |= lock.requested == Some(Mode::Cw);
            }
        }
        let Some(wanted) = strongest else { return };
        for lock in &mut self.granted {
            let Some(held) = lock.granted else { continue };
            let by_cw = held == Mode::Pr && cw;
            if by_cw && lock.told < Mode::Ex {
                let mode = if wanted == Mode::Pr { Mode::Cw } else { wanted };
                step.send_callback(lock, mode, wanted);
            } else if !by_cw && lock.told < wanted && !held.compatible(wanted) {
                step.send_callback(lock, wanted, wanted);
            }
        }
    }

    /// Ends a wait; the lock stays in its old mode, if it had one.
    pub(crate) fn end_wait(
        &mut self,
        step: &mut Step<'_>,
        id: Id,
        status: Status,
        cancel: Option<OpId>,
    ) {
        let (_, mut lock) = self.take(id);
        lock.requested = None;
        lock.given = None;
        lock.status = StatusFlags::empty();
        step.answer(&lock, lock.op, status, None);
        if let Some(op) = cancel {
            step.answer(&lock, op, Status::CancelDone, None);
        }
        if lock.granted.is_some() {
            self.granted.insert(0, lock);
        }
        self.settle(step);
    }

    /// Removes a lock, and answers its waiting operation, if any.
    pub(crate) fn remove(
        &mut self,
        step: &mut Step<'_>,
        id: Id,
        more: F,
        value: Option<ValueBlock>,
    ) -> Lock {
        let (queue, mut lock) = self.take(id);
        lock.flags |= more;
        lock.status = StatusFlags::empty();
        if lock.granted >= Some(Mode::Pw) {
            let carries = lock.flags.contains(F::VALBLK) && lock.values_attached;
            if lock.flags.contains(F::IVVALBLK) {
                self.invalid = true;
            } else if carries && value.is_some() {
                self.value = value;
                self.invalid = false;
            }
        }
        lock.granted = None;
        if queue != Queue::Granted {
            step.answer(&lock, lock.op, Status::Unlocked, None);
        }
        lock
    }
}
