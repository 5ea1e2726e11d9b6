//! The cluster's Raft membership, and the rules for changing it.
//!
//! A member is a server *and* an identity: a random number generated when its storage was created. A server that is set
//! up again under its old number after a disk wipe has a new identity, so the others do not accept it as the old
//! member. It has forgotten its votes and acknowledgements, and counting it could lose committed entries.
//!
//! Membership changes by one server at a time. Any majority before such a change overlaps any majority after it, so two
//! leaders cannot be elected at once. A change is proposed only after the previous one was applied, and only by a
//! leader that has committed an entry of its own term. Larger changes would need joint consensus, which gains an
//! operator nothing: a server is added as a learner first, and promoted when it has caught up.

mod addresses;

pub use addresses::Addresses;

use std::collections::BTreeMap;

use dlm_core::ServerId;
pub use glockwork_proto::founding::ServerIdentity;
use thiserror::Error;

/// The maximum number of members, learners included. Each costs the leader a heartbeat.
pub const MEMBERS_MAX: usize = 64;

/// The maximum number of voters. A commit waits for a majority of them, and seven survive the loss of three.
pub const VOTERS_MAX: usize = 7;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    /// The identity that its storage must have.
    pub identity: ServerIdentity,
    /// Whether it has a vote. A learner only receives the log.
    pub voter: bool,
}

/// All members of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members(BTreeMap<ServerId, Member>);

/// A membership change that affects one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a new server as a learner.
    AddLearner {
        /// Must not be 0.
        server: ServerId,
        /// The identity of its storage.
        identity: ServerIdentity,
    },
    /// Gives a learner a vote.
    Promote {
        server: ServerId,
    },
    Remove {
        server: ServerId,
    },
}

/// Why a membership change is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ChangeRefusal {
    /// The number 0 is reserved for "no server".
    #[error("0 is not a valid server number; numbers start at 1")]
    Zero,
    #[error("the server is a member already; remove it first if its storage is new")]
    Member,
    #[error("the server is not a member; add it as a learner first")]
    NotMember,
    #[error("the server is already a voter")]
    Voter,
    /// The change would exceed [`MEMBERS_MAX`] or [`VOTERS_MAX`].
    #[error(
        "the cluster has {MEMBERS_MAX} members or {VOTERS_MAX} voters already; remove one first"
    )]
    Full,
    /// Without a voter the cluster could commit nothing.
    #[error("the server is the last voter; make another server a voter first")]
    LastVoter,
}

impl Members {
    pub fn new(members: impl IntoIterator<Item = (ServerId, Member)>) -> Self {
        Self(members.into_iter().collect())
    }

    #[must_use]
    pub fn member(&self, server: ServerId) -> Option<Member> {
        self.0.get(&server).copied()
    }

    /// Returns all members, sorted by server number.
    pub fn iter(&self) -> impl Iterator<Item = (ServerId, Member)> + '_ {
        self.0.iter().map(|(&server, &member)| (server, member))
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether there are no members, as on a joining server that has not received the membership yet.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of voters.
    #[must_use]
    pub fn voters(&self) -> usize {
        self.0.values().filter(|member| member.voter).count()
    }

    /// Checks that `change` is valid for the current members.
    pub fn check(&self, change: MemberChange) -> Result<(), ChangeRefusal> {
        match change {
            MemberChange::AddLearner {
                server: ServerId(0),
                ..
            } => Err(ChangeRefusal::Zero),
            MemberChange::AddLearner { server, .. } if self.0.contains_key(&server) => {
                Err(ChangeRefusal::Member)
            }
            MemberChange::AddLearner { .. } if self.0.len() >= MEMBERS_MAX => {
                Err(ChangeRefusal::Full)
            }
            MemberChange::AddLearner { .. } => Ok(()),
            MemberChange::Promote { server } => match self.0.get(&server) {
                None => Err(ChangeRefusal::NotMember),
                Some(member) if member.voter => Err(ChangeRefusal::Voter),
                Some(_) if self.voters() >= VOTERS_MAX => Err(ChangeRefusal::Full),
                Some(_) => Ok(()),
            },
            MemberChange::Remove { server } => match self.0.get(&server) {
                None => Err(ChangeRefusal::NotMember),
                Some(member) if member.voter && self.voters() == 1 => Err(ChangeRefusal::LastVoter),
                Some(_) => Ok(()),
            },
        }
    }

