//! Lets a test expire a lease by moving the lease holder's clock forward, as a hypervisor's pause does. This works only
//! in debug builds.
//!
//! The environment variable `GLOCKWORK_SKIP` names a file. The file's size in bytes is added to the clock as
//! milliseconds. Every reading of the clock checks the file, so all threads see a jump at once, even in a process that
//! was stopped at the time.

use std::path::PathBuf;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{env, fs};

static FILE: LazyLock<Option<PathBuf>> =
    LazyLock::new(|| env::var_os("GLOCKWORK_SKIP").map(PathBuf::from));

/// Keeps the clock from going back if the file is removed.
static SKIPPED_US: AtomicU64 = AtomicU64::new(0);

#[inline]
pub(crate) fn is_watched() -> bool {
    cfg!(debug_assertions) && FILE.is_some()
}

#[inline]
pub(crate) fn skipped_us() -> u64 {
    if cfg!(debug_assertions)
        && let Some(path) = &*FILE
    {
        let us = fs::metadata(path).map_or(0, |file| file.len().saturating_mul(1000));
        return SKIPPED_US.fetch_max(us, Ordering::Relaxed).max(us);
    }
    0
}
