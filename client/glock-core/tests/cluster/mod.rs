//! Runs the glocks of competing nodes against a real lock table, with events in random order, and checks exclusion,
//! cache coherence and liveness. `World` holds the nodes, the table, and the messages between them.

mod world;

use glock_core::glock::HoldRule;
use glock_core::{Failure, HolderFlags, Input, Release, State};
use proptest::prelude::*;

use world::{GLOCKS, NODES, Phase, World};

#[derive(Clone, Copy, Debug)]
enum Action {
    Enqueue {
        node: usize,
        glock: usize,
        state: State,
        flags: HolderFlags,
    },
    Release {
        which: usize,
        release: Release,
    },
    Interrupt {
        which: usize,
    },
    /// Delivers the node's next message to the lock table; `ToNode` does the reverse.
    ToTable {
        node: usize,
    },
    ToNode {
        node: usize,
    },
    /// Completes the node's oldest running hook (write-back, invalidation or load).
    Hook {
        node: usize,
    },
    Advance {
        micros: u64,
    },
    /// Delays the demotion of all the node's glocks, as for an operation that needs them together.
    Keep {
        node: usize,
    },
    Demote {
        node: usize,
        glock: usize,
    },
    Settle,
}

fn enqueue() -> impl Strategy<Value = Action> {
    let state = prop_oneof![Just(State::Sh), Just(State::Df), Just(State::Ex)];
    let flags = prop_oneof![
        6 => Just(HolderFlags::empty()),
        2 => Just(HolderFlags::TRY),
        2 => Just(HolderFlags::TRY_1CB),
        3 => Just(HolderFlags::FAULT),
        1 => Just(HolderFlags::NOBLOCK),
        1 => Just(HolderFlags::NOCACHE),
        1 => Just(HolderFlags::EXACT),
    ];
    (0..NODES, 0..GLOCKS, state, flags).prop_map(|(node, glock, state, flags)| Action::Enqueue {
        node,
        glock,
        state,
        flags,
    })
}

fn action() -> impl Strategy<Value = Action> {
    let release = prop_oneof![Just(Release::Normal), Just(Release::Yield)];
    prop_oneof![
        4 => enqueue(),
        3 => (0..8usize, release).prop_map(|(which, release)| Action::Release { which, release }),
        1 => (0..8usize).prop_map(|which| Action::Interrupt { which }),
        5 => (0..NODES).prop_map(|node| Action::ToTable { node }),
        5 => (0..NODES).prop_map(|node| Action::ToNode { node }),
        4 => (0..NODES).prop_map(|node| Action::Hook { node }),
        1 => (1..2_000u64).prop_map(|micros| Action::Advance { micros }),
        2 => (0..NODES).prop_map(|node| Action::Keep { node }),
        1 => (0..NODES, 0..GLOCKS).prop_map(|(node, glock)| Action::Demote { node, glock }),
        1 => Just(Action::Settle),
    ]
}

fn act(world: &mut World, action: Action) {
    match action {
        Action::Enqueue {
            node,
            glock,
            state,
            flags,
        } => world.enqueue(node, glock, state, flags),
        Action::Release { which, release } => {
            if let Some(&id) = world.tasks_in(Phase::Holds).get(which) {
                world.release(id, release);
            }
        }
        Action::Interrupt { which } => {
            if let Some(&id) = world.tasks_in(Phase::Waits).get(which) {
                world.interrupt(id);
            }
        }
        Action::ToTable { node } => _ = world.deliver_to_table(node),
        Action::ToNode { node } => _ = world.deliver_to_node(node),
        Action::Hook { node } => _ = world.return_hook(node),
        Action::Advance { micros } => world.advance(micros),
        Action::Keep { node } => world.keep(node),
        Action::Demote { node, glock } => world.step(node, glock, Input::Demote),
        Action::Settle => settle(world),
    }
}

/// Runs until only a release can make progress. Then checks that no try waits, and that each waiter's glock has a
/// holder.
fn settle(world: &mut World) {
    world.settle();
    for id in world.tasks_in(Phase::Waits) {
        let waiter = world.tasks[&id];
        let tries = HolderFlags::TRY | HolderFlags::TRY_1CB | HolderFlags::NOBLOCK;
        assert!(!waiter.flags.intersects(tries), "a try waits for a holder");
        let held = world
            .tasks_in(Phase::Holds)
            .iter()
            .any(|id| world.tasks[id].glock == waiter.glock);
        assert!(
            held,
            "{} waits on node {} although no task holds the glock",
            waiter.state, waiter.node
        );
    }
}

