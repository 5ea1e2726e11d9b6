//! Adds up the *coverage* of a watch, a stream of live events from all lock servers: the slots (shards of the lock
//! table) whose events it includes, and the servers that it cannot reach.

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::{ServerId, SlotId};
use glockwork_proto::coverage::{Coverage, Unreachable};
use glockwork_proto::{convert, wire};

use crate::inspect::OTHERS_WAIT_MAX;
use crate::inspect::ask::timeout_reason;

/// The coverage of each server that is watched.
#[derive(Debug, Default)]
pub(super) struct CoverageTracker {
    ours: BTreeSet<SlotId>,
    others: BTreeMap<ServerId, Result<BTreeSet<SlotId>, Unreachable>>,
    /// The total that `take_change` last returned.
    reported: Option<Coverage>,
}

impl CoverageTracker {
    /// Records the slots that this server serves.
    pub(super) fn set_local(&mut self, slots: Vec<SlotId>) {
        self.ours = slots.into_iter().collect();
    }

    /// Records the slots that another server serves.
    pub(super) fn set_remote(&mut self, server: ServerId, coverage: wire::Coverage) {
        let slots = convert::coverage(Some(coverage)).map(|coverage| coverage.slots);
        // Coverage that cannot be decoded comes from a newer server, which still counts as reachable.
        self.others.insert(server, Ok(slots.unwrap_or_default()));
    }

    /// Marks another server as unreachable.
    pub(super) fn mark_unreachable(&mut self, server: ServerId, why: Unreachable) {
        self.others.insert(server, Err(why));
    }

    /// Forgets a server that was removed from the cluster.
    pub(super) fn removed(&mut self, server: ServerId) {
        self.others.remove(&server);
    }

    /// Returns whether each of `servers` has either reported or been marked unreachable.
    pub(super) fn has_all(&self, servers: &BTreeSet<ServerId>) -> bool {
        servers
            .iter()
            .all(|server| self.others.contains_key(server))
    }

    /// Marks those of `servers` that have not reported yet as unreachable.
    pub(super) fn time_out(&mut self, servers: &BTreeSet<ServerId>) {
        for &server in servers {
            let (endpoint, why) = (None, timeout_reason(OTHERS_WAIT_MAX));
            let timed_out = Err(Unreachable { endpoint, why });
            self.others.entry(server).or_insert(timed_out);
        }
    }

    /// Returns the total coverage if it has changed since the last call.
    pub(super) fn take_change(&mut self) -> Option<Coverage> {
        let mut total = Coverage::of(self.ours.iter().copied());
        for (&server, one) in &self.others {
            match one {
                Ok(slots) => total.slots.extend(slots),
                Err(why) => {
                    total.unreachable.insert(server, why.clone());
                }
            }
        }
        let has_changed = self.reported.as_ref() != Some(&total);
        has_changed.then(|| self.reported.insert(total).clone())
    }
}

#[cfg(test)]
mod tests {
    use glockwork_proto::render;

    use super::*;

    #[test]
    fn each_change_of_coverage_is_reported_once() {
        let (two, three) = (ServerId(2), ServerId(3));
        let slots: Vec<SlotId> = SlotId::all().collect();
        let mut tracker = CoverageTracker::default();
        tracker.set_local(slots[..100].to_vec());
        let servers = BTreeSet::from([two, three]);
        tracker.set_remote(
            two,
            render::coverage(Coverage::of(slots[100..].iter().copied())),
        );
        assert!(!tracker.has_all(&servers));
        tracker.time_out(&servers);
        assert!(tracker.has_all(&servers));
        let reported = tracker.take_change().expect("a change");
        assert_eq!((reported.slots.len(), reported.unreachable.len()), (256, 1));
        assert_eq!(tracker.take_change(), None);
        tracker.removed(three);
        assert!(tracker.take_change().expect("a change").is_whole());
        let why = Unreachable {
            endpoint: None,
            why: "it is down".into(),
        };
        tracker.mark_unreachable(two, why);
        let reported = tracker.take_change().expect("a change");
        assert_eq!((reported.slots.len(), reported.unreachable.len()), (100, 1));
    }
}
