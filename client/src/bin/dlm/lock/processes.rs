//! What `/proc` says about processes that are not children of this one.

use std::{fs, iter};

use rustix::process::Pid;

/// Bounds the walk up a tree of processes that may change meanwhile.
const GENERATIONS_MAX: usize = 64;

/// Returns whether a signal has stopped the process, or `None` if the process is gone or hidden.
pub(super) fn is_stopped(process: Pid) -> Option<bool> {
    field(process, 0).map(|state| state == "T")
}

/// Returns whether the process is `ancestor` or one of its descendants.
pub(super) fn descends(process: Pid, ancestor: Pid) -> bool {
    let parent = |&child: &Pid| Pid::from_raw(field(child, 1)?.parse().ok()?);
    iter::successors(Some(process), parent)
        .take(GENERATIONS_MAX)
        .any(|each| each == ancestor)
}

/// Reads a field of `stat`, counted from behind the program's name, which may have any bytes in it.
fn field(process: Pid, index: usize) -> Option<String> {
    let stat = fs::read(format!("/proc/{}/stat", process.as_raw_pid())).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    let (_, fields) = stat.rsplit_once(") ")?;
    fields.split(' ').nth(index).map(str::to_owned)
}
