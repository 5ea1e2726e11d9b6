//! What a file's machine does while the node has no lease, and may have been declared dead.
//!
//! The kernel must lose its pages, but no request can be served, so a recall would never end. Instead the loan stays,
//! and *sweeps* drop the pages around those that requests have locked.
//!
//! | rule | without it |
//! |---|---|
//! | New requests wait in a backlog, in their order. | A read would fill a page that another node has changed. |
//! | The driver answers write-backs at once, and keeps their bytes. | A sweep would wait at the first dirty page. |
//! | The loan stays until the backlog is empty. | Those bytes would land after another node's, or not at all. |
//! | A sweep skips the pages of unanswered requests, and a request's end sweeps them. | It would wait for the pause's end, and leave the pages behind them. |
//! | A request that arrives during an invalidation starts another sweep. | The first may have run into its page. |
//! | The last page of a write has a sweep of its own. | The kernel keeps that page locked only if it is not valid, which the machine cannot tell. |
//!
//! This file and `mod.rs` import each other.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem::take;

use glock_core::{State, Tick};

use super::event::{Kind, Output, Purpose, Request};
use super::pages::{ALL, PageSet, touched};
use super::{Invalidation, KernelCache, locked};

/// The most write-backs that leave the backlog at once. A large mapping leaves one for each page, and a step takes the
/// square of the number of requests.
const WRITE_BACKS_MAX: usize = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Pause {
    is_on: bool,
    backlog: VecDeque<Request>,
    /// The pages of the next sweep.
    unswept: PageSet,
}

impl Pause {
    pub(super) fn holds_back(&self) -> bool {
        self.is_on || self.has_backlog()
    }

    pub(super) fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }
}

impl KernelCache {
    /// Begins or ends a pause. The caller must then step the machine, for example with [`super::Input::Timer`].
    pub fn set_paused(&mut self, is_paused: bool) {
        if is_paused && !self.pause.is_on {
            // The driver may answer a write before it is applied, after which the kernel copies the next one.
            self.may_lose_pages |= self.writers > 0;
            if self.may_have(&ALL) {
                self.pause.unswept.add(ALL);
            }
        }
        self.pause.is_on = is_paused;
    }

    /// Returns whether an invalidation is under way. In a pause, the kernel may then still have pages.
    #[must_use]
    pub const fn is_invalidating(&self) -> bool {
        !self.invalidations.is_empty()
    }

    pub(super) fn unanswered(&self) -> impl Iterator<Item = &Request> {
        let requests = self.requests.iter().map(|(request, _)| request);
        requests.chain(&self.pause.backlog)
    }

    pub(super) fn hold_back(&mut self, request: Request) {
        if self.is_invalidating() && !locked(&request).is_empty() {
            self.pause.unswept.add(ALL);
        } else if matches!(request.kind, Kind::Write { cached: true, .. }) {
            self.pause.unswept.add(touched(&request.bytes));
        }
        self.pause.backlog.push_back(request);
    }

    /// Notes that a request which began before the pause no longer locks its pages.
    pub(super) fn note_end(&mut self, id: u64) {
        let mut requests = self.requests.iter().filter(|_| self.pause.is_on);
        if let Some((request, _)) = requests.find(|(one, _)| one.id == id) {
            self.pause.unswept.add(locked(request));
        }
    }

    /// Sweeps during a pause, and takes requests from the backlog after it.
    pub(super) fn step_pause(&mut self, now: Tick, out: &mut Vec<Output>) {
        let unswept = take(&mut self.pause.unswept);
        if self.is_lost {
            out.extend(self.pause.backlog.drain(..).map(|one| Output::Fail(one.id)));
        } else if !self.pause.is_on {
            self.end_backlog(now);
        } else if self.loan != State::Un && !unswept.is_empty() {
            self.sweep_around_requests(now, unswept, out);
        }
    }

    fn end_backlog(&mut self, now: Tick) {
        let is_write_back = |(request, _): &&(Request, _)| request.kind == Kind::WriteBack;
        while self.pause.has_backlog()
            && self.requests.iter().filter(is_write_back).count() < WRITE_BACKS_MAX
            && let Some(request) = self.pause.backlog.pop_front()
        {
            self.arrive(now, request);
        }
    }

    fn sweep_around_requests(&mut self, now: Tick, mut pages: PageSet, out: &mut Vec<Output>) {
        let mut doubtful = Vec::new();
        for request in self.unanswered() {
            let place = locked(request);
            if request.kind != Kind::Read && pages.overlaps(&place) && self.may_have(&place) {
                doubtful.push(PageSet(Vec::from([place.clone()])));
            }
            if !place.is_empty() {
                pages.remove(&place);
            }
        }
        doubtful.retain(|page| self.invalidations.iter().all(|one| one.pages != *page));
        for pages in doubtful.into_iter().chain([pages]) {
            if !pages.is_empty() {
                self.sweep(now, pages, out);
            }
        }
    }

    fn sweep(&mut self, now: Tick, pages: PageSet, out: &mut Vec<Output>) {
        let mut purposes = (0..=u64::MAX).rev().map(Purpose::Repair);
        let is_free = |purpose: &_| self.invalidations.iter().all(|one| one.purpose != *purpose);
        let sweep = Invalidation {
            purpose: purposes.find(is_free).expect("few sweeps run at once"),
            pages,
            since: now,
            patches: Vec::new(),
            answer_at: None,
            is_draining: false,
        };
        self.invalidate(sweep, out);
    }
}
