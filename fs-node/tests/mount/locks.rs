//! Tests fcntl(2) and flock(2) between processes on two mounts. A `Program` is a child process that takes *orders*:
//! `set f w 10 5` write-locks 5 bytes of the file `f` from offset 10 (`r` read-locks, `u` unlocks). `wait` blocks,
//! `get` is `F_GETLK`, `ofd` is `F_OFD_SETLK`, and `f.2` is a second descriptor of `f`. `does` expects success, `gets`
//! a given answer, and `begins` and `ends` split a blocking call.

pub(crate) mod directories;
mod exclusive;
mod program;

use std::os::unix::fs::MetadataExt;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::{scope, sleep};
use std::time::Duration;

use dlm_admin::inspect::{self, Lock};
use fs_node::IfHeld::{Fail, Wait};
use fs_node::LockKind::{Exclusive, Shared};
use fs_node::node::{Cancel, Sharing};
use fs_node::{IoError, Node};
use glockwork_testing::wait::until;
use libc::{EAGAIN, EDEADLK, EINTR, EIO, ENOLCK};
use rustix::process::Signal;

use self::program::Program;
use crate::stage::{Mounted, Plan, Stage, outcome};

/// The programs `one`, `far` and `near`. `one` and `near` share a mount, and `far` is on the other.
type Three = [Program; 3];

/// The cases share their mounts, because mounting takes longer than a case. None may leave a lock behind.
#[test]
fn programs_on_two_mounts_lock_as_on_one_machine() {
    program::serve_if_asked();
    let Some(stage) = Stage::new() else { return };
    let mounts = stage.pair(&[]);
    for case in [
        ranges_exclude_and_are_shown,
        a_close_or_an_exit_unlocks,
        flock_follows_linux,
        one_waiter_of_a_deadlock_gets_edeadlk,
        a_signal_ends_one_wait,
        threads_work_while_one_waits,
        sqlite_is_refused_only_by_a_holder,
        too_many_ranges_are_refused,
    ] {
        case(&stage, [0, 1, 0].map(|at| Program::on(&stage, &mounts[at])));
        until("no lock is left", || locks_of_programs(&stage).is_empty());
    }
    stage.finish(mounts);
}

/// Each case begins with a shared lock under a *delegation*: a busy node's right to grant it without the lock server.
#[test]
fn a_lock_that_a_node_grants_by_itself_holds_like_any_other() {
    let Some(stage) = Stage::new() else { return };
    let mounts = stage.pair(&[]);
    let [mut one, mut far, mut near] = [0, 1, 0].map(|at| Program::on(&stage, &mounts[at]));
    for (order, answer) in [
        ("set f w 19 1", EAGAIN),
        ("set f w 0 0", EAGAIN),
        ("set f w 20 1", 0),
        ("wait f w 20 0", 0),
    ] {
        for other in [&mut far, &mut near] {
            lock_by_delegation(&stage, &mut one, "10 10");
            other.gets(order, answer);
            other.gets("set f w 10 1", EAGAIN);
            one.gets("set f r 20 1", EAGAIN - answer);
            other.does("set f u 0 0");
        }
    }
    lock_by_delegation(&stage, &mut one, "10 10");
    far.gets("get f w 0 0", "r 10 10 by 0");
    // The first range is on the server now, and shrinks under a new delegation.
    (0..40).for_each(|_| one.does("set f r 30 1, set f u 30 1"));
    one.does("set f u 10 5, set f r 32 16");
    far.gets("get f w 0 30", "r 15 5 by 0");
    far.gets("get f w 20 0", "r 32 16 by 0");
    // A refused upgrade keeps the lock, and a waiter gets it once both readers have gone.
    far.does("set f r 10 1");
    (0..40).for_each(|_| one.does("set f u 0 0, set f r 10 10"));
    one.gets("set f w 10 10", EAGAIN);
    near.begins("wait f w 0 0");
    far.does("set f u 0 0");
    far.gets("set f w 19 1", EAGAIN);
    one.does("set f u 0 0");
    near.ends("wait f w 0 0", 0);
    near.does("set f u 0 0");
    lock_by_delegation(&stage, &mut one, "10 10");
    until("the server gets a lasting lock", || {
        !locks_of_programs(&stage).is_empty()
    });
    one.does("set f u 0 0");
    lock_by_delegation(&stage, &mut one, "10 10");
    drop(one);
    far.does("set f w 0 0");
    drop((far, near));
    stage.finish(mounts);
}

