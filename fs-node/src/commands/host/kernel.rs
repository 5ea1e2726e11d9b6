//! Wraps system calls that std lacks. `fs-node` needs them to become a daemon, and to start a child that outlives it.

use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;
use std::{io, mem, ptr};

use rustix::process::{
    Pid, Signal, getpid, getppid, kill_process, set_parent_process_death_signal, setsid,
};

/// Closes the inherited files other than the standard streams. The process must not have opened any itself.
pub(super) fn close_inherited() {
    // SAFETY: no value in this process owns these descriptors.
    unsafe { libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, 0) };
}

/// Returns the child in the parent, and `None` in the child. The process must not have started a thread.
pub(super) fn fork() -> io::Result<Option<Pid>> {
    // SAFETY: with a single thread, the child inherits no lock that is held.
    checked(unsafe { libc::fork() }).map(Pid::from_raw)
}

/// Replaces standard input, output and error.
pub(super) fn set_streams(files: [BorrowedFd<'_>; 3]) -> io::Result<()> {
    for (stream, file) in (0..).zip(files) {
        // SAFETY: the stream's descriptor stays open throughout.
        checked(unsafe { libc::dup2(file.as_raw_fd(), stream) })?;
    }
    Ok(())
}

/// Gives a child its own session, and blocks its signals.
pub(super) fn ignore_signals(command: &mut Command) -> &mut Command {
    // SAFETY: the closure neither allocates nor locks, and all zeros are a valid set of signals.
    unsafe {
        command.pre_exec(|| {
            let mut all = mem::zeroed();
            libc::sigfillset(&raw mut all);
            libc::sigprocmask(libc::SIG_BLOCK, &raw const all, ptr::null_mut());
            setsid()?;
            Ok(())
        })
    }
}

/// Works like [`ignore_signals`], for a child that calls [`await_parents_end`].
pub(super) fn outlive_this_thread(command: &mut Command) -> &mut Command {
    let (parent, command) = (getpid(), ignore_signals(command));
    // SAFETY: the closure neither allocates nor locks.
    unsafe {
        command.pre_exec(move || {
            set_parent_process_death_signal(Some(Signal::USR1))?;
            // If the parent died before this point, no signal will arrive.
            if getppid() != Some(parent) {
                kill_process(getpid(), Signal::USR1)?;
            }
            Ok(())
        })
    }
}

/// Returns whether the parent has ended, after waiting for at most `patience`.
pub(super) fn await_parents_end(patience: Duration) -> bool {
    let timeout = libc::timespec {
        tv_sec: patience.as_secs().cast_signed(),
        tv_nsec: patience.subsec_nanos().into(),
    };
    // SAFETY: all zeros are the empty set of signals, and both values are ours.
    unsafe {
        let mut set = mem::zeroed();
        libc::sigaddset(&raw mut set, libc::SIGUSR1);
        libc::sigtimedwait(&raw const set, ptr::null_mut(), &raw const timeout) == libc::SIGUSR1
    }
}

fn checked(result: i32) -> io::Result<i32> {
    match result {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(result),
    }
}
