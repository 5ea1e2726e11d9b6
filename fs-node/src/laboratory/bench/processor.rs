//! All threads of this process on one processor: to wake one on another takes longer than what is measured, and whether
//! the system puts two of them side by side is chance.

use std::{fs, io};

use rustix::io::Errno;
use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use super::BenchError;

/// As long as it is kept. Threads that begin meanwhile are there, too.
pub(super) struct OneProcessor {
    /// Where they could be before.
    all: CpuSet,
}

impl OneProcessor {
    /// Moves them there.
    ///
    /// # Errors
    /// The system's.
    pub(super) fn keep() -> Result<Self, BenchError> {
        let refused = BenchError::system("keeping to one processor");
        let all = sched_getaffinity(None).map_err(|errno| refused(errno.into()))?;
        // The system's own work tends to be on the first.
        let last = (0..CpuSet::MAX_CPU).rev().find(|&one| all.is_set(one));
        let mut one = CpuSet::new();
        one.set(last.unwrap_or(0));
        move_to(&one).map_err(refused)?;
        Ok(Self { all })
    }
}

impl Drop for OneProcessor {
    fn drop(&mut self) {
        // They were there before.
        let _ = move_to(&self.all);
    }
}

fn move_to(processors: &CpuSet) -> io::Result<()> {
    for thread in fs::read_dir("/proc/self/task")? {
        let number = thread?
            .file_name()
            .to_str()
            .and_then(|name| name.parse().ok());
        match sched_setaffinity(number.and_then(Pid::from_raw), processors) {
            // It has ended meanwhile.
            Ok(()) | Err(Errno::SRCH) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(())
}