fn run(rule: HoldRule, actions: &[Action]) {
    let mut world = World::new(rule);
    for &action in actions {
        act(&mut world, action);
    }
    let tasks = world.tasks.len();
    for _ in 0..=tasks {
        settle(&mut world);
        for id in world.tasks_in(Phase::Holds) {
            world.release(id, Release::Normal);
        }
    }
    for task in world.tasks.values() {
        let served = match task.phase {
            Phase::Released | Phase::Failed(Failure::Interrupted) => true,
            Phase::Failed(Failure::TryFailed) => task
                .flags
                .intersects(HolderFlags::TRY | HolderFlags::TRY_1CB | HolderFlags::NOBLOCK),
            Phase::Failed(_) | Phase::Waits | Phase::Holds => false,
        };
        assert!(
            served,
            "{} on node {}: {:?}",
            task.state, task.node, task.phase
        );
    }
    for node in 0..NODES {
        for glock in 0..GLOCKS {
            world.step(node, glock, Input::Free);
        }
    }
    world.settle();
    assert!(world.all_free());
    assert_eq!(world.locks_at_table(), 0);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn nodes_exclude_each_other_and_everyone_is_served(
        actions in prop::collection::vec(action(), 1..200)
    ) {
        for &rule in HoldRule::ALL {
            run(rule, &actions);
        }
    }
}

/// A node with an endless series of local holders must not keep the glock from another node.
#[test]
fn a_stream_of_local_holders_does_not_starve_another_node() {
    for flags in [HolderFlags::empty(), HolderFlags::FAULT] {
        let mut world = World::new(HoldRule::Turns);
        world.enqueue(0, 0, State::Sh, flags);
        world.settle();
        world.enqueue(1, 0, State::Ex, flags);
        let writer = *world.tasks_in(Phase::Waits).first().unwrap();
        for round in 0.. {
            assert!(round < 100, "the other node starves");
            // There is always a holder: a new one comes before the old one goes.
            let old = world.tasks_in(Phase::Holds);
            world.enqueue(0, 0, State::Sh, flags);
            for id in old {
                world.release(id, Release::Normal);
            }
            for node in 0..NODES {
                world.deliver_to_table(node);
                world.deliver_to_node(node);
                world.return_hook(node);
            }
            world.advance(100);
            if world.tasks[&writer].phase == Phase::Holds {
                break;
            }
        }
        assert_eq!(world.state(1, 0), State::Ex);
    }
}

/// Two nodes upgrade from SH at once. One conversion is refused, that node gives up SH, and both get EX in turn.
#[test]
fn two_upgrades_at_once_are_both_served() {
    let mut world = World::new(HoldRule::Turns);
    for node in 0..2 {
        world.enqueue(node, 0, State::Sh, HolderFlags::empty());
    }
    world.settle();
    for id in world.tasks_in(Phase::Holds) {
        world.release(id, Release::Normal);
    }
    for node in 0..2 {
        world.enqueue(node, 0, State::Ex, HolderFlags::empty());
    }
    for _ in 0..2 {
        settle(&mut world);
        let holds = world.tasks_in(Phase::Holds);
        assert_eq!(holds.len(), 1);
        world.release(holds[0], Release::Normal);
    }
    assert_eq!(world.tasks_in(Phase::Waits), []);
}

/// Under gfs2's rule, a demoted node requests the demanded state although none of its tasks wants it. Such requests for
/// SH and DF must not keep causing each other once all tasks are done.
#[test]
fn idle_nodes_stop_passing_sh_and_df_around() {
    let enqueue = |node, state| Action::Enqueue {
        node,
        glock: 0,
        state,
        flags: HolderFlags::empty(),
    };
    let actions = [
        enqueue(1, State::Sh),
        enqueue(0, State::Sh),
        Action::Demote { node: 0, glock: 0 },
        Action::Settle,
        enqueue(0, State::Sh),
        enqueue(2, State::Df),
    ];
    run(HoldRule::Gfs2, &actions);
}
