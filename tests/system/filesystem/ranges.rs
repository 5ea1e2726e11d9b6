//! Tests advisory file locks between the tasks (threads) of two filesystem nodes: `flock` and POSIX byte ranges.

use std::ops::Range;
use std::sync::Barrier;
use std::sync::atomic::AtomicI32;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread::{scope, sleep};
use std::time::Duration;

use fs_node::IfHeld::{Fail, Wait};
use fs_node::LockKind::{Exclusive, Shared};
use fs_node::Policy::Ordered;
use fs_node::{END, IoError, LockKind, Node, StoreFault, Task};
use glockwork_testing::wait::until;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::{finish, new_cluster, on_nodes};

/// How long a test waits to check that something does not happen.
const NOT_YET: Duration = Duration::from_millis(100);

fn a_file(node: &Node, name: &str) -> u64 {
    let task = node.task("maker");
    task.create_file(task.root(), name).expect("a file")
}

#[track_caller]
fn refused<T>(outcome: Result<T, IoError>) {
    assert!(matches!(outcome, Err(IoError::WouldBlock)));
}

#[test]
fn files_are_locked_as_a_whole() {
    on_nodes(2, |nodes| {
        let file = a_file(&nodes[0], "file");
        let (one, other) = (nodes[0].task("one"), nodes[1].task("other"));
        let shared = one.flock(file, Shared, Wait).expect("the file is unlocked");
        let same = one.flock(file, Shared, Fail).expect("shared on the node");
        let across = other.flock(file, Shared, Wait).expect("shared");
        refused(one.flock(file, Exclusive, Fail));
        refused(other.flock(file, Exclusive, Fail));
        // A conversion releases the old lock even if it fails.
        refused(same.convert(Exclusive, Fail));
        drop(shared);
        let across = across
            .convert(Exclusive, Wait)
            .expect("no other holder is left");
        assert_eq!(across.kind(), Exclusive);
        refused(one.flock(file, Shared, Fail));
        let (tell, told) = channel();
        scope(|threads| {
            let waits = || {
                let task = nodes[0].task("waits");
                let lock = task.flock(file, Exclusive, Wait).expect("free at last");
                tell.send(lock.kind()).expect("the receiver exists");
            };
            threads.spawn(waits);
            assert_eq!(told.recv_timeout(NOT_YET), Err(RecvTimeoutError::Timeout));
            drop(across);
            assert_eq!(told.recv(), Ok(Exclusive));
        });
    });
}

#[test]
fn ranges_are_locked_split_and_shown() {
    on_nodes(2, |nodes| {
        let file = a_file(&nodes[0], "file");
        let (one, other) = (nodes[0].task("one"), nodes[1].task("other"));
        one.lock_range(file, 0..END, Exclusive, Fail).expect("free");
        one.unlock_range(file, 0..END).expect("unlocked");
        let before = nodes[0].counters().lock_messages;
        one.lock_range(file, 0..END, Exclusive, Fail).expect("free");
        assert_eq!(nodes[0].counters().lock_messages - before, 1);

        refused(other.lock_range(file, 70..71, Shared, Fail));
        let found = other.range_in_the_way(file, 70..71, Shared).expect("seen");
        let found = found.expect("a task holds the range");
        assert_eq!((found.range, found.kind), (0..END, Exclusive));
        assert_eq!(found.session, nodes[0].session().0);
        assert_eq!(found.node, "node1");
        assert_eq!(
            one.range_in_the_way(file, 0..END, Exclusive).expect("seen"),
            None
        );

        one.unlock_range(file, 60..80).expect("a hole");
        other
            .lock_range(file, 70..71, Shared, Fail)
            .expect("in the hole");
        refused(other.lock_range(file, 70..81, Shared, Fail));
        // A refused request leaves the task's earlier locks unchanged.
        refused(one.lock_range(file, 0..END, Exclusive, Fail));
        let found = one.range_in_the_way(file, 0..END, Exclusive).expect("seen");
        assert_eq!(found.map(|lock| lock.range), Some(70..71));
        one.lock_range(file, 0..END, Shared, Fail)
            .expect("both share");
        refused(other.lock_range(file, 70..71, Exclusive, Fail));

        let (tell, told) = channel();
        scope(|threads| {
            threads.spawn(|| {
                let task = nodes[1].task("waits");
                task.lock_range(file, 5..0x1005, Exclusive, Wait)
                    .expect("free at last");
                tell.send(()).expect("the receiver exists");
            });
            assert_eq!(told.recv_timeout(NOT_YET), Err(RecvTimeoutError::Timeout));
            // A waiting request does not block other requests.
            let third = nodes[0].task("third");
            third.lock_range(file, 5..6, Shared, Fail).expect("shared");
            drop((third, one));
            assert_eq!(told.recv_timeout(NOT_YET), Err(RecvTimeoutError::Timeout));
            other.unlock_range(file, 0..END).expect("unlocked");
            assert_eq!(told.recv(), Ok(()));
        });
        let empty = other.lock_range(file, 7..7, Shared, Fail);
        assert_eq!(empty.expect_err("no range").errno(), 22);
    });
}

