//! Tests `fcntl` locks relative to `SEEK_END`, which the kernel turns into offsets before it tells the daemon.

use std::fs;

use crate::python::Python;
use crate::site::{Site, on_two_mounts};
use crate::stage::{Stage, open_to_write};

const DEFINITIONS: &str = "
def lock(fd, kind, whence, start, length, command=fcntl.F_OFD_SETLK):
    result = fcntl.fcntl(fd, command, struct.pack('hhqqi4x', kind, whence, start, length, 0))
    return struct.unpack('hhqqi4x', result)[:4]
def found(fd, whence=os.SEEK_SET, start=0, length=0):
    kind, _, start, length = lock(fd, fcntl.F_WRLCK, whence, start, length, fcntl.F_OFD_GETLK)
    return 'free' if kind == fcntl.F_UNLCK else (start, length)
";

/// Opens a file of 1,000 bytes as `theirs` on side 0, and as `ours` on side 1 with `access`.
fn open(site: &Site<'_>, python: &mut Python, access: &str) {
    fs::write(site.path(0, "file"), [1; 1000]).unwrap();
    let [theirs, ours] = [0, 1].map(|side| site.path(side, "file"));
    python.run(DEFINITIONS);
    python.run(&format!(
        "theirs, ours = os.open({theirs:?}, os.O_RDWR), os.open({ours:?}, os.{access}); os.fstat(ours)"
    ));
}

fn resize(site: &Site<'_>, size: u64) {
    open_to_write(site.path(0, "file")).set_len(size).unwrap();
}

#[test]
fn a_range_from_the_end_uses_the_size_that_the_other_node_has_left() {
    on_two_mounts(|site| {
        let Some(mut python) = Python::start(site.stage) else {
            return;
        };
        for access in ["O_RDWR", "O_RDONLY"] {
            open(site, &mut python, access);
            for (size, range, wanted) in [
                (1500, "0, 1", "(1500, 1)"),
                (700, "-10, 0", "(690, 0)"),
                (9000, "5, -20", "(8985, 20)"),
            ] {
                resize(site, size);
                python.run(&format!("lock(ours, fcntl.F_RDLCK, os.SEEK_END, {range})"));
                assert_eq!(python.ask("found(theirs)"), wanted, "{access}");
                python.run("lock(ours, fcntl.F_UNLCK, os.SEEK_SET, 0, 0)");
            }
            // A fixed offset stays where it is, even if it equals the stale size.
            resize(site, 9500);
            python.run("lock(ours, fcntl.F_RDLCK, os.SEEK_SET, 9000, 600)");
            resize(site, 9300);
            python.run("lock(ours, fcntl.F_UNLCK, os.SEEK_END, 0, 0)");
            assert_eq!(python.ask("found(theirs)"), "(9000, 300)", "{access}");

            resize(site, 20_000);
            python.run("lock(theirs, fcntl.F_WRLCK, os.SEEK_END, 0, 1)");
            assert_eq!(python.ask("found(ours, os.SEEK_END, 0, 1)"), "(20000, 1)");
            let second = python.ask("lock(ours, fcntl.F_RDLCK, os.SEEK_END, 0, 1)");
            assert_eq!(second, "EAGAIN", "{access}");
            python.run("os.close(ours); os.close(theirs)");
        }
    });
}

#[test]
fn a_daemon_that_sees_no_caller_grants_no_second_lock_at_the_end() {
    let Some(stage) = Stage::new() else { return };
    let mounts = stage.unseeing_pair(&[]);
    let site = Site::new(&stage, &mounts, "site");
    if let Some(mut python) = Python::start(&stage) {
        for (access, first_error) in [("O_RDWR", "ENOLCK"), ("O_RDONLY", "EAGAIN")] {
            open(&site, &mut python, access);
            resize(&site, 1500);
            python.run("lock(theirs, fcntl.F_WRLCK, os.SEEK_END, 0, 1)");
            for error in [first_error, "EAGAIN"] {
                let second = python.ask("lock(ours, fcntl.F_RDLCK, os.SEEK_END, 0, 1)");
                assert_eq!(second, error, "{access}");
            }
            // An ordinary lock is not refused.
            resize(&site, 3000);
            python.run("lock(ours, fcntl.F_RDLCK, os.SEEK_SET, 0, 1)");
            python.run("os.close(ours); os.close(theirs)");
        }
    }
    stage.finish(mounts);
}
