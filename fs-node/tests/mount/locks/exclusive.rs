//! Tests the *exclusive delegation*, under which a node grants all locks of a file to one program without asking a lock
//! server. Other programs must not be able to tell.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use glockwork_testing::seeds::run_each;
use glockwork_testing::wait::until;
use libc::EAGAIN;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use rustix::process::Signal;

use super::program::Program;
use super::{assert_deadlock, locks_of_programs, until_waiting};
use crate::costs::Meters;
use crate::stage::{Mounted, Stage, run};

/// The locks that SQLite takes for one commit in its default journal mode.
const COMMIT: &str = "set f r 1073741824 1, set f r 1073741826 510, set f u 1073741824 1, set f w 1073741825 1, \
    set f w 1073741824 1, set f w 1073741826 510, set f r 1073741826 510, set f u 1073741824 2, set f u 0 0";

/// The locks for one commit to a write-ahead log, in the file that has its index. The program keeps byte 128 locked.
const WAL_COMMIT: &str = "set f r 124 1, set f w 120 1, set f u 120 1, set f u 124 1";

/// Gives the mount the glock of `f` in EX.
fn write(mount: &Mounted) {
    fs::write(mount.path("f"), "data").unwrap();
}

/// Repeats `unlock` and `lock`, until the program's node grants `lock` without the server.
fn lock_by_delegation(stage: &Stage, mount: &Mounted, program: &mut Program, orders: [&str; 2]) {
    until("the server has no lock of a program", || {
        write(mount);
        (0..20).for_each(|_| program.does(&orders.join(", ")));
        locks_of_programs(stage).is_empty()
    });
}

#[test]
fn an_exclusive_lock_that_a_node_grants_by_itself_holds_like_any_other() {
    let Some(stage) = Stage::new() else { return };
    let mounts = stage.pair(&[]);
    let [mut one, mut far, mut near] = [0, 1, 0].map(|at| Program::on(&stage, &mounts[at]));
    let delegate = |one: &mut Program, orders| lock_by_delegation(&stage, &mounts[0], one, orders);
    let (range, whole) = (
        ["set f u 0 0", "set f w 10 10"],
        ["set f u 0 0", "set f w 0 0"],
    );
    let flock = ["flock f u", "flock f w"];
    for (other, pid) in [(&mut far, 0), (&mut near, one.pid())] {
        for (orders, then, order, answer) in [
            (range, "get f w 0 0", "set f r 19 1", EAGAIN.to_string()),
            (range, "get f w 0 0", "set f r 0 0", EAGAIN.to_string()),
            (range, "get f w 0 0", "set f w 20 0", 0.to_string()),
            (range, "set f r 10 5", "set f r 10 5", 0.to_string()),
            (range, "set f u 0 0", "set f w 0 0", 0.to_string()),
            (
                range,
                "set f w 20 1",
                "get f r 0 0",
                format!("w 10 11 by {pid}"),
            ),
            (
                whole,
                "get f w 0 0",
                "get f r 5 1",
                format!("w 0 0 by {pid}"),
            ),
            (whole, "set f r 0 0", "set f r 0 0", 0.to_string()),
            (flock, "flock f w", "flock f r", EAGAIN.to_string()),
            (flock, "flock f r", "flock f r", 0.to_string()),
            (flock, "flock f r", "flock f w", EAGAIN.to_string()),
            (flock, "flock f u", "flock f w", 0.to_string()),
        ] {
            delegate(&mut one, orders);
            one.does(then);
            other.gets(order, answer);
            other.does("set f u 0 0, flock f u");
            one.does("set f u 0 0, flock f u");
        }
        for (orders, wait) in [(range, "wait f w 10 1"), (flock, "flock-wait f r")] {
            delegate(&mut one, orders);
            other.begins(wait);
            until_waiting(&stage, 1);
            one.does("close f, open f");
            other.ends(wait, 0);
            other.does("set f u 0 0, flock f u");
        }
    }
    // A deadlock through a delegated lock is found.
    one.does("open g");
    delegate(&mut one, whole);
    far.does("open g, set g w 0 1");
    assert_deadlock((one, "wait g w 0 1"), (far, "wait f r 0 1"));
    // Leave a delegation of each family for the unmount to end.
    delegate(&mut near, flock);
    delegate(&mut near, range);
    drop(near);
    stage.finish(mounts);
}

/// The daemon stays stopped for longer than a trylock's retries take, and until the trylock has asked about the holder.
/// A third node awaits its fence meanwhile, which must not be mistaken for the holder's.
#[test]
fn a_trylock_waits_for_a_slow_nodes_delegation_instead_of_failing() {
    let Some(stage) = Stage::new() else { return };
    let mounts = stage.pair(&["--fenced"]);
    let [mut one, mut far] = [0, 1].map(|at| Program::on(&stage, &mounts[at]));
    let third = stage.mount("third", &["--fenced"]);
    let dir = third.dir.clone();
    stage.kill_and_expire(third);
    for orders @ [unlock, lock] in [["flock f u", "flock f w"], ["set f u 0 0", "set f w 0 0"]] {
        lock_by_delegation(&stage, &mounts[0], &mut one, orders);
        one.does(unlock);
        mounts[0].suspend();
        far.begins(lock);
        sleep(Duration::from_millis(600));
        mounts[0].signal(Signal::CONT);
        far.ends(lock, 0);
        far.does(unlock);
    }
    drop((one, far));
    run(&mut stage.dlm(&["fence", "confirm", "third"]));
    stage.detach(&dir);
    stage.finish(mounts);
}

