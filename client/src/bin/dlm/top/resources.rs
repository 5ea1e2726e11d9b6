//! The statistics that `dlm top` keeps for each lock resource that has waiters or recent events.

use std::collections::BTreeMap;

use dlm_admin::events::{Event, EventKind, object};
use dlm_admin::graph::part::LeftOut;
use dlm_admin::graph::{GraphSnapshot, Object};

use super::rates::Window;
use super::time_by_state::{Shares, TimeByState};

/// The maximum number of tracked resources. On overflow, the least recently active half is dropped.
pub(super) const RESOURCES_MAX: usize = 4096;

/// Events per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Rates {
    /// Granted requests and conversions.
    pub(super) grants: f64,
    /// Requests and conversions that had to wait.
    pub(super) waits: f64,
    /// Blocking callbacks.
    pub(super) callbacks: f64,
    /// Conversions to a weaker mode.
    pub(super) demotions: f64,
}

#[derive(Debug, Default)]
pub(super) struct Resources {
    since_us: u64,
    all: BTreeMap<Object, ResourceActivity>,
}

#[derive(Debug, Default)]
struct ResourceActivity {
    grants: Window,
    waits: Window,
    callbacks: Window,
    demotions: Window,
    last_us: u64,
    times: TimeByState,
}

impl Resources {
    pub(super) const fn new(now_us: u64) -> Self {
        Self {
            since_us: now_us,
            all: BTreeMap::new(),
        }
    }

    /// Records an event.
    pub(super) fn record(&mut self, at_us: u64, event: &Event) {
        let Some(object) = object(event) else {
            return;
        };
        let activity = self.activity_of(object, at_us);
        activity.last_us = activity.last_us.max(at_us);
        match event.kind {
            EventKind::Granted | EventKind::Converted => activity.grants.add(at_us, 1),
            EventKind::Waits => activity.waits.add(at_us, 1),
            EventKind::Callback => activity.callbacks.add(at_us, 1),
            EventKind::Demoted => activity.demotions.add(at_us, 1),
            _ => {}
        }
        activity.times.record(at_us, event);
    }

    /// Updates the lock states from a graph snapshot.
    pub(super) fn update(&mut self, now_us: u64, graph: &GraphSnapshot, left_out: LeftOut) {
        let shown: BTreeMap<&Object, _> = graph
            .resources
            .iter()
            .map(|one| (&one.object, &one.locks[..]))
            .collect();
        // A resource that is missing from a partial graph may still be locked.
        if graph.coverage.is_whole() && left_out == LeftOut::Nothing {
            for (object, activity) in &mut self.all {
                let locks = shown.get(object).copied().unwrap_or_default();
                activity.times.update(now_us, locks);
            }
        }
        for resource in graph.resources.iter().filter(|one| one.is_contended()) {
            let activity = self.activity_of(resource.object.clone(), now_us);
            activity.last_us = now_us;
            activity.times.update(now_us, &resource.locks);
        }
    }

    fn activity_of(&mut self, object: Object, now_us: u64) -> &mut ResourceActivity {
        if self.all.len() >= RESOURCES_MAX && !self.all.contains_key(&object) {
            self.evict_older_half();
        }
        self.all.entry(object).or_insert_with(|| ResourceActivity {
            last_us: now_us,
            times: TimeByState::new(now_us),
            ..ResourceActivity::default()
        })
    }

    fn evict_older_half(&mut self) {
        let mut ages: Vec<u64> = self.all.values().map(|activity| activity.last_us).collect();
        let middle = ages.len() / 2;
        let (_, &mut median, _) = ages.select_nth_unstable(middle);
        self.all.retain(|_, activity| activity.last_us > median);
    }

    /// Returns each resource with its rates.
    pub(super) fn rates(&self, now_us: u64) -> impl Iterator<Item = (&Object, Rates)> {
        self.all.iter().map(move |(object, activity)| {
            let rate = |window: &Window| window.rate(now_us, self.since_us);
            let rates = Rates {
                grants: rate(&activity.grants),
                waits: rate(&activity.waits),
                callbacks: rate(&activity.callbacks),
                demotions: rate(&activity.demotions),
            };
            (object, rates)
        })
    }

    /// Returns a resource's time breakdown.
    pub(super) fn shares(&self, object: &Object, now_us: u64) -> Option<Shares> {
        Some(self.all.get(object)?.times.shares(now_us))
    }
}

#[cfg(test)]
mod tests {
    use super::super::examples::event;
    use super::*;

    #[test]
    fn tracked_resources_are_limited_and_the_newest_stays() {
        let mut resources = Resources::new(0);
        let count = RESOURCES_MAX as u64 + 10;
        for number in 0..count {
            resources.record(number, &event(EventKind::Granted, 1, number));
        }
        assert!(resources.all.len() <= RESOURCES_MAX);
        let newest = object(&event(EventKind::Granted, 1, count - 1)).expect("a resource");
        assert!(resources.all.contains_key(&newest));
        // Eviction also makes room if all resources have the same timestamp.
        let mut resources = Resources::new(0);
        for number in 0..count {
            resources.record(7, &event(EventKind::Granted, 1, number));
        }
        assert!(resources.all.len() <= RESOURCES_MAX);
    }
}