/// Retakes a shared lock as the program's only one, until its node grants it without the server.
fn lock_by_delegation(stage: &Stage, program: &mut Program, range: &str) {
    until("the server has no lock of a program", || {
        (0..20).for_each(|_| program.does(&format!("set f u 0 0, set f r {range}")));
        locks_of_programs(stage).is_empty()
    });
}

#[test]
fn a_writer_among_busy_readers_is_refused_only_by_their_ranges() {
    let Some(stage) = Stage::new() else { return };
    let mounts = stage.pair(&[]);
    let is_writing = AtomicBool::new(false);
    let read = |reader: &mut Program, times| {
        for _ in 0..times {
            reader.does("wait f r 0 8");
            // The further calls keep the lock long enough for a writer to meet it.
            for _ in 0..4 {
                assert!(!is_writing.load(SeqCst));
                reader.does("set f r 0 8");
            }
            reader.does("set f u 0 8");
        }
    };
    let [mut one, mut far, mut writer] = [0, 1, 0].map(|at| Program::on(&stage, &mounts[at]));
    for round in 0..40 {
        // The writer comes shortly before or after the nodes have earned their delegations.
        read(&mut one, round % 20);
        read(&mut far, round % 20);
        scope(|threads| {
            threads.spawn(|| read(&mut one, 10));
            threads.spawn(|| read(&mut far, 10));
            writer.does(["set f w 8 1, set f u 8 1", "set f u 8 1"][round % 2]);
            writer.does("wait f w 7 1");
            is_writing.store(true, SeqCst);
            (0..4).for_each(|_| writer.does("set f w 7 1"));
            is_writing.store(false, SeqCst);
            writer.does("set f u 0 0");
        });
    }
    drop((one, far, writer));
    stage.finish(mounts);
}

#[test]
fn programs_lock_without_a_lock_server() {
    let Some(stage) = Stage::new() else { return };
    let mount = stage.mount("one", &["--alone"]);
    for case in [
        a_close_or_an_exit_unlocks,
        one_waiter_of_a_deadlock_gets_edeadlk,
        a_busy_reader_excludes_a_writer,
    ] {
        case(&stage, [(); 3].map(|()| Program::on(&stage, &mount)));
    }
    stage.finish([mount]);
}

fn ranges_exclude_and_are_shown(stage: &Stage, [mut one, mut far, mut near]: Three) {
    one.does("get f w 0 0, set f w 10 0, set f u 100 50, set f r 10 20, get f w 0 0");
    for (other, pid) in [(&mut far, 0), (&mut near, one.pid())] {
        other.gets("get f w 0 11", format!("r 10 20 by {pid}"));
        other.gets("get f r 0 31", format!("w 30 70 by {pid}"));
        other.gets("get f r 9000 1", format!("w 150 0 by {pid}"));
        other.gets("set f r 100 51", EAGAIN);
        other.gets(&format!("ofd f r {} 1", i64::MAX), EAGAIN);
        other.does("get f r 0 30, set f r 0 30, set f w 100 50, set f u 0 0");
    }
    far.does("flock f w");
    far.begins("wait f w 0 0");
    until_waiting(stage, 1);
    one.does("set f u 0 0");
    far.ends("wait f w 0 0", 0);
}

fn a_busy_reader_excludes_a_writer(_: &Stage, [mut one, mut far, _]: Three) {
    let mut read = || (0..40).for_each(|_| one.does("set f u 0 0, set f r 10 10"));
    read();
    far.gets("set f w 19 1", EAGAIN);
    // Leave a delegation for the unmount to end.
    read();
}

