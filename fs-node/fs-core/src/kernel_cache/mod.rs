//! Keeps the kernel's page cache of one file coherent with other nodes, under a FUSE mount.
//!
//! The kernel does not tell the FUSE daemon when a program reads a cached page, or stores into a page through a memory
//! mapping. If another node could change the file meanwhile, programs would read stale data, and dirty pages would
//! overwrite that node's changes. So the node keeps the file's glock (its cached cluster lock) for as long as the
//! kernel may cache pages. This is called a *loan*, and it works like a delegation in NFS. A loan has the state of its
//! glock: SH (shared), EX (exclusive), or UN (unlocked) if there is no loan.
//!
//! [`KernelCache`] is a pure state machine. Its *driver*, the daemon, passes it the kernel's requests and executes its
//! outputs. It applies three basic rules:
//!
//! | rule | reason |
//! |---|---|
//! | While the file is open for writing, the loan is either EX or absent. | A program can store into any cached page without a request, which SH does not allow. |
//! | An open for writing waits until the node has the glock in EX. | Otherwise a later request would wait for EX with a page locked, while the recall of the SH loan waits for that page. |
//! | Overlapping requests are served in order. | Otherwise an older write-back could undo a newer write. |
//!
//! # Recalling a loan
//!
//! When another node wants the file, this node *recalls* the loan: it makes the kernel write back and drop the file's
//! pages, and then gives up the glock. That is difficult because programs keep running. If the daemon serves their
//! reads, they refill the cache behind the invalidation. If the daemon delays their reads, the invalidation can
//! deadlock, because the kernel keeps a page locked until its read has a reply.
//!
//! A recall therefore invalidates the cache in repeated *passes*, and *parks* (delays) new requests only for a limited
//! time. In this example, one program has stored into page 0, and another program faults on page 1. [`Timing`] defines
//! the delays `stall` and `settle`.
//!
//! ```text
//! glock           state machine                         kernel
//! Recalled   ──►  waits for the end of the hold time
//!                 Invalidate(Pass, all pages)      ──►  unmaps and locks page 0
//!                 serves the write-back at once    ◄──  write-back of page 0
//!                 parks the read                   ◄──  read of page 1; the pass blocks on that locked page
//!                 serves the read after `stall`    ──►  drops both pages
//!                 waits for `settle`               ◄──  Invalidated
//!                 parks the read                   ◄──  read of page 1 again
//!                 Invalidate(Pass, page 0)         ──►  finds nothing to drop
//! Lend(UN)   ◄──  no page was filled in this pass  ◄──  Invalidated
//! Granted    ──►  serves the parked read
//! ```
//!
//! | rule | reason |
//! |---|---|
//! | A recall repeats its pass until no page was filled or written back during a pass. | A page that is filled after the pass has visited it stays cached. |
//! | A recall parks new requests, and its passes skip the pages of parked reads. | Otherwise a busy reader could refill pages during every pass. |
//! | A parked request that may be blocking an invalidation is served once write-backs have stopped for a while. | The invalidation waits for the request's locked page, so the two would deadlock. If the request were served sooner, a program could dirty pages as fast as a pass writes them back. |
//! | While the driver holds the loan with a [`Request::keep`], no recall begins and no request is parked. | The driver holds the loan while it lowers the kernel's cached file size. The kernel then zeroes the rest of the last page, but first waits for any read of that page. If the read were parked, another node could append to the page before the zeroing, and the kernel would zero the appended bytes. |
//!
//! # Repairing pages after a write
//!
//! A cached page can also miss one of this node's own writes:
//!
//! 1. A program calls `write`. The kernel copies the data into a cached page, but has not yet sent the request.
//! 2. An invalidation drops the page.
//! 3. Another program reads the page, so the kernel fills it with the old data from the volume.
//! 4. The daemon receives the write, and applies it to the volume. The cached page is now stale, and a write-back of
//!    the page would undo the write.
//!
//! A write to which this may have happened is *suspect*. It is followed by a *repair*, which invalidates the write's
//! pages. If the kernel writes such a page back before the repair has finished, a [`Patch`] replaces the stale bytes in
//! that write-back.
//!
//! | rule | reason |
//! |---|---|
//! | A buffered write is suspect if the kernel has read its pages since an invalidation. | The race above may have occurred. |
//! | A direct write is suspect if the kernel has read its pages, unless another direct write has ended beyond those pages since that read. | The kernel drops the pages only once before a direct write, but may send the write in several parts. A page that is read in between has the old data, and a store into the page would cause the old data to be written back. |
//! | An append that makes the kernel's size too large gets its reply while a deferred read blocks its repair. | That read waits until the size has been lowered, which is possible only after the reply. |
//! | A write-back also gets a repair if it ends before both the end of its page and EOF. | Since Linux 6.17, a write-back zeroes the page past the kernel's cached size, even if another node has appended data there. |
//!
//! # Direct I/O without a loan
//!
//! A *bypass* is a direct I/O that runs while none of its pages is cached, and therefore needs no loan.
//!
//! | rule | reason |
//! |---|---|
//! | A bypass begins once none of its pages is cached, and recalls the loan if necessary. Overlapping requests wait until the bypass has finished. | A cached page would keep the old data, and its write-back would undo a direct write. |
//! | After a bypass, a write is suspect if its pages were read since the previous write. | When an asynchronous I/O completes, the kernel may drop pages into which it has already copied another write. |
//!
//! # Pauses
//!
//! A mount *pauses* when the node's lease has expired. The lock servers may then have given the file to another node,
//! so programs must stop reading the cached pages. An ordinary recall would never finish, because it needs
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
//! # Related code
//!
//! `recall.rs` runs the passes and parks requests. `tests/model/src/mount/` model-checks the rules.

