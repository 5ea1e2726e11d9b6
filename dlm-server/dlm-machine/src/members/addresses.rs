//! Chooses the network addresses at which a lock server tries to reach the other servers of its cluster.
//!
//! The log has each server's address from its last start, but a server that has moved can only record its new address
//! after the others reach it. So there are three sources, and any of them may be the only correct one. They are tried
//! in this order: the server's greeting when it connected, the settings, and the log.

use std::collections::{BTreeMap, VecDeque};

use dlm_core::ServerId;
use dlm_core::cluster::limits::SERVERS_MAX;
use dlm_core::cluster::{ClusterState, Endpoint};

use crate::members::{Members, ServerIdentity};

/// The maximum number of stored greetings: two per member, one from the member itself and one from a replaced server
/// that is still running.
const GREETINGS_MAX: usize = 2 * SERVERS_MAX;

/// The other servers' addresses from the settings and from greetings.
#[derive(Debug)]
pub struct Addresses {
    configured: BTreeMap<ServerId, Endpoint>,
    /// The newest first.
    greetings: VecDeque<(ServerId, ServerIdentity, Endpoint)>,
}

impl Addresses {
    /// Starts with the addresses from the setting `peer`.
    #[must_use]
    pub const fn new(configured: BTreeMap<ServerId, Endpoint>) -> Self {
        Self {
            configured,
            greetings: VecDeque::new(),
        }
    }

    /// Records the address that a server reported when it connected.
    pub fn greeted(&mut self, server: ServerId, identity: ServerIdentity, at: Endpoint) {
        self.greetings
            .retain(|known| (known.0, known.1) != (server, identity));
        self.greetings.push_front((server, identity, at));
        self.greetings.truncate(GREETINGS_MAX);
    }

    /// Lists the addresses to try for a server, the likeliest first.
    #[must_use]
    pub fn of(&self, server: ServerId, members: &Members, state: &ClusterState) -> Vec<Endpoint> {
        // A removed server that still runs must not get the messages for a new member with the same number.
        let member = members.member(server);
        let said = self.greetings.iter().find(|(id, identity, _)| {
            *id == server && member.is_none_or(|member| member.identity == *identity)
        });
        let logged = state.servers().get(&server);
        let sources = [
            said.map(|(_, _, at)| at),
            self.configured.get(&server),
            logged.map(|known| &known.peer_endpoint),
        ];
        let mut addresses = Vec::new();
        for at in sources.into_iter().flatten() {
            if !addresses.contains(at) {
                addresses.push(at.clone());
            }
        }
        addresses
    }
}

#[cfg(test)]
mod tests {
    use dlm_core::LogIndex;
    use dlm_core::cluster::{Command, Role};

    use super::*;
    use crate::members::Member;

    #[test]
    fn a_greeting_is_tried_first_unless_it_comes_from_a_replaced_server() {
        let (server, identity, at) = (ServerId(2), ServerIdentity(7), Endpoint::lossy);
        let voter = true;
        let members = Members::new([(server, Member { identity, voter })]);
        let mut state = ClusterState::new();
        let added = Command::ServerAdded {
            server,
            peer_endpoint: at("logged:1"),
            role: Role::Voter,
        };
        state.apply(LogIndex(1), added, &mut Vec::new());
        let mut addresses = Addresses::new([(server, at("configured:1"))].into());
        addresses.greeted(server, identity, at("former:1"));
        addresses.greeted(server, identity, at("said:1"));
        addresses.greeted(server, ServerIdentity(6), at("removed:1"));
        let expected = ["said:1", "configured:1", "logged:1"].map(at);
        assert_eq!(addresses.of(server, &members, &state), expected);
    }
}