fn a_close_or_an_exit_unlocks(_: &Stage, [mut one, mut far, mut near]: Three) {
    one.does("set f w 0 1, ofd f w 1 1, flock f w, open f.2");
    one.gets("ofd f.2 w 1 1", EAGAIN);
    one.gets("flock f.2 r", EAGAIN);
    one.does("close f.2");
    far.does("set f w 0 1");
    far.gets("set f w 1 1", EAGAIN);
    far.gets("flock f r", EAGAIN);
    for _ in 0..20 {
        one.does("open f.2, close f, flock f.2 w, ofd f.2 w 1 1");
        one.does("open f, close f.2, ofd f w 1 1, flock f w");
    }
    drop((far, one));
    near.does("set f w 0 0, flock f w");
}

fn flock_follows_linux(stage: &Stage, [mut one, mut far, mut near]: Three) {
    one.does("flock f w");
    far.gets("flock f r", EAGAIN);
    far.begins("flock-wait f w");
    until_waiting(stage, 1);
    // The waiter gets nothing from a downgrade, and keeps no reader away.
    one.does("flock f r");
    near.does("flock f r");
    // A refused upgrade loses the old lock.
    near.gets("flock f w", EAGAIN);
    one.does("close f");
    far.ends("flock-wait f w", 0);
    far.does("flock f u");
    near.does("flock f w");
}

fn one_waiter_of_a_deadlock_gets_edeadlk(_: &Stage, [mut one, mut far, _]: Three) {
    one.does("open g, set f w 5 1");
    far.does("open g, set g w 5 1");
    assert_deadlock((one, "wait g w 5 1"), (far, "wait f r 0 9"));
}

/// Checks that one of two waits fails with `EDEADLK`, and that the other is granted once that program has exited.
fn assert_deadlock(one: (Program, &str), other: (Program, &str)) {
    let waits = |(mut program, order): (Program, &str)| {
        program.begins(order);
        program.answer(order).parse::<i32>().expect("an errno")
    };
    let mut answers = scope(|threads| {
        let other = threads.spawn(|| waits(other));
        [waits(one), other.join().expect("no panic")]
    });
    answers.sort_unstable();
    assert_eq!(answers, [0, EDEADLK]);
}

fn a_signal_ends_one_wait(stage: &Stage, [mut one, mut far, mut near]: Three) {
    far.does("set f r 0 1, flock f w");
    one.does("set f r 0 1");
    near.begins("wait f w 0 0, flock-wait f r");
    for order in ["wait f w 0 1", "flock-wait f w"] {
        one.begins(order);
        until_waiting(stage, 3);
        one.does("signal");
        one.ends(order, EINTR);
        until_waiting(stage, 2);
    }
    drop(near);
    until_waiting(stage, 0);
    far.gets("get f w 0 0", "r 0 1 by 0");
}

fn threads_work_while_one_waits(stage: &Stage, [mut one, mut far, _]: Three) {
    far.does("set f r 0 2");
    one.does("set f r 0 1");
    one.begins("wait f w 0 1");
    until_waiting(stage, 1);
    one.begins("wait f w 1 1");
    one.does("set f w 7 1, get f r 0 0");
    far.gets("set f w 7 1", EAGAIN);
    one.does("open f.2, close f.2");
    far.does("set f w 7 1, set f w 0 1, set f u 1 1");
    one.ends("wait f w 1 1", 0);
    // The kernel refuses a lock that is granted after its descriptor was closed, and it must not stay.
    one.does("close f");
    far.does("set f u 0 0");
    one.ends("wait f w 0 1", libc::EBADF);
    far.does("wait f w 0 0");
}

