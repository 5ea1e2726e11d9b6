//! The interface through which fencing finds out which hosts the lock servers run on, and transfers the Raft
//! leadership. Fencing needs both, so that it powers off neither the leader nor a majority of the servers.

use std::fmt;
use std::net::IpAddr;

use dlm_core::{ServerId, SessionId};

/// A voting server, and whether it has just responded to the leader.
#[derive(Clone, Debug)]
pub(crate) struct VoterStatus {
    pub(crate) server: ServerId,
    pub(crate) runs: bool,
    /// The host part of the server's address, and its host name if it has reported one.
    pub(crate) hosts: Vec<String>,
}

#[tonic::async_trait]
pub(crate) trait Servers: fmt::Debug + Send + Sync {
    /// Returns this server's id. Fails unless it leads and the session still waits for its fence.
    async fn leader_for(&self, session: SessionId) -> Result<ServerId, String>;

    /// Waits for an attestation if the session's host has announced one. Returns whether the session no longer needs a
    /// fence.
    async fn is_attested(&self, _session: SessionId) -> Result<bool, String> {
        Ok(false)
    }

    /// Returns whether a host's agent has reported the host as off while it ran. Fails unless this server leads.
    async fn is_distrusted(&self, machine: &str) -> Result<bool, String>;

    /// Proposes a log entry that changes the result of [`Self::is_distrusted`].
    async fn set_distrusted(&self, machine: &str, is_distrusted: bool);

    /// Checks which voters are running, and returns all voters in order.
    async fn voters(&self) -> Result<Vec<VoterStatus>, String>;

    /// Offers the leadership to another voter, and returns whether this server has stopped leading.
    async fn hand_over(&self, to: ServerId) -> bool;
}

/// Returns this host's name.
pub(crate) fn own_host() -> String {
    let system = rustix::system::uname();
    system.nodename().to_string_lossy().into_owned()
}

/// Returns whether two names are equal, apart from a domain that only one of them has.
pub(super) fn is_same_host(one: &str, other: &str) -> bool {
    let is_short = |short: &str, long: &str| {
        let label = long.split('.').next().unwrap_or_default();
        long.parse::<IpAddr>().is_err() && label.eq_ignore_ascii_case(short)
    };
    one.eq_ignore_ascii_case(other) || is_short(one, other) || is_short(other, one)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_known_with_or_without_its_domain() {
        assert!(is_same_host("H1", "h1.example") && is_same_host("h1.example", "h1"));
        assert!(!is_same_host("h1.east", "h1.west") && !is_same_host("h1", "h10"));
        assert!(!is_same_host("10", "10.0.0.1"));
    }
}
