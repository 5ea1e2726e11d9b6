//! Grants queued locks after a lock has been released.
//!
//! The order is that of Linux's fs/dlm (`grant_pending_convert`, `grant_pending_wait`). Conversions are granted first,
//! and new requests only when no lock is converting. Each queue is served in FIFO order. If the lock at the head of a
//! queue cannot be granted, it blocks all locks behind it, except those with `NOORDER`.
//!
//! Queues can be long, so a release should not scan them. Normally it checks only the head of each queue, and the first
//! new `NOORDER` request for each choice of modes, so its cost does not depend on the queue length. It does not need to
//! look for conversion deadlocks either: each conversion was checked when it arrived, later conversions were checked
//! against it, and no conversion was inserted ahead of it.
//!
//! That reasoning fails if a queued conversion has jumped the queue (`HEADQUE`), may wait in a deadlock (`NODLCKWT`) or
//! may be granted out of order (`NOORDER`). In those cases a release scans the whole conversion queue, and checks each
//! conversion for deadlock again.

use alloc::collections::BTreeMap;

use super::grant::{Offer, alternative};
use super::lock::{Lock, LockKey};
use super::queue::{ModeCounts, Queued};
use super::{OUT_OF_TURN_WAITING, Resource, Step};
use crate::deadlock::Queue;
use crate::flags::{RequestFlags, StatusFlags};
use crate::mode::Mode;
use crate::status::Status;

/// The modes requested by the locks that were considered but not granted.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Blocked {
    pub(super) strongest: Option<Mode>,
    /// Whether any of them requests CW.
    pub(super) cw: bool,
}

impl Blocked {
    fn add(&mut self, wanted: Mode) {
        self.strongest = self.strongest.max(Some(wanted));
        self.cw |= wanted == Mode::Cw;
    }

    fn add_all(&mut self, queued: &Queued) {
        self.strongest = self.strongest.max(queued.wanted.strongest());
        self.cw |= queued.wanted.has(Mode::Cw);
    }
}

/// The decision on a queued conversion.
enum QueuedOutcome {
    Grant(Offer),
    /// It is deadlocked, and gives up its mode.
    Demote,
    /// It is deadlocked.
    Deadlock,
    Wait,
}

impl Resource {
    /// Grants all locks that have become grantable, then sends blocking callbacks for the rest. Call it after a
    /// release. A closed resource, on which a dead session may have unknown locks, only sends the callbacks.
    pub(crate) fn settle(&mut self, step: &mut Step<'_>) {
        if self.queue_length() == 0 {
            return;
        }
        if self.closed() {
            let mut blocked = Blocked::default();
            blocked.add_all(self.converting());
            blocked.add_all(self.waiting());
            return self.notify_for_queue(step, blocked);
        }
        let mut blocked = self.grant_converting(step);
        self.grant_waiting(step, &mut blocked);
        self.notify_for_queue(step, blocked);
    }

    /// Settles a resource after a recovery has restored all its locks. Their order is uncertain, because the last
    /// grants may not have reached the clients. So conversions are granted regardless of order (fs/dlm's
    /// `RSB_RECOVER_GRANT`), and any that is then deadlocked fails with `Deadlock`.
    pub(crate) fn settle_restored(&mut self, step: &mut Step<'_>) {
        while !self.closed()
            && let Some((key, offer)) = self.grantable_converting(step)
        {
            self.grant_queued(step, key, offer);
        }
        while let Some(key) = self.deadlocked_converting(step) {
            self.end_wait(step, key, Status::Deadlock);
        }
        self.settle(step);
    }

    /// Finds the first conversion that can be granted in its requested mode.
    fn grantable_converting(&self, step: &Step<'_>) -> Option<(LockKey, Offer)> {
        let mut keys = self.converting().list.iter(step.locks);
        keys.find_map(|key| {
            let lock = &step.locks[key];
            Some((key, self.offer(lock.requested?, lock.granted)?))
        })
    }

    /// Finds the first conversion that blocks an earlier conversion. Returns `None` if any conversion has flags that
    /// break FIFO order.
    fn deadlocked_converting(&self, step: &Step<'_>) -> Option<LockKey> {
        if self.converting().out_of_turn > 0 {
            return None;
        }
        let mut before = ModeCounts::default();
        let mut keys = self.converting().list.iter(step.locks);
        keys.find(|&key| {
            let (Some(held), Some(wanted)) = modes(&step.locks[key]) else {
                return false;
            };
            let is_deadlocked = !before.admit(held);
            before.add(wanted);
            is_deadlocked
        })
    }

