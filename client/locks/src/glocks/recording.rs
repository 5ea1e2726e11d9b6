//! Starts a recording of a glock table's events, and encodes its batches. `trace.rs` decides which events it keeps.

use std::collections::BTreeMap;
use std::sync::Arc;

use dlm_core::Owner;
use glock_core::{GlockName, State};
use glockwork_proto::wire::{TraceBatch, TraceEvent, TraceKind, TraceTask};

use super::trace::{Collected, Event};
use super::{GlockTable, Glocks};
use crate::clock;

/// A running recording of a glock table. Dropping it ends the recording.
pub struct Recording {
    glocks: Arc<GlockTable>,
    number: u64,
}

impl Glocks {
    /// Starts to record at most `events_max` events, spread over `length_us`. This ends any earlier recording.
    #[doc(hidden)]
    #[must_use]
    pub fn record(&self, length_us: u64, events_max: u64) -> Recording {
        Recording {
            glocks: Arc::clone(&self.inner),
            number: self.inner.recorder.start(length_us, events_max),
        }
    }

    /// Notes in the current recording that a direct I/O on the file with the glock `name` begins a lock cycle.
    #[doc(hidden)]
    pub fn trace_lock_cycle(&self, owner: Owner, name: GlockName) {
        if let Some(from) = self.inner.recorder.now() {
            let event = Event {
                kind: TraceKind::LockCycle,
                owner,
                name,
                state: None,
                from,
            };
            self.inner.recorder.add(event, from);
        }
    }
}

impl Recording {
    /// Takes the events that have ended since the last call. Returns `None` if another recording has replaced this one.
    #[must_use]
    pub fn fetch(&self) -> Option<TraceBatch> {
        let Collected {
            began,
            events,
            gaps,
        } = self.glocks.recorder.take(self.number)?;
        let names = self.glocks.tasks();
        let named = |(event, _): &(Event, u64)| names.get_key_value(&event.owner);
        let tasks = BTreeMap::from_iter(events.iter().filter_map(named)).into_iter();
        let tasks = Vec::from_iter(tasks.map(|(owner, name)| TraceTask {
            task: owner.0,
            name: name.clone(),
        }));
        drop(names);
        let events = events.into_iter().map(|(event, length_us)| TraceEvent {
            kind: event.kind.into(),
            task: event.owner.0,
            glock: event.name.to_string(),
            state: event.state.map_or("", State::name).into(),
            from_us: event.from.since(began),
            length_us,
        });
        Some(TraceBatch {
            events: events.collect(),
            tasks,
            gaps,
            now_us: clock::now().since(began),
        })
    }
}

impl Drop for Recording {
    fn drop(&mut self) {
        self.glocks.recorder.stop(self.number);
    }
}
