//! The properties that the model checker verifies for the locking of direct I/O on a cluster filesystem. A `World` is a
//! scenario of tasks and nodes, and a `Cluster` is one of its states. A *site* is one node's side of one lock (a
//! glock), and a *place* is a site's index. `ordered` is the locking policy that the product uses; it *cycles* when it
//! releases an I/O's locks and takes them again in order.
//!
//! | name | statement | needed for |
//! |---|---|---|
//! | no deadlock | if no action is left, every task has finished | every waiter |
//! | deadlocks are detected | if a task waits forever for a lock, the deadlock search finds a cycle | diagnosis |
//! | held locks are granted | the lock manager has granted every lock that a task holds | exclusion between nodes |
//! | no stale page | a page is readable only under SH or EX at the lock manager, writable only under EX | coherence |
//! | pins under locks | a task holds the lock of every page that it has pinned | revocation, which waits for pins |
//! | cycles are bounded | `ordered` cycles at most once per other file, twice if read and written | termination |
//! | all tasks can finish | in some execution, all tasks finish | keeping the other checks from being vacuous |
//! | invariants hold | no state machine breaks an invariant, and no wait fails | all of the above |

use stateright::Property;

use dlm_core::deadlock::{self, GlockReport, Graph, HolderReport, NodeReport, Role};
use dlm_core::{LockspaceId, SessionId};
use fs_core::direct_io::Policy;
use glock_core::State;

use crate::io::cycles_max;
use crate::setup::Work;
use crate::task::Hold;
use crate::world::{Cluster, World};

/// No state is a deadlock.
pub const ENDS: &str = "no deadlock";
/// The lock manager detects every deadlock.
pub const SEEN: &str = "deadlocks are detected";
/// The lock manager has granted every lock that a task holds.
pub const HOLDS: &str = "held locks are granted";
/// A page is cached only under its lock.
pub const PAGES: &str = "no stale page";
/// A page is pinned only under its lock.
pub const PINS: &str = "pins under locks";
/// `ordered` stays within its bound on lock cycles.
pub const CYCLES: &str = "cycles are bounded";
/// Some execution finishes all tasks, so the check is not vacuous.
pub const THROUGH: &str = "all tasks can finish";
/// No invariant is broken, and no wait fails.
pub const RIGHT: &str = "invariants hold";

pub fn all() -> Vec<Property<World>> {
    vec![
        Property::always(ENDS, |world, state| !is_deadlock(world, state)),
        Property::always(SEEN, is_seen),
        Property::always(HOLDS, holds),
        Property::always(PAGES, pages),
        Property::always(PINS, |_, state| pins(state)),
        Property::always(CYCLES, cycles),
        Property::sometimes(THROUGH, |_, state: &Cluster| {
            state.tasks.iter().all(|task| task.is_over())
        }),
        Property::always(RIGHT, |_, state| wrong(state).is_none()),
    ]
}

/// Returns whether a task is unfinished although the world can make no progress.
pub fn is_deadlock(world: &World, state: &Cluster) -> bool {
    !state.tasks.iter().all(|task| task.is_over()) && world.is_still(state)
}

/// Checks that the lock manager detects any deadlock. Worlds with a deliberate bug are exempt, because their tasks can
/// wait for things other than locks.
fn is_seen(world: &World, state: &Cluster) -> bool {
    world.setup.sabotage.is_some()
        || !is_deadlock(world, state)
        || !wait_graph(world, state).cycles.is_empty()
}

/// Returns the glock state that the lock manager has granted to a place.
fn granted(world: &World, state: &Cluster, place: usize) -> State {
    let lock = usize::from(world.setup.lock_of(place));
    let node = usize::from(world.setup.node_of(place));
    State::of_mode(state.masters[lock].granted[node]).unwrap_or(State::Un)
}

fn holds(world: &World, state: &Cluster) -> bool {
    let tasks = world.setup.tasks.iter().zip(&state.tasks);
    tasks.into_iter().all(|(plan, task)| {
        task.holds
            .iter()
            .enumerate()
            .all(|(lock, hold)| match *hold {
                Hold::Held(held) => {
                    let place = world.setup.place(plan.node, lock as u8);
                    granted(world, state, place).covers(held)
                }
                _ => true,
            })
    })
}

fn pages(world: &World, state: &Cluster) -> bool {
    let mut sites = state.sites.iter().enumerate();
    sites.all(|(place, site)| granted(world, state, place).covers(site.caches()))
}

fn pins(state: &Cluster) -> bool {
    state.tasks.iter().all(|task| {
        let held = |&lock: &u8| matches!(task.holds[usize::from(lock)], Hold::Held(_));
        task.pins.iter().all(held)
    })
}

fn cycles(world: &World, state: &Cluster) -> bool {
    if world.setup.policy != Policy::Ordered {
        return true;
    }
    let mut tasks = world.setup.tasks.iter().zip(&state.tasks);
    tasks.all(|(plan, task)| match (&plan.work, &task.io) {
        (Work::Direct { target, buffer, .. }, Some(io)) => io.cycles <= cycles_max(*target, buffer),
        _ => true,
    })
}

/// Returns the first violation recorded by a task or a site, if any.
pub fn wrong(state: &Cluster) -> Option<&'static str> {
    let tasks = state.tasks.iter().filter_map(|task| task.wrong);
    let sites = state.sites.iter().filter_map(|site| site.violation);
    tasks.chain(sites).next()
}

/// Runs the real deadlock search on its usual input: the lock manager's tables, and each node's report of the tasks
/// behind its locks.
pub(crate) fn wait_graph(world: &World, state: &Cluster) -> Graph {
    let setup = &world.setup;
    let tables = (0..setup.locks()).zip(&state.masters);
    let views = tables.filter_map(|(lock, &master)| {
        let mut view = world.masters.view(master)?;
        view.name = setup.name(lock).resource();
        Some(view)
    });
    let views: Vec<_> = views.collect();
    let lockspace = views.first().map_or(LockspaceId(0), |view| view.lockspace);
    let reports: Vec<NodeReport> = (0..setup.nodes)
        .map(|node| report(world, state, node, lockspace))
        .collect();
    deadlock::build(&views, &reports)
}

/// Returns a node's report of its tasks.
fn report(world: &World, state: &Cluster, node: u8, lockspace: LockspaceId) -> NodeReport {
    let setup = &world.setup;
    let glock = |lock| {
        let site = &state.sites[setup.place(node, lock)];
        let holders = site.glock.holders().map(|holder| HolderReport {
            serial: holder.id.0,
            owner: holder.owner,
            mode: holder.state.mode(),
            granted: holder.granted,
            role: Role::Operation,
            pins: u32::from(site.pins),
            age_us: 0,
        });
        GlockReport {
            lockspace,
            name: setup.name(lock).resource(),
            holders: holders.collect(),
        }
    };
    NodeReport {
        session: SessionId(u64::from(node)),
        tasks: Vec::new(),
        glocks: (0..setup.locks()).map(glock).collect(),
    }
}
