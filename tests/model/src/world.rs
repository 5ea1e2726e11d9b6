//! The state space that the model checker searches for deadlocks of direct I/O: the initial state, and the actions
//! enabled in each state. A *world* is one scenario of nodes, tasks and locks.

use std::sync::Arc;

use fs_core::direct_io::Access;
use glock_core::{HolderFlags, HolderId};
use stateright::Model;

use crate::livelock::Fairness;
use crate::master::{Master, Masters};
use crate::setup::{Lock, Plan, Setup, Work};
use crate::shared::Shared;
use crate::site::Site;
pub use crate::successor::ClusterState;
use crate::successor::can_step;
use crate::task::Task;

/// An action of the model. Its number is the index of a task, or of a *site*: one node's side of one lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ModelAction {
    /// A task does its next step.
    Task(u8),
    /// The lock manager takes the next message from a site.
    Master(u8),
    /// The lock manager's next message reaches a site.
    Node(u8),
    /// A site finishes its *hook*: the write-back or invalidation that precedes giving up a lock.
    Hook(u8),
    /// A timer at a site expires: the lock's minimum hold time, or the timeout of the wait for its first grant.
    Timer(u8),
    /// A direct I/O is interrupted while it waits for a lock.
    Interrupt(u8),
    /// A task that waits for several locks times out.
    GiveUp {
        task: u8,
        /// Whether other actions were still enabled, so that the task might have got its locks.
        early: bool,
    },
}

impl ModelAction {
    /// Returns when this action must eventually happen.
    #[must_use]
    pub const fn fairness(&self) -> Fairness {
        match self {
            Self::GiveUp { early: true, .. } | Self::Interrupt(_) => Fairness::None,
            // Other tasks cannot stop the timeout.
            Self::GiveUp { .. } => Fairness::Strong,
            _ => Fairness::Weak,
        }
    }
}

/// A [`Setup`] with a cache of the lock manager's tables, which states refer to and share.
#[derive(Clone)]
pub struct World {
    pub setup: Setup,
    /// All distinct lock tables seen so far.
    pub(crate) masters: Arc<Masters>,
}

impl World {
    #[must_use]
    pub fn new(setup: Setup) -> Self {
        Self {
            setup,
            masters: Arc::new(Masters::new()),
        }
    }

    /// Creates a world for another setup that shares this one's memoized lock tables.
    #[must_use]
    pub fn with_setup(&self, setup: Setup) -> Self {
        let masters = Arc::clone(&self.masters);
        Self { setup, masters }
    }

    /// Returns the initial state, with nothing cached.
    pub(crate) fn start(&self) -> ClusterState {
        let setup = &self.setup;
        let has_hold_time = |lock| setup.hold_time && lock < setup.files;
        let site = |lock| {
            Shared::new(Site::new(setup.name(lock), has_hold_time(lock)).with_rule(setup.rule))
        };
        let locks = || 0..setup.locks();
        let task = |plan: &Plan| Shared::new(Task::new(&plan.work, setup.rule));
        ClusterState {
            masters: locks().map(|_| Master::NEW).collect(),
            sites: (0..setup.nodes).flat_map(|_| locks().map(site)).collect(),
            tasks: setup.tasks.iter().map(task).collect(),
        }
    }

    /// Caches a page by running a single task that touches it, until no action is left.
    pub(crate) fn cache(
        &self,
        state: ClusterState,
        (node, lock, access): (u8, Lock, Access),
    ) -> ClusterState {
        let work = Work::Touch { lock, access };
        let task = Shared::new(Task::new(&work, self.setup.rule));
        let alone = self.with_setup(Setup {
            tasks: vec![Plan { node, work }],
            injected_bug: None,
            ..self.setup.clone()
        });
        let tasks = state.tasks;
        let mut now = ClusterState {
            tasks: vec![task],
            ..state
        };
        while let Some(next) = alone.next_states(&now).pop() {
            now = next;
        }
        ClusterState { tasks, ..now }
    }

    /// Calls `visit` with each action that is enabled in `state`, until it returns `true`.
    pub(crate) fn visit_actions(
        &self,
        state: &ClusterState,
        mut visit: impl FnMut(ModelAction) -> bool,
    ) {
        let mut idle = true;
        for task in 0..state.tasks.len() {
            if can_step(&self.setup, state, task) {
                idle = false;
                if visit(ModelAction::Task(task as u8)) {
                    return;
                }
            }
        }
        for (index, site) in state.sites.iter().enumerate() {
            let at = index as u8;
            let possible = [
                (!site.to_master.is_empty(), ModelAction::Master(at)),
                (!site.from_master.is_empty(), ModelAction::Node(at)),
                (self.hook_can_end(state, index), ModelAction::Hook(at)),
                (self.time_passes(state, index), ModelAction::Timer(at)),
            ];
            for (_, action) in possible.into_iter().filter(|(possible, _)| *possible) {
                idle = false;
                if visit(action) {
                    return;
                }
            }
        }
        for (at, task) in state.tasks.iter().enumerate() {
            if self.setup.interrupts
                && self.is_interruptible(state, at)
                && visit(ModelAction::Interrupt(at as u8))
            {
                return;
            }
            let early = !idle;
            if task.waits_for_all() && (idle || task.early > 0) {
                let task = at as u8;
                if visit(ModelAction::GiveUp { task, early }) {
                    return;
                }
            }
        }
    }

    /// Returns whether the running hook can finish. A write-back flushes the log, which waits until no transaction is
    /// open. An invalidation waits for pins.
    fn hook_can_end(&self, state: &ClusterState, index: usize) -> bool {
        let site = &state.sites[index];
        if site.syncing().is_some() {
            let node = self.setup.node_of(index);
            let mut plans = self.setup.tasks.iter().zip(&state.tasks);
            return !plans.any(|(plan, task)| plan.node == node && task.in_transaction);
        }
        site.invalidating().is_some() && site.pins == 0
    }

    /// Returns whether a timer of this site can expire. The minimum hold time is assumed to be far longer than a
    /// thread needs to resume after its fault was served.
    fn time_passes(&self, state: &ClusterState, index: usize) -> bool {
        if self.setup.impatient == Some(self.setup.node_of(index))
            && state.sites[index].glock.patience_ends().is_some()
        {
            return true;
        }
        let at = (self.setup.node_of(index), self.setup.lock_of(index));
        let uses = |(plan, task): (&Plan, &Shared<Task>)| {
            let used = task.uses_fault();
            used.is_some_and(|lock| (plan.node, lock) == at)
        };
        state.sites[index].waits_for_time() && !self.setup.tasks.iter().zip(&state.tasks).any(uses)
    }

    /// Returns whether a signal can end the task's current wait. It cannot while a page fault is being served.
    fn is_interruptible(&self, state: &ClusterState, task: usize) -> bool {
        let (plan, it) = (&self.setup.tasks[task], &state.tasks[task]);
        let Some(lock) = it.asked().filter(|_| it.io.is_some()) else {
            return false;
        };
        let site = &state.sites[self.setup.site_index(plan.node, lock)];
        let mut holders = site.glock.holders();
        let own = holders.find(|holder| holder.id == HolderId(task as u64));
        own.is_some_and(|holder| !holder.flags.contains(HolderFlags::FAULT))
    }

    /// Returns whether no action is enabled, apart from those that need never happen.
    #[must_use]
    pub fn is_stuck(&self, state: &ClusterState) -> bool {
        let mut is_stuck = true;
        self.visit_actions(state, |action| {
            is_stuck = action.fairness() == Fairness::None;
            !is_stuck
        });
        is_stuck
    }
}
