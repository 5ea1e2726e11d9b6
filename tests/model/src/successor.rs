//! Computes a successor state in the model checker for direct I/O. It executes one step of one task, with its
//! immediate consequences. A *site* is one node's side of one lock.
//!
//! Steps that other tasks cannot observe run together with the preceding observable step, because interleaving them
//! would only multiply the states. A step that other tasks can observe or affect runs separately: taking or releasing a
//! lock, a load or store, or opening a transaction.

use dlm_core::Owner;
use fs_core::direct_io::{Access, Action, Event, Trial};
use glock_core::{Failure, HolderFlags, HolderId, Input, Release, State};

use crate::master::Master;
use crate::setup::{InjectedBug, Lock, Setup, Work, lock_of};
use crate::shared::Shared;
use crate::site::{HolderResult, Site};
use crate::task::{Hold, Io, Step, Task, allocate, locked_access};

/// A state of the model: the lock manager, the nodes and the tasks.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ClusterState {
    /// The table of each lock.
    pub(crate) masters: Vec<Master>,
    /// Each node's side of each lock: see [`Setup::site_index`].
    pub(crate) sites: Vec<Shared<Site>>,
    pub(crate) tasks: Vec<Shared<Task>>,
}

/// A state under construction.
pub(crate) struct Successor<'a> {
    pub(crate) setup: &'a Setup,
    pub(crate) state: ClusterState,
}

impl<'a> Successor<'a> {
    /// Begins with a copy of `state`.
    pub(crate) fn new(setup: &'a Setup, state: &ClusterState) -> Self {
        let state = state.clone();
        Self { setup, state }
    }

    /// Hashes the changed parts, and returns the new state.
    pub(crate) fn finish(mut self) -> ClusterState {
        for site in &mut self.state.sites {
            site.seal();
        }
        for task in &mut self.state.tasks {
            task.seal();
        }
        self.state
    }

    /// Returns a task for modification.
    pub(crate) fn task(&mut self, task: usize) -> &mut Task {
        self.state.tasks[task].edit()
    }

    pub(crate) fn site_index(&self, task: usize, lock: Lock) -> usize {
        self.setup.site_index(self.setup.tasks[task].node, lock)
    }

    /// Returns the site of `lock` on the task's node, for modification.
    pub(crate) fn site(&mut self, task: usize, lock: Lock) -> &mut Site {
        let index = self.site_index(task, lock);
        self.state.sites[index].edit()
    }

    /// Runs the task's next step.
    pub(crate) fn step(&mut self, task: usize) {
        let Some(step) = self.task(task).steps.pop() else {
            return;
        };
        match step {
            Step::Lock { lock, state, flags } => self.ask(task, lock, state, flags),
            Step::Ask { lock } => self.ask(task, lock, State::Ex, HolderFlags::empty()),
            Step::Unlock { lock, release } => self.unlock(task, lock, release),
            Step::Access { lock, access, .. } => {
                if !self.state.sites[self.site_index(task, lock)].is_mapped(access) {
                    let again = true;
                    let retry = Step::Access {
                        lock,
                        access,
                        again,
                    };
                    self.task(task).then(&[retry]);
                    self.task(task)
                        .then(&locked_access(lock, access, HolderFlags::FAULT));
                    return self.step(task);
                }
            }
            Step::Begin => self.task(task).in_transaction = true,
            Step::Do(Action::Lock(held)) => {
                self.task(task).then(&[Step::Notify(Event::Granted)]);
                self.ask(task, lock_of(held.key), held.state, held.flags());
            }
            Step::Do(Action::Try(held, trial)) => {
                let flags = match trial {
                    Trial::OneCallback => HolderFlags::TRY_1CB,
                    Trial::Local => HolderFlags::NOBLOCK,
                };
                self.task(task).then(&[Step::HolderResult]);
                self.ask(task, lock_of(held.key), held.state, flags | held.flags());
            }
            Step::Do(Action::Unlock { key, cycle }) => {
                let release = if cycle {
                    Release::Yield
                } else {
                    Release::Normal
                };
                self.unlock(task, lock_of(key), release);
            }
            // A local step that `run_local_steps` could not run earlier.
            other => self.local_step(task, other),
        }
        self.run_local_steps(task);
    }

