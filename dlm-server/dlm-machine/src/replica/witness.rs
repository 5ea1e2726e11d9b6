//! Lets a newly elected Raft leader distinguish its own isolation from an outage of the whole cluster.
//!
//! After a cluster-wide outage, the leader gives all sessions a grace period. But a server that has had no leader for a
//! long time cannot tell whether the other servers had one. For example:
//!
//! 1. Server 1 is partitioned for a minute, while servers 2 and 3 continue normally.
//! 2. Server 1 reconnects, and wins an election right away.
//! 3. From its own point of view, the cluster had no leader for a minute. Only its voters know better.
//!
//! A voter that was following a leader until recently therefore acts as a *witness*. Its vote reports how much longer
//! the voter could be without a leader before it would consider that an outage.
//!
//! This time is stored in the vote's `context` field, after the vote's age (`last_round.rs`). A vote without it does
//! not count as a witness, which is the safe assumption.

use dlm_core::Tick;
use raft::eraftpb::{Message, MessageType};

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Witness {
    /// Until when this server is a witness.
    pub(super) own: Tick,
    /// A lower bound on the time until which one of this server's voters is a witness.
    pub(super) voters: Tick,
    /// The term for which this server last asked for votes, and when.
    asked: (u64, Tick),
}

impl Witness {
    /// Notes a message from another server. A vote may have been in transit for a long time, so the time that it
    /// reports is counted from when the vote was requested.
    pub(super) fn received(&mut self, message: &Message) {
        let (term, asked_at) = self.asked;
        if message.get_msg_type() == MessageType::MsgRequestVoteResponse
            && message.term == term
            && let Some(rest_us) = message.context.get(8..).and_then(<[u8]>::first_chunk)
        {
            self.voters = self.voters.max(asked_at.plus(u64::from_le_bytes(*rest_us)));
        }
    }

    /// Records an outgoing request for votes, or appends the witness time to an outgoing vote, which already contains
    /// its age.
    pub(super) fn sending(&mut self, now: Tick, message: &mut Message) {
        match message.get_msg_type() {
            MessageType::MsgRequestVote => self.asked = (message.term, now),
            MessageType::MsgRequestVoteResponse => {
                let rest_us = self.own.since(now).to_le_bytes();
                message.context = [&message.context[..], &rest_us].concat().into();
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::last_round::LastRound;
    use super::*;

    fn message(kind: MessageType, term: u64) -> Message {
        let mut message = Message::default();
        message.set_msg_type(kind);
        message.term = term;
        message
    }

    #[test]
    fn a_vote_witnesses_from_its_request_on_and_only_for_that_term() {
        let mut vote = message(MessageType::MsgRequestVoteResponse, 7);
        LastRound(Tick(100)).sending(Tick(500), &mut vote);
        let without_witness = vote.clone();
        let mut voter = Witness {
            own: Tick(800),
            ..Witness::default()
        };
        voter.sending(Tick(500), &mut vote);
        for (term, vote, until) in [(7, &vote, 5_300), (8, &vote, 0), (7, &without_witness, 0)] {
            let (mut candidate, mut round) = (Witness::default(), LastRound(Tick(0)));
            candidate.sending(Tick(5_000), &mut message(MessageType::MsgRequestVote, term));
            candidate.received(vote);
            round.received(Tick(9_000), vote);
            assert_eq!((candidate.voters, round.0), (Tick(until), Tick(8_600)));
        }
    }
}
