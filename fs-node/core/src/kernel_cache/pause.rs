//! Empties the kernel's page cache of one file while the mount is paused.
//!
//! A mount *pauses* when the node's lease has expired. The lock servers may then have given the file to another node,
//! so programs must stop reading the cached pages. An ordinary recall (`mod.rs`) would never finish, because it needs
//! replies to FUSE requests, and a paused node cannot serve requests.
//!
//! Instead, the node keeps the file's glock and queues new requests in a *backlog*. The FUSE daemon then runs *sweeps*,
//! which are invalidations that skip the pages that the queued requests have locked. For example:
//!
//! 1. Pages 0 and 2 are cached, and page 2 is dirty. A program reads page 1. The kernel locks page 1 and sends a read,
//!    which waits in the backlog.
//! 2. A sweep drops page 0, skips page 1, and makes the kernel write page 2 back.
//! 3. The daemon keeps the data of page 2 in memory and replies with success, so the kernel drops the page.
//! 4. When the lease has been renewed, the daemon serves the read and writes page 2 to the volume.
//!
//! | rule | reason |
//! |---|---|
//! | New requests wait in the backlog, and leave it in order after the pause. | A read that was served during the pause could cache a page that another node has changed. |
//! | The daemon acknowledges a write-back at once, and writes its data after the pause. | The kernel drops a dirty page only after its write-back, so a sweep would block at the first dirty page. |
//! | The node keeps the glock until the backlog is empty. | Otherwise the acknowledged data would be written after another node's data, or not at all. |
//! | A sweep skips the pages that pending requests have locked. Another sweep drops those pages after the reply. | A sweep would block at a locked page until the pause ends, and leave all later pages cached. |
//! | If a new request has locked a page that the running sweep covers, a new sweep takes over. | The running sweep may be blocked on that page. |
//! | The daemon fails a truncation that blocks a sweep. | The kernel sends no write-back during a truncation, so the sweep would block at the first dirty page. |
//!
//! This file and `mod.rs` import each other, because they form one state machine, `KernelCache`.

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

/// Sweeps have no `Purpose` of their own. They use `Purpose::Repair`, which otherwise names the invalidation after a
/// write by that write's id. Their ids start here, above those of all requests.
const FIRST_SWEEP: u64 = 1 << 63;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Pause {
    pub(super) is_on: bool,
    backlog: VecDeque<Request>,
    /// The pages of the write-backs in the backlog. These write-backs may lack the bytes of a write that was still
    /// being applied, and would undo that write. So `mod.rs` treats their pages as cached, and corrects their bytes
    /// before they reach the disk.
    unsaved: PageSet,
    /// Requests that still keep pages locked but are not in `KernelCache::requests`. These are the requests in the
    /// backlog, and applied writes whose reply waits for an invalidation.
    locking: Vec<Request>,
    /// The pages of the next sweep.
    unswept: PageSet,
    /// The sweep that is currently dropping pages. The earlier sweeps that it has replaced may stay blocked until the
    /// pause ends.
    sweep: Option<Purpose>,
    /// The ids of requests that the daemon has failed early, but had already begun to execute.
    abandoned: Vec<u64>,
    /// The ids of requests that the daemon has failed before it began them. The next step emits their `Output::Fail`.
    withdrawn: Vec<u64>,
}

impl Pause {
    pub(super) fn holds_back(&self) -> bool {
        self.is_on || self.has_backlog()
    }

    pub(super) fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// Returns whether the backlog has write-backs.
    pub(super) const fn is_saving(&self) -> bool {
        !self.unsaved.is_empty()
    }

    /// Returns whether a write-back in the backlog may cover any of `pages`.
    pub(super) fn saves(&self, pages: &Range<u64>) -> bool {
        self.unsaved.overlaps(pages)
    }

    pub(super) fn hold_back(&mut self, request: Request) {
        let is_write_back = request.kind == Kind::WriteBack;
        if is_write_back {
            self.unsaved.add(touched(&request.bytes));
        }
        // The kernel copies a cached write into its pages before it sends the request, even without the cluster lock.
        // It may also keep a page that it has written back. In both cases the pages need another sweep.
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

    /// Notes that an invalidation has dropped its pages. If it is the running sweep, the next sweep may start.
    pub(super) fn note_dropped(&mut self, purpose: Purpose) {
        self.sweep.take_if(|sweep| *sweep == purpose);
    }
}

impl KernelCache {
    /// Begins or ends a pause. The caller must then call `step`, for example with [`super::Input::Timer`].
    pub fn set_paused(&mut self, is_paused: bool) {
        if is_paused && !self.pause.is_on && !self.is_idle() {
            // Do not wait for a sweep left from an earlier pause: it may be queued in a thread pool that is blocked.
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

    /// Notes that the daemon is about to fail a read, write or resize, because its program must not wait any longer.
    /// The error unlocks the request's pages, so a sweep can drop them. A request that has not begun is removed,
    /// because it could otherwise be applied after a later write. The caller must then call `step`.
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
                // The request's pages may contain bytes that will never be written.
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

    /// Notes that a request no longer locks its pages. Returns whether the daemon had already failed it with `abandon`.
    pub(super) fn note_answer(&mut self, id: u64) -> bool {
        let pause = &mut self.pause;
        let mut requests = (self.requests.iter().map(|(one, _)| one)).chain(&pause.locking);
        if let Some(request) = requests.find(|one| pause.is_on && one.id == id) {
            pause.unswept.add(locked(request));
        }
        pause.locking.retain(|one| one.id != id);
        pause.abandoned.extract_if(.., |one| *one == id).count() > 0
    }

    /// Fails the withdrawn requests, or the whole backlog if the session is lost. After a pause, admits the backlog.
    pub(super) fn step_backlog(&mut self, now: Tick, out: &mut Vec<Output>) {
        out.extend(self.pause.withdrawn.drain(..).map(Output::Fail));
        if self.is_lost {
            out.extend(self.pause.backlog.drain(..).map(|one| Output::Fail(one.id)));
            self.pause = Pause::default();
        }
        // The kernel may split an append in two, and the node keeps the glock for a while so that no other node appends
        // in between. The second part may be in the backlog, so the waiting time restarts once the backlog is empty.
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
        // A write keeps its last page locked only if that page was not up to date, and the request does not show which.
        // Such a `doubtful` page gets a sweep of its own, which can block without holding up the other pages.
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

    /// Starts a sweep of `pages` under the lowest unused id.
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