    /// Runs the task's steps until one is blocked or observable by other tasks.
    pub(crate) fn run_local_steps(&mut self, task: usize) {
        while let Some(&step) = self.state.tasks[task].steps.last() {
            let is_visible = is_observable(self.setup, &self.state, task, step);
            if is_visible || !can_step(self.setup, &self.state, task) {
                return;
            }
            self.task(task).steps.pop();
            self.local_step(task, step);
        }
    }

    fn local_step(&mut self, task: usize, step: Step) {
        match step {
            Step::Collect => {}
            Step::Page { lock, access } => {
                if !self.needs_block(task, lock, access, step) {
                    self.site(task, lock).touch(access);
                }
            }
            Step::Fill { lock } => self.site(task, lock).touch(Access::Write),
            Step::Clear { lock } => self.clear(task, lock),
            Step::Commit => self.task(task).in_transaction = false,
            other => self.io_step(task, other),
        }
    }

    /// Returns whether the access writes to a hole. If so, schedules the allocation and then `step` again.
    pub(crate) fn needs_block(
        &mut self,
        task: usize,
        lock: Lock,
        access: Access,
        step: Step,
    ) -> bool {
        let is_mapped = self.state.sites[self.site_index(task, lock)].is_mapped(access);
        let Some(group) = self.setup.hole(lock) else {
            return false;
        };
        if is_mapped || access == Access::Read {
            return false;
        }
        let transaction_first = self.setup.injected_bug == Some(InjectedBug::TransactionWaits);
        let current = self.task(task);
        current.then(&[step]);
        current.then(&allocate(lock, group, transaction_first));
        true
    }

    /// Writes back and drops a file's page, under its lock.
    pub(crate) fn clear(&mut self, task: usize, lock: Lock) {
        let site = self.site(task, lock);
        (site.resident, site.dirty) = (false, false);
    }

    fn ask(&mut self, task: usize, lock: Lock, state: State, flags: HolderFlags) {
        self.task(task).holds[usize::from(lock)] = Hold::Asked(state);
        let input = Input::Enqueue {
            holder: HolderId(task as u64),
            state,
            flags,
            owner: Owner(task as u64 + 1),
        };
        self.step_glock(self.site_index(task, lock), input);
    }

    /// Requests a lock that the task already holds. Uses owner 0, because the glock would refuse a recursive request.
    pub(crate) fn convert(&mut self, task: usize, lock: Lock, state: State) {
        self.task(task).holds[usize::from(lock)] = Hold::Asked(state);
        let input = Input::Enqueue {
            holder: HolderId((self.setup.tasks.len() + task) as u64),
            state,
            flags: HolderFlags::empty(),
            owner: Owner(0),
        };
        self.step_glock(self.site_index(task, lock), input);
    }

    fn unlock(&mut self, task: usize, lock: Lock, release: Release) {
        self.task(task).holds[usize::from(lock)] = Hold::Free;
        let holder = HolderId(task as u64);
        self.step_glock(
            self.site_index(task, lock),
            Input::Dequeue { holder, release },
        );
    }

    /// Cancels the task's wait for a lock, which abandons its I/O.
    pub(crate) fn interrupt(&mut self, task: usize) {
        if let Some(lock) = self.state.tasks[task].asked() {
            let holder = HolderId(task as u64);
            self.step_glock(self.site_index(task, lock), Input::CancelWait { holder });
        }
    }

