//! Reads the state and the ancestry of other processes from `/proc`. `dlm lock` uses this to find and signal the
//! processes that its command has started.

use std::collections::HashMap;
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;
use std::{fs, iter};

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open, pidfd_send_signal};

/// Bounds a scan of a tree of processes that may change meanwhile.
const GENERATIONS_MAX: usize = 64;

/// A process, as it was when it was read.
#[derive(Clone, Debug)]
pub(crate) struct Process {
    pub(crate) id: Pid,
    /// The start time in clock ticks. It distinguishes the process from a later one with the same id.
    pub(crate) started: u64,
    pub(super) name: String,
    pub(super) parent: Option<Pid>,
    pub(super) group: Option<Pid>,
    is_stopped: bool,
    /// All its threads have exited, and its parent has yet to reap it.
    pub(super) has_ended: bool,
}

impl Process {
    fn read(id: Pid) -> Option<Self> {
        if !*IS_OURS {
            return None;
        }
        let stat = procfs::process::Process::new(id.as_raw_pid()).and_then(|it| it.stat());
        let stat = stat.ok()?;
        Some(Self {
            id,
            started: stat.starttime,
            name: stat.comm,
            parent: Pid::from_raw(stat.ppid.max(0)),
            group: Pid::from_raw(stat.pgrp.max(0)),
            is_stopped: stat.state == 'T',
            has_ended: matches!(stat.state, 'Z' | 'X') && stat.num_threads <= 1,
        })
    }

    /// Returns whether the process certainly existed at this `CLOCK_BOOTTIME`.
    pub(super) fn started_before(&self, time: Duration) -> bool {
        u128::from(self.started) < time.as_millis() * u128::from(procfs::ticks_per_second()) / 1000
    }

    /// Sends a signal, but not to a later process with the same id.
    pub(super) fn signal(&self, signal: Signal) -> Result<(), Errno> {
        let handle = pidfd_open(self.id, PidfdFlags::empty());
        if Self::read(self.id).is_none_or(|now| now.started != self.started) {
            return Err(Errno::SRCH);
        }
        match handle {
            Ok(handle) => pidfd_send_signal(handle, signal),
            // Linux before 5.3 has no pidfds, and a sandbox may refuse them.
            Err(_) => kill_process(self.id, signal),
        }
    }
}

/// Whether `/proc` belongs to this PID namespace. Otherwise its ids mean other processes, and none is read.
static IS_OURS: LazyLock<bool> = LazyLock::new(|| {
    fs::read_link("/proc/self").is_ok_and(|it| it == Path::new(&std::process::id().to_string()))
});

fn read_named(id: &str) -> Option<Process> {
    Process::read(Pid::from_raw(id.parse().ok()?)?)
}

pub(super) fn all() -> Vec<Process> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let read = entries.filter_map(|it| read_named(it.file_name().to_str()?));
    read.collect()
}

/// Finds descendants by the kernel's lists of children. This is much faster than [`all`], but may miss some, and finds
/// none without `CONFIG_PROC_CHILDREN` (`proc_tid_children(5)`). It reads only the lists of main threads, which adopt
/// the orphans.
pub(super) fn listed_below(root: Pid) -> Vec<Process> {
    let children = |parent: Pid| {
        let id = parent.as_raw_pid();
        let list = fs::read_to_string(format!("/proc/{id}/task/{id}/children")).unwrap_or_default();
        Vec::from_iter(list.split_whitespace().filter_map(read_named))
    };
    let generations = iter::successors(Some(children(root)), |parents| {
        Some(parents.iter().flat_map(|it| children(it.id)).collect())
    });
    generations.take(GENERATIONS_MAX).flatten().collect()
}

/// Splits `all` into the descendants of `root` and the rest, to which the `spared` and their descendants belong.
///
/// The descendants come in the order in which to signal them. A parent precedes its children, because a shell that
/// outlives its child would run its next line. Siblings come in the reverse order of `all`, which is the youngest first
/// unless ids have wrapped around. The reason is that a pipeline's reader that outlives the writer would treat its
/// truncated input as complete.
pub(super) fn split(
    all: Vec<Process>,
    root: Pid,
    spared: &[Process],
) -> (Vec<Process>, Vec<Process>) {
    let mut children: HashMap<Option<Pid>, Vec<Process>> = HashMap::new();
    for process in all.into_iter().rev() {
        children.entry(process.parent).or_default().push(process);
    }
    let (mut found, mut rest, mut parents) = (Vec::new(), Vec::new(), vec![(root, 0)]);
    while let Some((parent, started)) = parents.pop() {
        for child in children.remove(&Some(parent)).unwrap_or_default() {
            let is_it = |it: &Process| (it.id, it.started) == (child.id, child.started);
            // If a child seems older than its parent, its real parent was an earlier process with the same id.
            if child.started < started || spared.iter().any(is_it) {
                rest.push(child);
            } else {
                parents.push((child.id, child.started));
                found.push(child);
            }
        }
    }
    rest.extend(children.into_values().flatten());
    (found, rest)
}

/// Returns the descendants of a process.
pub(crate) fn below(root: Pid) -> Vec<Process> {
    split(all(), root, &[]).0
}

/// Returns whether a signal has stopped the process, or `None` if the process is gone or hidden.
pub(crate) fn is_stopped(process: Pid) -> Option<bool> {
    Process::read(process).map(|it| it.is_stopped)
}

/// Lists the process, its parent, and so on.
pub(crate) fn lineage(process: Pid) -> impl Iterator<Item = Pid> {
    let parent = |&child: &Pid| Process::read(child)?.parent;
    iter::successors(Some(process), parent).take(GENERATIONS_MAX)
}

/// Returns whether the process is `ancestor` or one of its descendants.
pub(crate) fn descends(process: Pid, ancestor: Pid) -> bool {
    lineage(process).any(|each| each == ancestor)
}

#[cfg(test)]
mod tests {
    use rustix::process::getpid;

    use super::*;

    #[test]
    fn a_reused_process_id_is_not_mistaken_for_a_descendant() {
        let this = Process::read(getpid()).unwrap();
        let pid = |id| Pid::from_raw(id).unwrap();
        let process = |(id, parent, started)| Process {
            id: pid(id),
            parent: Some(pid(parent)),
            started,
            ..this.clone()
        };
        let all = [(3, 2, 50), (4, 3, 49), (5, 3, 50), (6, 2, 9), (7, 6, 60)].map(process);
        let (found, _) = split(all.into(), pid(2), &[process((6, 2, 9))]);
        assert_eq!(
            Vec::from_iter(found.iter().map(|it| it.id)),
            [3, 5].map(pid)
        );
        let earlier = Process {
            started: this.started + 1,
            ..this
        };
        assert_eq!(earlier.signal(Signal::KILL), Err(Errno::SRCH));
    }
}
