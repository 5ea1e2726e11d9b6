//! Accessors with which the status and inspection calls read a lock server's state machine: its event history, leases,
//! replication lag, and lock tables. A *master* holds the table of one *slot*, which is a shard of the resources.

use dlm_core::cluster::{FenceNeed, Timing};
use dlm_core::recovery::{PhaseName, SlotMaster};
use dlm_core::{ServerId, SessionId, Tick};

use super::ServerMachine;
use super::streams::StreamStatus;
use crate::history::LockHistory;

/// The leases that a leader tracks, and the remaining time of each, in microseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leases {
    pub servers: Vec<(ServerId, u64)>,
    pub sessions: Vec<(SessionId, u64)>,
}

impl ServerMachine {
    #[must_use]
    pub const fn history(&self) -> &LockHistory {
        &self.history
    }

    pub fn drop_unwatched_events(&mut self) {
        self.history.drop_unwatched();
    }

    #[must_use]
    pub const fn server(&self) -> ServerId {
        self.config.server
    }

    #[must_use]
    pub const fn started(&self) -> Tick {
        self.started
    }

    #[must_use]
    pub const fn timing(&self) -> &Timing {
        &self.config.timing
    }

    #[must_use]
    pub const fn has_fence_command(&self) -> bool {
        self.config.fence_command
    }

    /// Lists the unfenced dead sessions, each with the fence that this server would demand as the leader.
    pub fn fences_wanted(&self) -> impl Iterator<Item = (SessionId, FenceNeed)> {
        self.fence_rule.wanted(&self.state)
    }

    /// Returns the remaining time of this server's lease by its own clock, or `None` if it has no valid lease.
    #[must_use]
    pub fn lease_left_us(&self, now: Tick) -> Option<u64> {
        self.lease.left_us(now)
    }

    /// Returns the leases that this server tracks. Only the leader tracks any.
    #[must_use]
    pub fn leases(&self, now: Tick) -> Leases {
        let Some(coordinator) = &self.coordinator else {
            return Leases::default();
        };
        let servers = coordinator.servers(now);
        let servers = servers.filter_map(|(incarnation, left_us)| {
            Some((self.state.server_of(incarnation)?, left_us))
        });
        Leases {
            servers: servers.collect(),
            sessions: coordinator.sessions(now).collect(),
        }
    }

    /// Returns by how many entries each other member's log lags behind this server's log. Empty unless this server
    /// leads.
    pub fn lags(&self) -> impl Iterator<Item = (ServerId, u64)> {
        let members = self.replica.members().iter();
        let others = members.filter(|(server, _)| *server != self.config.server);
        others.filter_map(|(server, _)| Some((server, self.replica.lag(server)?)))
    }

    #[must_use]
    pub fn link(&self, session: SessionId) -> StreamStatus {
        self.streams.status(session)
    }

    /// Returns the masters that serve their slot's newest known epoch, in slot order. Their tables are the
    /// authoritative ones.
    pub fn served(&self) -> impl Iterator<Item = &SlotMaster> {
        self.masters().filter(|master| {
            let newest = self.state.slot(master.slot()).epoch;
            master.phase() == PhaseName::Serving && master.epoch() == newest
        })
    }
}
