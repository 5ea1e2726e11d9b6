//! Direct I/O in the model checker that looks for deadlocks between the cluster locks of files.
//!
//! The I/O's file is the *target*. The pages of its buffer may be mapped from other files, whose locks the I/O then
//! needs too. The real [`LockSet`] decides how to take them, by a policy such as `ordered`. To keep the lock order, it
//! may release the locks and take them again, which is a *lock cycle*. The model tracks progress in pages, and no data.
//!
//! A *pass* is one attempt to *walk* through the buffer, page by page, with one lock set. If the lock set gives up, the
//! I/O goes on as buffered I/O, or with another pass in which some pages are *bounced*. Such a page is copied through a
//! temporary buffer before or after the pass, so the pass does not need its lock.
//!
//! A `Successor` builds the model's next state. Each task has a stack of steps, so the steps of a later call to `then`
//! run first. A *site* is one node's side of one lock. An `InjectedBug` is a deliberate bug that the checker must find.

use fs_core::direct_io::{Access, Action, Direction, Event, LockSet, Policy, Why};
use fs_core::limits::PAGE_BYTES;
use glock_core::glock::HoldRule;
use glock_core::{HolderFlags, Input, Release};

use crate::setup::{InjectedBug, Lock, Work, key_of};
use crate::successor::Successor;
use crate::task::{Hold, Io, Step, exclusive, locked_access};

/// The work of a task that does a direct I/O.
pub(crate) struct Direct<'a> {
    pub(crate) direction: Direction,
    /// The file that is read or written.
    pub(crate) target: Lock,
    pub(crate) buffer: &'a [(Lock, Access)],
}

