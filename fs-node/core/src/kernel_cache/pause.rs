//! Empties a file's page cache during a *pause*: the node's lease has run out, and it may have been declared dead.
//!
//! While the kernel may cache pages, the node keeps the file's cluster lock: the *loan*. A *recall* normally empties
//! the cache and ends the loan, but it would never end in a pause, when the node can serve no FUSE request. Instead the
//! loan stays, and invalidations called *sweeps* drop all pages that no request has locked. A request is *abandoned* if
//! the *driver* (the FUSE daemon) fails it early. A *repair* invalidates pages that may lack a write's bytes, and its
//! *patches* correct their write-backs. This file and `mod.rs`, the rest of the state machine, import each other.
//!
//! | rule | without it |
//! |---|---|
//! | New requests wait in a backlog, in order. | A read would fill a page that another node has changed. |
//! | The driver answers write-backs at once, and keeps their bytes. | A sweep would wait at the first dirty page. |
//! | The loan stays until the backlog is empty. | Those bytes would be written after another node's, or not at all. |
//! | The backlog's write-backs count as cached pages, and get the patches of finished repairs. | They would undo a write. |
//! | A sweep skips the pages of unanswered requests. Those are swept after the answer. | It would block until the pause ends, and leave the later pages cached. |
//! | If a request has locked a page of the running sweep, a new sweep takes over. | The first may be blocked on that page. |
//! | The pages of a write or write-back are swept again, even without a loan. | The kernel makes whole pages valid before it sends a write, and may keep a page that it has written back. |
//! | The last page of a write has a sweep of its own. | The kernel keeps that page locked only if it is not valid, which the machine cannot tell. |
//! | The driver fails a truncation that blocks a sweep. | The kernel sends no write-back during a truncation, so the sweep would wait at the first dirty page. |
//! | An abandoned request locks no page, and is withdrawn unless it is in service. | Its pages would stay, and it could be applied after a later write. |
//! | The wait for the rest of a split append restarts after the backlog. | Another node could append in between. |

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem::take;
use core::ops::Range;

use glock_core::Tick;

use super::event::{Kind, Output, Purpose, Request};
use super::pages::{ALL, PageSet, touched};
use super::{Invalidation, KernelCache, NEVER, Stage, locked};

/// The maximum number of write-backs that leave the backlog at once. A large mapping causes one for each page, and a
/// step's time is quadratic in the number of requests.
pub(super) const WRITE_BACKS_MAX: usize = 16;

/// The lowest id of a sweep. The ids of requests are lower.
const FIRST_SWEEP: u64 = 1 << 63;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Pause {
    is_on: bool,
    backlog: VecDeque<Request>,
    /// The pages of the backlog's write-backs.
    unsaved: PageSet,
    /// The unanswered requests that lock pages, if they are in the backlog or wait for their repair.
    locking: Vec<Request>,
    /// The pages of the next sweep.
    unswept: PageSet,
    /// The sweep that is dropping pages. Older ones may sleep until the pause ends.
    sweep: Option<Purpose>,
    /// Abandoned requests that are in service, or wait for their repair.
    abandoned: Vec<u64>,
    /// Abandoned requests that the next step fails.
    withdrawn: Vec<u64>,
}

impl Pause {
    pub(super) fn holds_back(&self) -> bool {
        self.is_on || self.has_backlog()
    }

    pub(super) fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    pub(super) const fn is_saving(&self) -> bool {
        !self.unsaved.is_empty()
    }

    pub(super) fn saves(&self, pages: &Range<u64>) -> bool {
        self.unsaved.overlaps(pages)
    }

    pub(super) fn hold_back(&mut self, request: Request) {
        let is_write_back = request.kind == Kind::WriteBack;
        if is_write_back {
            self.unsaved.add(touched(&request.bytes));
        }
        let is_copied = matches!(request.kind, Kind::Write { cached: true, .. });
        if self.is_on && (is_write_back || is_copied) {
            self.unswept.add(touched(&request.bytes));
        }
        self.note_lock(&request);
        self.backlog.push_back(request);
    }

    pub(super) fn note_lock(&mut self, request: &Request) {
        if !locked(request).is_empty() {
            self.locking.push(request.clone());
        }
    }

    pub(super) fn note_dropped(&mut self, purpose: Purpose) {
        self.sweep.take_if(|sweep| *sweep == purpose);
    }
}

impl KernelCache {
    /// Begins or ends a pause. The caller must then step the machine, for example with [`super::Input::Timer`].
    pub fn set_paused(&mut self, is_paused: bool) {
        if is_paused && !self.pause.is_on && !self.is_idle() {
            // An older sweep may be waiting for a thread.
            self.pause.sweep = None;
            self.pause.unswept.add(ALL);
        }
        self.pause.is_on = is_paused;
    }

    /// Returns whether a pause still has pages to drop.
    #[must_use]
    pub const fn is_invalidating(&self) -> bool {
        self.pause.sweep.is_some() || !self.pause.unswept.is_empty()
    }

