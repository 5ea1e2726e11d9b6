//! Dates the steps in a dead node's recovery by the lock servers' records.
//!
//! The coordinator itself only notices that a node has stopped responding, which can be a whole lease before the
//! cluster declares the node dead. It cannot see the fence or the journal replay at all. So it polls every server
//! during the run, because a server that is killed later forgets what it has seen.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use dlm_admin::internal::failures::{Failures, Step};
use glockwork_runs::{Event, EventKind};

#[derive(Debug, Default)]
pub(crate) struct Timeline {
    /// What the servers have reported.
    pub(crate) failures: Failures,
    /// The sessions that the coordinator has found to be gone: each one's node, and the time of that discovery.
    ended: BTreeMap<u64, (String, u64)>,
    printed: BTreeSet<(u64, Step)>,
}

impl Timeline {
    /// Notes that the servers no longer list a node's session. This time counts only if no server reports the session's
    /// death, because the node has left cleanly.
    pub(crate) fn note_end(&mut self, session: u64, node: &str, at_us: u64) {
        self.ended
            .entry(session)
            .or_insert_with(|| (node.into(), at_us));
    }

    /// Returns the steps that were not returned before.
    pub(crate) fn news(&mut self, nodes: &[String], start: Instant) -> Vec<Event> {
        let steps = self.steps(nodes, start).into_iter();
        steps
            .filter_map(|(key, event)| self.printed.insert(key).then_some(event))
            .collect()
    }

    /// Returns the events of all sessions of `nodes` that have ended since `start`.
    pub(crate) fn events(&self, nodes: &[String], start: Instant) -> Vec<Event> {
        let steps = self.steps(nodes, start);
        let ended = self.ended.iter();
        let unreported =
            ended.filter(|(session, _)| !steps.contains_key(&(**session, Step::Death)));
        let observed = unreported.map(|(_, (node, at_us))| {
            Event::of_node(
                *at_us,
                EventKind::LostSession,
                node,
                "the servers no longer list its session",
            )
        });
        steps.values().cloned().chain(observed).collect()
    }

    fn steps(&self, nodes: &[String], start: Instant) -> BTreeMap<(u64, Step), Event> {
        let mut events = BTreeMap::new();
        for (&session, failure) in &self.failures.0 {
            let died = failure.steps.get(&Step::Death);
            if !nodes.contains(&failure.name) || died.is_none_or(|(at, _)| *at < start) {
                continue;
            }
            // Steps of one log entry have the same time, but they may have come from different replies.
            let mut at_us = 0;
            for (&step, (at, text)) in &failure.steps {
                let own_us = at.saturating_duration_since(start).as_micros() as u64;
                // A node can join again before its journal has been replayed.
                at_us = if step == Step::Rejoin {
                    own_us
                } else {
                    own_us.max(at_us)
                };
                let [fence, replay, release, rejoin] = Event::STEPS;
                let (kind, text) = match step {
                    Step::Death => (EventKind::LostSession, text.clone()),
                    Step::Fence => (EventKind::Note, format!("{fence}: {text}")),
                    Step::Replay => (EventKind::Note, format!("{replay}: {text}")),
                    Step::Release => (EventKind::Note, format!("{release}: {text}")),
                    Step::Rejoin => (EventKind::Note, format!("{rejoin}: {text}")),
                };
                events.insert(
                    (session, step),
                    Event::of_node(at_us, kind, &failure.name, text),
                );
            }
        }
        events
    }
}
