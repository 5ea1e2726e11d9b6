//! The state behind `dlm cluster`: the cluster's hosts, and the open invitations for new hosts. An invited host gets a
//! *token* with a secret, which it presents to join.
//!
//! Every host is a certificate authority, and signs only its own certificates. The cluster trusts the authorities in
//! its *roster*, the list of its hosts. So no key ever moves, no host is special, and a removal revokes all
//! certificates that the host has signed.
//!
//! Hosts exchange whole rosters. An entry never changes and a removal is final, so the rosters converge after any order
//! of exchanges. This file does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// With these two limits, a roster fits into one message.
const HOSTS_MAX: usize = 128;
const REMOVED_MAX: usize = 4096;
const INVITATIONS_MAX: usize = HOSTS_MAX;

/// The number of hosts that get a lock server. Further servers would only slow the others down.
const SERVERS_WANTED: usize = 5;

/// The SHA-256 of an authority's certificate or of a token's secret, in hexadecimal.
pub(super) type Digest = String;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Host {
    /// The host's name without its domain, in lowercase.
    pub(super) name: String,
    /// An IP address or a DNS name.
    pub(super) address: String,
    /// Its authority's certificate, as PEM.
    pub(super) authority: String,
    /// The number of its lock server.
    pub(super) server: Option<u64>,
}

impl Host {
    pub(super) fn endpoint(&self, port: u16) -> String {
        match self.address.contains(':') {
            true => format!("[{}]:{port}", self.address),
            false => format!("{}:{port}", self.address),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Roster {
    pub(super) hosts: BTreeMap<Digest, Host>,
    pub(super) removed: BTreeSet<Digest>,
    /// The highest server number so far. A number is never reused, so that a stale list of peers cannot mistake a new
    /// server for an old one.
    pub(super) last_server: u64,
    /// `None` until a host has learned it from the lock servers. Hosts of earlier versions drop it.
    pub(super) cluster: Option<Cluster>,
}

/// The cluster of lock servers that the hosts accept. Of two, the greater one counts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Cluster {
    /// How often `dlm-server force-single` has replaced the id.
    pub(super) generation: u64,
    /// In hexadecimal.
    pub(super) id: String,
}

impl Roster {
    pub(super) fn merge(&mut self, other: Self) {
        self.removed.extend(other.removed);
        self.last_server = self.last_server.max(other.last_server);
        self.cluster = self.cluster.take().max(other.cluster);
        for (id, host) in other.hosts {
            self.hosts.entry(id).or_insert(host);
        }
        self.hosts.retain(|id, _| !self.removed.contains(id));
    }

    pub(super) fn remove(&mut self, id: &Digest) {
        self.hosts.remove(id);
        self.removed.insert(id.clone());
    }

    /// Lists the hosts that run a lock server, sorted by the server's number.
    pub(super) fn servers(&self) -> Vec<(u64, &Host)> {
        let all = self.hosts.values();
        let mut servers = Vec::from_iter(all.filter_map(|host| Some((host.server?, host))));
        servers.sort_by_key(|(number, _)| *number);
        servers
    }

    pub(super) fn find(&self, name: &str) -> Option<(&Digest, &Host)> {
        self.hosts.iter().find(|(_, host)| host.name == name)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Invitation {
    name: String,
    /// In seconds since 1970.
    expires: u64,
    used_by: Option<Digest>,
}

/// The state that a host stores. An invitation stays on the host that made it, so that it can be used only once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Membership {
    pub(super) own: Host,
    pub(super) roster: Roster,
    /// Whether `dlm cluster init` lets this host's server found the cluster. It ends when the host learns the id.
    #[serde(default)]
    pub(super) may_found: bool,
    invitations: BTreeMap<Digest, Invitation>,
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(super) enum Refusal {
    #[error("the token is wrong or out of date; make a new one with dlm cluster invite")]
    Unknown,
    #[error("the token has expired; make a new one with dlm cluster invite")]
    Expired,
    #[error("the token has been used; make a new one with dlm cluster invite")]
    Used,
    #[error(
        "the token is for the host {invited}, and this is {name}; use it there, or invite {name}"
    )]
    OtherHost { invited: String, name: String },
    #[error(
        "the cluster has the host {name} at {address} already; to replace it, first run dlm cluster remove {name}"
    )]
    Taken { name: String, address: String },
    #[error("the cluster has {HOSTS_MAX} hosts, or has removed {REMOVED_MAX}, and takes no more")]
    Full,
    #[error("{INVITATIONS_MAX} tokens are open; use them, or wait until they expire")]
    TooManyInvitations,
}

impl Membership {
    pub(super) const fn new(own: Host, roster: Roster) -> Self {
        let invitations = BTreeMap::new();
        Self {
            own,
            roster,
            may_found: false,
            invitations,
        }
    }

    /// Records an invitation, and replaces any earlier one for that name.
    pub(super) fn invite(
        &mut self,
        name: &str,
        secret: Digest,
        now: u64,
        expires: u64,
    ) -> Result<(), Refusal> {
        self.check_room(|host| host.name == name)?;
        self.invitations
            .retain(|_, one| one.name != name && now < one.expires);
        if self.invitations.len() >= INVITATIONS_MAX {
            return Err(Refusal::TooManyInvitations);
        }
        let (name, used_by) = (name.to_owned(), None);
        let invitation = Invitation {
            name,
            expires,
            used_by,
        };
        self.invitations.insert(secret, invitation);
        Ok(())
    }

