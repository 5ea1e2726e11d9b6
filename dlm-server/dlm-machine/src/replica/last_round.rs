//! Lets a newly elected Raft leader work out when the leases that earlier leaders granted will expire.
//!
//! Without this information, a new leader would have to count a dead leader's lease from the end of the election, which
//! would slow down failover. A leader renews leases only after a *quorum round*, in which a majority responds to its
//! heartbeat. This file tracks the latest time at which such a round can have begun:
//!
//! 1. A majority took part in each round, and a majority voted for the new leader, so at least one server did both.
//!    After its vote, that server responds to no earlier leader.
//! 2. Each vote reports its *age*, which is how long ago the voter last took part in a round. The new leader takes the
//!    latest of those times.
//! 3. A leader acknowledges a renewal only after a round that began after the renewal arrived. So **no earlier leader
//!    has acknowledged a renewal that was sent after that time**, and the new leader can count the dead leader's lease
//!    from then.
//!
//! The age is stored at the start of the vote message's `context` field, which Raft itself leaves empty. A vote without
//! an age counts as age zero, which is the safe assumption.

use dlm_core::Tick;
use raft::eraftpb::{Message, MessageType};

/// No round that this server or one of its voters took part in began after this time.
#[derive(Clone, Copy, Debug)]
pub(super) struct LastRound(pub(super) Tick);

impl LastRound {
    /// Notes a message from another server.
    pub(super) fn received(&mut self, now: Tick, message: &Message) {
        let age_us = match message.get_msg_type() {
            MessageType::MsgHeartbeat => 0,
            MessageType::MsgRequestVoteResponse if !message.reject => {
                let age = message.context.first_chunk();
                age.map_or(0, |age| u64::from_le_bytes(*age))
            }
            _ => return,
        };
        self.0 = self.0.max(Tick(now.0.saturating_sub(age_us)));
    }

    /// Adds the age to an outgoing vote.
    pub(super) fn sending(self, now: Tick, message: &mut Message) {
        if message.get_msg_type() == MessageType::MsgRequestVoteResponse {
            message.context = now.since(self.0).to_le_bytes().to_vec().into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(kind: MessageType) -> Message {
        let mut message = Message::default();
        message.set_msg_type(kind);
        message
    }

    #[test]
    fn the_latest_round_among_the_voters_counts() {
        let (mut voter, mut candidate) = (LastRound(Tick(0)), LastRound(Tick(5_100)));
        voter.received(Tick(200), &message(MessageType::MsgHeartbeat));
        let mut vote = message(MessageType::MsgRequestVoteResponse);
        voter.sending(Tick(500), &mut vote);
        candidate.received(Tick(5_500), &vote);
        assert_eq!(candidate.0, Tick(5_200));
        candidate.received(Tick(5_300), &vote);
        assert_eq!(candidate.0, Tick(5_200));
    }

    #[test]
    fn a_vote_without_an_age_counts_as_age_zero() {
        let mut candidate = LastRound(Tick(0));
        candidate.received(Tick(500), &message(MessageType::MsgRequestVoteResponse));
        assert_eq!(candidate.0, Tick(500));
    }
}