    /// Notes that the driver is about to answer a read, write or resize with an error, because its program must not
    /// wait any longer. The caller must then step the machine, which fails the request unless it is in service.
    pub fn abandon(&mut self, id: u64) {
        let is_it = |one: &Request| one.id == id && one.kind != Kind::WriteBack;
        let pause = &mut self.pause;
        let is_unserved = |(one, stage): &(Request, Stage)| is_it(one) && *stage != Stage::Serving;
        let withdrawn = match self.requests.iter().position(is_unserved) {
            Some(at) => Some(self.requests.remove(at).0),
            None => (pause.backlog.iter().position(is_it)).and_then(|at| pause.backlog.remove(at)),
        };
        if let Some(request) = withdrawn {
            pause.withdrawn.push(id);
            pause.locking.retain(|one| one.id != id);
            if request.kind != Kind::Read {
                // Its pages may have bytes that will never be written.
                pause.unswept.add(touched(&request.bytes));
            }
            pause.unswept.add(locked(&request));
            return;
        }
        let is_repairing =
            |one: &Invalidation| one.purpose == Purpose::Repair(id) && one.answer_at.is_some();
        if self.requests.iter().any(|(one, _)| is_it(one))
            || self.invalidations.iter().any(is_repairing)
        {
            self.note_answer(id);
            self.pause.abandoned.push(id);
        }
    }

    /// Notes that a request no longer locks its pages. Returns whether it was abandoned before.
    pub(super) fn note_answer(&mut self, id: u64) -> bool {
        let pause = &mut self.pause;
        let mut requests = (self.requests.iter().map(|(one, _)| one)).chain(&pause.locking);
        if let Some(request) = requests.find(|one| pause.is_on && one.id == id) {
            pause.unswept.add(locked(request));
        }
        pause.locking.retain(|one| one.id != id);
        pause.abandoned.extract_if(.., |one| *one == id).count() > 0
    }

    /// Fails the withdrawn requests, or the whole backlog if the session is lost. After a pause, empties the backlog.
    pub(super) fn step_backlog(&mut self, now: Tick, out: &mut Vec<Output>) {
        out.extend(self.pause.withdrawn.drain(..).map(Output::Fail));
        if self.is_lost {
            out.extend(self.pause.backlog.drain(..).map(|one| Output::Fail(one.id)));
            self.pause = Pause::default();
        }
        if self.pause.holds_back() && now < self.appending_until {
            self.appending_until = NEVER;
        }
        let is_write_back = |(request, _): &&(Request, _)| request.kind == Kind::WriteBack;
        while !self.pause.is_on
            && self.requests.iter().filter(is_write_back).count() < WRITE_BACKS_MAX
            && let Some(request) = self.pause.backlog.pop_front()
        {
            self.pause.locking.retain(|one| one.id != request.id);
            self.arrive(now, request);
        }
        if !self.pause.has_backlog() {
            self.pause.unsaved = PageSet::default();
        }
        if !self.pause.holds_back() && self.appending_until == NEVER {
            self.appending_until = now.plus(self.timing.append);
        }
    }

    /// Starts the next sweep, once the running one has ended or may have run into a locked page.
    pub(super) fn step_sweeps(&mut self, now: Tick, out: &mut Vec<Output>) {
        if self.is_lost || !self.is_invalidating() {
            return;
        }
        let mut running = self.invalidations.iter();
        if let Some(sweep) = running.find(|one| Some(one.purpose) == self.pause.sweep) {
            let is_in_the_way = |request| sweep.pages.overlaps(&locked(request));
            if !self.pause.is_on || !self.locking().any(is_in_the_way) {
                return;
            }
            for run in &sweep.pages.0 {
                self.pause.unswept.add(run.clone());
            }
        }
        let unswept = take(&mut self.pause.unswept);
        let (mut pages, mut doubtful) = (unswept.clone(), Vec::new());
        for request in self.locking() {
            let place = locked(request);
            if request.kind != Kind::Read && unswept.overlaps(&place) && self.may_have(&place) {
                doubtful.push(PageSet(Vec::from([place.clone()])));
            }
            pages.remove(&place);
        }
        for page in doubtful {
            self.sweep(now, page, out);
        }
        self.pause.sweep = (!pages.is_empty()).then(|| self.sweep(now, pages, out));
    }

    /// Lists the requests whose pages the kernel may have locked.
    fn locking(&self) -> impl Iterator<Item = &Request> {
        let requests = self.requests.iter().map(|(request, _)| request);
        let all = requests.chain(&self.pause.locking);
        all.filter(|one| !locked(one).is_empty() && !self.pause.abandoned.contains(&one.id))
    }

    fn sweep(&mut self, now: Tick, pages: PageSet, out: &mut Vec<Output>) -> Purpose {
        let mut purposes = (FIRST_SWEEP..).map(Purpose::Repair);
        let is_free = |purpose: &_| self.invalidations.iter().all(|one| one.purpose != *purpose);
        let purpose = purposes.find(is_free).expect("few sweeps run at once");
        self.invalidate(Invalidation::new(purpose, pages, now), out);
        purpose
    }
}

pub(super) const fn is_sweep(invalidation: &Invalidation) -> bool {
    matches!(invalidation.purpose, Purpose::Repair(FIRST_SWEEP..))
}
