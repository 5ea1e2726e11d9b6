//! Runs the passes of a recall, and decides how long the recall parks each request. `mod.rs` explains the rules.

use alloc::vec::Vec;
use core::mem::take;

use glock_core::{State, Tick};

use super::event::{Kind, Output, Purpose, Request};
use super::pages::{ALL, PAGE, PageSet};
use super::reach::{CACHED_APPEND, fills, keeps, locked};
use super::{Invalidation, KernelCache, NEVER, Stage};

impl KernelCache {
    /// Keeps the loan, or stops keeping it, between two requests of one append. The caller must then call `step`.
    pub(crate) const fn keep_for_append(&mut self, is_appending: bool) {
        self.is_appending = is_appending;
    }

    /// Returns whether a recall has begun, and the hold time is over.
    pub(crate) fn is_due_for_recall(&self, now: Tick) -> bool {
        self.is_recalled && self.held_until <= now
    }

    /// Returns whether a recall has to wait: for a `Request::keep`, a deferred request, an append, or a pause and its
    /// backlog.
    pub(super) fn is_kept(&self) -> bool {
        let is_keeping = |(request, stage): &(_, _)| {
            keeps(request) && *stage == Stage::Serving || *stage == Stage::Deferred
        };
        let is_held = self.is_appending || self.pause.holds_back();
        !self.is_lost && (is_held || self.requests.iter().any(is_keeping))
    }

    fn is_passing(&self) -> bool {
        let mut running = self.invalidations.iter();
        running.any(|one| one.purpose == Purpose::Pass)
    }

    /// Starts the next pass of a recall, or ends the loan. Returns the next deadline.
    pub(super) fn recall(&mut self, now: Tick, out: &mut Vec<Output>) -> Tick {
        if self.is_recalled && self.is_appending && now < self.held_until {
            // At that time, the driver begins to wait for the end of the append.
            return self.held_until;
        }
        if !self.is_recalled || self.is_passing() || self.is_kept() {
            return NEVER;
        }
        let not_before = self.held_until.max(self.next_pass);
        if now < not_before {
            return not_before;
        }
        let pages = self.pages_of_pass();
        if !pages.is_empty() {
            self.invalidate(Invalidation::new(Purpose::Pass, pages, now), out);
            return NEVER;
        }
        if now < self.appending_until {
            return self.appending_until;
        }
        let can_wait = |(request, stage): &(Request, Stage)| {
            matches!(stage, Stage::Waiting { .. }) && request.kind != Kind::WriteBack
        };
        if self.invalidations.is_empty() && self.requests.iter().all(can_wait) {
            (self.loan, self.is_recalled, self.has_passed) = (State::Un, false, false);
            self.read_lately = PageSet::default();
            (self.slowness, self.slowness_max) = (0, 0);
            self.refilled = self.refilled.take().map(|_| PageSet::default());
            out.push(Output::Lend(State::Un));
        }
        NEVER
    }

    fn pages_of_pass(&mut self) -> PageSet {
        let mut pages = take(&mut self.filled);
        if !pages.is_empty() && !self.has_passed {
            // The kernel can fill a page past EOF without sending a request.
            pages.add(ALL);
            self.has_passed = true;
        }
        for (request, stage) in &self.requests {
            if request.kind == Kind::Read && *stage != Stage::Serving {
                pages.remove(&locked(request));
            }
        }
        pages
    }

    /// Decides which waiting requests are served under this loan. Returns the next deadline.
    pub(super) fn admit(&mut self, now: Tick) -> Tick {
        let mut due = NEVER;
        for at in 0..self.requests.len() {
            let (request, Stage::Waiting { since }) = &self.requests[at] else {
                continue;
            };
            let from = self.admission(now, request, *since);
            if now < from {
                due = due.min(from);
                continue;
            }
            if self.is_passing() && !fills(request).is_empty() {
                // `NEVER` makes `invalidated` start the `settle` delay when this pass ends.
                self.next_pass = NEVER;
            }
            self.requests[at].1 = Stage::Admitted;
        }
        due
    }

    /// Returns the time from which a waiting request may be served.
    fn admission(&self, now: Tick, request: &Request, since: Tick) -> Tick {
        if self.loan != State::Ex && self.loan != self.needs(request) {
            return NEVER;
        }
        let continues = request.kind == CACHED_APPEND
            && request.bytes.start.is_multiple_of(PAGE)
            && now < self.appending_until;
        let is_parking = self.is_due_for_recall(now) && !self.is_kept();
        if !is_parking || continues || keeps(request) || request.kind == Kind::WriteBack {
            return now;
        }
        // An invalidation that waits for a write-back is making progress, and is not yet blocked by this request.
        let is_busy = self.is_writing_back();
        let stall = self.timing.stall + self.slowness;
        let stall_max = self.timing.stall_max + self.slowness_max;
        let stalled = self.invalidations.iter().map(|one| {
            let is_in_the_way = request.kind == Kind::Resize
                || !one.is_draining && one.pages.overlaps(&locked(request));
            let latest = since.max(one.since).plus(stall_max);
            match is_in_the_way {
                true if fills(request).is_empty() => since.max(one.since),
                true if !is_busy => latest.min(since.max(one.saved_at).plus(stall)),
                _ => latest,
            }
        });
        stalled.min().unwrap_or(NEVER)
    }

    fn is_writing_back(&self) -> bool {
        let mut requests = self.requests.iter();
        requests.any(|(one, stage)| one.kind == Kind::WriteBack && *stage == Stage::Serving)
    }
}
