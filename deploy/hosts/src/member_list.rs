//! The state behind `dlm cluster`: the *member list* of all hosts and their volumes, and the unused invitations. An
//! invited host gets a token with a secret, which it presents in order to join. This file does no I/O.
//!
//! A central certificate authority would make one host special, or require copying its key. Instead, every host is a
//! certificate authority that signs only its own certificates, and the cluster trusts the authorities in the member
//! list. No private key ever leaves its host, and removing a host revokes all certificates that it has signed.
//!
//! The list cannot be stored in Raft, because the lock servers need it before they can connect to each other. Instead,
//! hosts exchange their whole lists and merge them, as with a state-based CRDT. The copies converge after exchanges in
//! any order, because of three rules:
//!
//! - Only a host itself changes its entry, and each change increases the entry's revision.
//! - Of two versions of an entry, the one with the higher revision wins.
//! - A removal is permanent.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// With these limits, a member list fits into one message.
const HOSTS_MAX: usize = 128;
/// The most removed hosts that the list remembers. At this limit, the cluster accepts no further host.
const REMOVED_MAX: usize = 4096;
/// The most volumes that `fs-node add` sets up on one host.
pub(crate) const MOUNTS_MAX: usize = 256;
/// The most open invitations that one host may have issued.
const INVITATIONS_MAX: usize = HOSTS_MAX;

/// The number of hosts that get a lock server. Further servers would only slow the others down.
pub(crate) const SERVERS_WANTED: usize = 5;

/// The SHA-256 of an authority's certificate or of a token's secret, in hexadecimal.
pub(crate) type Digest = String;

/// A host's entry. When two versions are merged, the one that compares greater wins.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Host {
    #[serde(default)]
    pub(crate) revision: u64,
    /// The name with which the host has joined, without its domain and in lowercase.
    pub(crate) name: String,
    /// An IP address or a DNS name.
    pub(crate) address: String,
    /// Its authority's certificate, as PEM.
    pub(crate) authority: String,
    /// The number of the host's lock server.
    pub(crate) server: Option<u64>,
    /// Whether the lock server's package is installed on the host.
    #[serde(default)]
    pub(crate) can_serve: bool,
    /// Whether `address` is a name that may resolve to an IPv6 address.
    #[serde(default)]
    pub(crate) has_ipv6_name: bool,
    /// The host's former addresses. They distinguish an outdated line in a server's settings from a line that the
    /// operator has written.
    #[serde(default)]
    pub(crate) former_addresses: Vec<String>,
    pub(crate) machine: Option<Machine>,
    /// The session name of the host's mounts. It stays the same if the hostname changes, because fencing and
    /// attestation identify a node by this name.
    pub(crate) node_name: Option<String>,
    /// Its volumes, by directory.
    #[serde(default)]
    pub(crate) mounts: BTreeMap<String, Mount>,
    pub(crate) last_admitted: Option<Admission>,
}

/// Identifies the physical or virtual computer on which a host runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Machine {
    pub hostname: String,
    /// A digest of the firmware's id, which a copy of the disks does not include.
    pub hardware: Option<String>,
    /// A digest of `/etc/machine-id`.
    pub installation: Option<String>,
}

/// The proof that a host has admitted another host. The admitting host can verify it even after a rollback to an
/// earlier snapshot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Admission {
    pub(crate) host: Digest,
    pub(crate) seal: Vec<u8>,
}

/// A volume as one host has last seen it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Volume {
    pub(crate) uuid: String,
    /// A copy of a volume has the original's UUID, and counts as a different volume if it has its own lockspace.
    pub(crate) lockspace: String,
    /// Whether its mounts require a fence from the lock servers or an operator.
    pub(crate) is_fenced: bool,
    pub(crate) has_reservations: bool,
}

impl Volume {
    pub(crate) fn id(&self) -> (&str, &str) {
        (&self.uuid, &self.lockspace)
    }
}