    /// Grants conversions.
    pub(super) fn grant_converting(&mut self, step: &mut Step<'_>) -> Blocked {
        if self.closed() {
            return Blocked::default();
        }
        if self.converting().out_of_turn > 0 {
            return self.grant_converting_out_of_turn(step);
        }
        while let Some(key) = self.converting().list.head() {
            let Some(offer) = self.offer_queued(&step.locks[key], true) else {
                break;
            };
            self.grant_queued(step, key, offer);
        }
        let mut blocked = Blocked::default();
        blocked.add_all(self.converting());
        blocked
    }

    /// Grants new requests.
    fn grant_waiting(&mut self, step: &mut Step<'_>, blocked: &mut Blocked) {
        while let Some((key, offer)) = self.next_waiting(step) {
            self.grant_queued(step, key, offer);
        }
        blocked.add_all(self.waiting());
    }

    /// Finds the first grantable new request. fs/dlm grants during a single scan of the queue. Searching from the front
    /// each time gives the same result, because a grant never unblocks an earlier request. Among `NOORDER` requests for
    /// the same modes, only the first needs checking.
    fn next_waiting(&self, step: &Step<'_>) -> Option<(LockKey, Offer)> {
        let queues = self.queues.as_deref()?;
        let head = queues.waiting.list.head()?;
        let is_next = queues.converting.list.is_empty();
        if let Some(offer) = self.offer_queued(&step.locks[head], is_next) {
            return Some((head, offer));
        }
        let firsts = queues
            .noorder
            .values()
            .filter_map(BTreeMap::first_key_value);
        let offers = firsts.filter_map(|(&at, &key)| {
            let offer = self.offer_queued(&step.locks[key], false)?;
            Some((at, key, offer))
        });
        let (_, key, offer) = offers.min_by_key(|&(at, ..)| at)?;
        Some((key, offer))
    }

    /// Updates the index of `NOORDER` requests when a lock enters the waiting queue or is about to leave it.
    pub(super) fn index_noorder(&mut self, step: &Step<'_>, key: LockKey, enters: bool) {
        let lock = &step.locks[key];
        let flags = lock.flags;
        if lock.queue != Queue::Waiting || !flags.intersects(OUT_OF_TURN_WAITING) {
            return;
        }
        let Some(wanted) = lock.requested else { return };
        // Serials grow, and a later HEADQUE lock goes ahead of all others, so its serial is negated.
        let serial = lock.serial.cast_signed();
        let at = if flags.contains(RequestFlags::HEADQUE) {
            -serial
        } else {
            serial
        };
        let wanted_modes = (wanted, alternative(flags, wanted));
        let queues = self.queues.get_or_insert_default();
        let noorder = queues.noorder.entry(wanted_modes).or_default();
        if enters {
            noorder.insert(at, key);
        } else {
            noorder.remove(&at);
        }
        if noorder.is_empty() {
            queues.noorder.remove(&wanted_modes);
        }
    }

    /// Returns the mode in which a queued lock can be granted, if any.
    pub(crate) fn offer_queued(&self, lock: &Lock, is_next: bool) -> Option<Offer> {
        let (wanted, own, flags) = (lock.requested?, lock.granted, lock.flags);
        if !is_next && !flags.contains(RequestFlags::NOORDER) {
            return None;
        }
        self.offer(wanted, own)
            .or_else(|| self.alternative_offer(wanted, own, flags))
    }

    fn grant_queued(&mut self, step: &mut Step<'_>, key: LockKey, offer: Offer) {
        let value = step.take_value(key);
        self.dequeue(step, key);
        self.grant(step, key, offer, value, None);
    }

    /// Scans the conversions repeatedly until none can be granted. As in fs/dlm, the `cw` flag carries over from
    /// earlier scans.
    fn grant_converting_out_of_turn(&mut self, step: &mut Step<'_>) -> Blocked {
        let mut cw = false;
        let mut again_after_demotion = true;
        loop {
            let mut scan = Scan::new(self, step);
            scan.blocked.cw = cw;
            scan.run(self, step);
            cw = scan.blocked.cw;
            let again = scan.granted || (scan.demoted && again_after_demotion);
            if !again {
                return scan.blocked;
            }
            again_after_demotion &= scan.granted;
        }
    }
}

/// One scan over the conversions.
struct Scan {
    /// The modes requested by the conversions ahead of the current one.
    ahead: ModeCounts,
    /// The modes requested by the conversions behind it, indexed by held mode.
    behind: [ModeCounts; Mode::ALL.len()],
    blocked: Blocked,
    granted: bool,
    demoted: bool,
}