fn sqlite_is_refused_only_by_a_holder(_: &Stage, [mut one, mut far, mut near]: Three) {
    let [pending, reserved, shared] = ["1073741824 1", "1073741825 1", "1073741826 510"];
    let read = format!("set f r {pending}, set f r {shared}, set f u {pending}");
    one.does(&read);
    far.does(&format!("{read}, get f w {reserved}"));
    one.does(&format!("set f w {reserved}, set f w {pending}"));
    one.gets(&format!("set f w {shared}"), EAGAIN);
    near.gets(&format!("set f r {pending}"), EAGAIN);
    far.gets(&format!("get f w {reserved}"), "w 1073741824 2 by 0");
    far.does("set f u 0 0");
    one.does(&format!(
        "set f w {shared}, set f r {shared}, set f u 1073741824 2"
    ));
    // The bytes from 120 are those of the write-ahead log. The refused tries and the probes must disturb nobody.
    one.does("set f r 127 1");
    scope(|threads| {
        for (mut program, slot) in [(far, 124), (near, 125)] {
            let read = &read;
            threads.spawn(move || {
                for _ in 0..25 {
                    program.does(&format!("{read}, set f w {slot} 1, set f r {slot} 1"));
                    program.gets("set f w 120 8", EAGAIN);
                    program.does("get f w 120 3, set f r 128 1, set f u 0 0");
                }
            });
        }
    });
}

fn too_many_ranges_are_refused(_: &Stage, [mut one, mut far, _]: Three) {
    // Each of these unaligned ranges maps to some 400 locks on the server.
    let order = |at: u64| format!("set f w {} {}", (at << 56) + 1, (1_u64 << 56) - 2);
    (1..10).for_each(|at| one.does(&order(at)));
    one.gets(&order(10), ENOLCK);
    far.does(&order(10));
    far.gets(&order(9), EAGAIN);
}

#[test]
fn tasks_of_the_library_and_programs_exclude_each_other() {
    let Some(stage) = Stage::new() else { return };
    let mount = stage.mount("one", &[]);
    let mut program = Program::on(&stage, &mount);
    let file = mount.path("f").metadata().expect("a file").ino();
    let config = stage.node_config("library");
    let node = Node::start_for_mount(config, Sharing::Cluster, &Cancel::default()).expect("a node");
    let task = node.task("task");
    program.does("set f w 5 5, flock f w");
    assert!(matches!(
        task.flock(file, Shared, Fail),
        Err(IoError::WouldBlock)
    ));
    let refused = task.lock_range(file, 9..20, Shared, Fail);
    assert!(matches!(refused, Err(IoError::WouldBlock)));
    program.does("close f, open f");
    lock_by_delegation(&stage, &mut program, "5 5");
    let found = task.range_in_the_way(file, 0..99, Exclusive);
    assert_eq!(found.expect("a listing").expect("a lock").range, 5..10);
    program.does("close f, open f");
    task.lock_range(file, 9..20, Shared, Fail).expect("free");
    program.gets("set f w 5 5", EAGAIN);
    program.gets("get f w 5 5", "r 9 11 by 0");
    let whole = task.flock(file, Exclusive, Wait).expect("free");
    program.gets("flock f r", EAGAIN);
    drop((whole, task));
    program.does("flock-wait f w, wait f w 0 0");
    drop(program);
    node.stop().expect("the node stops");
    stage.finish([mount]);
}

/// The holder's daemon is stopped, so each of these calls waits to learn whether the holder is alive.
#[test]
fn a_signal_ends_a_non_blocking_call_that_waits_for_an_unresponsive_holder() {
    let plan = Plan {
        session_lease_ms: 120_000,
        ..Plan::default()
    };
    let Some(stage) = Stage::with(plan) else {
        return;
    };
    let [here, there] = stage.pair(&[]);
    let [mut one, mut far, mut near] = [&here, &there, &here].map(|it| Program::on(&stage, it));
    far.does("set f r 0 10, flock f w");
    one.does("set f r 0 1");
    there.suspend();
    // The server treats the holder as alive for 50 ms after it has read its last message.
    outcome(&mut stage.dlm(&["status"]));
    sleep(Duration::from_millis(100));
    let interrupt = |program: &mut Program, order: &str, request: &str| {
        program.begins(order);
        stage.await_request(&here, &[&format!("[{}] {request}", program.pid())]);
        program.does("signal");
        program.ends(order, EINTR);
    };
    for (order, request) in [
        ("flock-apart f r", "flock"),
        ("set-apart f w 0 1", "setlk"),
        ("set-apart f w 5 100", "setlk"),
        ("ofd-apart f w 5 1", "setlk"),
        ("get-apart f w 0 0", "getlk"),
    ] {
        interrupt(&mut one, order, request);
    }

    // These calls queue behind a trylock of their own process, and behind a trylock of another process.
    near.begins("set-apart f w 2 5");
    stage.await_request(&here, &[&format!("[{}] setlk", near.pid())]);
    interrupt(&mut near, "get-apart f w 0 0", "getlk");
    interrupt(&mut one, "get-apart f w 0 0", "getlk");
    interrupt(&mut one, "set-apart f w 5 100", "setlk");
    drop(near);

    there.signal(Signal::CONT);
    far.does("set f u 0 0");
    far.gets("get f w 0 0", "r 0 1 by 0");
    far.does("set f w 1 0");
    drop((one, far));
    stage.finish([here, there]);
}