/// A volume on one host.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Mount {
    pub(crate) volume: Volume,
    /// The device on which the host has last found it.
    pub(crate) device: String,
    /// The id of that disk. A copy of the volume on another disk has a different id.
    pub(crate) disk: Option<String>,
    /// The name of its session, if its options give one.
    pub(crate) node_name: Option<String>,
    /// Always true. Hosts that run version 0.1.4 cannot parse an entry without the field.
    pub(crate) is_set_up: bool,
}

impl Host {
    pub(crate) fn endpoint(&self, port: u16) -> String {
        endpoint(&self.address, port)
    }

    /// Returns the wildcard to listen on. A specific address may not be up yet at boot.
    pub(crate) fn any_address(&self) -> &'static str {
        match self.address.contains(':') || self.has_ipv6_name {
            true => "[::]",
            false => "0.0.0.0",
        }
    }
}

pub(crate) fn endpoint(address: &str, port: u16) -> String {
    match address.contains(':') {
        true => format!("[{address}]:{port}"),
        false => format!("{address}:{port}"),
    }
}

/// Strips the domain and the process id from the name of a host or a session.
pub(crate) fn short_name(name: &str) -> String {
    let first = name.split(['.', ':']).next();
    first.unwrap_or_default().to_ascii_lowercase()
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberList {
    pub(crate) hosts: BTreeMap<Digest, Host>,
    pub(crate) removed: BTreeSet<Digest>,
    /// The highest server number so far. A number is never reused, so that a stale list of peers cannot mistake a new
    /// server for an old one.
    pub(crate) last_server: u64,
    /// `None` until a host has learned it from the lock servers.
    pub(crate) cluster: Option<Cluster>,
}

/// The cluster of lock servers that the hosts accept. When two values are merged, the one that compares greater wins.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Cluster {
    /// How often `dlm-server force-single` has replaced the id.
    pub(crate) generation: u64,
    /// In hexadecimal.
    pub(crate) id: String,
}

impl MemberList {
    pub(crate) fn merge(&mut self, other: Self) {
        self.removed.extend(other.removed);
        self.last_server = self.last_server.max(other.last_server);
        self.cluster = self.cluster.take().max(other.cluster);
        for (id, mut host) in other.hosts {
            let known = self.hosts.entry(id).or_default();
            // A host that was rolled back to a snapshot may have revised an entry from before it got its server.
            let server = known.server.max(host.server);
            (known.server, host.server) = (server, server);
            if host > *known {
                *known = host;
            }
        }
        self.hosts.retain(|id, _| !self.removed.contains(id));
    }

    pub(crate) fn remove(&mut self, id: &Digest) {
        self.hosts.remove(id);
        self.removed.insert(id.clone());
    }

    /// Lists the hosts that run a lock server, sorted by the server's number.
    pub(crate) fn servers(&self) -> Vec<(u64, &Host)> {
        let all = self.hosts.values();
        let mut servers = Vec::from_iter(all.filter_map(|host| Some((host.server?, host))));
        servers.sort_by_key(|(number, _)| *number);
        servers
    }

    /// Finds a host by its name, its hostname or a session's name.
    pub(crate) fn find(&self, name: &str) -> Option<(&Digest, &Host)> {
        let name = short_name(name);
        let mut renamed = self.hosts.iter().filter(|(_, host)| {
            let hostname = host.machine.iter().map(|machine| &machine.hostname);
            let given = host.mounts.values().flat_map(|mount| &mount.node_name);
            hostname
                .chain(&host.node_name)
                .chain(given)
                .any(|one| short_name(one) == name)
        });
        let joined = self.hosts.iter().find(|(_, host)| host.name == name);
        joined.or_else(|| renamed.next().filter(|_| renamed.next().is_none()))
    }

    /// Works like [`Self::find`] for a name that the operator has given, so an unknown name is an error.
    pub(crate) fn named(&self, name: &str) -> anyhow::Result<(&Digest, &Host)> {
        self.find(name)
            .with_context(|| format!("the cluster has no host {name}; dlm cluster list shows them"))
    }

