//! Tests that a process which has lost a lock file while its node was dead gets errors, and that no other process does.

use std::fs;

use super::lose;
use crate::pause::{await_log, stage};
use crate::python::Python;
use crate::stage::{Mounted, Stage};

/// The ways in which programs take a lock by creating the name `lock`.
const WAYS: [&str; 7] = [
    "os.close(os.open(lock, os.O_CREAT | os.O_EXCL))",
    "import threading; t = threading.Thread(target=lambda: open(lock, 'x').close()); t.start(); t.join()",
    "os.mkdir(lock)",
    "os.symlink('host:1', lock)",
    "open(lock + '.new', 'w').close(); os.link(lock + '.new', lock); os.unlink(lock + '.new')",
    "os.mkdir(lock + '.new'); os.rename(lock + '.new', lock)",
    "open(lock + '.new', 'w').close(); \
     checked(libc.renameat2(-100, (lock + '.new').encode(), -100, lock.encode(), 1))",
];

/// Starts a process that runs `statement`, with the variable `lock` set to the path of `name`.
fn holder(stage: &Stage, mount: &Mounted, name: &str, statement: &str) -> Python {
    let mut python = Python::start(stage).expect("the stage has checked for Python");
    python.run(&format!("lock = {:?}; {statement}", mount.path(name)));
    python
}

/// Returns the result of writing a new file: the number of bytes, or the errno.
fn write(process: &mut Python) -> String {
    process.ask("os.write(os.open(lock + '.work', os.O_CREAT | os.O_WRONLY), b'data')")
}

#[test]
fn only_a_process_whose_lock_file_is_gone_gets_errors_after_a_rejoin() {
    let Some(stage) = stage() else { return };
    let [one, other] = stage.pair(&["--rejoin"]);
    let holders = |fate: &str| {
        let ways = WAYS.iter().enumerate();
        Vec::from_iter(ways.map(|(nth, way)| holder(&stage, &one, &format!("{fate}{nth}"), way)))
    };
    let [mut removed, mut replaced, mut kept] = ["removed", "replaced", "kept"].map(holders);
    let after = |then: &str| format!("{}; {then}", WAYS[0]);
    kept.extend([
        holder(&stage, &one, "removed-released", &after("os.unlink(lock)")),
        holder(
            &stage,
            &one,
            "published",
            &after("os.rename(lock, lock + '-removed')"),
        ),
        holder(&stage, &one, "removed-ordinary", "open(lock, 'w').close()"),
    ]);
    let many = "[open(f'{lock}.{n}', 'x').close() for n in range(400)]";
    removed.push(holder(&stage, &one, "first", &after(many)));
    removed[0].run("fd = os.open(lock + '.open', os.O_CREAT | os.O_RDWR)");
    lose(&stage, &one, || {
        let script = "rm -r removed? removed-ordinary published-removed first
            for name in replaced?; do rm -r $name; touch $name; done";
        stage.sh(&other.dir, script);
    });
    await_log(&one, ": joined again", 1);
    assert_eq!(removed[0].ask("os.write(fd, b'late')"), "EIO");
    for (nth, process) in removed.iter_mut().chain(&mut replaced).enumerate() {
        assert_eq!([write(process), write(process)], ["EIO"; 2], "{nth}");
        assert_eq!(process.ask("os.rename(lock, lock + '.done')"), "EIO");
    }
    for (nth, process) in kept.iter_mut().enumerate() {
        assert_eq!(write(process), "4", "{nth}");
    }
    assert!(one.log().contains("one/removed0"), "the log names the file");
    drop((removed, replaced, kept));
    stage.finish([one, other]);
}

#[test]
fn a_name_that_was_removed_while_the_node_was_alive_bars_no_process() {
    let Some(stage) = stage() else { return };
    let [one, other] = stage.pair(&["--rejoin"]);
    let mut producer = holder(&stage, &one, "job", WAYS[0]);
    fs::remove_file(other.path("job")).unwrap();
    let checked = stage.stop_at(&one, &["removed-names-dropped"]);
    checked.await_arrival();
    drop(checked);
    lose(&stage, &one, || {});
    await_log(&one, ": joined again", 1);
    assert_eq!(write(&mut producer), "4");
    drop(producer);
    stage.finish([one, other]);
}

#[test]
fn a_process_that_outlives_its_daemon_and_its_lock_file_gets_errors_on_the_next_mount() {
    let Some(stage) = stage() else { return };
    let [one, other] = stage.pair(&["--rejoin"]);
    let mut processes = ["lost", "kept"].map(|name| holder(&stage, &one, name, WAYS[0]));
    stage.sh(&one.dir, "sync .");
    stage.kill_and_expire(one);
    stage.sh(&other.dir, "rm lost; touch lost");
    let one = stage.mount("one", &["--rejoin", "--wait", "60"]);
    assert_eq!(processes.each_mut().map(write), ["EIO", "4"]);
    drop(processes);
    stage.finish([one, other]);
}
