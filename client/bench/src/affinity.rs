//! Pins the benchmark and its servers to processors. A wake-up across processors, or a migration, costs more than the
//! work being measured.

use std::fs;
use std::io;

use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// Keeps processes pinned until it is dropped.
pub(crate) struct Pinned {
    processes: Vec<u32>,
    /// The affinity to restore. One set fits all, because the children inherited it from this process.
    before: CpuSet,
}

impl Pinned {
    /// Pins all threads of this process and of `others` to the same processor.
    pub(crate) fn together(others: Vec<u32>) -> io::Result<Self> {
        let before = sched_getaffinity(None)?;
        let (one, _) = parted(&before);
        Self::begin(others, before, |pinned| Self::put(&pinned.processes, &one))
    }

    /// Pins this process to one processor and `others` to the rest, if there are several.
    pub(crate) fn apart(others: Vec<u32>) -> io::Result<Self> {
        let before = sched_getaffinity(None)?;
        let (one, rest) = parted(&before);
        Self::begin(others, before, |pinned| {
            let (ours, others) = pinned.processes.split_last().expect("our pid");
            if rest.count() > 0 {
                Self::put(&[*ours], &one)?;
                Self::put(others, &rest)?;
            }
            Ok(())
        })
    }

    /// Creates the guard before pinning, so that a failure also restores the affinity.
    fn begin(
        mut processes: Vec<u32>,
        before: CpuSet,
        put: impl FnOnce(&Self) -> io::Result<()>,
    ) -> io::Result<Self> {
        processes.push(std::process::id());
        let pinned = Self { processes, before };
        put(&pinned)?;
        Ok(pinned)
    }

    /// Sets the affinity of all existing threads. New threads inherit it.
    fn put(processes: &[u32], to: &CpuSet) -> io::Result<()> {
        for thread in processes.iter().flat_map(|&one| threads(one)) {
            match sched_setaffinity(Some(thread), to) {
                // The thread has exited.
                Err(rustix::io::Errno::SRCH) => {}
                put => put?,
            }
        }
        Ok(())
    }
}

impl Drop for Pinned {
    fn drop(&mut self) {
        // This needs no permission that pinning did not need.
        let _ = Self::put(&self.processes, &self.before);
    }
}

/// Splits off the last processor, because the kernel's own work tends to run on the first.
fn parted(all: &CpuSet) -> (CpuSet, CpuSet) {
    let last = (0..CpuSet::MAX_CPU).rev().find(|&one| all.is_set(one));
    let last = last.expect("the set has a processor");
    let (mut one, mut rest) = (CpuSet::new(), *all);
    one.set(last);
    rest.unset(last);
    (one, rest)
}

fn threads(process: u32) -> Vec<Pid> {
    let entries = fs::read_dir(format!("/proc/{process}/task"));
    let names = entries.into_iter().flatten().flatten();
    let numbers = names.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    numbers.filter_map(Pid::from_raw).collect()
}