    /// Lists the mounts of all hosts, each with its directory.
    pub(crate) fn mounts(&self) -> impl Iterator<Item = (&Host, &str, &Mount)> {
        let hosts = self.hosts.values();
        hosts.flat_map(|host| {
            host.mounts
                .iter()
                .map(move |(at, mount)| (host, &**at, mount))
        })
    }

    /// Returns the directory on which most hosts mount the volume.
    pub(crate) fn usual_directory(&self, volume: &Volume) -> Option<&str> {
        let mut counts = BTreeMap::<&str, usize>::new();
        for (_, directory, _) in self
            .mounts()
            .filter(|(.., one)| one.volume.id() == volume.id())
        {
            *counts.entry(directory).or_default() += 1;
        }
        Some(counts.into_iter().rev().max_by_key(|(_, count)| *count)?.0)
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
pub(crate) struct Membership {
    /// A copy of the host's entry, which remains after the host's removal.
    pub(crate) own: Host,
    // Released versions use this key.
    #[serde(rename = "roster")]
    pub(crate) member_list: MemberList,
    /// Whether `dlm cluster init` has allowed this host's server to create the cluster. It is cleared when the host
    /// learns the cluster ID.
    #[serde(default)]
    pub(crate) may_found: bool,
    /// Whether another host has proved that this state is from a snapshot, in which the host had the only server.
    #[serde(default)]
    pub(crate) is_outdated: bool,
    invitations: BTreeMap<Digest, Invitation>,
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum Refusal {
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
    #[error(
        "the cluster has {HOSTS_MAX} hosts, or has removed {REMOVED_MAX}, and cannot accept more"
    )]
    Full,
    #[error("{INVITATIONS_MAX} tokens are still unused; use them, or wait until they expire")]
    TooManyInvitations,
}

impl Membership {
    pub(crate) const fn new(own: Host, member_list: MemberList) -> Self {
        let invitations = BTreeMap::new();
        Self {
            own,
            member_list,
            may_found: false,
            is_outdated: false,
            invitations,
        }
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.member_list
            .hosts
            .values()
            .all(|host| host.authority != self.own.authority)
    }

    pub(crate) fn merge(&mut self, other: MemberList) {
        self.member_list.merge(other);
        self.revise(|_| {});
    }

    /// Changes the host's own entry.
    pub(crate) fn revise(&mut self, change: impl FnOnce(&mut Host)) {
        let mut hosts = self.member_list.hosts.values_mut();
        if let Some(entry) = hosts.find(|host| host.authority == self.own.authority) {
            let before = entry.clone();
            change(entry);
            entry.revision = entry.revision.saturating_add((*entry != before).into());
            self.own = entry.clone();
        }
    }

    pub(crate) fn without_invitations(mut self) -> Self {
        self.invitations.clear();
        self
    }

