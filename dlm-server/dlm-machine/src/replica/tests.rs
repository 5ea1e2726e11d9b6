//! Tests of the lock servers' Raft replicas. They run in `World`, a seeded, single-threaded simulation of a cluster
//! with its disks and network. `converge` runs it until all servers have committed a new entry.
//!
//! `GLOCKWORK_SEED=N cargo test -p dlm-machine --lib replica::` runs that seed only.

mod world;

use dlm_core::{LogIndex, ServerId, Tick};
use glockwork_testing::seeds::{given, run_each};

use super::*;
use crate::members::{MemberChange, ServerIdentity};
use crate::storage::{Fault, StorageError};
use world::{World, identity};

/// A seed takes about five milliseconds in a debug build.
const SEEDS: u64 = 300;

fn seeds() -> impl Iterator<Item = u64> {
    given().unwrap_or(0..SEEDS)
}

fn each_seed(run: impl FnMut(u64)) {
    run_each(SEEDS, "-p dlm-machine --lib replica::", run);
}

/// Injects faults for a while, then heals them. Checks that every server has the committed entries, and that new
/// entries commit.
fn storm(seed: u64, servers: u64) -> World {
    let mut world = World::new(seed, servers);
    for _ in 0..60 {
        world.disturb();
        world.propose();
        world.run(100_000);
    }
    world.heal();
    world.converge();
    world
}

#[test]
fn logs_agree_and_committed_entries_survive() {
    let mut committed = 0;
    each_seed(|seed| {
        let servers = if seed % 2 == 0 { 3 } else { 5 };
        committed += storm(seed, servers).agreed.len();
    });
    let each = committed / seeds().count();
    assert!(each > 10, "too few entries committed per seed: {each}");
}

#[test]
fn logs_agree_while_the_members_change() {
    let mut changed = 0;
    each_seed(|seed| {
        let mut world = World::new(seed, 5);
        for _ in 0..60 {
            world.disturb();
            world.change_any();
            world.propose();
            world.run(100_000);
        }
        world.heal();
        world.converge();
        changed += usize::from(world.members().voters() != 5);
    });
    assert!(
        changed * 2 > seeds().count(),
        "most seeds change the voters"
    );
}

#[test]
fn the_same_seed_makes_the_same_run() {
    for seed in seeds().take(10) {
        let trace = |seed| storm(seed, 5).trace;
        assert_eq!(trace(seed), trace(seed), "seed {seed}");
        assert_ne!(trace(seed), trace(seed + 1000), "seeds differ");
    }
}

#[test]
fn a_single_server_commits_by_itself() {
    let mut world = World::founded(7);
    world.converge();
    let before = world.agreed.len();
    world.crash(0);
    world.start(0);
    world.converge();
    assert!(world.agreed.len() > before);
}

/// A lone voter does not wait for an election timeout. A server in a cluster with other voters does not lead at once.
#[test]
fn one_server_alone_leads_as_soon_as_it_starts() {
    let mut world = World::founded(8);
    for _ in 0..3 {
        world.start(0);
        assert!(world.replica(0).decides_alone());
        assert_eq!(world.leader(), Some(0));
        world.propose();
        world.run(50_000);
        world.crash(0);
    }
    let mut world = World::new(8, 3);
    assert!(!world.replica(0).decides_alone());
    assert_eq!(world.leader(), None);
}

#[test]
fn servers_are_added_get_a_vote_and_are_removed() {
    each_seed(|seed| {
        let mut world = World::founded(seed);
        world.converge();
        for number in 2..=3 {
            let server = ServerId(number);
            world.join(server);
            let identity = identity(number).server_identity;
            world.change(MemberChange::AddLearner { server, identity });
            world.converge();
            world.change(MemberChange::Promote { server });
            world.converge();
        }
        assert_eq!(world.members().voters(), 3);
        let server = ServerId(1);
        world.transfer(ServerId(3));
        world.change(MemberChange::Remove { server });
        world.crash(0);
        world.converge();
        assert_eq!((world.members().len(), world.members().voters()), (2, 2));
    });
}

