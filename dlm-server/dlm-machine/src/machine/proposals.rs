//! The commands that a lock server asks the leader to put into the Raft log: that it has started, that it serves a slot
//! (a shard of the resources), that a slot needs recovery or a new epoch, or that a session must be evicted. They are
//! derived from the server's state and repeated until the log has them, so they survive lost messages and leaders.
//!
//! After a server is lost, all its slots recover within milliseconds of each other. A log entry for each slot would
//! keep the disks busy for longer than a lease lasts. So only the first new proposal is sent at once. Later ones are
//! sent at most once a tick, and one proposal names all slots that have begun to serve.

use dlm_core::cluster::{Origin, ServerStarted, Versions};
use dlm_core::recovery::PhaseName;
use glockwork_proto::VersionRange;

use super::ServerMachine;
use super::config::ASK_AGAIN_US;
use super::message::{Output, PeerMessage, Proposal};
use super::per_slot::Key;

impl ServerMachine {
    /// Sends the due proposals, if there is a leader.
    pub(super) fn send_proposals(&mut self, out: &mut Vec<Output>) {
        let again = self.proposals.again <= self.now;
        let hurried = self.proposals.hurried && self.proposals.not_before <= self.now;
        let Some(leader) = self.leader.filter(|_| again || hurried) else {
            return;
        };
        // A server whose disk lags cannot apply the log, so it cannot tell whether the log already has its proposals.
        // It should not announce itself either, because it would be given slots that it cannot serve.
        if self.replica.disk_lags() {
            return;
        }
        self.proposals.hurried = false;
        let proposals = self.needed_proposals();
        if proposals == self.proposals.last && !again {
            return;
        }
        self.proposals.again = self.now.plus(ASK_AGAIN_US);
        if !proposals.is_empty() {
            self.proposals.not_before = self.now.plus(self.config.timing.tick_us);
        }
        self.proposals.last.clone_from(&proposals);
        for proposal in proposals {
            self.send(leader, PeerMessage::Propose(proposal), out);
        }
    }

    /// Returns the proposals whose effect is still missing from the replicated state.
    fn needed_proposals(&mut self) -> Vec<Proposal> {
        // **A server announces itself, and serves only under the incarnation that the log gave it.**
        let Some(by) = self.incarnation else {
            if self.stands_aside() {
                return Vec::new();
            }
            let VersionRange { min, max } = VersionRange::OURS;
            return vec![Proposal::Started(ServerStarted {
                server: self.config.server,
                nonce: self.lease_settings.nonce(self.nonce),
                endpoint: self.config.endpoint.clone(),
                peer_endpoint: self.config.peer_endpoint.clone(),
                versions: Versions { min, max },
            })];
        };
        let state = &self.state;
        let is_now = |key: &Key| state.slot(key.0).epoch == key.1;
        let current = self.masters.all.iter().filter(|(key, _)| is_now(key));
        let in_phase = |phase: PhaseName| {
            let current = current.clone();
            let those = current.filter(move |(_, it)| it.master.phase() == phase);
            those.map(|(&key, _)| key)
        };
        let has_stand_ins = |key: &Key| {
            self.masters
                .all
                .get(key)
                .is_some_and(|it| it.stand_ins.any())
        };
        let unsaid = |key: &Key| !state.slot(key.0).serving && !has_stand_ins(key);
        let slots: Vec<Key> = in_phase(PhaseName::Serving).filter(unsaid).collect();
        let mut proposals = Vec::new();
        if !slots.is_empty() {
            proposals.push(Proposal::Serving { by, slots });
        }
        let stranded = in_phase(PhaseName::Arriving).filter(|key| {
            matches!(state.slot(key.0).origin, Origin::Planned { from } if self.is_unreachable(from.server))
        });
        let broken = in_phase(PhaseName::Broken).chain(stranded);
        proposals.extend(broken.map(|(slot, epoch)| Proposal::Recover { slot, epoch }));
        proposals.extend(current.filter_map(|(&key, it)| self.epoch_for_copies(key, it)));
        self.masters.tokens_low.retain(is_now);
        let low = self.masters.tokens_low.iter();
        proposals.extend(low.map(|&(slot, epoch)| Proposal::EpochExhausted { slot, epoch }));
        let lives = |session: &dlm_core::SessionId| {
            let known = state.sessions().get(session);
            known.is_some_and(dlm_core::cluster::Session::is_live)
        };
        self.masters.evict.retain(|session, _| lives(session));
        let evict = self.masters.evict.iter();
        proposals.extend(evict.map(|(&session, &why)| Proposal::Evict { session, why }));
        proposals
    }
}