    /// Adds the host that has presented the secret. Gives it a server number if it can run a server and the cluster
    /// needs another.
    pub(super) fn admit(
        &mut self,
        secret: &Digest,
        (id, mut host): (Digest, Host),
        can_serve: bool,
        now: u64,
    ) -> Result<(), Refusal> {
        let invitation = self.invitations.get(secret).ok_or(Refusal::Unknown)?;
        match &invitation.used_by {
            // A repeated call: the answer to the host's first one was lost.
            Some(user) if *user == id && self.roster.hosts.contains_key(&id) => return Ok(()),
            Some(_) => return Err(Refusal::Used),
            None if now >= invitation.expires => return Err(Refusal::Expired),
            None if invitation.name != host.name => {
                let (invited, name) = (invitation.name.clone(), host.name);
                return Err(Refusal::OtherHost { invited, name });
            }
            None => {}
        }
        self.check_room(|other| other.name == host.name || other.address == host.address)?;
        host.server = None;
        if can_serve && self.roster.servers().len() < SERVERS_WANTED {
            self.roster.last_server += 1;
            host.server = Some(self.roster.last_server);
        }
        self.roster.hosts.insert(id.clone(), host);
        self.invitations
            .entry(secret.clone())
            .and_modify(|one| one.used_by = Some(id));
        Ok(())
    }

    fn check_room(&self, collides: impl Fn(&Host) -> bool) -> Result<(), Refusal> {
        if let Some(host) = self.roster.hosts.values().find(|host| collides(host)) {
            let (name, address) = (host.name.clone(), host.address.clone());
            return Err(Refusal::Taken { name, address });
        }
        if self.roster.hosts.len() >= HOSTS_MAX || self.roster.removed.len() >= REMOVED_MAX {
            return Err(Refusal::Full);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(name: &str) -> (Digest, Host) {
        let host = Host {
            name: name.into(),
            address: format!("{name}.example"),
            authority: String::new(),
            server: None,
        };
        (format!("id of {name}"), host)
    }

    fn cluster_of(names: &[&str]) -> Membership {
        let mut all = Membership::new(host("own").1, Roster::default());
        for name in names {
            all.invite(name, (*name).into(), 0, 9).unwrap();
            all.admit(&(*name).into(), host(name), true, 0).unwrap();
        }
        all
    }

    #[test]
    fn a_token_admits_only_its_host_only_once_and_only_before_it_expires() {
        let (mut all, secret) = (cluster_of(&["one"]), "secret".to_owned());
        all.invite("two", secret.clone(), 0, 9).unwrap();
        let before = all.clone();
        let mut admit = |secret: &str, host, now| all.admit(&secret.into(), host, true, now);
        assert_eq!(admit("guess", host("two"), 0), Err(Refusal::Unknown));
        assert_eq!(admit("secret", host("two"), 9), Err(Refusal::Expired));
        let other = admit("secret", host("three"), 0);
        assert!(matches!(other, Err(Refusal::OtherHost { .. })));
        assert_eq!(all, before);

        for now in [8, 99] {
            assert_eq!(all.admit(&secret, host("two"), true, now), Ok(()));
            assert_eq!(all.roster.find("two").unwrap().1.server, Some(2));
        }
        let twin = ("another key".to_owned(), host("two").1);
        assert_eq!(all.admit(&secret, twin, true, 0), Err(Refusal::Used));
        all.roster.remove(&host("two").0);
        assert_eq!(all.admit(&secret, host("two"), true, 0), Err(Refusal::Used));
    }

    #[test]
    fn five_hosts_get_servers_and_no_number_is_reused() {
        let mut all = cluster_of(&["a", "b", "c", "d", "e", "f"]);
        assert_eq!(all.roster.find("f").unwrap().1.server, None);
        let taken = all.invite("e", "again".into(), 0, 9);
        assert!(matches!(taken, Err(Refusal::Taken { .. })));
        all.roster.remove(&host("e").0);
        all.invite("g", "g".into(), 0, 9).unwrap();
        all.admit(&"g".into(), host("g"), true, 0).unwrap();
        assert_eq!(all.roster.find("g").unwrap().1.server, Some(6));
    }

    #[test]
    fn no_order_of_exchanges_brings_a_removed_host_back() {
        let old = cluster_of(&["a", "b"]).roster;
        let grown = cluster_of(&["a", "b", "c"]).roster;
        let mut shrunk = old.clone();
        shrunk.remove(&host("b").0);
        let all = [old, grown, shrunk];
        for order in [
            [0, 1, 2],
            [0, 2, 1],
            [1, 0, 2],
            [1, 2, 0],
            [2, 0, 1],
            [2, 1, 0],
        ] {
            let mut merged = Roster::default();
            for index in order {
                merged.merge(all[index].clone());
            }
            let names = Vec::from_iter(merged.hosts.values().map(|host| &*host.name));
            assert_eq!((names, merged.last_server), (vec!["a", "c"], 3));
        }
    }

    #[test]
    fn expired_invitations_make_room_for_new_ones() {
        let mut all = cluster_of(&[]);
        for name in (0..INVITATIONS_MAX).map(|number| number.to_string()) {
            all.invite(&name, name.clone(), 0, 9).unwrap();
        }
        let refused = all.invite("late", "late".into(), 8, 99);
        assert_eq!(refused, Err(Refusal::TooManyInvitations));
        assert_eq!(all.invite("late", "late".into(), 9, 99), Ok(()));
    }
}