impl<'a> Successor<'a> {
    /// Returns the parameters of the task's direct I/O.
    pub(crate) fn direct(&self, task: usize) -> Direct<'a> {
        match &self.setup.tasks[task].work {
            Work::Direct {
                direction,
                target,
                buffer,
            } => Direct {
                direction: *direction,
                target: *target,
                buffer,
            },
            other => unreachable!("{other:?} is not a direct I/O"),
        }
    }

    /// Returns the progress of the task's direct I/O.
    pub(crate) fn io(&mut self, task: usize) -> &mut Io {
        let io = self.task(task).io.as_mut();
        io.expect("the task has a direct I/O in progress")
    }

    /// Runs a direct-I/O step that no other task can observe.
    pub(crate) fn io_step(&mut self, task: usize, step: Step) {
        match step {
            Step::Pass => self.pass(task),
            Step::Walk => self.walk(task),
            Step::Notify(event) => self.notify(task, event),
            Step::HolderResult => {
                let refused = std::mem::take(&mut self.task(task).refused);
                let event = if refused {
                    Event::Refused
                } else {
                    Event::Granted
                };
                self.notify(task, event);
            }
            Step::Do(action) => self.act(task, action),
            Step::CopyOut(from) => self.copy_out(task, from),
            Step::Route => self.route(task),
            Step::Buffered(write, step) => self.buffered_step(task, write, step),
            Step::CopyPresentPages { write, pages } => self.copy_present_pages(task, write, pages),
            other => unreachable!("{other:?} is no step of a direct I/O"),
        }
    }

    /// Begins a pass. A write first copies its bounced pages into the bounce buffer, with no other lock held.
    fn pass(&mut self, task: usize) {
        let work = self.direct(task);
        let policy = self.setup.policy_of(task);
        let maps_target = work.buffer.iter().any(|&(lock, _)| lock == work.target);
        let is_nofault_read = policy == Policy::Nofault && work.direction == Direction::Read;
        let is_unlimited = self.setup.rule == HoldRule::Gfs2 && is_nofault_read && !maps_target;
        let rounds_max = if is_unlimited {
            None
        } else {
            self.setup.rounds_max
        };
        let lock_set =
            LockSet::new(policy, work.direction, key_of(work.target)).with_rounds_max(rounds_max);
        let io = self.io(task);
        io.lock_set = Some(lock_set);
        (io.at, io.retries) = (io.done, 0);
        let (done, bounced) = (io.done, io.clone());
        let task = self.task(task);
        task.then(&[
            Step::Notify(Event::Begin),
            Step::Walk,
            Step::CopyOut(done),
            Step::Route,
        ]);
        if work.direction == Direction::Write {
            for page in (done..work.buffer.len() as u8).rev() {
                if bounced.is_bounced(page) {
                    let lock = work.buffer[usize::from(page)].0;
                    task.then(&locked_access(lock, Access::Read, HolderFlags::empty()));
                }
            }
        }
    }

    /// Handles the buffer's next page. At the end of the buffer, submits the pages and releases all locks.
    fn walk(&mut self, task: usize) {
        let buffer = self.direct(task).buffer;
        let io = self.io(task);
        let at = io.at;
        let Some(&(lock, access)) = buffer.get(usize::from(at)) else {
            io.done = at;
            self.submit(task);
            let end = [Step::Notify(Event::ChunkDone), Step::Notify(Event::End)];
            self.task(task).then(&end);
            return;
        };
        if self.state.tasks[task].pins.len() >= usize::from(self.setup.pins_max) {
            self.io(task).done = at;
            self.submit(task);
            let next = [Step::Notify(Event::ChunkDone), Step::Walk];
            return self.task(task).then(&next);
        }
        let io = self.io(task);
        if io.is_bounced(at) {
            io.at += 1;
            self.task(task).then(&[Step::Walk]);
            return;
        }
        self.task(task).then(&[Step::Walk]);
        let resident = self.is_resident(task, lock, access);
        if self.is_pinned_wrongly(task, (lock, access), resident) {
            return;
        }
        self.notify(
            task,
            Event::Page {
                mapping: key_of(lock),
                access,
                resident,
            },
        );
    }

    /// Returns whether the page is resident. The target's own page never counts, because the I/O transfers it.
    fn is_resident(&self, task: usize, lock: Lock, access: Access) -> bool {
        let site = &self.state.sites[self.site_index(task, lock)];
        lock != self.direct(task).target
            && site.resident
            && site.glock.state().covers(access.state())
    }

    /// Injects the bug `PinsUnheld` or `Converts` if it is enabled and applies to this page, and returns whether it
    /// did. The first pins a cached page without its lock. The second asks for a stronger mode while holding a weaker
    /// one.
    fn is_pinned_wrongly(&mut self, task: usize, page: (Lock, Access), resident: bool) -> bool {
        let (lock, access) = page;
        match self.setup.injected_bug {
            Some(InjectedBug::PinsUnheld) if resident => {
                self.pin(task);
                true
            }
            Some(InjectedBug::Converts) => {
                let needed = access.state();
                let held = self.state.tasks[task].holds[usize::from(lock)];
                let weak = matches!(held, Hold::Held(state) if !state.covers(needed))
                    && lock != self.direct(task).target;
                if weak {
                    self.convert(task, lock, needed);
                }
                weak
            }
            _ => false,
        }
    }

    /// Passes an event to the lock set, and schedules the resulting actions before the task's other steps.
    fn notify(&mut self, task: usize, event: Event) {
        let counts = self.setup.policy_of(task).is_bounded();
        let mut actions = Vec::new();
        let io = self.io(task);
        let lock_set = io.lock_set.as_mut().expect("a pass has a lock set");
        lock_set.step(event, &mut actions);
        if matches!(event, Event::Submitted { bytes: 1.. }) {
            io.retries = 0;
        }
        // The count would make the states of an unbounded policy infinite.
        let stats = lock_set.take_stats();
        io.retries += if counts { stats.retries as u8 } else { 0 };
        if event == Event::End {
            io.lock_set = None;
        }
        let steps: Vec<Step> = actions.into_iter().map(Step::Do).collect();
        self.task(task).then(&steps);
    }

    /// Carries out an action that takes and releases no lock.
    fn act(&mut self, task: usize, action: Action) {
        match action {
            Action::UnpinAll if self.setup.injected_bug == Some(InjectedBug::PinsKept) => {}
            Action::UnpinAll => self.unpin(task),
            Action::Revalidate => self.revalidate(task),
            Action::Pin => self.pin(task),
            Action::Rewalk => {
                if self.setup.injected_bug != Some(InjectedBug::PinsKept) {
                    self.unpin(task);
                }
                let io = self.io(task);
                io.at = io.done;
            }
            Action::Submit => {
                let io = self.io(task);
                let pages = io.at - io.done;
                io.done = io.at;
                self.submit(task);
                let bytes = usize::from(pages) * PAGE_BYTES;
                self.notify(task, Event::Submitted { bytes });
            }
            Action::Prefault { bytes } => self.prefault(task, bytes / PAGE_BYTES),
            Action::Leave(why) => {
                // A bounded policy promises progress, so it must never give up for lack of it.
                let bad = self.setup.policy_of(task).is_bounded()
                    && matches!(why, Why::OutOfRounds | Why::Buffered);
                let task = self.task(task);
                // Skip the rest of the walk through the buffer. `route` then picks another path.
                let walk = task.steps.iter().rposition(|&step| step == Step::Walk);
                task.steps
                    .truncate(walk.expect("a pass has a walk among its steps"));
                if bad {
                    task.violation = Some("a bounded policy left the direct path");
                }
                if let Some(io) = &mut task.io {
                    (io.lock_set, io.fallback) = (None, Some(why));
                }
            }
            Action::Stop => unreachable!("no page fault fails in the model"),
            other @ (Action::Lock(_) | Action::Try(..) | Action::Unlock { .. }) => {
                unreachable!("{other:?} is visible to other tasks")
            }
        }
    }

    /// Writes back and drops the target's page once its lock is taken, and checks whether the I/O must allocate.
    fn revalidate(&mut self, task: usize) {
        let work = self.direct(task);
        self.clear(task, work.target);
        if work.direction == Direction::Write && self.setup.hole(work.target).is_some() {
            // Filling a hole needs the lock in EX. Discard the lock set's remaining actions, and report that instead.
            let steps = &mut self.task(task).steps;
            while steps.last().is_some_and(|&step| step != Step::Walk) {
                steps.pop();
            }
            self.notify(task, Event::NeedsExclusive);
        }
    }

    /// Pins the buffer's current page and advances to the next. If a block must be allocated first, schedules that.
    fn pin(&mut self, task: usize) {
        let buffer = self.direct(task).buffer;
        let (lock, access) = buffer[usize::from(self.io(task).at)];
        if self.needs_block(task, lock, access, Step::Do(Action::Pin)) {
            return;
        }
        self.io(task).at += 1;
        let kept = self.setup.injected_bug == Some(InjectedBug::PinsKept);
        if !(kept && self.task(task).pins.contains(&lock)) {
            self.task(task).pins.push(lock);
            let site = self.site(task, lock);
            site.touch(access);
            site.pins += 1;
        }
    }

    /// Transfers the pinned pages and unpins them.
    ///
    /// An I/O needs all its locks at once, so a later one would gain nothing if the node kept only some of them. The
    /// node therefore keeps them all until one deadline: the earliest at which it has to give up any of them.
    fn submit(&mut self, task: usize) {
        let holds = self.state.tasks[task].holds.iter().enumerate();
        let held = holds.filter(|(_, hold)| matches!(hold, Hold::Held(_)));
        let indexes: Vec<usize> = held
            .map(|(lock, _)| self.site_index(task, lock as Lock))
            .collect();
        if indexes.len() > 1 && self.setup.rule == HoldRule::Turns {
            let ends = indexes
                .iter()
                .map(|&index| self.state.sites[index].useful_until());
            let until = ends.min().expect("the task holds at least two locks");
            for index in indexes {
                self.step_glock(index, Input::Keep { until });
            }
        }
        self.unpin(task);
    }

    fn unpin(&mut self, task: usize) {
        for lock in std::mem::take(&mut self.task(task).pins) {
            self.site(task, lock).pins -= 1;
        }
    }
}

