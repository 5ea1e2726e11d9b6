//! The targets of the actions in a *scenario*, a workload's schedule of faults to inject. A cluster's *members* are its
//! filesystem nodes and its lock servers.

use std::fmt;
use std::str::FromStr;

use glockwork_proto::Name;

use crate::limits::SERVER_NUMBER_MAX;

/// The members that an action applies to.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Target {
    /// A node, by its name.
    Node(String),
    /// A server, by its number.
    Server(u64),
    /// The server that is the leader when the action runs.
    Leader,
    /// One server that is not the leader.
    Follower,
    /// All nodes.
    Nodes,
    /// All servers.
    Servers,
    /// All nodes and servers.
    Everything,
}

const SERVER: &str = "server";

impl Target {
    /// The keywords for targets, which cannot be used as node names.
    const WORDS: [(&'static str, Self); 5] = [
        ("leader", Self::Leader),
        ("a-follower", Self::Follower),
        ("nodes", Self::Nodes),
        ("servers", Self::Servers),
        ("everything", Self::Everything),
    ];

    /// Returns whether the target contains only nodes.
    #[must_use]
    pub(crate) const fn is_of_nodes(&self) -> bool {
        matches!(self, Self::Node(_) | Self::Nodes)
    }

    /// Returns whether the target is a group of members.
    #[must_use]
    pub const fn is_several(&self) -> bool {
        matches!(self, Self::Nodes | Self::Servers | Self::Everything)
    }

    /// Returns whether this target includes `other`, so that undoing a fault on this target also undoes it on `other`.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        match self {
            Self::Everything => true,
            Self::Nodes => other.is_of_nodes(),
            Self::Servers => !other.is_of_nodes() && *other != Self::Everything,
            _ => self == other,
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(name) => f.pad(name),
            Self::Server(number) => f.pad(&format!("{SERVER}{number}")),
            word => {
                let found = Self::WORDS.iter().find(|(_, target)| target == word);
                f.pad(found.map_or("", |(text, _)| text))
            }
        }
    }
}

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Some((_, target)) = Self::WORDS.iter().find(|(word, _)| *word == text) {
            return Ok(target.clone());
        }
        let number = text.strip_prefix(SERVER).and_then(|rest| rest.parse().ok());
        match number {
            Some(number) if (1..=SERVER_NUMBER_MAX).contains(&number) => Ok(Self::Server(number)),
            Some(number) => Err(format!(
                "there is no server {number}: a server's number is in 1..={SERVER_NUMBER_MAX}"
            )),
            None => match Name::new(text) {
                Ok(name) => Ok(Self::Node(name.into())),
                Err(error) => Err(format!(
                    "{error}; give a node's name, server1, leader, a-follower, nodes, servers or everything"
                )),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_round_trip_through_text() {
        let named = [Target::Node("node2".into()), Target::Server(3)];
        let words = Target::WORDS.map(|(_, target)| target);
        for target in named.into_iter().chain(words) {
            assert_eq!(target.to_string().parse(), Ok(target));
        }
        assert_eq!("serverless".parse(), Ok(Target::Node("serverless".into())));
        for wrong in ["", "server0", "server1001", "a\nb"] {
            assert!(wrong.parse::<Target>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn group_targets_cover_their_members() {
        let node = Target::Node("a".into());
        assert!(Target::Everything.covers(&Target::Servers));
        assert!(Target::Nodes.covers(&node) && !Target::Nodes.covers(&Target::Leader));
        assert!(Target::Servers.covers(&Target::Leader) && !Target::Servers.covers(&node));
        assert!(!Target::Servers.covers(&Target::Everything));
        assert!(!Target::Leader.covers(&Target::Server(1)));
    }
}
