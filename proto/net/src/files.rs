//! The limit on open files, and how much of it accepted connections may use.

use std::sync::atomic::{AtomicU64, Ordering};

use rustix::process::{Resource, getrlimit, setrlimit};

/// The kernel's default for `fs.nr_open`. Children inherit the limit, and some close every descriptor below it.
const RAISED_MAX: u64 = 1 << 20;

/// Raises the soft limit on open files to the hard one, or to about a million if that is less.
pub fn raise_limit() {
    let mut limits = getrlimit(Resource::Nofile);
    let wanted = limits.maximum.unwrap_or(u64::MAX).min(RAISED_MAX);
    if limit() < wanted {
        limits.current = Some(wanted);
        if let Err(error) = setrlimit(Resource::Nofile, limits) {
            crate::log::warn(&format!("cannot raise the limit on open files: {error}"));
        }
    }
}

/// Reads the soft limit anew, so that `prlimit` helps a running process.
pub(crate) fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Says that the process is full.
pub(crate) fn shortage() -> String {
    format!(
        "too many connections for a limit of {} open files; raise it (LimitNOFILE, ulimit -n)",
        limit()
    )
}

/// A part of the process's files. What is in no part stays free for its disk and the connections that it dials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Share {
    /// Connections to a lock server or an HTTP port.
    Clients,
    /// Connections to a node or a fence agent, which need most files for other things.
    Orders,
    /// In a full process: connections that have yet to say whether they come from a server.
    Unknown,
    /// In a full process: connections from other servers.
    Servers,
    /// In a full process: connections to an HTTP port, so that it can still be monitored.
    Http,
}

/// How many files of each [`Share`] are in use.
static USED: [AtomicU64; 5] = [const { AtomicU64::new(0) }; 5];

impl Share {
    fn size(self, limit: u64) -> u64 {
        let reserve = (limit / 4).clamp(64, 2048).min(limit / 8 * 7);
        match self {
            Self::Clients => limit - reserve,
            Self::Orders => reserve / 2,
            Self::Unknown | Self::Servers => reserve / 8,
            Self::Http => reserve / 16,
        }
    }

    pub(crate) fn take(self) -> Option<Permit> {
        let used = USED[self as usize].fetch_add(1, Ordering::Relaxed);
        // Dropping it undoes the addition.
        let permit = Permit(self);
        (used < self.size(limit())).then_some(permit)
    }
}

/// Counts a connection as open until it is dropped.
#[derive(Debug)]
pub struct Permit(Share);

impl Permit {
    pub(crate) const fn share(&self) -> Share {
        self.0
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        USED[self.0 as usize].fetch_sub(1, Ordering::Relaxed);
    }
}
