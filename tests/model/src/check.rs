//! Runs the model checker for the locking of direct I/O on a cluster filesystem, with the stateright library. A `World`
//! is a scenario: a few tasks on a few nodes. `Cluster` is one of its states, a `Happening` is an action, and a `Turn`
//! builds the next state. A `Site` is one node's side of one lock, a *place* is a site's index, and a *master* is the
//! lock manager's side.

use stateright::{Checker, Model, Property};

use crate::endless::{self, Endless, TooMany};
use crate::properties::{self, THROUGH};
use crate::setup::{Lock, Sabotage, Work};
use crate::site::Site;
use crate::turn::{Cluster, Turn};
use crate::world::{Happening, World};

/// The maximum number of states to explore. This many take a few gigabytes.
pub const STATES_MAX: usize = 20_000_000;

/// The result of checking a world.
#[derive(Clone, Debug)]
pub struct Findings {
    pub states: usize,
    /// The violated properties, sorted by name, each with its shortest counterexample. The path is empty if a state
    /// that should be reachable is not.
    pub broken: Vec<(&'static str, Vec<Happening>)>,
    /// Whether a state can recur; see [`endless::Search::cyclic`].
    pub cyclic: bool,
    /// An execution that never ends though the scheduler is fair.
    pub endless: Option<Endless<Happening>>,
}

impl Findings {
    /// Returns whether the check found no problem.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.broken.is_empty() && self.endless.is_none()
    }

    /// Returns the counterexample for the named property, if it is violated.
    #[must_use]
    pub fn broken(&self, name: &str) -> Option<&[Happening]> {
        let mut broken = self.broken.iter();
        broken
            .find(|(broken, _)| *broken == name)
            .map(|(_, way)| &way[..])
    }
}

/// Checks every state of `world`, and searches for livelocks.
///
/// # Errors
/// There are more states than [`STATES_MAX`].
pub fn check(world: &World) -> Result<Findings, TooMany> {
    let found = endless::search(world, STATES_MAX, Happening::fairness)?;
    let checker = world.clone().checker().spawn_bfs().join();
    let mut discoveries = checker.discoveries();
    // `THROUGH` is the property that all tasks can finish. Finding an example of it is the good case.
    let through = discoveries.remove(THROUGH).is_some();
    let mut broken: Vec<_> = discoveries
        .into_iter()
        .map(|(name, path)| (name, path.into_actions()))
        .collect();
    if !through {
        broken.push((THROUGH, Vec::new()));
    }
    broken.sort();
    Ok(Findings {
        states: found.states,
        broken,
        cyclic: found.cyclic,
        endless: found.endless,
    })
}

impl Model for World {
    type State = Cluster;
    type Action = Happening;

    fn init_states(&self) -> Vec<Cluster> {
        let cached = self.setup.cached.iter();
        let state = cached.fold(self.start(), |state, &page| self.cache(state, page));
        let mut turn = Turn::new(&self.setup, &state);
        for task in 0..self.setup.tasks.len() {
            turn.settle(task);
        }
        vec![turn.end()]
    }

    fn actions(&self, state: &Cluster, actions: &mut Vec<Happening>) {
        self.happenings(state, |happening| {
            actions.push(happening);
            false
        });
    }

    fn next_state(&self, state: &Cluster, happening: Happening) -> Option<Cluster> {
        let mut turn = Turn::new(&self.setup, state);
        match happening {
            Happening::Task(task) => turn.step(usize::from(task)),
            Happening::Master(place) => {
                let place = usize::from(place);
                let lock = usize::from(self.setup.lock_of(place));
                let node = usize::from(self.setup.node_of(place));
                let message = turn.state.sites[place].edit().up.pop_front()?;
                let master = turn.state.masters[lock];
                let (master, news) = self.masters.step(master, node, message);
                turn.state.masters[lock] = master;
                for (node, news) in news {
                    let place = self.setup.place(node as u8, lock as Lock);
                    turn.state.sites[place].edit().down.push_back(news);
                }
            }
            Happening::Node(place) => turn.at(usize::from(place), Site::hear),
            Happening::Hook(place) => {
                let keeps_pages = self.setup.sabotage == Some(Sabotage::PagesKept);
                turn.at(usize::from(place), |site, answers| {
                    site.hook_done(keeps_pages, answers);
                });
            }
            Happening::Timer(place) => turn.at(usize::from(place), Site::timer),
            Happening::Interrupt(task) => turn.interrupt(usize::from(task)),
            Happening::GiveUp { task, early } => {
                let task = usize::from(task);
                if let Work::Rename { locks, .. } = &self.setup.tasks[task].work {
                    turn.give_up(task, locks, early);
                }
            }
        }
        Some(turn.end())
    }

    fn format_step(&self, state: &Cluster, happening: Happening) -> Option<String> {
        let next = self.next_state(state, happening)?;
        let said = self.say(state, happening, &next);
        Some(format!("{said}\n\n{}", self.sum_up(&next)))
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::all()
    }
}
