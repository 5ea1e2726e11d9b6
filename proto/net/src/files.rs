//! Limits how many file descriptors incoming connections may use.
//!
//! A flood of connections could exhaust the limit on open files (`RLIMIT_NOFILE`), so that the process could no longer
//! open its own files or connect to other servers. So each kind of connection has a quota, its `Share` of the limit.
//! Within a share, `places.rs` also limits each `Party`, which is a local user or a remote host.
//!
//! A party that has reached its limit can still use three small overflow shares. Otherwise, the clients on a host could
//! lock out the lock server or the monitoring system on that same host.
//!
//! For example, a limit of 1,024 descriptors is divided as follows:
//!
//! | share | size | descriptors |
//! |---|---|---|
//! | `Clients` | the limit minus the reserve | 768 |
//! | `Commands` | 1/2 of the reserve | 128 |
//! | `Unidentified` (overflow) | 1/8 of the reserve | 32 |
//! | `Servers` (overflow) | 1/8 of the reserve | 32 |
//! | `Http` (overflow) | 1/16 of the reserve | 16 |
//!
//! The rest of the reserve remains for the process's own files and outgoing connections.

use std::sync::LazyLock;

use rustix::process::{Resource, getrlimit, setrlimit};

use crate::places::{Party, Place, Places};

/// The highest limit that we set: the kernel's default for `fs.nr_open`. A higher limit would slow down child
/// processes that close every descriptor below their limit.
const RAISED_MAX: u64 = 1 << 20;

/// Raises the soft limit on open files to the hard limit, but to no more than about a million.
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

/// Returns the soft limit on open files. It is not cached, so that `prlimit` takes effect in a running process.
pub(crate) fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Returns the error message for a party that has reached its limit on connections.
pub(crate) fn too_many_connections(party: Party) -> String {
    format!(
        "too many connections from {party} for a limit of {} open files; close some, or raise it (LimitNOFILE, ulimit -n)",
        limit()
    )
}

/// The quota of file descriptors for one kind of connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Share {
    /// Connections to a lock server or an HTTP port.
    Clients,
    /// Connections for node commands, or to the container fencer. This share is small because filesystem nodes and the
    /// fencer need most descriptors for other purposes.
    Commands,
    /// Overflow for connections that have not yet shown whether they come from another lock server.
    Unidentified,
    /// Overflow for connections from other lock servers.
    Servers,
    /// Overflow for connections to an HTTP port, so that the process can still be monitored.
    Http,
}

/// The open connections of each party, indexed by [`Share`].
static USED: LazyLock<[Places; 5]> = LazyLock::new(Default::default);

/// Returns how many of `limit` descriptors are withheld from [`Share::Clients`]. The reserve is a quarter of the limit,
/// but between 64 and 2,048. Even with a tiny limit, the clients keep an eighth.
fn reserve(limit: u64) -> u64 {
    let wanted = (limit / 4).clamp(64, 2048);
    wanted.min(limit / 8 * 7)
}

impl Share {
    /// Returns how many of `limit` descriptors this share may use.
    fn size(self, limit: u64) -> u64 {
        let reserve = reserve(limit);
        match self {
            Self::Clients => limit - reserve,
            Self::Commands => reserve / 2,
            Self::Unidentified | Self::Servers => reserve / 8,
            Self::Http => reserve / 16,
        }
    }

    /// Counts a new connection against this share. Returns `None` if the party has reached its limit.
    pub(crate) fn take(self, party: Party) -> Option<Permit> {
        let used = &USED[self as usize];
        let place = used.take(party, self.size(limit()))?;
        Some(Permit {
            share: self,
            party,
            _share_place: place,
            _port_place: None,
        })
    }
}

/// Counts a connection as open until the permit is dropped, like a semaphore's permit.
#[derive(Debug)]
pub struct Permit {
    pub(crate) share: Share,
    pub(crate) party: Party,
    /// Counts the connection against its share.
    _share_place: Place,
    /// Counts the connection against its port's own limit, if the port has one.
    _port_place: Option<Place>,
}

impl Permit {
    /// Makes the permit also count against a port's own limit on connections.
    pub(crate) fn with_port_place(self, place: Place) -> Self {
        Self {
            _port_place: Some(place),
            ..self
        }
    }
}