#[test]
fn a_range_lock_deadlock_fails_one_of_the_two_waiters() {
    on_nodes(2, |nodes| {
        let files = [a_file(&nodes[0], "one"), a_file(&nodes[0], "other")];
        let both_have_one = Barrier::new(2);
        let waits = |at: usize| {
            let task = nodes[at].task("waits");
            let own = task.lock_range(files[at], 100..200, Exclusive, Wait);
            both_have_one.wait();
            own.and_then(|()| task.lock_range(files[1 - at], 150..1000, Shared, Wait))
        };
        let outcomes = scope(|threads| {
            let other = threads.spawn(|| waits(1));
            [waits(0), other.join().expect("the thread ends")]
        });
        let deadlocks = outcomes.iter();
        let deadlocks = deadlocks.filter(|outcome| matches!(outcome, Err(IoError::Deadlock)));
        assert_eq!(deadlocks.count(), 1);
        assert_eq!(outcomes.iter().filter(|outcome| outcome.is_ok()).count(), 1);

        // A wait can be interrupted, and the task keeps its earlier locks.
        let (one, other) = (nodes[0].task("one"), nodes[1].task("other"));
        one.lock_range(files[0], 0..10, Shared, Fail).expect("free");
        other
            .lock_range(files[0], 5..10, Shared, Fail)
            .expect("shared");
        let messages = || nodes[1].counters().lock_messages;
        let before = messages();
        scope(|threads| {
            threads.spawn(|| {
                until("the request is sent", || messages() > before);
                nodes[1].interrupt(true);
            });
            let waited = other.lock_range(files[0], 5..10, Exclusive, Wait);
            assert!(matches!(waited, Err(IoError::Interrupted)));
        });
        nodes[1].interrupt(false);
        refused(one.lock_range(files[0], 9..10, Exclusive, Fail));
        other.unlock_range(files[0], 9..10).expect("unlocked");
        one.lock_range(files[0], 9..10, Exclusive, Fail)
            .expect("free");
    });
}

/// The offsets at which a range may begin or end.
const PLACES: [u64; 11] = [
    0,
    1,
    7,
    16,
    17,
    40,
    0x100,
    0x1_0001,
    0x4000_0002,
    0x4000_0200,
    END,
];

/// The reference model: each task's lock on each interval between two adjacent `PLACES`.
type Model = [[Option<LockKind>; PLACES.len() - 1]; 4];

fn step(model: &mut Model, at: usize, places: Range<usize>, kind: Option<LockKind>) -> bool {
    let clash = |other: &Option<LockKind>| matches!((other, kind), (Some(other), Some(kind)) if other.excludes(kind));
    let others = model.iter().enumerate().filter(|&(other, _)| other != at);
    let free = !others
        .flat_map(|(_, bytes)| &bytes[places.clone()])
        .any(clash);
    if free {
        model[at][places].fill(kind);
    }
    free
}

#[test]
fn random_range_locks_of_four_tasks_match_the_model() {
    on_nodes(2, |nodes| {
        let file = a_file(&nodes[0], "file");
        let tasks: Vec<Task> = (0..4).map(|at| nodes[at % 2].task("one of four")).collect();
        let seed = rand::random();
        println!("seed {seed}");
        let mut random = StdRng::seed_from_u64(seed);
        let mut model = Model::default();
        let (mut given, mut kept) = (0, 0);
        for round in 0..900 {
            let at = random.random_range(0..tasks.len());
            let from = random.random_range(0..PLACES.len() - 1);
            let places = from..random.random_range(from + 1..PLACES.len());
            let range = PLACES[places.start]..PLACES[places.end];
            // Without writers, the nodes soon grant shared locks without asking the lock server.
            let kinds = if round % 300 < 200 { 3 } else { 4 };
            let kind =
                [None, Some(Shared), Some(Shared), Some(Exclusive)][random.random_range(0..kinds)];
            let free = step(&mut model, at, places, kind);
            let done = match kind {
                Some(kind) => tasks[at].lock_range(file, range.clone(), kind, Fail),
                None => tasks[at].unlock_range(file, range.clone()),
            };
            match done {
                Ok(()) => given += 1,
                Err(IoError::WouldBlock) => kept += 1,
                Err(ref error) => panic!("{error}"),
            }
            assert_eq!(
                done.is_ok(),
                free,
                "task {at}, {range:x?}, {kind:?}: {model:?}"
            );
            if round % 300 == 299 {
                model = Model::default();
                for task in &tasks {
                    task.unlock_range(file, 0..END)
                        .expect("the unlock succeeds");
                }
            }
        }
        assert!(given > 20 && kept > 20, "{given} {kept}");
    });
}