/// The node dies after its program has unlocked, so only the delegation is left. A trylock waits for an automatic
/// fence, and fails if the fence needs an operator.
#[test]
fn a_trylock_does_not_wait_for_an_operator_because_of_a_dead_nodes_delegation() {
    for (flags, needs_operator) in [(&[][..], false), (&["--fenced"], true)] {
        let Some(stage) = Stage::small() else { return };
        let [dying, other] = stage.pair(flags);
        let [mut one, mut far] = [&dying, &other].map(|mount| Program::on(&stage, mount));
        one.does("open g");
        far.does("open g");
        let orders = "flock f w, flock f u, set f w 0 1, set f u 0 0, set g r 0 1, set g u 0 0";
        until("the stopped node has three delegations", || {
            dying.signal(Signal::CONT);
            write(&dying);
            (0..20).for_each(|_| one.does(orders));
            dying.suspend();
            let locks = run(&mut stage.dlm(&["locks", "--json"]));
            locks.matches(" door\"").count() == 3
        });
        let dir = dying.dir.clone();
        stage.kill_and_expire(dying);
        let trylocks = ["flock f r", "set f w 0 0", "set f r 5 9", "set g w 5 9"];
        if needs_operator {
            trylocks.iter().for_each(|it| far.gets(it, EAGAIN));
            far.gets("get f r 5 1", "w 5 1 by 0");
            // A shared delegation admits other readers.
            far.does("set g r 5 9");
            run(&mut stage.dlm(&["fence", "confirm", "one"]));
        }
        trylocks.iter().for_each(|it| far.does(it));
        drop((one, far));
        stage.detach(&dir);
        stage.finish([other]);
    }
}

/// A program's lock, `r`, `w` or `u`, on each of the first bytes, on the rest of the file, and by flock(2).
type Locks = [char; FLOCK + 1];
const FLOCK: usize = 5;

/// Gives a random order to a program, and checks its result against all programs' `locks`.
fn lock_at_random(random: &mut SmallRng, program: &mut Program, at: usize, locks: &mut [Locks]) {
    let kind = ['r', 'w', 'w', 'u', 'u'][random.random_range(0..5)];
    let first = random.random_range(0..FLOCK);
    let (places, order) = match random.random_range(first + 1..=FLOCK + 2) {
        end @ ..FLOCK => (first..end, format!("set f {kind} {first} {}", end - first)),
        FLOCK => (first..FLOCK, format!("set f {kind} {first} 0")),
        _ => (FLOCK..FLOCK + 1, format!("flock f {kind}")),
    };
    let conflicts = |&held: &char| matches!((held, kind), ('w', 'r' | 'w') | ('r', 'w'));
    let mut others = (0..locks.len()).filter(|&other| other != at);
    let is_refused = others.any(|other| locks[other][places.clone()].iter().any(conflicts));
    program.gets(&order, if is_refused { EAGAIN } else { 0 });
    if !is_refused {
        locks[at][places].fill(kind);
    } else if places.start == FLOCK {
        locks[at][FLOCK] = 'u';
    }
}

#[test]
fn random_locks_after_a_delegation_follow_linuxs_rules() {
    let Some(stage) = Stage::new() else { return };
    let mounts = stage.pair(&[]);
    let mut programs = [0, 1, 0].map(|at| Program::on(&stage, &mounts[at]));
    run_each(
        20,
        "--test system random_locks_after_a_delegation",
        |seed| {
            let random = &mut SmallRng::seed_from_u64(seed);
            let (busy, mut locks) = (random.random_range(0..3), [['u'; FLOCK + 1]; 3]);
            write(&mounts[busy % 2]);
            // The node earns its delegations in the middle of these orders, while the program has locks.
            for _ in 0..random.random_range(30..130) {
                lock_at_random(random, &mut programs[busy], busy, &mut locks);
            }
            for _ in 0..15 {
                let at = random.random_range(0..3);
                lock_at_random(random, &mut programs[at], at, &mut locks);
            }
            for program in &mut programs {
                program.does("set f u 0 0, flock f u");
            }
        },
    );
    drop(programs);
    stage.finish(mounts);
}

#[test]
fn a_lone_writers_locks_cost_few_lock_messages() {
    const TIMES: u64 = 300;
    let Some(stage) = Stage::new() else { return };
    let (meters, mounts) = Meters::on_pair(&stage, &[]);
    let mut one = Program::on(&stage, &mounts[0]);
    write(&mounts[0]);
    // Without a delegation, these cost 2, 2, about 190 and about 20 messages each.
    for (first, orders, most) in [
        ("flock f u", "flock f w, flock f u", 1),
        ("flock f u", "open f.2, flock f.2 w, close f.2", 1),
        ("set f u 0 0", COMMIT, 40),
        ("set f r 128 1", WAL_COMMIT, 5),
    ] {
        one.does(first);
        meters.bound(0, &[("lock_messages_total", most * TIMES)], || {
            (0..TIMES).for_each(|_| one.does(orders));
        });
    }
    drop(one);
    stage.finish(mounts);
}
