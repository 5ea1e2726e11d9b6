//! Hands the terminal from one process group to another, for the command that `dlm lock` runs under a lock.
//!
//! The command has a process group of its own, so that all of it can be killed at once. That group is not the one that
//! the shell puts in the foreground, so the shell's job (`dlm lock`) passes the terminal on to the command's group;
//! `lock/front.rs` decides when.

use std::ffi::OsString;
use std::fs::File;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use nix::sys::signal::{SIGTTOU, SigSet};
use rustix::process::{Pid, getpgrp};
use rustix::termios::{tcgetpgrp, tcsetpgrp};

use crate::error::CommandError;
use crate::warning;

/// The first argument that makes this program run [`exec_in_foreground`].
pub(crate) const IN_FOREGROUND: &str = "--dlm-lock-in-foreground";

/// Returns the group in the foreground, or `None` if this process has no terminal (any more).
pub(crate) fn foreground() -> Option<Pid> {
    tcgetpgrp(controlling()?).ok()
}

/// Puts `to` in the foreground if `from` is there, and returns whether it did. A caller in the background needs
/// [`allow_from_background`].
pub(crate) fn hand_over(from: Pid, to: Pid) -> bool {
    controlling().is_some_and(|terminal| {
        tcgetpgrp(&terminal) == Ok(from) && tcsetpgrp(&terminal, to).is_ok()
    })
}

/// Sets whether this thread may write to the terminal and hand it over from the background without being stopped.
/// Threads and processes that it starts inherit the setting.
pub(crate) fn allow_from_background(allowed: bool) {
    let stop = SigSet::from_iter([SIGTTOU]);
    let changed = if allowed {
        stop.thread_block()
    } else {
        stop.thread_unblock()
    };
    changed.expect("the set is valid");
}

/// Takes the terminal from the job's group, which is the first argument, and execs the command. This happens in the
/// command's own process, because any other could hand the terminal over only after the command has started, and
/// perhaps has already checked whether it is in the foreground.
pub(crate) fn exec_in_foreground(mut arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let job = arguments.next().and_then(|group| pid(&group));
    let (Some(job), Some(program)) = (job, arguments.next()) else {
        warning::say(format_args!("{IN_FOREGROUND} is for dlm lock's own use"));
        return ExitCode::from(2);
    };
    allow_from_background(true);
    hand_over(job, getpgrp());
    allow_from_background(false);
    let source = Command::new(&program).args(arguments).exec();
    let program = program.to_string_lossy().into_owned();
    warning::say(CommandError::NotStarted { program, source });
    ExitCode::FAILURE
}

fn controlling() -> Option<File> {
    File::open("/dev/tty").ok()
}

/// Parses a process group from an argument.
pub(super) fn pid(text: &OsString) -> Option<Pid> {
    let number = text.to_str()?.parse().ok()?;
    Pid::from_raw(number)
}
