//! Adds up the *coverage* of a watch, a stream of live events from all lock servers: the slots (shards of the lock
//! table) whose events it includes, and the servers that it cannot reach.

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::{ServerId, SlotId};
use glockwork_proto::coverage::{Coverage, Unreachable};
use glockwork_proto::{convert, wire};

use crate::inspect::OTHERS_WAIT_MAX;
use crate::inspect::ask::late;

/// The coverage of each server that is watched.
#[derive(Debug, Default)]
pub(super) struct Sum {
    ours: BTreeSet<SlotId>,
    others: BTreeMap<ServerId, Result<BTreeSet<SlotId>, Unreachable>>,
    /// The total that `news` last returned.
    told: Option<Coverage>,
}

impl Sum {
    /// Records the slots that this server serves.
    pub(super) fn ours(&mut self, slots: Vec<SlotId>) {
        self.ours = slots.into_iter().collect();
    }

    /// Records the slots that another server serves.
    pub(super) fn theirs(&mut self, server: ServerId, coverage: wire::Coverage) {
        let slots = convert::coverage(Some(coverage)).map(|coverage| coverage.slots);
        // Coverage that cannot be decoded comes from a newer server, which still counts as reachable.
        self.others.insert(server, Ok(slots.unwrap_or_default()));
    }

    /// Marks another server as unreachable.
    pub(super) fn lost(&mut self, server: ServerId, why: Unreachable) {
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
    pub(super) fn late(&mut self, servers: &BTreeSet<ServerId>) {
        for &server in servers {
            let (endpoint, why) = (None, late(OTHERS_WAIT_MAX));
            let late = Err(Unreachable { endpoint, why });
            self.others.entry(server).or_insert(late);
        }
    }

    /// Returns the total coverage if it has changed since the last call.
    pub(super) fn news(&mut self) -> Option<Coverage> {
        let mut sum = Coverage::of(self.ours.iter().copied());
        for (&server, one) in &self.others {
            match one {
                Ok(slots) => sum.slots.extend(slots),
                Err(why) => {
                    sum.unreachable.insert(server, why.clone());
                }
            }
        }
        let is_news = self.told.as_ref() != Some(&sum);
        is_news.then(|| self.told.insert(sum).clone())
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
        let mut sum = Sum::default();
        sum.ours(slots[..100].to_vec());
        let servers = BTreeSet::from([two, three]);
        sum.theirs(
            two,
            render::coverage(Coverage::of(slots[100..].iter().copied())),
        );
        assert!(!sum.has_all(&servers));
        sum.late(&servers);
        assert!(sum.has_all(&servers));
        let told = sum.news().expect("news");
        assert_eq!((told.slots.len(), told.unreachable.len()), (256, 1));
        assert_eq!(sum.news(), None);
        sum.removed(three);
        assert!(sum.news().expect("news").is_whole());
        let why = Unreachable {
            endpoint: None,
            why: "it is down".into(),
        };
        sum.lost(two, why);
        let told = sum.news().expect("news");
        assert_eq!((told.slots.len(), told.unreachable.len()), (100, 1));
    }
}