    /// Makes a change that [`check`](Self::check) allows.
    pub(crate) fn apply(&mut self, change: MemberChange) {
        match change {
            MemberChange::AddLearner { server, identity } => {
                let voter = false;
                self.0.insert(server, Member { identity, voter });
            }
            MemberChange::Promote { server } => {
                if let Some(member) = self.0.get_mut(&server) {
                    member.voter = true;
                }
            }
            MemberChange::Remove { server } => {
                self.0.remove(&server);
            }
        }
    }

    /// Appends the count, then each member's number, identity and vote. All numbers are little-endian.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend((self.0.len() as u32).to_le_bytes());
        for (server, member) in self.iter() {
            out.extend(server.0.to_le_bytes());
            out.extend(member.identity.0.to_le_bytes());
            out.push(u8::from(member.voter));
        }
    }

    /// Consumes the output of [`encode`](Self::encode) from the front of `bytes`. Returns `None` if it is malformed.
    pub(crate) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let (count, rest) = bytes.split_first_chunk()?;
        *bytes = rest;
        let count = usize::try_from(u32::from_le_bytes(*count)).ok()?;
        if count > MEMBERS_MAX {
            return None;
        }
        let mut members = BTreeMap::new();
        for _ in 0..count {
            let (server, rest) = bytes.split_first_chunk()?;
            let (identity, rest) = rest.split_first_chunk()?;
            let (&voter, rest) = rest.split_first()?;
            *bytes = rest;
            let identity = ServerIdentity(u128::from_le_bytes(*identity));
            let voter = voter == 1;
            let server = ServerId(u64::from_le_bytes(*server));
            members.insert(server, Member { identity, voter });
        }
        Some(Self(members))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one() -> Members {
        let identity = ServerIdentity(7);
        let voter = true;
        Members::new([(ServerId(1), Member { identity, voter })])
    }

    #[test]
    fn changes_are_checked() {
        let mut members = one();
        let (server, identity) = (ServerId(2), ServerIdentity(8));
        let add = MemberChange::AddLearner { server, identity };
        let promote = MemberChange::Promote { server };
        let last = MemberChange::Remove {
            server: ServerId(1),
        };
        assert_eq!(members.check(promote), Err(ChangeRefusal::NotMember));
        assert_eq!(members.check(last), Err(ChangeRefusal::LastVoter));
        for change in [add, promote] {
            assert_eq!(members.check(change), Ok(()));
            members.apply(change);
        }
        assert_eq!(members.check(add), Err(ChangeRefusal::Member));
        assert_eq!(members.check(promote), Err(ChangeRefusal::Voter));
        assert_eq!(members.check(last), Ok(()));
        members.apply(last);
        assert_eq!((members.len(), members.voters()), (1, 1));
        for number in 3..=MEMBERS_MAX as u64 + 1 {
            let server = ServerId(number);
            members.apply(MemberChange::AddLearner { server, identity });
        }
        let server = ServerId(1);
        let more = MemberChange::AddLearner { server, identity };
        assert_eq!(members.check(more), Err(ChangeRefusal::Full));
        for number in 3..2 + VOTERS_MAX as u64 {
            let server = ServerId(number);
            assert_eq!(members.check(MemberChange::Promote { server }), Ok(()));
            members.apply(MemberChange::Promote { server });
        }
        let server = ServerId(40);
        let more = MemberChange::Promote { server };
        assert_eq!(members.check(more), Err(ChangeRefusal::Full));
    }

    #[test]
    fn members_round_trip_through_their_encoding() {
        let mut bytes = Vec::new();
        one().encode(&mut bytes);
        bytes.push(9);
        for len in 0..bytes.len() - 1 {
            assert_eq!(Members::decode(&mut &bytes[..len]), None);
        }
        let mut rest = &bytes[..];
        assert_eq!(Members::decode(&mut rest), Some(one()));
        assert_eq!(rest, [9]);
    }
}