/// Returns the maximum number of lock cycles that a bounded policy may need: one for each other file in the buffer, or two if
/// the buffer is both read and written.
pub(crate) fn cycles_max(target: Lock, buffer: &[(Lock, Access)]) -> u8 {
    let mut files: Vec<Lock> = buffer.iter().map(|&(lock, _)| lock).collect();
    files.sort_unstable();
    files.dedup();
    files.retain(|&lock| lock != target);
    let first = buffer.first().map(|&(_, access)| access);
    let alike = buffer.iter().all(|&(_, access)| Some(access) == first);
    files.len() as u8 * if alike { 1 } else { 2 }
}

/// The parts that hold one lock at a time: prefaulting, bounce buffers, and the buffered fallback.
impl Successor<'_> {
    /// Faults in the next pages of the buffer, one after the other, each under its own lock only.
    pub(crate) fn prefault(&mut self, task: usize, pages: usize) {
        let buffer = self.direct(task).buffer;
        let io = self.io(task);
        let (first, bounced) = (io.done, io.clone());
        let pages = pages.min(buffer.len() - usize::from(first));
        let task = self.task(task);
        let bytes = pages * PAGE_BYTES;
        task.then(&[Step::Notify(Event::Prefaulted { bytes })]);
        for page in (first..first + pages as u8).rev() {
            let (lock, access) = buffer[usize::from(page)];
            if !bounced.is_bounced(page) {
                task.then(&locked_access(lock, access, HolderFlags::BUFFER));
            }
        }
    }

    /// Copies the data of a read from the bounce buffer to the user's pages, with no other lock held.
    pub(crate) fn copy_out(&mut self, task: usize, from: u8) {
        let work = self.direct(task);
        let io = self.io(task).clone();
        if work.direction == Direction::Write {
            return;
        }
        let task = self.task(task);
        for page in (from..io.done).rev() {
            if io.is_bounced(page) {
                let lock = work.buffer[usize::from(page)].0;
                task.then(&locked_access(lock, Access::Write, HolderFlags::empty()));
            }
        }
    }

    /// Ends the I/O after a pass, or continues it on the path that the lock set chose.
    pub(crate) fn route(&mut self, task: usize) {
        let (work, rule) = (self.direct(task), self.setup.rule);
        let io = self.io(task);
        match io.fallback.take() {
            Some(Why::Buffered) if rule == HoldRule::Gfs2 => self.begin_buffered_write(task),
            None => self.task(task).io = None,
            Some(Why::SameMapping) => {
                // The pages that are mapped from the target itself use the bounce buffer in the next pass.
                for (page, &(lock, _)) in work.buffer.iter().enumerate() {
                    io.bounced |= u8::from(lock == work.target) << page;
                }
                self.task(task).then(&[Step::Pass]);
            }
            Some(Why::OutOfRounds) => {
                // The policy has used up its retries, so all pages use the bounce buffer.
                io.bounced = u8::MAX;
                self.task(task).then(&[Step::Pass]);
            }
            Some(Why::Buffered | Why::Exclusive) => {
                let first = io.done;
                let task = self.task(task);
                task.io = None;
                buffered(&work, first, &mut |steps| {
                    task.steps.extend(steps.iter().rev())
                });
            }
        }
    }
}

/// Schedules buffered I/O for the pages from `first` on. User memory is touched with no other lock held. At the end,
/// the file's page is written back and dropped, as after direct I/O.
///
/// `before` puts steps ahead of those already scheduled, so the code below lists them from last to first.
fn buffered(work: &Direct<'_>, first: u8, before: &mut dyn FnMut(&[Step])) {
    let (lock, release) = (work.target, Release::Normal);
    before(&[
        exclusive(lock),
        Step::Clear { lock },
        Step::Unlock { lock, release },
    ]);
    for &(mapped, access) in work.buffer[usize::from(first)..].iter().rev() {
        let user = locked_access(mapped, access, HolderFlags::empty());
        match work.direction {
            Direction::Read => {
                before(&user);
                before(&locked_access(lock, Access::Read, HolderFlags::empty()));
            }
            Direction::Write => {
                before(&locked_access(lock, Access::Write, HolderFlags::empty()));
                before(&user);
            }
        }
    }
}
