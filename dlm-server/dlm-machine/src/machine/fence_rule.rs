//! Lets a server treat additional lockspaces as if they had the option `fenced`, so that lease expiry alone never
//! releases a dead session's locks in them.

use dlm_core::SessionId;
use dlm_core::cluster::{ClusterOptions, ClusterState, FenceNeed};

/// A predicate on a lockspace's options that selects the lockspaces to treat as `fenced`.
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
