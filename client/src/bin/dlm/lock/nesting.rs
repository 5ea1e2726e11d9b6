//! Detects that this `dlm lock` was started by the command of an outer `dlm lock`, so that the wait-for graph can show
//! that the outer one waits for this one.
//!
//! Each `dlm lock` runs its command under a *watchdog* process, whose command line names the session. Unlike an
//! environment variable, that is still readable after `sudo` or `env -i`.

use std::fs;

use glockwork_views::graph::nesting;
use rustix::process::{Pid, getpid};

use crate::watchdog::descendants::WATCHDOG;
use crate::watchdog::processes;

/// Returns a task name that identifies the outer session, as in "within session 7 (backup)". This session reports that
/// name to the wait-for graph. Returns `None` if no outer `dlm lock` waits for this process.
pub(super) fn outer_task_name() -> Option<String> {
    let lineage = Vec::from_iter(processes::lineage(getpid()));
    let pairs = lineage.iter().zip(&lineage[1..]);
    let mut outers =
        pairs.filter_map(|(&child, &parent)| Some((child, parent, watchdog_task_name(parent)?)));
    let (child, watchdog, name) = outers.next()?;
    // The watchdog's oldest child is the command. Later ones are adopted orphans, which the command does not wait for.
    let below = processes::below(watchdog);
    let started = |id| below.iter().find(|it| it.id == id).map(|it| it.started);
    let child = (started(child)?, child.as_raw_pid());
    let is_command = below
        .iter()
        .all(|it| child <= (it.started, it.id.as_raw_pid()));
    is_command.then_some(name)
}

fn watchdog_task_name(process: Pid) -> Option<String> {
    let line = fs::read(format!("/proc/{}/cmdline", process.as_raw_pid())).ok()?;
    let mut words = line.split(|&byte| byte == 0).map(str::from_utf8);
    let (program, name) = (words.next()?.ok()?, words.next()?.ok()?);
    (program == WATCHDOG && nesting::outer(name).is_some()).then(|| name.into())
}
