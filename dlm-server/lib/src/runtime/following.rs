//! Turns the server's history (a ring buffer of lock events) into metrics, log lines and ends of OpenTelemetry spans.
//!
//! The event loop calls this after every step. With logging and tracing off, it costs a few additions per event.

use dlm_core::link::RequestId;
use glockwork_proto::events::EventKind;
use opentelemetry::KeyValue;
use tracing::{Level, debug, enabled};

use super::spans::Spans;
use crate::history::Entry;
use crate::machine::ServerMachine;
use crate::metrics::{LockMetrics, denial};
use crate::view::history::{lockspace_name, session_name};

/// The log target of lock events, so that they can be enabled separately.
const TARGET: &str = "dlm_server::locks";

/// A cursor into the lock history.
#[derive(Debug)]
pub(super) struct HistoryCursor {
    next: u64,
    metrics: LockMetrics,
}

impl HistoryCursor {
    pub(super) fn new(metrics: LockMetrics) -> Self {
        Self { next: 1, metrics }
    }

    /// Processes the new events. A step on very many locks may overwrite events in the history before they are counted.
    pub(super) fn follow(&mut self, machine: &ServerMachine, spans: &mut Spans) {
        let history = machine.history();
        if history.next() == self.next {
            return;
        }
        let is_logged = enabled!(target: TARGET, Level::DEBUG);
        for entry in history.since(self.next) {
            self.count(entry);
            if is_logged && !entry.kind.is_of_slot() {
                log(machine, entry);
            }
            if spans.are_open() {
                update_span(machine, entry, spans);
            }
        }
        self.next = history.next();
    }

    fn count(&self, entry: &Entry) {
        match entry.kind {
            EventKind::Callback => {
                self.metrics.callbacks.inc();
            }
            EventKind::Denied => {
                if let Some(status) = entry.status {
                    self.metrics.denials.inc(denial(status));
                }
            }
            EventKind::Granted | EventKind::Converted | EventKind::Demoted => {
                if let Some(waited_us) = entry.waited_us {
                    self.metrics.waits.observe(waited_us as f64 / 1e6);
                }
            }
            EventKind::Waits
            | EventKind::Released
            | EventKind::Cancelled
            | EventKind::Recovered
            | EventKind::Moved => {}
        }
    }
}

/// Logs an event with all fields that an operator might search by.
fn log(machine: &ServerMachine, entry: &Entry) {
    let request = entry.op.map(|op| RequestId {
        session: entry.session,
        op,
    });
    debug!(
        target: TARGET,
        lockspace = lockspace_name(machine, entry.lockspace),
        resource = entry.name.to_string(),
        node = session_name(machine, entry.session),
        session = entry.session.0,
        lock = entry.lock.0,
        mode = entry.mode.map(|mode| mode.name()),
        token = (entry.token.0 != 0).then_some(entry.token.0),
        request = request.map(tracing::field::display),
        waited_us = entry.waited_us,
        reason = entry.status.map(denial),
        wanted_by = entry.by.map(|by| session_name(machine, by)),
        "{}",
        entry.kind.name(),
    );
}

/// Updates or ends the span of the event's operation.
fn update_span(machine: &ServerMachine, entry: &Entry, spans: &mut Spans) {
    let Some(op) = entry.op else { return };
    let failed = match entry.kind {
        EventKind::Waits => return spans.waits(entry.session, op),
        EventKind::Denied => Some(entry.status.map_or("denied", denial).to_owned()),
        EventKind::Cancelled => Some("cancelled".to_owned()),
        _ => None,
    };
    let of = (entry.session, op);
    spans.end(of, failed, || attributes(machine, entry));
}

fn attributes(machine: &ServerMachine, entry: &Entry) -> Vec<KeyValue> {
    let number = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
    let mut attributes = vec![
        KeyValue::new(
            "glockwork.lockspace",
            lockspace_name(machine, entry.lockspace),
        ),
        KeyValue::new("glockwork.resource", entry.name.to_string()),
        KeyValue::new("glockwork.node", session_name(machine, entry.session)),
        KeyValue::new("glockwork.session", number(entry.session.0)),
        KeyValue::new("glockwork.token", number(entry.token.0)),
        KeyValue::new("glockwork.slot", i64::from(entry.slot.number())),
    ];
    if let Some(mode) = entry.mode {
        attributes.push(KeyValue::new("glockwork.mode", mode.name()));
    }
    attributes
}
