//! Tests that the truncation which the kernel sends after a failed direct write undoes no other node's change.

use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt;

use crate::python::Python;
use crate::stage::{Mounted, Stage, has_root};

/// The checker's game `Shortage` has the writes that find no room. One from a bad address sends no request at all.
fn check(mount: fn(&Stage) -> [Mounted; 2]) {
    let Some(stage) = has_root("only root may hide callers")
        .then(Stage::new)
        .flatten()
    else {
        return;
    };
    let Some(mut python) = Python::start(&stage) else {
        return;
    };
    let [one, other] = mount(&stage);
    let sizes = [(0, 20_000), (8192, 20_000), (8192, 100)];
    for ((cached, changed), by_fcntl) in sizes.into_iter().flat_map(|it| [(it, false), (it, true)])
    {
        let path = one.path("file");
        fs::write(&path, vec![1; cached]).unwrap();
        let flags = if by_fcntl { 0 } else { libc::O_DIRECT };
        let fd = python.ask(&format!("os.open({path:?}, os.O_WRONLY | {flags})"));
        python.run(&format!("fcntl.fcntl({fd}, fcntl.F_SETFL, os.O_DIRECT)"));
        fs::write(other.path("file"), vec![2; changed]).unwrap();
        let write = format!("checked(libc.pwrite({fd}, None, 4096, ctypes.c_long(1 << 20)))");
        assert_eq!(python.ask(&write), "EFAULT");
        for mount in [&other, &one] {
            assert!(
                fs::read(mount.path("file")).unwrap() == vec![2; changed],
                "from {cached} to {changed}, O_DIRECT by fcntl: {by_fcntl}"
            );
        }

        // A program's own truncation to the cached size takes effect.
        let file = File::options()
            .write(true)
            .custom_flags(libc::O_DIRECT)
            .open(&path)
            .unwrap();
        fs::write(other.path("file"), vec![3; cached]).unwrap();
        file.set_len(changed as u64).unwrap();
        assert_eq!(fs::read(other.path("file")).unwrap().len(), changed);
    }
    drop(python);
    stage.finish([one, other]);
}

#[test]
fn a_failed_write_keeps_the_size_that_another_node_has_set() {
    check(|stage| stage.pair(&[]));
}

#[test]
fn a_failed_write_of_an_unseen_caller_keeps_it_too() {
    check(|stage| stage.unseeing_pair(&[]));
}
