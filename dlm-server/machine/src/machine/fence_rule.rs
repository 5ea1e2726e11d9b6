//! Lets a server treat further lockspaces as `fenced`, so that the end of a lease never releases their locks.

use dlm_core::SessionId;
use dlm_core::cluster::{ClusterOptions, ClusterState, FenceNeed};

/// Picks those lockspaces by their options.
#[derive(Clone, Copy, Debug)]
pub struct FenceRule(pub fn(&ClusterOptions) -> bool);

impl FenceRule {
    pub const NONE: Self = Self(|_| false);

    /// Works like [`ClusterState::fences_wanted`], and applies the rule.
    pub(super) fn wanted(
        self,
        state: &ClusterState,
    ) -> impl Iterator<Item = (SessionId, FenceNeed)> {
        state.fences_wanted().map(move |(session, need)| {
            let mut open = state.lockspaces_of(session);
            match open.any(|id| self.0(&state.lockspaces()[&id].options)) {
                true => (session, FenceNeed::Command),
                false => (session, need),
            }
        })
    }
}
