//! The limit on open files, and how much of it accepted connections may use.
//!
//! A flood of connections must not take the descriptors that the process needs itself. So each kind of connection gets
//! a *share* of the limit. Within a share, each *party* (a user or a host) has a limit of its own. A party that has
//! reached that limit can still use small spare shares, so that other servers and monitoring can connect.

use std::sync::LazyLock;

use rustix::process::{Resource, getrlimit, setrlimit};

use crate::places::{Party, Place, Places};

/// The highest limit that we set: the kernel's default for `fs.nr_open`. A higher one would slow down child processes
/// that close every descriptor below their limit.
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

/// Builds the message that the process accepts no more connections from this party.
pub(crate) fn shortage(party: Party) -> String {
    format!(
        "too many connections from {party} for a limit of {} open files; close some, or raise it (LimitNOFILE, ulimit -n)",
        limit()
    )
}

/// A share of the process's file descriptors, which [`Places`] divides among the parties (users and hosts). The rest
/// stays free for the process's files and outgoing connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Share {
    /// Connections to a lock server or an HTTP port.
    Clients,
    /// Connections that bring commands to a filesystem node, or to the service that fences containers. These programs
    /// need most descriptors for other purposes.
    Orders,
    /// For a party over its limit: connections that have not yet shown whether they come from a server.
    Unknown,
    /// For a party over its limit: connections from other servers.
    Servers,
    /// For a party over its limit: connections to an HTTP port, so that the process can still be monitored.
    Http,
}

/// The usage of each [`Share`], by party.
static USED: LazyLock<[Places; 5]> = LazyLock::new(Default::default);

impl Share {
    /// Returns this share's number of descriptors. Clients get all but a reserve, from which the other shares come.
    fn size(self, limit: u64) -> u64 {
        let reserve = (limit / 4).clamp(64, 2048).min(limit / 8 * 7);
        match self {
            Self::Clients => limit - reserve,
            Self::Orders => reserve / 2,
            Self::Unknown | Self::Servers => reserve / 8,
            Self::Http => reserve / 16,
        }
    }

    /// Takes one descriptor of this share for a connection, unless the party has reached its limit.
    pub(crate) fn take(self, party: Party) -> Option<Permit> {
        let file = USED[self as usize].take(party, self.size(limit()))?;
        Some(Permit {
            share: self,
            party,
            _file: file,
            _at_port: None,
        })
    }
}

/// Counts a connection as open until it is dropped.
#[derive(Debug)]
pub struct Permit {
    pub(crate) share: Share,
    pub(crate) party: Party,
    _file: Place,
    _at_port: Option<Place>,
}

impl Permit {
    /// Makes the permit also count against a port's own limit on connections.
    pub(crate) fn with(self, at_port: Place) -> Self {
        let _at_port = Some(at_port);
        Self { _at_port, ..self }
    }
}
