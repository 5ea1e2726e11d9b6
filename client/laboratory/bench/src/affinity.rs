//! Pins the benchmark and its servers to CPUs. A wake-up across CPUs, or a migration, costs more than the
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
    /// Pins all threads of this process and of `others` to the same CPU.
    pub(crate) fn together(others: &[u32]) -> io::Result<Self> {
        let pinned = Self::new(others)?;
        let (last, _) = split_off_last(&pinned.before);
        Self::set_affinity(&pinned.processes, &last)?;
        Ok(pinned)
    }

    /// Pins this process to one CPU and `others` to the rest, if there are several.
    pub(crate) fn apart(others: &[u32]) -> io::Result<Self> {
        let pinned = Self::new(others)?;
        let (last, rest) = split_off_last(&pinned.before);
        if rest.count() > 0 {
            Self::set_affinity(&[std::process::id()], &last)?;
            Self::set_affinity(others, &rest)?;
        }
        Ok(pinned)
    }

    /// Creates the guard before pinning, so that a failure also restores the affinity.
    fn new(others: &[u32]) -> io::Result<Self> {
        Ok(Self {
            processes: [others, &[std::process::id()]].concat(),
            before: sched_getaffinity(None)?,
        })
    }

    /// Sets the affinity of all existing threads. New threads inherit it.
    fn set_affinity(processes: &[u32], to: &CpuSet) -> io::Result<()> {
        for thread in processes.iter().flat_map(|&one| threads(one)) {
            match sched_setaffinity(Some(thread), to) {
                // The thread has exited.
                Err(rustix::io::Errno::SRCH) => {}
                result => result?,
            }
        }
        Ok(())
    }
}

impl Drop for Pinned {
    fn drop(&mut self) {
        // Restoring the affinity needs no more permissions than pinning did.
        let _ = Self::set_affinity(&self.processes, &self.before);
    }
}

/// Splits off the last CPU, because the kernel's own work tends to run on the first.
fn split_off_last(all: &CpuSet) -> (CpuSet, CpuSet) {
    let last = (0..CpuSet::MAX_CPU).rev().find(|&one| all.is_set(one));
    let last = last.expect("the set has a CPU");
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
