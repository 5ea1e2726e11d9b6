//! Runs the model checker for the locking of direct I/O on a cluster filesystem, with the stateright library. A `World`
//! is a scenario: a few tasks on a few nodes. A `Successor` builds its next state. A `Site` is one node's side of one
//! lock, and a *master* is the lock manager's side. The number in most actions is the index of a task or a site.

use stateright::{Checker, Model, Property};

use crate::livelock::{self, Livelock, TooMany};
use crate::properties::{self, CAN_FINISH};
use crate::setup::{InjectedBug, Lock, Work};
use crate::site::Site;
use crate::successor::{ClusterState, Successor};
use crate::world::{ModelAction, World};

/// The maximum number of states to explore. This many take a few gigabytes.
pub const STATES_MAX: usize = 20_000_000;

/// The result of checking a world.
#[derive(Clone, Debug)]
pub struct Findings {
    pub states: usize,
    /// The violated properties, sorted by name, each with its shortest counterexample. The path is empty if a state
    /// that should be reachable is not.
    pub broken: Vec<(&'static str, Vec<ModelAction>)>,
    /// Whether a state can recur; see [`livelock::Search::cyclic`].
    pub cyclic: bool,
    /// An execution that never ends though the scheduler is fair.
    pub livelock: Option<Livelock<ModelAction>>,
}

impl Findings {
    /// Returns whether the check found no problem.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.broken.is_empty() && self.livelock.is_none()
    }

    /// Returns the counterexample for the named property, if it is violated.
    #[must_use]
    pub fn broken(&self, name: &str) -> Option<&[ModelAction]> {
        let mut broken = self.broken.iter();
        broken
            .find(|(broken, _)| *broken == name)
            .map(|(_, path)| &path[..])
    }
}

/// Checks every state of `world`, and searches for livelocks.
///
/// # Errors
/// There are more states than [`STATES_MAX`].
pub fn check(world: &World) -> Result<Findings, TooMany> {
    let found = livelock::search(world, STATES_MAX, ModelAction::fairness)?;
    let checker = world.clone().checker().spawn_bfs().join();
    let mut discoveries = checker.discoveries();
    // For `CAN_FINISH`, unlike the other properties, finding an example is the good case.
    let can_finish = discoveries.remove(CAN_FINISH).is_some();
    let mut broken: Vec<_> = discoveries
        .into_iter()
        .map(|(name, path)| (name, path.into_actions()))
        .collect();
    if !can_finish {
        broken.push((CAN_FINISH, Vec::new()));
    }
    broken.sort();
    Ok(Findings {
        states: found.states,
        broken,
        cyclic: found.cyclic,
        livelock: found.livelock,
    })
}

impl Model for World {
    type State = ClusterState;
    type Action = ModelAction;

    fn init_states(&self) -> Vec<ClusterState> {
        let cached = self.setup.cached.iter();
        let state = cached.fold(self.start(), |state, &page| self.cache(state, page));
        let mut successor = Successor::new(&self.setup, &state);
        for task in 0..self.setup.tasks.len() {
            successor.run_local_steps(task);
        }
        vec![successor.finish()]
    }

    fn actions(&self, state: &ClusterState, actions: &mut Vec<ModelAction>) {
        self.visit_actions(state, |action| {
            actions.push(action);
            false
        });
    }

    fn next_state(&self, state: &ClusterState, action: ModelAction) -> Option<ClusterState> {
        let mut successor = Successor::new(&self.setup, state);
        match action {
            ModelAction::Task(task) => successor.step(usize::from(task)),
            ModelAction::Master(index) => {
                let index = usize::from(index);
                let lock = usize::from(self.setup.lock_of(index));
                let node = usize::from(self.setup.node_of(index));
                let message = successor.state.sites[index].edit().to_master.pop_front()?;
                let master = successor.state.masters[lock];
                let (master, outputs) = self.masters.step(master, node, message);
                successor.state.masters[lock] = master;
                for (node, output) in outputs {
                    let index = self.setup.site_index(node as u8, lock as Lock);
                    let site = successor.state.sites[index].edit();
                    site.from_master.push_back(output);
                }
            }
            ModelAction::Node(index) => successor.at_site(usize::from(index), Site::deliver),
            ModelAction::Hook(index) => {
                let keeps_pages = self.setup.injected_bug == Some(InjectedBug::PagesKept);
                successor.at_site(usize::from(index), |site, answers| {
                    site.hook_done(keeps_pages, answers);
                });
            }
            ModelAction::Timer(index) => successor.at_site(usize::from(index), Site::timer),
            ModelAction::Interrupt(task) => successor.interrupt(usize::from(task)),
            ModelAction::GiveUp { task, early } => {
                let task = usize::from(task);
                if let Work::Rename { locks, .. } = &self.setup.tasks[task].work {
                    successor.give_up(task, locks, early);
                }
            }
        }
        Some(successor.finish())
    }

    fn format_step(&self, state: &ClusterState, action: ModelAction) -> Option<String> {
        let next = self.next_state(state, action)?;
        let step = self.describe(state, action, &next);
        Some(format!("{step}\n\n{}", self.describe_state(&next)))
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::all()
    }
}