mod event;
mod pages;
mod patch;
mod reach;
mod recall;
pub(crate) mod rest;
#[cfg(test)]
mod tests;

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem::take;
use core::ops::Range;

use glock_core::State;
pub use glock_core::Tick;

pub use self::event::{Input, Kind, Output, Purpose, Request};
use self::pages::{ALL, PAGE, PageSet, overlap, touched};
pub use self::patch::Patch;
use self::reach::{conflict, fills, locked, may_continue, reach};

/// Delays in microseconds. They determine how soon a recall ends. No choice of delays can cause a deadlock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Timing {
    /// The *hold time*: the minimum duration of a loan, so that programs have time to use their pages.
    pub hold: u64,
    /// How long a request stays parked if an invalidation may be waiting for it.
    pub stall: u64,
    /// How long any other request stays parked, in case it blocks the kernel in a way that we do not know of.
    pub stall_max: u64,
    /// The delay before the next pass after a parked request was served. It lets the program's next read arrive, and be
    /// parked, before the pass begins.
    pub settle: u64,
    /// How long the reply to a write waits for the write's repair, if the writer may have one of the pages locked.
    pub repair: u64,
    /// How long a recall waits for the rest of an append that the kernel may have split at a page boundary.
    pub append: u64,
}

impl Timing {
    pub const DEFAULT: Self = Self {
        hold: 10_000,
        stall: 500,
        stall_max: 200_000,
        settle: 200,
        repair: 20_000,
        append: 50_000,
    };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    /// Waits for a loan, or is parked by a recall.
    Waiting {
        since: Tick,
    },
    /// Will be served under this loan, after the requests that it overlaps.
    Admitted,
    Serving,
    /// Waits until [`crate::kernel_size`] has corrected the kernel's cached size. The loan is kept meanwhile.
    Deferred,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Invalidation {
    purpose: Purpose,
    pages: PageSet,
    since: Tick,
    /// When the last write-back ended. This invalidation may have caused that write-back.
    saved_at: Tick,
    patches: Vec<Patch>,
    /// For a repair, the deadline for the reply to its write. `None` once the reply has been sent.
    answer_at: Option<Tick>,
    /// Whether the deferred reads wait for that reply ([`KernelCache::answer_before_reads`]).
    precedes_reads: bool,
    is_draining: bool,
}

impl Invalidation {
    const fn new(purpose: Purpose, pages: PageSet, since: Tick) -> Self {
        Self {
            purpose,
            pages,
            since,
            saved_at: since,
            patches: Vec::new(),
            answer_at: None,
            precedes_reads: false,
            is_draining: false,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Bypass {
    id: u64,
    pages: Range<u64>,
    is_serving: bool,
}

const NEVER: Tick = Tick(u64::MAX);
const BACK_OFF_MAX: u64 = 2_000_000;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KernelCache {
    timing: Timing,
    loan: State,
    acquiring: Option<State>,
    is_recalled: bool,
    held_until: Tick,
    /// By how many µs [`Self::suspend_hold`] has shortened the hold time.
    hold_cut: u32,
    /// Until this time, the rest of a split append may follow.
    appending_until: Tick,
    /// Whether the driver keeps the loan for the rest of an append ([`Self::keep_for_append`]).
    is_appending: bool,
    next_pass: Tick,
    /// Whether this recall has started its first pass, which covers the whole file.
    has_passed: bool,
    /// [`Self::back_off`] adds `slowness` to `stall` and `settle`, and `slowness_max` to `stall_max`.
    slowness: u64,
    slowness_max: u64,
    writers: u32,
    /// The requests that have no reply yet, in order of arrival.
    requests: Vec<(Request, Stage)>,
    bypasses: Vec<Bypass>,
    /// Whether a bypass has run since the file last had no writer.
    had_bypass: bool,
    invalidations: Vec<Invalidation>,
    /// The patches of finished repairs. They still apply to write-backs that arrived before the repair finished, and
    /// that have not been served yet.
    late_patches: Vec<Patch>,
    /// The pages that the kernel may have cached, except those that a running invalidation covers.
    filled: PageSet,
    /// The pages that were read since an invalidation, or `None` if no invalidation has run since the last reply to a
    /// write. The kernel sends one write of a file at a time, so only the next write can have had its pages dropped and
    /// refilled.
    refilled: Option<PageSet>,
    /// The pages that may have been read since the kernel dropped them for the next direct write.
    read_lately: PageSet,
    pause: Pause,
    timer: Tick,
    is_lost: bool,
}

impl Default for KernelCache {
    fn default() -> Self {
        Self::new(Timing::DEFAULT)
    }
}

impl KernelCache {
    #[must_use]
    pub fn new(timing: Timing) -> Self {
        Self {
            timing,
            loan: State::Un,
            acquiring: None,
            is_recalled: false,
            held_until: Tick(0),
            hold_cut: 0,
            appending_until: Tick(0),
            is_appending: false,
            next_pass: Tick(0),
            has_passed: false,
            slowness: 0,
            slowness_max: 0,
            writers: 0,
            requests: Vec::new(),
            bypasses: Vec::new(),
            had_bypass: false,
            invalidations: Vec::new(),
            late_patches: Vec::new(),
            filled: PageSet::default(),
            refilled: None,
            read_lately: PageSet::default(),
            pause: Pause::default(),
            timer: NEVER,
            is_lost: false,
        }
    }

    #[must_use]
    pub const fn loan(&self) -> State {
        self.loan
    }

    /// Returns whether the state machine has no loan and expects no input. An idle state machine still counts the open
    /// handles.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.loan == State::Un
            && self.acquiring.is_none()
            && !self.has_requests()
            && !self.pause.has_backlog()
            && self.bypasses.is_empty()
            && self.invalidations.is_empty()
    }

    #[must_use]
    pub(crate) const fn has_writers(&self) -> bool {
        self.writers > 0
    }

    /// Returns whether a write-back has arrived and has no reply yet.
    #[must_use]
    pub fn is_saving(&self) -> bool {
        let mut requests = self.requests.iter();
        self.pause.is_saving() || requests.any(|(request, _)| request.kind == Kind::WriteBack)
    }

    /// Returns whether any request still needs a reply. Writes that wait for a repair, and requests that a pause has
    /// queued, do not count.
    #[must_use]
    pub(crate) const fn has_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    /// Returns whether the repair of this write may be waiting for a request that can end before the write's reply.
    pub(crate) fn may_delay_repair(&self, id: u64) -> bool {
        let mut running = self.invalidations.iter();
        let repair = running.find(|one| one.purpose == Purpose::Repair(id) && one.precedes_reads);
        let blocks = |(read, _): &(Request, Stage)| {
            repair.is_some_and(|one| one.pages.overlaps(&locked(read)))
        };
        let is_blocked =
            self.requests.iter().all(is_deferred_read) && self.requests.iter().any(blocks);
        self.has_requests() && !is_blocked
    }

    /// Notes that no deferred read can be served before this write has its reply. Such a read may block the write's
    /// repair, so the reply is due as soon as there is one. The caller must then call `step`.
    pub(crate) fn answer_before_reads(&mut self, id: u64) {
        for one in &mut self.invalidations {
            one.precedes_reads |= one.purpose == Purpose::Repair(id);
        }
    }

    /// Adds a bypass through a writable handle. Any number of bypasses may run at once, also on several nodes. The
    /// caller must then call `step` with [`Input::Timer`]. The bypass gets one [`Output::Serve`], for which the driver
    /// may have to wait for the glock, and ends with [`Input::Served`].
    pub fn bypass(&mut self, id: u64, bytes: &Range<u64>) {
        self.had_bypass = true;
        self.refilled.get_or_insert_default();
        self.bypasses.push(Bypass {
            id,
            pages: touched(bytes),
            is_serving: false,
        });
    }

    /// Starts an invalidation of the pages of `bytes` that keeps the loan, unless none of them is cached. It counts as a
    /// repair with this `id`, but has no write to answer.
    pub(crate) fn discard(&mut self, now: Tick, id: u64, bytes: &Range<u64>) -> Option<Output> {
        let (run, mut pages, mut out) = (touched(bytes), PageSet::default(), Vec::new());
        if self.loan != State::Un && self.may_have(&run) {
            self.filled.remove(&run);
            pages.add(run);
            self.invalidate(Invalidation::new(Purpose::Repair(id), pages, now), &mut out);
        }
        out.pop()
    }

    /// Suspends a request until [`Self::resume`], after which it gets another [`Output::Serve`]. Meanwhile the loan is
    /// kept, and only later changes to the file wait for the request. The caller must then call `step`.
    pub fn defer(&mut self, id: u64) {
        self.restage(id, Stage::Serving, Stage::Deferred);
    }

    /// Ends a [`Self::defer`], unless the request has failed meanwhile. The caller must then call `step`.
    pub fn resume(&mut self, id: u64) {
        self.restage(id, Stage::Deferred, Stage::Admitted);
    }

    /// Makes a request that has changed nothing yet wait again, as if it had just arrived, so that a recall can end
    /// before its next [`Output::Serve`]. The caller must then call `step`.
    pub(crate) fn requeue(&mut self, now: Tick, id: u64) {
        self.restage(id, Stage::Serving, Stage::Waiting { since: now });
    }

    fn restage(&mut self, id: u64, from: Stage, to: Stage) {
        let mut requests = self.requests.iter_mut();
        if let Some((_, stage)) = requests.find(|(one, stage)| one.id == id && *stage == from) {
            *stage = to;
        }
    }

    /// Makes an idle state machine usable again after [`Input::Lost`], when the node rejoins. The count of open handles
    /// is preserved.
    pub(crate) const fn revive(&mut self) {
        self.is_lost = false;
    }

    /// Shortens the hold time of a loan in SH to a fifth, counted from now. Call this before the next step if a reader
    /// has caught up with the file's writer: the reader has nothing more to read, and the writer is waiting.
    pub(crate) fn shorten_hold(&mut self, now: Tick) {
        if self.loan == State::Sh {
            self.held_until = self.held_until.min(now.plus(self.timing.hold / 5));
        }
    }

    /// Shortens the hold time to a fifth, counted from now, because the file's last handle has been closed. Call this
    /// before the next step. A program that has finished with the file then hardly delays another node.
    pub(crate) fn suspend_hold(&mut self, now: Tick) {
        let until = self.held_until.min(now.plus(self.timing.hold / 5));
        self.hold_cut = self.held_until.since(until).try_into().unwrap_or(u32::MAX);
        self.held_until = until;
    }

    /// Undoes [`Self::suspend_hold`] because the file is being opened again, unless the recall has begun. So a program
    /// that opens the file for each small change still gets the whole hold time.
    pub(crate) fn resume_hold(&mut self, now: Tick) {
        let cut = take(&mut self.hold_cut);
        if !self.is_due_for_recall(now) {
            self.held_until = self.held_until.plus(cut.into());
        }
    }

    /// Notes that pass number `count` of this recall went on for `took` µs after the last parked request was served,
    /// and parks requests longer by twice that time. On a slow host, a pass takes longer than the delays in [`Timing`].
    /// Without this back-off, parked reads would be served and would refill pages during every pass.
    ///
    /// The time before does not count, because the pass may have been waiting for that request. Each delay would then
    /// double the next one.
    pub fn back_off(&mut self, count: u32, took: u64) {
        self.slowness_max = (self.slowness_max + 2 * took).min(BACK_OFF_MAX);
        // The first passes often wait for a parked read, so longer parking would only slow them down.
        self.slowness = if count < 3 { 0 } else { self.slowness_max };
    }

    /// Notes that an invalidation has dropped its pages and only waits for their write-backs, so a locked page can no
    /// longer block it. During a pause, the caller must then call `step`.
    pub fn drain(&mut self, purpose: Purpose) {
        self.pause.note_dropped(purpose);
        for one in &mut self.invalidations {
            one.is_draining |= one.purpose == purpose;
        }
    }

    /// Handles one input. Each request gets one [`Output::Serve`] or [`Output::Fail`].
    pub fn step(&mut self, now: Tick, input: Input, out: &mut Vec<Output>) {
        match input {
            Input::Arrived(request) if self.pause.holds_back() => self.pause.hold_back(request),
            Input::Arrived(request) => self.arrive(now, request),
            Input::Granted => self.granted(now, out),
            Input::Refused => {
                self.acquiring = None;
                self.fail(|stage| matches!(stage, Stage::Waiting { .. }), out);
            }
            Input::Served(id) => {
                self.note_answer(id);
                self.requests.retain(|(one, _)| one.id != id);
                self.bypasses.retain(|one| one.id != id);
            }
            Input::Written { id, patches } => self.written(now, id, patches, out),
            Input::Closed => {
                self.writers = self.writers.saturating_sub(1);
                self.had_bypass &= self.writers > 0;
            }
            Input::Recalled => self.is_recalled = self.loan != State::Un,
            Input::Invalidated(purpose) => self.invalidated(now, purpose, out),
            Input::Evicted => {
                self.filled = PageSet::default();
                self.recall_now();
            }
            Input::Timer => {}
            Input::Lost => {
                self.is_lost = true;
                self.recall_now();
            }
        }
        self.step_backlog(now, out);
        if self.is_lost {
            self.fail(|stage| stage != Stage::Serving, out);
        }
        self.serve_bypasses(out);
        let due = self.answer_overdue(now, out).min(self.recall(now, out));
        self.step_sweeps(now, out);
        // The recall may just have found that the kernel has no pages cached.
        self.serve_bypasses(out);
        let was_kept = self.is_kept();
        let due = due.min(self.admit(now));
        self.serve(out);
        if self.is_kept() && !was_kept {
            self.admit(now);
            self.serve(out);
        }
        self.adjust_loan(out);
        if self.timer <= now {
            self.timer = NEVER;
        }
        if due < self.timer {
            self.timer = due;
            out.push(Output::ArmTimer(due));
        }
        self.check();
    }

    fn check(&self) {
        let mut begun = self.requests.iter();
        let has_begun = begun.any(|(_, stage)| !matches!(stage, Stage::Waiting { .. }));
        let uses_loan = has_begun || self.is_recalled || !self.invalidations.iter().all(is_sweep);
        assert!(
            self.loan != State::Un || !uses_loan && self.filled.is_empty(),
            "pages, requests in service and invalidations need a loan"
        );
        assert!(
            self.loan != State::Sh || self.writers == 0,
            "a handle that can write needs EX"
        );
        assert!(
            self.loan != State::Un || self.requests.is_empty() || self.acquiring.is_some(),
            "a request without a loan waits for one"
        );
        assert!(
            self.is_recalled
                || self.acquiring.is_some()
                || self.loan == State::Un && !self.invalidations.is_empty()
                || self.pause.has_backlog()
                || self.bypasses.iter().all(|one| one.is_serving),
            "a bypass waits only for a recall, or for the sweeps and backlog of a pause"
        );
        let passes = (self.invalidations.iter()).filter(|one| one.purpose == Purpose::Pass);
        assert!(passes.count() <= 1, "passes run one at a time");
    }

    /// Shifts all stored timestamps, so that a model checker can compare states from different times.
    pub fn rebase(&mut self, shift: impl Fn(Tick) -> Tick) {
        let own = [
            &mut self.held_until,
            &mut self.appending_until,
            &mut self.next_pass,
            &mut self.timer,
        ];
        let mut times = Vec::from(own);
        for (_, stage) in &mut self.requests {
            if let Stage::Waiting { since } = stage {
                times.push(since);
            }
        }
        for one in &mut self.invalidations {
            times.extend([&mut one.since, &mut one.saved_at]);
            times.extend(&mut one.answer_at);
        }
        for at in times.into_iter().filter(|at| **at != NEVER) {
            *at = shift(*at);
        }
    }

    fn arrive(&mut self, now: Tick, request: Request) {
        if request.kind == Kind::WriteBack && self.loan == State::Ex {
            // The page may already contain a parked write, which must not be applied again under a later loan.
            for (earlier, stage) in &mut self.requests {
                let is_write = matches!(earlier.kind, Kind::Write { cached: true, .. });
                if is_write && matches!(stage, Stage::Waiting { .. }) && conflict(earlier, &request)
                {
                    *stage = Stage::Admitted;
                }
            }
        }
        self.requests.push((request, Stage::Waiting { since: now }));
    }

    fn granted(&mut self, now: Tick, out: &mut Vec<Output>) {
        let Some(state) = self.acquiring.take().filter(|_| !self.is_lost) else {
            return;
        };
        out.push(Output::Lend(state));
        self.loan = state;
        if !self.is_recalled {
            (self.held_until, self.hold_cut) = (now.plus(self.timing.hold), 0);
        }
    }

    fn recall_now(&mut self) {
        self.is_recalled = self.loan != State::Un;
        (self.held_until, self.hold_cut, self.appending_until) = (Tick(0), 0, Tick(0));
    }

    fn fail(&mut self, which: impl Fn(Stage) -> bool, out: &mut Vec<Output>) {
        let failed = self.requests.extract_if(.., |(_, stage)| which(*stage));
        out.extend(failed.map(|(request, _)| Output::Fail(request.id)));
    }

    /// Replies to an applied write, or first repairs the cached pages that may lack the write's data.
    fn written(&mut self, now: Tick, id: u64, patches: Vec<Patch>, out: &mut Vec<Output>) {
        let Some(at) = self.requests.iter().position(|(one, _)| one.id == id) else {
            return;
        };
        let (write, _) = self.requests.remove(at);
        let pages = self.pages_of_repair(&write, &patches);
        let answer_at = if write.kind == Kind::WriteBack {
            (self.invalidations.iter_mut()).for_each(|one| one.saved_at = now);
            // The repair of a write-back cannot finish before the write-back has this reply.
            out.push(Output::Answer(id));
            None
        } else {
            self.pause.note_lock(&write);
            self.appending_until = match may_continue(&write) {
                true => now.plus(self.timing.append),
                false => Tick(0),
            };
            Some(match locked(&write) {
                _ if pages.is_empty() => return self.answer(id, out),
                last if last.is_empty() => NEVER,
                last if pages.overlaps(&last) => now.plus(self.timing.repair),
                _ => now.plus(self.timing.stall_max),
            })
        };
        if !pages.is_empty() {
            let repair = Invalidation {
                patches,
                answer_at,
                ..Invalidation::new(Purpose::Repair(id), pages, now)
            };
            self.invalidate(repair, out);
        }
    }

    fn pages_of_repair(&mut self, write: &Request, patches: &[Patch]) -> PageSet {
        let mut pages = PageSet::default();
        let places = patches.iter().map(|patch| touched(&patch.bytes()));
        for place in places.filter(|place| self.may_have(place)) {
            pages.add(place);
        }
        // If the write's last page was not cached, the writer keeps that page locked. Invalidating the page would only
        // stall the repair.
        if !self.may_have(&locked(write)) {
            pages.remove(&locked(write));
        }
        pages.0.iter().for_each(|run| self.filled.remove(run));
        pages
    }

    /// Returns whether any of `pages` may be cached, or may be part of a pending write-back. Before Linux 6.16, a
    /// write-back can still be pending after its page has been dropped.
    fn may_have(&self, pages: &Range<u64>) -> bool {
        let saves = |(request, _): &(Request, Stage)| {
            request.kind == Kind::WriteBack && overlap(&touched(&request.bytes), pages)
        };
        let mut running = self.invalidations.iter();
        self.filled.overlaps(pages)
            || running.any(|one| one.pages.overlaps(pages))
            || self.requests.iter().any(saves)
            || self.pause.saves(pages)
    }

    fn answer(&mut self, id: u64, out: &mut Vec<Output>) {
        let may_drop = self.had_bypass || !self.invalidations.is_empty();
        // If the driver has failed a write early, the kernel has already copied the next write into its pages.
        if !self.note_answer(id) {
            self.refilled = may_drop.then(PageSet::default);
        }
        out.push(Output::Answer(id));
    }

    fn invalidate(&mut self, invalidation: Invalidation, out: &mut Vec<Output>) {
        let pages = invalidation.pages.0.clone();
        out.push(Output::Invalidate(invalidation.purpose, pages));
        self.refilled.get_or_insert_default();
        self.invalidations.push(invalidation);
    }

    fn invalidated(&mut self, now: Tick, purpose: Purpose, out: &mut Vec<Output>) {
        let mut running = self.invalidations.iter();
        let Some(at) = running.position(|one| one.purpose == purpose) else {
            return;
        };
        let ended = self.invalidations.remove(at);
        self.pause.note_dropped(purpose);
        self.late_patches.extend(ended.patches);
        match (purpose, ended.answer_at) {
            (Purpose::Repair(id), Some(_)) => self.answer(id, out),
            (Purpose::Pass, _) if self.next_pass == NEVER => {
                self.next_pass = now.plus(self.timing.settle + self.slowness);
            }
            _ => {}
        }
    }

    /// Replies to each write whose repair seems to be blocked by the writer, or by a read that waits for the reply.
    /// Returns the next deadline.
    fn answer_overdue(&mut self, now: Tick, out: &mut Vec<Output>) -> Tick {
        for at in 0..self.invalidations.len() {
            let repair = &mut self.invalidations[at];
            let is_awaited = repair.precedes_reads && self.requests.iter().any(is_deferred_read);
            if let Purpose::Repair(id) = repair.purpose
                && repair
                    .answer_at
                    .take_if(|at| *at <= now || is_awaited)
                    .is_some()
            {
                self.answer(id, out);
            }
        }
        let waiting = self.invalidations.iter().filter_map(|one| one.answer_at);
        waiting.min().unwrap_or(NEVER)
    }

    fn needs(&self, request: &Request) -> State {
        match request.kind == Kind::Read && self.writers == 0 {
            true => State::Sh,
            false => State::Ex,
        }
    }

    /// Serves each bypass whose pages are not cached, and recalls the loan for the others.
    fn serve_bypasses(&mut self, out: &mut Vec<Output>) {
        for at in 0..self.bypasses.len() {
            let bypass = &self.bypasses[at];
            if bypass.is_serving {
                continue;
            }
            if self.may_have(&bypass.pages) {
                self.is_recalled = self.loan != State::Un;
                continue;
            }
            out.push(Output::Serve {
                id: bypass.id,
                suspect: false,
                patches: Vec::new(),
            });
            self.bypasses[at].is_serving = true;
        }
    }

    /// Serves each admitted request that overlaps neither a request being served nor an earlier admitted request.
    fn serve(&mut self, out: &mut Vec<Output>) {
        for at in 0..self.requests.len() {
            let (request, Stage::Admitted) = self.requests[at].clone() else {
                continue;
            };
            let blocks = |(index, (other, stage)): (usize, &(Request, Stage))| {
                let is_ahead = match stage {
                    Stage::Waiting { .. } => false,
                    Stage::Admitted => index < at,
                    Stage::Serving => true,
                    Stage::Deferred => {
                        index < at && ![other.kind, request.kind].contains(&Kind::Read)
                    }
                };
                is_ahead && conflict(other, &request)
            };
            let overtakes = |one: &Bypass| one.is_serving && overlap(&one.pages, &reach(&request));
            if !self.requests.iter().enumerate().any(blocks) && !self.bypasses.iter().any(overtakes)
            {
                self.requests[at].1 = Stage::Serving;
                out.push(self.begin(&request));
            }
        }
        let is_late = |(request, stage): &(Request, Stage)| {
            request.kind == Kind::WriteBack && *stage != Stage::Serving
        };
        if !self.requests.iter().any(is_late) && !self.pause.is_saving() {
            self.late_patches.clear();
        }
    }

    fn begin(&mut self, request: &Request) -> Output {
        let pages = touched(&request.bytes);
        let (mut suspect, mut patches) = (false, Vec::new());
        let running = self.invalidations.iter_mut();
        let late = self.late_patches.iter_mut();
        let pending = late.chain(running.flat_map(|one| &mut one.patches));
        match request.kind {
            Kind::Open => self.writers += 1,
            Kind::Resize => {}
            Kind::Write { cached: false, .. } => {
                suspect = self.read_lately.overlaps(&pages);
                self.read_lately.remove(&(0..request.bytes.end / PAGE));
            }
            Kind::Read => {
                self.read_lately.add(pages.clone());
                pending.for_each(|patch| patch.forget(&request.bytes));
                if let Some(refilled) = &mut self.refilled {
                    refilled.add(pages);
                }
            }
            Kind::Write { cached: true, .. } => {
                pending.for_each(|patch| patch.forget(&request.bytes));
                suspect = self.refilled.iter().any(|read| read.overlaps(&pages));
            }
            Kind::WriteBack => {
                let pending = pending.filter(|patch| overlap(&patch.bytes(), &request.bytes));
                patches.extend(pending.map(|patch| patch.clone()));
                // Some kernels write a page back before they unmap it. If a program dirties the page in between, the
                // page stays cached.
                self.filled.add(pages);
            }
        }
        self.filled.add(fills(request));
        Output::Serve {
            id: request.id,
            suspect,
            patches,
        }
    }

    /// Requests the glock state that the pending requests need. Demotes the loan to SH if no handle can write, so that
    /// other nodes can read without a recall.
    fn adjust_loan(&mut self, out: &mut Vec<Output>) {
        let mut needs = self.requests.iter().map(|(request, _)| self.needs(request));
        let needs_ex = needs.any(|state| state == State::Ex);
        let is_quiet = self.invalidations.is_empty() && !self.pause.has_backlog();
        let wanted = match self.loan {
            State::Ex if !needs_ex && self.writers == 0 && is_quiet => {
                self.loan = State::Sh;
                return out.push(Output::Lend(State::Sh));
            }
            State::Un | State::Sh if needs_ex => State::Ex,
            State::Un if !self.requests.is_empty() => State::Sh,
            _ => return,
        };
        if self.acquiring.is_none() {
            self.acquiring = Some(wanted);
            // The node's own request for EX recalls a loan in SH. That recall should not wait for the hold time to end.
            (self.held_until, self.hold_cut) = (Tick(0), 0);
            out.push(Output::Acquire(wanted));
        }
    }
}

/// The maximum number of write-backs that leave the backlog at once. A large mapping causes one for each page, and a
/// step's time is quadratic in the number of requests.
const WRITE_BACKS_MAX: usize = 16;

/// Sweeps have no `Purpose` of their own. They use `Purpose::Repair`, which otherwise names the invalidation after a
/// write by that write's id. Their ids start here, above those of all requests.
const FIRST_SWEEP: u64 = 1 << 63;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Pause {
    is_on: bool,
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
    fn holds_back(&self) -> bool {
        self.is_on || self.has_backlog()
    }

    fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// Returns whether the backlog has write-backs.
    const fn is_saving(&self) -> bool {
        !self.unsaved.is_empty()
    }

    /// Returns whether a write-back in the backlog may cover any of `pages`.
    fn saves(&self, pages: &Range<u64>) -> bool {
        self.unsaved.overlaps(pages)
    }

    fn hold_back(&mut self, request: Request) {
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

    fn note_lock(&mut self, request: &Request) {
        if !locked(request).is_empty() {
            self.locking.push(request.clone());
        }
    }

    /// Notes that an invalidation has dropped its pages. If it is the running sweep, the next sweep may start.
    fn note_dropped(&mut self, purpose: Purpose) {
        self.sweep.take_if(|sweep| *sweep == purpose);
    }
}

impl KernelCache {
    /// Begins or ends a pause. The caller must then call `step`, for example with [`Input::Timer`].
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
    fn note_answer(&mut self, id: u64) -> bool {
        let pause = &mut self.pause;
        let mut requests = (self.requests.iter().map(|(one, _)| one)).chain(&pause.locking);
        if let Some(request) = requests.find(|one| pause.is_on && one.id == id) {
            pause.unswept.add(locked(request));
        }
        pause.locking.retain(|one| one.id != id);
        pause.abandoned.extract_if(.., |one| *one == id).count() > 0
    }

    /// Fails the withdrawn requests, or the whole backlog if the session is lost. After a pause, admits the backlog.
    fn step_backlog(&mut self, now: Tick, out: &mut Vec<Output>) {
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
    fn step_sweeps(&mut self, now: Tick, out: &mut Vec<Output>) {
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

fn is_deferred_read((request, stage): &(Request, Stage)) -> bool {
    request.kind == Kind::Read && *stage == Stage::Deferred
}

const fn is_sweep(invalidation: &Invalidation) -> bool {
    matches!(invalidation.purpose, Purpose::Repair(FIRST_SWEEP..))
}
