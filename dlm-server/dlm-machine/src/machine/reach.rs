//! Measures this lock server's links to the other servers, and keeps a bad link from holding up the cluster.
//!
//! A link that is slow, or that fails between only two servers, does not trigger a normal failover, but it can make a
//! server lose its lease again and again. Each server therefore probes the others, and reacts as in the table below.
//! These rules only improve availability; safety does not depend on them.
//!
//! A *probe* is a relayed keepalive for session 0, which never exists. Servers of all versions reply to it. A follower
//! replies immediately. The leader replies after a majority has confirmed its leadership, so the probe takes as long as
//! a lease renewal.
//!
//! | situation | reaction |
//! |---|---|
//! | The leader replies late, but this follower reaches a majority quickly. | The follower asks for the leadership. The leader agrees only if it cannot reach a majority quickly itself. |
//! | This follower's renewals arrive too late to keep its lease. | The follower stops renewing, and so loses its slots. |
//! | The cluster has declared this server lost. | The server rejoins only once the leader replies in time. |
//! | The server is lost again soon after rejoining. | The server waits before it rejoins, twice as long each time, because each return moves its slots twice. |
//! | A slot's table cannot be fetched from its previous master. | The table is rebuilt from the sessions' claims. |
//! | A request must be relayed to a server that replies late or never. | The request goes through the leader, which can reach every server that has a lease. |
//!
//! If all links are slow, no server asks for the leadership, so the leadership does not keep rotating.
//!
//! A link with an MTU mismatch passes small packets and drops large ones. To detect this, some probes are sent after a
//! request for the slot map, whose reply fills several packets. A connection delivers data in order, so those probes
//! then fail as they would on a broken link.

use dlm_core::call::{Call, CallId};
use dlm_core::cluster::Endpoint;
use dlm_core::{ServerId, SessionId, Tick};

use super::ServerMachine;
use super::message::{Output, PeerMessage};
use super::probes::Probe;
use crate::replica::Event;

const PROBE_EVERY_US: u64 = 500_000;

/// How many probes are kept per server to await their replies, and how many of the newest probes are used to rate the
/// link.
const PROBES_KEPT: usize = 8;
const PROBES_COUNTED: usize = 3;

/// After this time without a reply, a probe counts as lost.
const PROBE_LOST_US: u64 = 1_000_000;

/// One in this many rounds of probes also requests the slot map, to test large packets. Every round does so while a
/// link is suspect.
const LARGE_ONE_IN: u64 = 4;

impl ServerMachine {
    pub(super) fn probe_servers(&mut self, out: &mut Vec<Output>) {
        if self.now < self.reach.probe_at || self.member != Some(true) {
            return;
        }
        self.reach.probe_at = self.now.plus(PROBE_EVERY_US);
        let others = Vec::from_iter(self.other_members());
        self.reach.probes.retain(|known, _| others.contains(known));
        self.reach.rounds += 1;
        for server in others {
            if self.reach.rounds.is_multiple_of(LARGE_ONE_IN) || !self.is_quick(server) {
                self.relays = self.relays.wrapping_add(1);
                let (call, asked) = (CallId(self.relays), Call::Map);
                self.send(server, PeerMessage::Relay { call, asked }, out);
            }
            self.relays = self.relays.wrapping_add(1);
            let (call, sent, took_us) = (CallId(self.relays), self.now, None);
            let probes = self.reach.probes.entry(server).or_default();
            probes.truncate(PROBES_KEPT - 1);
            probes.push_front(Probe {
                call,
                sent,
                took_us,
            });
            let (session, nonce) = (SessionId(0), 0);
            let asked = Call::KeepAlive { session, nonce };
            self.send(server, PeerMessage::Relay { call, asked }, out);
        }
        let has_majority = self.is_majority(|server| !self.is_late(server));
        self.replica.set_late(!has_majority);
        if self.leader.is_some_and(|leader| self.is_late(leader))
            && self.is_majority(|server| self.is_quick(server))
            && !self.replica.disk_lags()
        {
            self.replica.ask_for_lead();
            self.events.push_back(Event::Tick);
        }
    }

    pub(super) fn other_members(&self) -> impl Iterator<Item = ServerId> {
        let members = self.replica.members().iter().map(|(server, _)| server);
        members.filter(|&server| server != self.config.server)
    }