    /// Records an invitation, and replaces any earlier one for that name.
    pub(crate) fn invite(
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

    /// Adds the host that has presented the secret. It chooses its server's number later, under the cluster lock,
    /// because two inviting hosts could assign the same number.
    pub(crate) fn admit(
        &mut self,
        secret: &Digest,
        (id, mut host): (Digest, Host),
        now: u64,
    ) -> Result<(), Refusal> {
        let invitation = self.invitations.get(secret).ok_or(Refusal::Unknown)?;
        match &invitation.used_by {
            // A repeated call: the reply to the host's first call was lost.
            Some(user) if *user == id && self.member_list.hosts.contains_key(&id) => return Ok(()),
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
        self.member_list.hosts.insert(id.clone(), host);
        self.invitations
            .entry(secret.clone())
            .and_modify(|one| one.used_by = Some(id));
        Ok(())
    }

    fn check_room(&self, collides: impl Fn(&Host) -> bool) -> Result<(), Refusal> {
        if let Some(host) = self.member_list.hosts.values().find(|host| collides(host)) {
            let (name, address) = (host.name.clone(), host.address.clone());
            return Err(Refusal::Taken { name, address });
        }
        if self.member_list.hosts.len() >= HOSTS_MAX
            || self.member_list.removed.len() >= REMOVED_MAX
        {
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
            authority: name.into(),
            ..Host::default()
        };
        (format!("id of {name}"), host)
    }

    fn cluster_of(names: &[&str]) -> Membership {
        let mut all = Membership::new(host("own").1, MemberList::default());
        for name in names {
            all.invite(name, (*name).into(), 0, 9).unwrap();
            let (id, entry) = host(name);
            all.admit(&(*name).into(), (id.clone(), entry), 0).unwrap();
            if all.member_list.servers().len() < SERVERS_WANTED {
                all.member_list.last_server += 1;
                let server = Some(all.member_list.last_server);
                all.member_list.hosts.get_mut(&id).unwrap().server = server;
            }
        }
        all
    }

    #[test]
    fn a_token_admits_only_its_host_only_once_and_only_before_it_expires() {
        let (mut all, secret) = (cluster_of(&["one"]), "secret".to_owned());
        all.invite("two", secret.clone(), 0, 9).unwrap();
        let before = all.clone();
        let mut admit = |secret: &str, host, now| all.admit(&secret.into(), host, now);
        assert_eq!(admit("guess", host("two"), 0), Err(Refusal::Unknown));
        assert_eq!(admit("secret", host("two"), 9), Err(Refusal::Expired));
        let other = admit("secret", host("three"), 0);
        assert!(matches!(other, Err(Refusal::OtherHost { .. })));
        assert_eq!(all, before);

        for now in [8, 99] {
            assert_eq!(all.admit(&secret, host("two"), now), Ok(()));
            assert_eq!(all.member_list.find("two").unwrap().1.server, None);
        }
        let twin = ("another key".to_owned(), host("two").1);
        assert_eq!(all.admit(&secret, twin, 0), Err(Refusal::Used));
        all.member_list.remove(&host("two").0);
        assert_eq!(all.admit(&secret, host("two"), 0), Err(Refusal::Used));
    }

    #[test]
    fn a_name_is_free_only_after_its_host_was_removed() {
        let mut all = cluster_of(&["a", "b"]);
        let taken = all.invite("b", "again".into(), 0, 9);
        assert!(matches!(taken, Err(Refusal::Taken { .. })));
        all.member_list.remove(&host("b").0);
        assert_eq!(all.invite("b", "again".into(), 0, 9), Ok(()));
    }

    #[test]
    fn no_order_of_exchanges_brings_a_removed_host_back() {
        let old = cluster_of(&["a", "b"]).member_list;
        let grown = cluster_of(&["a", "b", "c"]).member_list;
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
            let mut merged = MemberList::default();
            for index in order {
                merged.merge(all[index].clone());
            }
            let names = Vec::from_iter(merged.hosts.values().map(|host| &*host.name));
            assert_eq!((names, merged.last_server), (vec!["a", "c"], 3));
        }
    }

    #[test]
    fn a_restored_host_learns_its_later_entry_and_keeps_its_server() {
        let mut snapshot = cluster_of(&["a", "b", "c", "d", "e", "own"]);
        let mut later = snapshot.clone();
        later.revise(|own| own.server = Some(6));
        for address in ["x", "y"] {
            snapshot.revise(|own| own.address = address.into());
        }
        let sent = snapshot.member_list.clone();
        snapshot.merge(later.member_list.clone());
        later.merge(sent);
        assert_eq!(snapshot, later);
        assert_eq!((&*later.own.address, later.own.server), ("y", Some(6)));
    }

    #[test]
    fn a_new_hostname_leads_to_its_host_unless_another_has_joined_under_it() {
        let mut all = cluster_of(&["a", "own"]);
        for (hostname, found) in [("New.example", "own"), ("a", "a")] {
            all.revise(|own| own.machine.get_or_insert_default().hostname = hostname.into());
            assert_eq!(
                all.member_list
                    .find(&format!("{hostname}:77"))
                    .unwrap()
                    .1
                    .name,
                found
            );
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