#[test]
fn a_wiped_server_is_cut_off_under_its_old_number() {
    let mut world = World::new(3, 3);
    world.converge();
    world.wipe(1);
    assert!(matches!(
        world.open(1),
        Err(StorageError::NotCreated { .. })
    ));
    // Set it up again to join, with a new identity. It and the other servers refuse each other's messages.
    world.rejoin(1, ServerIdentity(99));
    world.converge_but(1);
    assert!(world.refused.contains(&MessageRefusal::Recipient));
    assert!(world.applied(1).is_empty());
    // The wiped server and one other do not form a majority.
    world.crash(0);
    let before = world.agreed.len();
    world.run(3_000_000);
    world.propose();
    world.run(1_000_000);
    assert_eq!(
        world.agreed.len(),
        before,
        "the wiped server must not count"
    );
    world.start(0);
    let server = ServerId(2);
    world.change(MemberChange::Remove { server });
    let identity = ServerIdentity(99);
    world.change(MemberChange::AddLearner { server, identity });
    world.change(MemberChange::Promote { server });
    world.converge();
    assert_eq!(world.members().voters(), 3);
}

#[test]
fn a_replaced_server_follows_a_leader_that_was_replaced_since_the_last_snapshot() {
    // One of these puts the last snapshot before both replacements.
    for entries in 1..=8 {
        let mut world = World::new(entries, 3);
        (0..entries).for_each(|_| world.converge());
        for (leader, number) in [(3, 1), (1, 2)] {
            world.transfer(ServerId(leader));
            let (server, identity) = (ServerId(number), ServerIdentity(number.into()));
            world.wipe(number as usize - 1);
            world.rejoin(number as usize - 1, identity);
            world.change(MemberChange::Remove { server });
            world.change(MemberChange::AddLearner { server, identity });
            world.change(MemberChange::Promote { server });
        }
        world.converge();
    }
}

#[test]
fn a_disk_that_fails_stops_its_server_only() {
    for fault in [Fault::Full, Fault::Io] {
        let mut world = World::new(11, 3);
        world.converge();
        world.fail(2, Some(fault));
        world.converge_but(2);
        assert!(world.stopped(2), "the server whose disk failed stopped");
        world.start(2);
        world.converge();
    }
}

#[test]
fn a_damaged_entry_is_detected_when_the_storage_is_opened() {
    let mut world = World::new(12, 3);
    world.converge();
    world.crash(0);
    assert!(world.damage(0));
    assert!(matches!(world.open(0), Err(StorageError::Corrupt { .. })));
    world.converge_but(0);
}

#[test]
fn a_read_needs_a_quorum_round() {
    let mut world = World::new(5, 3);
    world.converge();
    let leader = world.leader().expect("a leader");
    let context = Context(1 << 40);
    world.event(leader, Event::Read { context });
    world.run(50_000);
    let ready = |world: &World| {
        let mut answers = world.reads.iter();
        answers
            .any(|action| matches!(action, Action::ReadReady { context: c, .. } if *c == context))
    };
    assert!(ready(&world));
    // The isolated leader keeps its role at first, but completes no quorum round.
    world.cut(leader);
    world.reads.clear();
    world.event(leader, Event::Read { context });
    world.run(100_000);
    assert!(world.reads.is_empty(), "nobody answered");
    world.run(2_000_000);
    assert_eq!(world.reads, [Action::ReadDropped { context }]);
    let follower = world.leader().expect("another leader");
    assert_ne!(follower, leader);
}

/// Measures how long a cluster of three takes to replace a crashed leader, in steps of 10 ms.
#[test]
fn a_crashed_leader_is_replaced_quickly() {
    let mut rounds = Vec::new();
    each_seed(|seed| {
        let mut world = World::new(seed, 3);
        world.converge();
        let old = world.leader().expect("a leader");
        world.crash(old);
        let took = (1..=300).find(|_| {
            world.run(10_000);
            world.leader().is_some()
        });
        rounds.push(took.expect("a leader in 3 s"));
    });
    rounds.sort_unstable();
    let part = |percent: usize| rounds[rounds.len() * percent / 100];
    println!("p50 {} p90 {} p99 {}", part(50), part(90), part(99));
    // This includes split votes. The longest election timeout is 500 ms.
    assert!(part(50) < 40 && part(99) < 60, "{rounds:?}");
}

