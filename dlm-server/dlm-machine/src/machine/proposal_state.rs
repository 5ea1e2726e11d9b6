//! The proposals that this server has sent to the leader, and when `proposals.rs` may send them again.

use dlm_core::Tick;

use super::message::Proposal;

#[derive(Debug, Default)]
pub(super) struct PendingProposals {
    /// When to send the proposals again, even if they are unchanged.
    pub(super) again: Tick,
    /// The earliest time for the next batch.
    pub(super) not_before: Tick,
    /// Whether the proposals may have changed since they were last sent.
    pub(super) hurried: bool,
    /// The proposals that were last sent.
    pub(super) last: Vec<Proposal>,
}

impl PendingProposals {
    /// Notes that there may be a new proposal.
    pub(super) const fn hurry(&mut self) {
        self.hurried = true;
    }

    /// Returns whether no proposal waits to be sent or to be applied.
    pub(super) const fn are_settled(&self) -> bool {
        !self.hurried && self.last.is_empty()
    }

    /// Treats all proposals as unsent.
    pub(super) fn forget(&mut self) {
        self.last.clear();
        self.hurried = true;
    }
}
