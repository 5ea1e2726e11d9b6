//! Queues the lock work that a server has deferred, and limits how much work one step of its state machine may do. A
//! *slot* is a shard of the resources. A *master* is the lock table of one slot on this server, and has its own run
//! queue.
//!
//! A server may grant locks only while it has a lease from the Raft leader. It renews that lease between steps, so a
//! long step, such as releasing a million locks, would let the lease expire. Each step therefore has a budget. **While
//! the server has no valid lease, or the step's budget is used up, work waits in its master's run queue in FIFO
//! order.**
//!
//! A master splits a large job, such as releasing all locks of a session, into pieces that run over several steps. The
//! master is *busy* until the job is finished. Clients must not see a half-finished job, so new work also waits if the
//! rest of the job could change its result. Masters that have waiting work are scheduled first.
//!
//! Session events, such as the death of a session, concern every master. Each event is stored only once, and each
//! master counts how many events it has handled.

use dlm_core::Tick;
use dlm_core::recovery::SlotMaster;

use super::ServerMachine;
use super::master_state::{Cause, Mastered, STEP_WORK, Work};
use super::message::Output;
use super::per_slot::Key;

/// Freeing this many locks with their table counts as one unit of work.
const FREED_PER_UNIT: u64 = 8;

/// Returns whether the master can do this work now, because no unfinished job could change the result.
fn admits(master: &SlotMaster, work: &Work) -> bool {
    match work {
        Work::Operation(operation) => master.admits(operation),
        _ => !master.is_busy(),
    }
}

impl ServerMachine {
    /// Returns how much the masters have done so far: their inputs, their outputs, and the locks and resources
    /// that they [touched](dlm_core::LockTable::touched). A unit takes up to half a microsecond.
    #[must_use]
    pub const fn work_done(&self) -> u64 {
        self.backlog.done
    }

    /// Returns whether [`ServerMachine::resume`] has something to do.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.backlog.any && self.lease.holds(self.now)
    }

    /// Does one step of the work that earlier steps have left. Call it between other steps as long as
    /// [`ServerMachine::is_behind`]; otherwise that work only advances with each tick.
    pub fn resume(&mut self, now: Tick, out: &mut Vec<Output>) {
        self.begin_step(now, out);
        self.catch_up(out);
        self.settle(out);
    }

    /// Returns whether a master has nothing left to do.
    pub(super) fn is_idle(&self, key: Key) -> bool {
        self.masters
            .all
            .get(&key)
            .is_none_or(|it| self.backlog.is_idle(it))
    }

    /// Does work at once if that is allowed, and otherwise appends it to the master's run queue.
    pub(super) fn submit(&mut self, key: Key, work: Work, out: &mut Vec<Output>) {
        let backlog = &mut self.backlog;
        let is_allowed = self.lease.holds(self.now) && backlog.done < backlog.until;
        // Queue the work unless the lease and the budget allow it (`is_allowed`) and it would overtake nothing.
        if (backlog.any || !is_allowed)
            && let Some(mastered) = self.masters.all.get_mut(&key)
            && !(is_allowed
                && backlog.is_clear(&mastered.run_queue)
                && admits(&mastered.master, &work))
        {
            if let Some(session) = work.session() {
                self.streams.held_back(session, true);
            }
            backlog.any = true;
            return mastered.run_queue.works.push_back((backlog.events(), work));
        }
        self.do_work(key, work, out);
    }

    /// Does work that was taken from a run queue.
    pub(super) fn do_held_work(&mut self, key: Key, work: Work, out: &mut Vec<Output>) {
        self.backlog.done += 1;
        self.count_held_back(&work, false);
        self.do_work(key, work, out);
    }

    /// Does queued work until the step's budget is used up.
    pub(super) fn catch_up(&mut self, out: &mut Vec<Output>) {
        let until = self.backlog.until;
        if !self.is_behind() || self.backlog.done >= until {
            return;
        }
        while self.backlog.done < until - STEP_WORK / 2
            && let Some(master) = self.backlog.dropped.pop()
        {
            self.backlog.done += 1 + master.table().locks() as u64 / FREED_PER_UNIT;
        }
        // Masters with queued work go first, because a client may be waiting. A quarter of the budget is then shared by
        // all masters, so that the others also finish their jobs and session events.
        self.run_round_robin(true, until - STEP_WORK / 4, out);
        self.run_round_robin(false, until.max(self.backlog.done + STEP_WORK / 4), out);
        let (all, backlog) = (&self.masters.all, &mut self.backlog);
        let events_handled = all.values().map(|it| it.run_queue.events_handled).min();
        let events_handled = events_handled.unwrap_or_else(|| backlog.events());
        backlog.events.drain(..events_handled - backlog.discarded);
        backlog.discarded = events_handled;
        backlog.any = !backlog.dropped.is_empty() || !all.values().all(|it| backlog.is_idle(it));
    }

    /// Runs the masters round robin. If `only_queued` is set, runs only the masters that have queued work.
    fn run_round_robin(&mut self, only_queued: bool, until: u64, out: &mut Vec<Output>) {
        let cursor = usize::from(!only_queued);
        let behind = self.masters.all.iter().filter(|(_, it)| {
            !(self.backlog.is_idle(it) || only_queued && it.run_queue.works.is_empty())
        });
        let mut keys: Vec<Key> = behind.map(|(&key, _)| key).collect();
        let next = keys.partition_point(|&key| Some(key) <= self.backlog.cursors[cursor]);
        keys.rotate_left(next);
        for key in keys {
            while self.backlog.done < until && self.advance(key, only_queued, out) {
                self.backlog.cursors[cursor] = Some(key);
            }
        }
    }

    /// Does a master's next piece of work: a session event that came before the first queued item, or else that item,
    /// or else a piece of an unfinished job. Returns false if there is none, or if `only_queued` is set and nothing is
    /// queued.
    fn advance(&mut self, key: Key, only_queued: bool, out: &mut Vec<Output>) -> bool {
        let Some(Mastered {
            master, run_queue, ..
        }) = self.masters.all.get_mut(&key)
        else {
            return false;
        };
        let (events, admitted) = match run_queue.works.front() {
            Some((events, work)) => (
                *events,
                run_queue.events_handled >= *events && admits(master, work),
            ),
            None if only_queued => return false,
            None => (self.backlog.events(), false),
        };
        if run_queue.events_handled < events && master.admits_events() {
            let event =
                self.backlog.events[run_queue.events_handled - self.backlog.discarded].clone();
            run_queue.events_handled += 1;
            self.step_master(key, event, out);
        } else if admitted && let Some((_, work)) = run_queue.works.pop_front() {
            self.do_held_work(key, work, out);
        } else if master.is_busy() {
            let touched = master.table().touched();
            master.resume(self.now, &mut self.outputs);
            self.backlog.charge(master, touched, &self.outputs);
            self.report_purged(key, out);
            self.apply_outputs(key, Cause::default(), out);
        } else {
            return false;
        }
        true
    }
}
