//! The properties that the model checker verifies for the locking of direct I/O on a cluster filesystem. A `World` is a
//! scenario of tasks and nodes. A *site* is one node's side of one lock (a glock). `ordered` is the locking policy that
//! the product uses; it *cycles* when it releases an I/O's locks and takes them again in order.
//!
//! | name | statement | needed for |
//! |---|---|---|
//! | no deadlock | if no action is left, every task has finished | every waiter |
//! | deadlocks are detected | if a task waits forever for a lock, the deadlock search finds a cycle | diagnosis |
//! | held locks are granted | the lock manager has granted every lock that a task holds | exclusion between nodes |
//! | no stale page | a page is readable only under SH or EX at the lock manager, writable only under EX | coherence |
//! | pins under locks | a task holds the lock of every page that it has pinned | revocation, which waits for pins |
//! | cycles are bounded | a bounded policy retries only as often as its `Guarantee` allows | termination |
//! | all tasks can finish | in some execution, all tasks finish | keeping the other checks from being vacuous |
//! | invariants hold | no state machine breaks an invariant, and no wait fails | all of the above |

use stateright::Property;

use dlm_core::deadlock::{self, GlockReport, Graph, HolderReport, NodeReport, Role};
use dlm_core::{LockspaceId, SessionId};
use fs_core::direct_io::Guarantee;
use glock_core::State;

use crate::io::cycles_max;
use crate::setup::Work;
use crate::task::Hold;
use crate::world::{ClusterState, World};

pub const NO_DEADLOCK: &str = "no deadlock";
pub(crate) const DEADLOCKS_DETECTED: &str = "deadlocks are detected";
pub(crate) const LOCKS_GRANTED: &str = "held locks are granted";
pub const NO_STALE_PAGE: &str = "no stale page";
pub const PINS_UNDER_LOCKS: &str = "pins under locks";
pub(crate) const CYCLES_BOUNDED: &str = "cycles are bounded";
pub const CAN_FINISH: &str = "all tasks can finish";
pub(crate) const INVARIANTS: &str = "invariants hold";

pub fn all() -> Vec<Property<World>> {
    vec![
        Property::always(NO_DEADLOCK, |world, state| !is_deadlock(world, state)),
        Property::always(DEADLOCKS_DETECTED, deadlock_is_detected),
        Property::always(LOCKS_GRANTED, locks_are_granted),
        Property::always(NO_STALE_PAGE, no_page_is_stale),
        Property::always(PINS_UNDER_LOCKS, |_, state| pins_are_locked(state)),
        Property::always(CYCLES_BOUNDED, cycles_are_bounded),
        Property::sometimes(CAN_FINISH, |_, state: &ClusterState| {
            state.tasks.iter().all(|task| task.is_over())
        }),
        Property::always(INVARIANTS, |_, state| violation(state).is_none()),
    ]
}

/// Returns whether a task is unfinished although the world can make no progress.
pub(crate) fn is_deadlock(world: &World, state: &ClusterState) -> bool {
    !state.tasks.iter().all(|task| task.is_over()) && world.is_stuck(state)
}

/// Checks that the lock manager detects any deadlock. Worlds with a deliberate bug are exempt, because their tasks can
/// wait for things other than locks.
fn deadlock_is_detected(world: &World, state: &ClusterState) -> bool {
    world.setup.injected_bug.is_some()
        || !is_deadlock(world, state)
        || !wait_graph(world, state).cycles.is_empty()
}

/// Returns the glock state that the lock manager has granted to the site with this index.
fn granted(world: &World, state: &ClusterState, index: usize) -> State {
    let lock = usize::from(world.setup.lock_of(index));
    let node = usize::from(world.setup.node_of(index));
    State::of_mode(state.masters[lock].granted[node]).unwrap_or(State::Un)
}

fn locks_are_granted(world: &World, state: &ClusterState) -> bool {
    let tasks = world.setup.tasks.iter().zip(&state.tasks);
    tasks.into_iter().all(|(plan, task)| {
        task.holds
            .iter()
            .enumerate()
            .all(|(lock, hold)| match *hold {
                Hold::Held(held) => {
                    let index = world.setup.site_index(plan.node, lock as u8);
                    granted(world, state, index).covers(held)
                }
                _ => true,
            })
    })
}

fn no_page_is_stale(world: &World, state: &ClusterState) -> bool {
    let mut sites = state.sites.iter().enumerate();
    sites.all(|(index, site)| granted(world, state, index).covers(site.caches()))
}

fn pins_are_locked(state: &ClusterState) -> bool {
    state.tasks.iter().all(|task| {
        let held = |&lock: &u8| matches!(task.holds[usize::from(lock)], Hold::Held(_));
        task.pins.iter().all(held)
    })
}

fn cycles_are_bounded(world: &World, state: &ClusterState) -> bool {
    let mut tasks = world.setup.tasks.iter().zip(&state.tasks);
    tasks.all(|(plan, task)| match (&plan.work, &task.io) {
        (Work::Direct { target, buffer, .. }, Some(io)) => {
            match world.setup.policies[usize::from(plan.node)].guarantee() {
                Guarantee::Bounded { fault_ins } => {
                    io.retries <= fault_ins + cycles_max(*target, buffer)
                }
                Guarantee::Nothing | Guarantee::NoDeadlock => true,
            }
        }
        _ => true,
    })
}

/// Returns the first violation recorded by a task or a site, if any.
pub fn violation(state: &ClusterState) -> Option<&'static str> {
    let tasks = state.tasks.iter().filter_map(|task| task.violation);
    let sites = state.sites.iter().filter_map(|site| site.violation);
    tasks.chain(sites).next()
}

/// Runs the real deadlock search on its usual input: the lock manager's tables, and each node's report of the tasks
/// behind its locks.
pub(crate) fn wait_graph(world: &World, state: &ClusterState) -> Graph {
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
fn report(world: &World, state: &ClusterState, node: u8, lockspace: LockspaceId) -> NodeReport {
    let setup = &world.setup;
    let glock = |lock| {
        let site = &state.sites[setup.site_index(node, lock)];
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
