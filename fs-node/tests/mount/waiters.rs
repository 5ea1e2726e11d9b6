//! Tests the calls that wait for a glock of a stopped node: they must not block other calls, and they must end if their
//! program is killed. A *stage* is a test cluster.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;
use std::thread;

use glockwork_testing::needs::{has_installed, has_program};
use glockwork_testing::wait::until;
use rustix::process::{Pid, Signal, kill_process};

use crate::pause::waits_for_daemon;
use crate::stage::{Mounted, Plan, Stage};

/// Opens files, and then runs each line of its input in a child process. Prints the child's id, and then its status.
const CALLER: &str = "import fcntl, mmap, os, sys
from os import *
reader, writer, appender, direct = [open('one/held', it) for it in (O_RDONLY, O_WRONLY, O_WRONLY | O_APPEND, O_WRONLY | O_DIRECT)]
print('ready', flush=True)
for line in sys.stdin:
    child = fork()
    if not child:
        exec(line)
        _exit(0)
    print(child, flush=True)
    print(waitpid(child, 0)[1], flush=True)";

/// The stopped node holds `held` and `directory` in EX, and `shared` in SH.
const CALLS: [&str; 18] = [
    "stat('one/held')",
    "open('one/held', O_RDONLY)",
    "open('one/shared', O_WRONLY)",
    "truncate('one/shared', 1)",
    "unlink('one/shared')",
    "fstat(reader)",
    "posix_fadvise(reader, 0, 0, POSIX_FADV_RANDOM); pread(reader, 1, 0)",
    "pwrite(writer, b'x', 1)",
    "pwrite(writer, b'x' * 8192, 0)",
    "write(appender, b'x')",
    "pwrite(direct, mmap.mmap(-1, 4096), 0)",
    "ftruncate(writer, 1)",
    "posix_fallocate(writer, 0, 1 << 20)",
    "fchmod(writer, 0)",
    "fsync(writer)",
    "fcntl.lockf(writer, fcntl.LOCK_EX)",
    "mkdir('one/directory/new')",
    "listdir('one/directory')",
];

/// Returns a stage whose leases outlast a test, because each listing of requests waits for the stopped node.
fn stage() -> Option<Stage> {
    Stage::with(Plan {
        size: "64m",
        session_lease_ms: 120_000,
        ..Plan::default()
    })
}

fn threads_of(mount: &Mounted) -> usize {
    fs::read_dir(format!("/proc/{}/task", mount.pid()))
        .unwrap()
        .count()
}

#[test]
fn a_killed_program_stops_waiting_for_a_glock_and_changes_nothing() {
    for flags in [&[][..], &["--async-direct-io"]] {
        let Some(stage) = stage().filter(|_| has_installed("python3", "python3")) else {
            return;
        };
        let [one, other] = stage.pair(flags);
        stage.sh(
            &one.dir,
            "mkdir directory; seq 9999 | tee held shared >../expected",
        );
        let mut python = stage.command("python3");
        python
            .args(["-c", CALLER])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut caller = python.spawn().unwrap();
        let mut input = caller.stdin.take().unwrap();
        let mut lines = BufReader::new(caller.stdout.take().unwrap()).lines();
        let mut next = || lines.next().unwrap().unwrap();
        assert_eq!(next(), "ready");
        stage.sh(
            &other.dir,
            "cat shared >/dev/null; chmod 640 held; chmod 750 directory; sync held directory",
        );
        stage.sh(&one.dir, "stat shared");
        other.suspend();

        // This program is not killed, so its wait for the same glock must go on.
        let mut patient = stage
            .command("cmp")
            .args(["one/held", "expected"])
            .spawn()
            .unwrap();
        until("the patient program waits", || waits_for_daemon(&patient));
        for call in CALLS {
            writeln!(input, "{call}").unwrap();
            let child = next();
            stage.await_request(&one, &[&format!("[{child}]")]);
            kill_process(Pid::from_raw(child.parse().unwrap()).unwrap(), Signal::KILL).unwrap();
            until(call, || !fs::exists(format!("/proc/{child}")).unwrap());
            assert_eq!(next(), libc::SIGKILL.to_string(), "{call}");
        }
        // Python handles SIGINT and ignores SIGPIPE. With SIGINT pending, the kernel queues SIGTERM as it is.
        writeln!(input, "{}", CALLS[0]).unwrap();
        let child = next();
        for signal in [Signal::INT, Signal::PIPE, Signal::WINCH, Signal::TERM] {
            stage.await_request(&one, &[&format!("[{child}]")]);
            kill_process(Pid::from_raw(child.parse().unwrap()).unwrap(), signal).unwrap();
        }
        until("SIGTERM ends the wait", || {
            !fs::exists(format!("/proc/{child}")).unwrap()
        });
        assert_eq!(next(), libc::SIGTERM.to_string());

        other.signal(Signal::CONT);
        assert!(patient.wait().unwrap().success());
        for mount in [&one, &other] {
            let script =
                "cmp held ../expected; cmp shared ../expected; ls directory; stat -c %a held";
            assert_eq!(stage.sh(&mount.dir, script), "640\n");
        }
        drop(input);
        assert!(caller.wait().unwrap().success());
        stage.finish([one, other]);
    }
}