impl Scan {
    fn new(resource: &Resource, step: &Step<'_>) -> Self {
        let mut behind = [ModeCounts::default(); Mode::ALL.len()];
        for key in resource.converting().list.iter(step.locks) {
            if let (Some(held), Some(wanted)) = modes(&step.locks[key]) {
                behind[held as usize].add(wanted);
            }
        }
        Self {
            ahead: ModeCounts::default(),
            behind,
            blocked: Blocked::default(),
            granted: false,
            demoted: false,
        }
    }

    fn run(&mut self, resource: &mut Resource, step: &mut Step<'_>) {
        let mut next = resource.converting().list.head();
        while let Some(key) = next {
            let lock = &step.locks[key];
            next = lock.next;
            let (Some(held), Some(wanted)) = modes(lock) else {
                continue;
            };
            self.behind[held as usize].remove(wanted);
            match self.can_grant(resource, key, lock) {
                QueuedOutcome::Grant(offer) => {
                    resource.grant_queued(step, key, offer);
                    self.granted = true;
                    continue;
                }
                QueuedOutcome::Demote => {
                    let again = lock.status.contains(StatusFlags::DEMOTED);
                    resource.demote(step, key);
                    self.demoted |= !again;
                }
                QueuedOutcome::Deadlock => resource.notify_converting(step, key),
                QueuedOutcome::Wait => self.blocked.add(wanted),
            }
            self.ahead.add(wanted);
        }
    }

    /// Decides whether a queued conversion can be granted now, and if not, whether it keeps waiting or is deadlocked.
    fn can_grant(&self, resource: &Resource, key: LockKey, lock: &Lock) -> QueuedOutcome {
        let (Some(held), Some(wanted)) = modes(lock) else {
            return QueuedOutcome::Wait;
        };
        let is_next = resource.converting().list.starts_with(key)
            || lock.flags.contains(RequestFlags::NOORDER);
        let offer = is_next.then(|| resource.offer(wanted, Some(held)));
        if let Some(offer) = offer.flatten() {
            return QueuedOutcome::Grant(offer);
        }
        // A NOQUEUE lock skips the deadlock check. It can be queued if it was adopted with that flag while waiting.
        let may_queue = !lock.flags.contains(RequestFlags::NOQUEUE);
        if may_queue && self.is_deadlocked(held, wanted) {
            let demotes = lock.flags.contains(RequestFlags::CONVDEADLK);
            return if demotes {
                QueuedOutcome::Demote
            } else {
                QueuedOutcome::Deadlock
            };
        }
        resource
            .offer_queued(lock, is_next)
            .map_or(QueuedOutcome::Wait, QueuedOutcome::Grant)
    }

    /// Returns whether a conversion blocks an earlier conversion, or whether it and a later conversion block each
    /// other.
    fn is_deadlocked(&self, held: Mode, wanted: Mode) -> bool {
        let each_other =
            |behind: Mode| !behind.compatible(wanted) && !self.behind[behind as usize].admit(held);
        !self.ahead.admit(held) || Mode::ALL.into_iter().any(each_other)
    }
}

const fn modes(lock: &Lock) -> (Option<Mode>, Option<Mode>) {
    (lock.granted, lock.requested)
}

#[cfg(test)]
mod tests {
    use crate::tests::{request, step, table_of, unlock};
    use crate::{LockId, Mode, Output, RequestFlags as F, Status};
    use std::vec::Vec;

    #[test]
    fn noorder_requests_are_granted_in_queue_order() {
        let mut table = table_of(1);
        let held = [(Mode::Pr, F::empty()), (Mode::Cr, F::empty())];
        // The queue order is 5, 4, 2, 3. Lock 5 waits for the CR lock.
        let queued = [
            (Mode::Pw, F::NOORDER),
            (Mode::Pw, F::NOORDER),
            (Mode::Pw, F::NOORDER | F::HEADQUE),
            (Mode::Ex, F::HEADQUE),
        ];
        for ((mode, flags), lock) in held.into_iter().chain(queued).zip(0..) {
            step(&mut table, 0, request(1, lock, "r", mode, flags));
        }
        for (gone, granted) in [(0, 4), (4, 2), (2, 3)] {
            let grants: Vec<LockId> = step(&mut table, 1, unlock(gone, F::empty()))
                .iter()
                .filter_map(|output| match output {
                    Output::Done { lock, status, .. } if *status == Status::Granted => Some(*lock),
                    _ => None,
                })
                .collect();
            assert_eq!(grants, [LockId(granted)], "after unlocking {gone}");
        }
    }
}