    /// Returns whether this server and the servers that satisfy `test` form a majority of the voters.
    fn is_majority(&self, test: impl Fn(ServerId) -> bool) -> bool {
        let members = self.replica.members();
        let voters = members.iter().filter(|(_, member)| member.voter);
        let passed = voters.filter(|&(server, _)| server == self.config.server || test(server));
        2 * passed.count() > members.voters()
    }

    /// Returns the round-trip times of the newest probes that either got a reply or have waited `limit_us` for it.
    fn probe_times(&self, server: ServerId, limit_us: u64) -> impl Iterator<Item = Option<u64>> {
        let probes = self.reach.probes.get(&server).into_iter().flatten();
        let due =
            probes.filter(move |it| it.took_us.is_some() || self.now.since(it.sent) > limit_us);
        due.take(PROBES_COUNTED).map(|probe| probe.took_us)
    }

    fn missed_probes(&self, server: ServerId, limit_us: u64) -> usize {
        let times = self.probe_times(server, limit_us);
        times
            .filter(|took| took.is_none_or(|us| us > limit_us))
            .count()
    }

    const fn usable_lease_us(&self) -> u64 {
        self.config.timing.server_stops(Tick(0)).0
    }

    /// Returns how long a probe may take. A lease renewal needs two round trips and waits for a heartbeat, and it must
    /// complete before the previous renewal expires.
    fn probe_us_max(&self, server: ServerId) -> u64 {
        let round_trip_us = self.usable_lease_us() / 4;
        match self.leader == Some(server) {
            true => 2 * round_trip_us + self.config.timing.heartbeat_us,
            false => round_trip_us,
        }
    }

    /// Returns whether all recent probes got their replies in time. A link with one late probe counts as neither quick
    /// nor late.
    fn is_quick(&self, server: ServerId) -> bool {
        self.missed_probes(server, self.probe_us_max(server)) == 0
    }

    fn is_late(&self, server: ServerId) -> bool {
        2 * self.missed_probes(server, self.probe_us_max(server)) > PROBES_COUNTED
    }

    /// Returns the shortest round-trip time of the recent probes, if all of their replies were late.
    pub(super) fn lateness_us(&self, server: ServerId) -> Option<u64> {
        let limit_us = self.probe_us_max(server);
        let shortest_us = self.probe_times(server, u64::MAX).flatten().min()?;
        let is_late = self.missed_probes(server, limit_us) == PROBES_COUNTED;
        (is_late && shortest_us > limit_us).then_some(shortest_us)
    }

    pub(super) fn is_unreachable(&self, server: ServerId) -> bool {
        let times = self.probe_times(server, PROBE_LOST_US);
        times.filter(Option::is_none).count() == PROBES_COUNTED
    }

    /// Returns the remaining backoff before this server rejoins, if it was declared lost too often. There is no backoff
    /// if no server is serving.
    pub(super) fn damped_us(&self) -> u64 {
        let returns_at = self
            .reach
            .returns_at
            .filter(|_| self.state.running().next().is_some());
        returns_at.map_or(0, |at| at.since(self.now))
    }

    /// Returns whether this server gives up its slots to the other servers.
    pub(super) fn stands_aside(&self) -> bool {
        let Some(leader) = self.leader else {
            return false;
        };
        match self.incarnation {
            Some(_) => self.lease.lapses() && !self.is_quick(leader),
            None if self.reach.returns_at.is_none() => false,
            None if leader != self.config.server => !self.is_quick(leader) || self.damped_us() > 0,
            // The leader is the last resort, so it serves as long as it can keep a valid lease at all.
            None => !self.is_majority(|server| {
                self.missed_probes(server, self.usable_lease_us()) < PROBES_COUNTED
            }),
        }
    }

    /// Returns whether this server has its lease and reaches all running servers.
    #[must_use]
    pub fn is_connected(&self, now: Tick) -> bool {
        self.lease.holds(now)
            && !self
                .state
                .running()
                .any(|one| self.is_unreachable(one.server))
    }

    /// Returns the next server on the route of a relayed request for `target`, which may be this server. If
    /// `has_hopped` is set, the request goes directly to its target, which prevents routing loops.
    #[must_use]
    pub fn next_hop(&self, target: &Endpoint, has_hopped: bool) -> Option<ServerId> {
        let mut servers = self.state.servers().iter();
        let (&server, _) =
            servers.find(|(_, it)| it.process().is_some_and(|it| it.endpoint == *target))?;
        let is_direct = has_hopped || self.coordinator.is_some() || self.is_quick(server);
        Some(self.leader.filter(|_| !is_direct).unwrap_or(server))
    }
}
