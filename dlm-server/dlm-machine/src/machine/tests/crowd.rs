//! Tests that a simulated cluster of lock servers (`World`) does little work per join and per tick, even with the
//! maximum number of sessions. A *master* holds the lock table of one shard of the resources, and the *map* tells
//! clients which server has each shard.

use dlm_core::call::{Call, CallAnswer, CallId};
use dlm_core::cluster::limits::SESSIONS_MAX;
use dlm_core::cluster::{ClusterOptions, CommandRefusal, Name, Timing, Versions};
use dlm_core::{LogIndex, Mode, SessionId};

use super::super::{Input, Notice};
use super::world::World;

const TICK_US: u64 = Timing::DEFAULT.tick_us;

/// Makes calls at the leader, all at once, and returns the answers.
fn ask(world: &mut World, calls: impl Iterator<Item = Call>) -> Vec<CallAnswer> {
    let (leader, call) = (world.leader().expect("a leader"), CallId(u64::MAX));
    world.answers.clear();
    let count = calls
        .map(|asked| world.input(leader, Input::Call { call, asked }))
        .count();
    let answers = |world: &World| -> Vec<_> {
        let ours = world.answers.iter().filter(|(of, _)| *of == call);
        ours.map(|(_, answer)| answer.clone()).collect()
    };
    world.until("all calls are answered", |world| {
        answers(world).len() == count
    });
    answers(world)
}

/// Returns a cluster with the maximum number of sessions. Session 1 is a live client. The others join, open a
/// lockspace, and never renew their leases.
fn crowded() -> World {
    let mut world = World::keeping(1, &[0, 1, 2], 1 << 16);
    world.settle();
    world.open_space(1, ClusterOptions::default());
    let numbers = 2..=SESSIONS_MAX as u64;
    ask(&mut world, numbers.clone().map(join));
    let open = |number: u64| Call::OpenLockspace {
        session: SessionId(number),
        nonce: u128::from(number) << 64,
        name: Name::lossy(&format!("space{}", number % 1000)),
        options: None,
    };
    let opened = ask(&mut world, numbers.map(open));
    assert!(
        opened
            .iter()
            .all(|one| matches!(one, CallAnswer::Opened { .. }))
    );
    world
}

fn join(number: u64) -> Call {
    Call::Join {
        nonce: u128::from(number) << 64,
        name: Name::lossy("one of many"),
        versions: Versions { min: 1, max: 1 },
        attests: None,
    }
}

/// Returns the index that tells session 2 whether to fetch the map.
fn map_index(world: &mut World) -> LogIndex {
    let (session, nonce) = (SessionId(2), 2 << 64);
    match ask(world, [Call::KeepAlive { session, nonce }].into_iter())[..] {
        [CallAnswer::Alive { map_index, .. }] => map_index,
        ref other => panic!("{other:?}"),
    }
}

/// Counts the masters that keep a record of a session.
fn records(world: &World, session: u64) -> usize {
    let masters = world
        .runs()
        .flat_map(|server| world.machine(server).masters());
    masters
        .filter(|one| one.table().has_session(SessionId(session)))
        .count()
}

#[test]
fn a_join_causes_no_map_fetches_and_no_records_at_masters() {
    let mut world = crowded();
    let full = CallAnswer::Refused(CommandRefusal::Sessions);
    assert_eq!(ask(&mut world, [join(1 << 20)].into_iter()), [full]);
    let joined = world.machine(0).state().sessions()[&SessionId(2)].joined;
    assert_eq!(map_index(&mut world), joined);
    world.hold(0, 1, "one", Mode::Ex);
    let applied = world.machine(0).state().applied();
    world.kill(world.follower());
    world.run(1_000_000);
    assert!(map_index(&mut world) > applied);
    assert_eq!((records(&world, 1), records(&world, 2)), (1, 0));
}

#[test]
fn a_new_leader_purges_thousands_of_dead_sessions_a_few_per_tick() {
    let mut world = crowded();
    world.notices.clear();
    world.kill(world.leader().expect("a leader"));
    let server = world.follower();
    let until = world.now.plus(30_000_000);
    while world.machine(server).state().sessions().len() > 1 {
        let before = world.machine(server).state().applied();
        world.run(TICK_US);
        assert!(world.machine(server).state().applied().0 - before.0 <= 256);
        assert!(world.now < until);
    }
    world.settle();
    world.until("the masters have no backlog", |world| {
        !world.runs().any(|one| world.machine(one).is_behind())
    });
    let masters = world
        .runs()
        .flat_map(|server| world.machine(server).masters());
    assert_eq!(masters.flat_map(|one| one.unknown()).count(), 0);
    assert!(
        !world
            .notices
            .iter()
            .any(|(_, one)| matches!(one, Notice::Lost { .. }))
    );
    world.hold(0, 1, "one", Mode::Ex);
}