/// Stops a daemon, and ends its lease. It would resume a write that it is stopped in, so it must have nothing to save.
fn stop_past_lease(stage: &Stage, mount: &Mounted) {
    stage.sh(&mount.dir, "sync .");
    mount.suspend();
    stage.skip_lease(mount);
    stage.expire(mount.name());
}

#[test]
fn a_lost_session_fails_waits_and_frees_locks() {
    let Some(stage) = Stage::skipping() else {
        return;
    };
    let [lost, other] = stage.pair(&[]);
    let [mut one, mut far] = [&lost, &other].map(|mount| Program::on(&stage, mount));
    one.does("set f w 0 1, flock f w");
    far.does("set f w 1 1");
    one.begins("wait f w 1 1");
    until_waiting(&stage, 1);
    stop_past_lease(&stage, &lost);
    far.does("flock-wait f w");
    far.does("wait f w 0 0");
    lost.signal(Signal::CONT);
    // The kernel has killed the daemon if it was stopped in a heartbeat write, which must not outlast its lease.
    let later = match one.answer("wait f w 1 1").parse() {
        Ok(EIO) => EIO,
        Ok(libc::ECONNABORTED) => libc::ENOTCONN,
        other => panic!("the wait ended with {other:?}"),
    };
    for order in ["set f w 0 1", "get f w 0 1", "flock f w"] {
        one.gets(order, later);
    }
    drop((one, far));
    lost.kill();
    stage.finish([other]);
}

#[test]
fn a_node_grants_no_lock_by_itself_after_its_lease() {
    let Some(stage) = Stage::skipping() else {
        return;
    };
    let [lost, other] = stage.pair(&[]);
    let [mut one, mut far] = [&lost, &other].map(|mount| Program::on(&stage, mount));
    lock_by_delegation(&stage, &mut one, "10 10");
    stop_past_lease(&stage, &lost);
    far.does("wait f w 0 0");
    one.begins("set f r 0 1");
    lost.signal(Signal::CONT);
    assert_ne!(one.answer("set f r 0 1"), "0");
    drop((one, far));
    lost.kill();
    stage.finish([other]);
}

#[track_caller]
fn until_waiting(stage: &Stage, count: usize) {
    until(&format!("{count} locks wait"), || {
        let locks = locks_of_programs(stage).into_iter();
        locks.filter(|lock| lock.requested.is_some()).count() == count
    });
}

/// Lists the server's locks that stand for programs' locks. Their owner numbers begin at 2^52.
#[tokio::main(flavor = "current_thread")]
async fn locks_of_programs(stage: &Stage) -> Vec<Lock> {
    let listing = inspect::locks(&stage.servers(), None).await;
    let (mut listing, mut locks) = (listing.expect("a listing"), Vec::new());
    while let Some(resource) = listing.next_part().await.expect("a page") {
        // A wait for a file's serialization lock, whose name ends in " door", is not a wait for a program's lock.
        let is_door = resource.object.name.as_bytes().ends_with(b" door");
        let programs = (1 << 52)..dlm_locks::Owner::HOUSEKEEPING.0;
        let counts =
            |lock: &Lock| programs.contains(&lock.owner) && !(is_door && lock.granted.is_none());
        locks.extend(resource.locks.into_iter().filter(counts));
    }
    locks
}