#[test]
fn invalid_proposals_and_messages_are_refused() {
    let mut world = World::new(9, 3);
    world.converge();
    let leader = world.leader().expect("a leader");
    let follower = (leader + 1) % 3;
    let mut answers = |server: usize, event: Event| {
        let mut out = Vec::new();
        let now = world.now;
        world.replica(server).step(now, event, &mut out);
        out
    };
    let context = Context(77);
    let dropped = |why| Action::ProposalDropped { context, why };
    let propose = |len| Event::Propose {
        context,
        bytes: vec![1; len],
    };
    for len in [0, PROPOSAL_BYTES_MAX + 1] {
        assert!(answers(leader, propose(len)).contains(&dropped(Dropped::Size)));
    }
    let known = Some(ServerId(leader as u64 + 1));
    let why = Dropped::NotLeader { leader: known };
    assert!(answers(follower, propose(1)).contains(&dropped(why)));
    assert!(answers(follower, Event::Read { context }).contains(&Action::ReadDropped { context }));
    let server = ServerId(leader as u64 + 1);
    let change = MemberChange::Remove { server };
    let remove = Event::Change { context, change };
    assert!(answers(leader, remove).contains(&dropped(Dropped::Leader)));
    let from = ServerId(follower as u64 + 1);
    for (bytes, why) in [
        (vec![], MessageRefusal::Garbled),
        (vec![1; 48], MessageRefusal::Garbled),
        (vec![1; 60], MessageRefusal::Cluster),
    ] {
        let message = Event::Message { from, bytes };
        assert!(answers(leader, message).contains(&Action::MessageRefused { from, why }));
    }
}

#[test]
#[should_panic(expected = "the snapshot is beyond the applied index")]
fn a_snapshot_beyond_the_applied_index_panics() {
    let mut world = World::new(21, 3);
    world.converge();
    let index = LogIndex(world.replica(0).applied().0 + 1);
    let bytes = Vec::new();
    let made = Event::SnapshotMade { index, bytes };
    let now = Tick(world.now.0);
    world.replica(0).step(now, made, &mut Vec::new());
}

#[test]
fn a_restored_server_notices_that_and_elects_nobody() {
    let mut world = World::new(3, 3);
    world.converge();
    let leader = world.leader().unwrap();
    let [restored, behind] = [1, 2].map(|step| (leader + step) % 3);
    let copy = world.back_up(restored);
    world.start(restored);
    world.converge();
    world.crash(behind);
    world.converge();
    world.restore(restored, copy);
    world.run(200_000);
    assert_eq!(world.replica(restored).rollback(), Some(Rollback::Ours));
    // Both lack a committed entry, and they would be a majority.
    world.crash(leader);
    world.start(behind);
    world.run(5_000_000);
    assert_eq!(world.leader(), None);
}

#[test]
fn a_restored_server_commits_no_entries_that_were_replaced() {
    let mut world = World::new(3, 3);
    world.converge();
    let deposed = world.leader().unwrap();
    world.cut(deposed);
    (0..20).for_each(|_| drop(world.propose()));
    world.run(2_000_000);
    let copy = world.back_up(deposed);
    world.heal();
    world.converge();
    // An append that is still on its way would repair the log.
    world.run(500_000);
    world.restore(deposed, copy);
    world.run(200_000);
    assert_eq!(world.replica(deposed).rollback(), Some(Rollback::Ours));
}

#[test]
fn a_server_does_not_follow_a_restored_majority() {
    let mut world = World::new(3, 3);
    world.converge();
    let intact = world.leader().unwrap();
    let copies = [1, 2].map(|step| {
        let server = (intact + step) % 3;
        let copy = world.back_up(server);
        world.start(server);
        world.converge();
        (server, copy)
    });
    world.cut(intact);
    world.run(1_000_000);
    for (server, copy) in copies {
        world.restore(server, copy);
    }
    world.run(3_000_000);
    world.heal();
    world.run(1_000_000);
    assert_eq!(world.replica(intact).rollback(), Some(Rollback::Others));
}