#[test]
fn many_waiting_calls_block_no_call_on_another_file() {
    const WAITERS: usize = 700;
    let Some(stage) = stage() else { return };
    let [one, other] = stage.pair(&[]);
    stage.sh(&one.dir, &format!("touch own $(seq {WAITERS})"));
    stage.sh(&other.dir, &format!("touch $(seq {WAITERS}); sync ."));
    stage.sh(&one.dir, "seq 9999 >own; sync own");
    other.suspend();
    thread::scope(|scope| {
        for nth in 1..=WAITERS {
            let path = one.path(nth.to_string());
            scope.spawn(move || fs::metadata(path).unwrap());
        }
        until("all calls wait for their glocks", || {
            stage
                .await_request(&one, &[])
                .matches("waits for glock")
                .count()
                == WAITERS
        });
        stage.sh(
            &one.dir,
            "echo x | dd of=own conv=notrunc,fsync 2>&1; chmod 600 own; cat own",
        );
        other.signal(Signal::CONT);
    });
    stage.finish([one, other]);
}

#[test]
fn a_deep_queue_that_waits_takes_few_threads_and_ends_with_its_program() {
    const DEPTH: usize = 1000;
    let Some(stage) = stage().filter(|_| has_program("fio", "fio --version")) else {
        return;
    };
    let [one, other] = stage.pair(&["--async-direct-io"]);
    stage.sh(&one.dir, "fallocate -l 8m image; fallocate -l 1m own");
    let fio = format!(
        "--name=j --thread --filename=one/image --rw=randwrite --bs=4k --direct=1 --ioengine=libaio \
         --iodepth={DEPTH} --time_based --runtime=999 --output=/dev/null"
    );
    let mut writer = stage.command("fio").args(fio.split(' ')).spawn().unwrap();
    stage.await_request(&one, &["direct_write"]);
    // The other node stops while it holds the file's glock.
    let stop = stage.stop_at(&other, &["before-zeroing"]);
    let mut holder = stage
        .command("fallocate")
        .args(["-l", "16m", "other/image"])
        .spawn()
        .unwrap();
    stop.await_arrival();
    until("the whole queue waits", || {
        stage
            .await_request(&one, &[])
            .matches("direct_write")
            .count()
            == DEPTH
    });
    let direct = "dd if=/dev/zero of=own bs=4k count=9 conv=notrunc,fsync oflag=direct 2>&1";
    stage.sh(&one.dir, direct);
    assert!(threads_of(&one) < DEPTH / 3);
    writer.kill().unwrap();
    until("the killed program ends", || {
        writer.try_wait().unwrap().is_some()
    });
    drop(stop);
    assert!(holder.wait().unwrap().success());
    stage.finish([one, other]);
}
