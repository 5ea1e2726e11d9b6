//! Tests that a process keeps working if another node has removed a name that it created exclusively. A mail server
//! creates its messages in the same ways as other programs create lock files.

use super::lose;
use crate::pause::stage;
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
fn a_process_goes_on_after_a_rejoin_although_its_exclusive_name_is_gone() {
    let Some(stage) = stage() else { return };
    let [one, other] = stage.pair(&["--rejoin"]);
    let ways = WAYS.iter().enumerate();
    let mut processes =
        Vec::from_iter(ways.map(|(nth, way)| holder(&stage, &one, &format!("name{nth}"), way)));
    lose(&stage, &one, || _ = stage.sh(&other.dir, "rm -r name?"));
    one.await_log(": joined again", 1);
    for (process, way) in processes.iter_mut().zip(WAYS) {
        assert_eq!(write(process), "4", "{way}");
    }
    drop(processes);
    stage.finish([one, other]);
}