/// The holders of each interval: 0 for none, the count of shared holders, or -1 for an exclusive one.
type Table = [AtomicI32; PLACES.len() - 1];

fn enter(table: &Table, places: Range<usize>, kind: LockKind) {
    for byte in &table[places] {
        match kind {
            Shared => assert!(byte.fetch_add(1, SeqCst) >= 0, "shared beside exclusive"),
            Exclusive => assert_eq!(byte.fetch_sub(1, SeqCst), 0, "exclusive beside others"),
        }
    }
}

fn leave(table: &Table, places: Range<usize>, kind: LockKind) {
    for byte in &table[places] {
        match kind {
            Shared => byte.fetch_sub(1, SeqCst),
            Exclusive => byte.fetch_add(1, SeqCst),
        };
    }
}

/// Tasks that lock ranges in ascending order cannot deadlock, so every wait must end with a grant.
#[test]
fn ranges_locked_in_order_are_all_granted_without_conflicts() {
    on_nodes(2, |nodes| {
        let file = a_file(&nodes[0], "file");
        let seed: u64 = rand::random();
        println!("seed {seed}");
        let table = Table::default();
        let works = |at: usize| {
            let task = nodes[at % 2].task("one of six");
            let mut random = StdRng::seed_from_u64(seed.wrapping_add(at as u64));
            for round in 0..40 {
                let first = random.random_range(0..PLACES.len() - 2);
                let second = random.random_range(first + 1..PLACES.len() - 1);
                let end = random.random_range(second + 1..PLACES.len());
                let parts = [first..second, second..end]
                    .map(|places| (places, [Shared, Exclusive][random.random_range(0..2)]));
                for (places, kind) in parts.clone() {
                    let range = PLACES[places.start]..PLACES[places.end];
                    let done = task.lock_range(file, range.clone(), kind, Wait);
                    done.unwrap_or_else(|error| panic!("{at}, round {round}, {range:x?}: {error}"));
                    enter(&table, places, kind);
                }
                std::thread::yield_now();
                for (places, kind) in parts {
                    leave(&table, places, kind);
                }
                task.unlock_range(file, 0..END).expect("unlocked");
            }
        };
        scope(|threads| {
            for at in 0..6 {
                let works = &works;
                threads.spawn(move || works(at));
            }
        });
    });
}

#[test]
fn a_node_that_dies_leaves_its_locks_to_others() {
    let Some(cluster) = new_cluster(2) else {
        return;
    };
    let mut nodes = cluster.nodes(2, Ordered);
    let file = a_file(&nodes[0], "file");
    let (one, other) = (nodes[0].task("one"), nodes[1].task("other"));
    one.lock_range(file, 3..9, Exclusive, Fail).expect("free");
    let whole = one.flock(file, Exclusive, Fail).expect("free");
    refused(other.lock_range(file, 0..END, Shared, Fail));
    refused(other.flock(file, Shared, Fail));
    // After repeated shared locks, the node grants them locally, without asking the lock server.
    let read = a_file(&nodes[0], "read");
    for _ in 0..20 {
        one.unlock_range(read, 0..END).expect("the unlock succeeds");
        one.lock_range(read, 3..9, Shared, Fail).expect("free");
    }
    // The node cannot write any more, and withdraws.
    let failed = nodes[0].fail_store(StoreFault::Fail, None);
    failed.expect("faults are allowed");
    one.create_file(one.root(), "never").map(drop).ok();
    nodes[0].sync().expect_err("the volume fails");
    while !whole.is_lost() {
        sleep(Duration::from_millis(1));
    }
    one.lock_range(file, 3..9, Shared, Fail).expect_err("lost");
    cluster.bury(nodes[0].session());
    let taken = other.lock_range(read, 0..END, Exclusive, Wait);
    taken.expect("fenced");
    one.lock_range(read, 3..9, Shared, Fail).expect_err("lost");
    one.unlock_range(read, 0..END).expect_err("lost");
    other
        .lock_range(file, 0..END, Shared, Wait)
        .expect("fenced");
    let taken = other.flock(file, Shared, Wait).expect("replayed");
    drop((taken, whole, one, other));
    drop(nodes.remove(0));
    finish(&cluster, nodes);
}
