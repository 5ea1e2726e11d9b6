//! Tests that another node's access breaks a file lease (`F_SETLEASE`), and waits for its holder as a local `open` does.

use std::fs;
use std::thread;

use crate::python::Python;
use crate::stage::Stage;

/// Takes a lease on `path`. The kernel's notice of the break is left pending.
fn lease(stage: &Stage, path: &std::path::Path, (access, kind): (&str, &str)) -> Option<Python> {
    let mut python = Python::start(stage)?;
    python.run("import signal; signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGIO])");
    python.run(&format!(
        "fd = os.open({path:?}, os.{access}); fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.{kind})"
    ));
    Some(python)
}

const AWAIT_BREAK: &str = "assert signal.sigtimedwait([signal.SIGIO], 30)";
const RELEASE: &str = "fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_UNLCK)";

#[test]
fn a_write_on_the_other_node_waits_for_a_read_lease() {
    let Some(stage) = Stage::new() else { return };
    let [one, other] = stage.pair(&[]);
    // With a read, the kernel has cached pages. Without one, the node only has the glock.
    for first_use in ["os.pread(fd, 9, 0)", "os.fstat(fd)", "pass"] {
        fs::write(other.path("file"), "old").unwrap();
        let Some(mut holder) = lease(&stage, &one.path("file"), ("O_RDONLY", "F_RDLCK")) else {
            break;
        };
        holder.run(first_use);
        // Reading conflicts with no read lease.
        assert_eq!(fs::read(other.path("file")).unwrap(), b"old");
        assert_eq!(holder.ask("signal.sigpending()"), "set()", "{first_use}");
        thread::scope(|scope| {
            let writer = scope.spawn(|| fs::write(other.path("file"), "new").unwrap());
            holder.run(AWAIT_BREAK);
            stage.await_request(&one, &["break a file lease"]);
            assert!(!writer.is_finished(), "{first_use}");
            holder.run(RELEASE);
        });
        assert_eq!(holder.ask("os.pread(fd, 9, 0)"), "b'new'");
    }
    stage.finish([one, other]);
}

#[test]
fn the_holder_of_a_write_lease_flushes_before_the_other_node_reads() {
    let Some(stage) = Stage::new() else { return };
    let [one, other] = stage.pair(&[]);
    fs::write(other.path("file"), "old").unwrap();
    if let Some(mut holder) = lease(&stage, &one.path("file"), ("O_RDWR", "F_WRLCK")) {
        thread::scope(|scope| {
            let reader = scope.spawn(|| fs::read(other.path("file")).unwrap());
            holder.run(AWAIT_BREAK);
            holder.run(&format!(
                "os.pwrite(fd, b'flushed', 0); os.fsync(fd); {RELEASE}"
            ));
            assert_eq!(reader.join().unwrap(), b"flushed");
        });
    }
    stage.finish([one, other]);
}

#[test]
fn a_holder_that_needs_the_glock_does_not_wait_for_its_own_lease() {
    let Some(stage) = Stage::new() else { return };
    let [one, other] = stage.pair(&[]);
    fs::write(other.path("file"), "old").unwrap();
    if let Some(mut holder) = lease(&stage, &one.path("file"), ("O_RDONLY", "F_RDLCK")) {
        holder.run("os.pread(fd, 9, 0)");
        thread::scope(|scope| {
            scope.spawn(|| fs::write(other.path("file"), "new").unwrap());
            holder.run(AWAIT_BREAK);
            holder.run("os.fchmod(fd, 0o600)");
            // This would fail if the daemon had waited until the kernel removed the lease.
            holder.run(RELEASE);
        });
    }
    stage.finish([one, other]);
}