    /// Times out a wait for several locks: releases them all and requests them again.
    pub(crate) fn give_up(&mut self, task: usize, locks: &[Lock], early: bool) {
        for &lock in locks {
            self.unlock(task, lock, Release::Normal);
        }
        let current = self.task(task);
        let collect = current.steps.pop();
        debug_assert_eq!(collect, Some(Step::Collect));
        current.early -= u8::from(early);
        current.ask_for_all(locks);
    }

    pub(crate) fn step_glock(&mut self, index: usize, input: Input) {
        self.at_site(index, |site, answers| site.step(input, answers));
    }

    /// Applies `act` to a site, and resumes the tasks that get an answer.
    pub(crate) fn at_site(
        &mut self,
        index: usize,
        act: impl FnOnce(&mut Site, &mut Vec<HolderResult>),
    ) {
        let mut answers = Vec::new();
        act(self.state.sites[index].edit(), &mut answers);
        let lock = index % usize::from(self.setup.locks());
        for (HolderId(holder), answer) in answers {
            let task = holder as usize % self.setup.tasks.len();
            self.answer(task, lock, answer);
            self.run_local_steps(task);
        }
    }

    fn answer(&mut self, task: usize, lock: usize, answer: Result<(), Failure>) {
        let task = self.task(task);
        let Hold::Asked(state) = task.holds[lock] else {
            task.violation = Some("a lock was granted that nobody waits for");
            return;
        };
        task.holds[lock] = match answer {
            Ok(()) => Hold::Held(state),
            Err(Failure::TryFailed) if task.steps.last() == Some(&Step::HolderResult) => {
                task.refused = true;
                Hold::Free
            }
            Err(Failure::Interrupted) => {
                task.abandon();
                Hold::Free
            }
            Err(_) => {
                task.violation = Some("a wait for a lock failed");
                Hold::Free
            }
        };
    }
}

/// Returns whether another task can observe this step or affect its result.
fn is_observable(setup: &Setup, state: &ClusterState, task: usize, step: Step) -> bool {
    match step {
        Step::Lock { .. }
        | Step::Ask { .. }
        | Step::Unlock { .. }
        | Step::Access { .. }
        | Step::Begin
        | Step::CopyPresentPages { .. }
        | Step::Do(Action::Lock(_) | Action::Try(..) | Action::Unlock { .. }) => true,
        Step::Page { .. } => setup.slow,
        Step::Walk => depends_on_cache(setup, &state.tasks[task], task),
        _ => false,
    }
}

/// Returns whether the task can run its next step: neither a lock nor anything else blocks it.
pub(crate) fn can_step(setup: &Setup, state: &ClusterState, task: usize) -> bool {
    let (current, plan) = (&state.tasks[task], &setup.tasks[task]);
    let site = |lock| &state.sites[setup.site_index(plan.node, lock)];
    let waits = current.waits();
    match current.steps.last() {
        None => false,
        Some(Step::Ask { .. }) => true,
        Some(_) if waits => false,
        // A pending or running log flush blocks new transactions.
        Some(Step::Begin) => !(0..setup.locks()).any(|lock| site(lock).syncing().is_some()),
        Some(&Step::Clear { lock }) => site(lock).pins == 0,
        Some(Step::Do(Action::Revalidate)) => match plan.work {
            Work::Direct { target, .. } => site(target).pins == 0,
            _ => true,
        },
        Some(_) => true,
    }
}

/// Returns whether the next step through the I/O's buffer depends on a page being cached, which other tasks can change.
/// It does only under a policy such as `nofault`, and with the injected bug that pins a page without its lock.
fn depends_on_cache(setup: &Setup, task: &Task, number: usize) -> bool {
    let depends_on_cache = setup.policies.iter().any(|policy| policy.tests_residency())
        || setup.injected_bug == Some(InjectedBug::PinsUnheld);
    let Work::Direct { buffer, .. } = &setup.tasks[number].work else {
        return false;
    };
    let at_a_page = |io: &Io| usize::from(io.at) < buffer.len() && !io.is_bounced(io.at);
    depends_on_cache && task.io.as_deref().is_some_and(at_a_page)
}
