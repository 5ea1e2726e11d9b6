//! Carries trace contexts from requests to the frames that send them.
//!
//! If a lock is requested inside a sampled OpenTelemetry span, the server's span of the grant becomes its child.
//! Without such a span, the cost is a look at the current span and at one counter.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use dlm_core::link::{OperationKind, ToServer};
use dlm_core::{LockId, OpId};
use glockwork_proto::trace::TraceContext;
use parking_lot::Mutex;

use crate::limits::TRACES_MAX;

/// Returns the context of the current span if it is sampled.
#[cfg(feature = "opentelemetry")]
pub(crate) fn current() -> Option<TraceContext> {
    use opentelemetry::trace::TraceContextExt;
    use tracing_opentelemetry::OpenTelemetrySpanExt;

    let span = tracing::Span::current();
    if span.is_none() {
        return None;
    }
    let context = span.context();
    let span = context.span();
    let span = span.span_context();
    if !span.is_sampled() {
        return None;
    }
    let trace = u128::from_be_bytes(span.trace_id().to_bytes());
    TraceContext::new(trace, u64::from_be_bytes(span.span_id().to_bytes()))
}

#[cfg(not(feature = "opentelemetry"))]
pub(crate) const fn current() -> Option<TraceContext> {
    None
}

/// The trace contexts of operations in progress.
#[derive(Debug, Default)]
pub(crate) struct Traces {
    /// The number of entries in `contexts`, readable without the mutex.
    count: AtomicUsize,
    contexts: Mutex<Contexts>,
}

#[derive(Debug, Default)]
struct Contexts {
    /// For operations that the session's driver task has not taken yet. A lock has one operation at a time.
    by_lock: BTreeMap<LockId, TraceContext>,
    /// For submitted operations that await a reply.
    by_op: BTreeMap<OpId, TraceContext>,
}

impl Traces {
    /// Records the context of a request or conversion. Beyond [`TRACES_MAX`], drops the oldest.
    pub(crate) fn record(&self, kind: &OperationKind, trace: TraceContext) {
        let may_wait = matches!(
            kind,
            OperationKind::Request { .. } | OperationKind::Convert { .. }
        );
        if may_wait {
            let mut contexts = self.contexts.lock();
            contexts.by_lock.insert(kind.lock(), trace);
            if contexts.by_lock.len() > TRACES_MAX {
                contexts.by_lock.pop_first();
            }
            self.recount(&contexts);
        }
    }

    /// Moves a lock's context to the id that its operation is about to get.
    pub(crate) fn assign_op(&self, lock: LockId, op: OpId) {
        if self.is_empty() {
            return;
        }
        let mut contexts = self.contexts.lock();
        if let Some(trace) = contexts.by_lock.remove(&lock) {
            contexts.by_op.insert(op, trace);
            if contexts.by_op.len() > TRACES_MAX {
                contexts.by_op.pop_first();
            }
        }
        self.recount(&contexts);
    }

    /// Forgets the context of an operation that has completed or was never sent.
    pub(crate) fn forget(&self, op: OpId) {
        if self.is_empty() {
            return;
        }
        let mut contexts = self.contexts.lock();
        contexts.by_op.remove(&op);
        self.recount(&contexts);
    }

    /// Returns the contexts to send with these messages.
    pub(crate) fn for_messages(&self, messages: &[ToServer]) -> Vec<(OpId, TraceContext)> {
        if self.is_empty() {
            return Vec::new();
        }
        let contexts = self.contexts.lock();
        let ops = messages.iter().filter_map(ToServer::op);
        ops.filter_map(|op| Some((op, *contexts.by_op.get(&op)?)))
            .collect()
    }

    fn is_empty(&self) -> bool {
        // The command queue orders the requester's store before the driver's load.
        self.count.load(Ordering::Relaxed) == 0
    }

    fn recount(&self, contexts: &Contexts) {
        let count = contexts.by_lock.len() + contexts.by_op.len();
        self.count.store(count, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use dlm_core::{Epoch, Mode, Owner, RequestFlags, SlotId};

    use super::*;

    fn convert(lock: u64) -> OperationKind {
        OperationKind::Convert {
            lock: LockId(lock),
            mode: Mode::Ex,
            flags: RequestFlags::empty(),
            owner: Owner(0),
            value: None,
        }
    }

    fn sent(op: u64) -> ToServer {
        ToServer::Operation {
            number: op,
            op: OpId(op),
            slot: SlotId::new(0).expect("a slot"),
            epoch: Epoch(1),
            kind: convert(op),
        }
    }

    #[test]
    fn a_trace_context_is_sent_with_its_operation_until_the_answer_arrives() {
        let traces = Traces::default();
        let trace = TraceContext::new(7, 9).expect("a trace");
        assert!(traces.is_empty());
        traces.record(&convert(1), trace);
        traces.record(&OperationKind::Cancel { lock: LockId(2) }, trace);
        traces.assign_op(LockId(1), OpId(5));
        traces.assign_op(LockId(2), OpId(6));
        let messages = [sent(4), sent(5), sent(6)];
        assert_eq!(traces.for_messages(&messages), [(OpId(5), trace)]);
        assert_eq!(
            traces.for_messages(&messages),
            [(OpId(5), trace)],
            "a resend has it too"
        );
        traces.forget(OpId(5));
        assert!(traces.is_empty());
    }

    #[test]
    fn oldest_trace_is_dropped_at_the_limit() {
        let traces = Traces::default();
        let trace = TraceContext::new(7, 9).expect("a trace");
        for lock in 0..=TRACES_MAX as u64 {
            traces.record(&convert(lock), trace);
            traces.assign_op(LockId(lock), OpId(lock));
        }
        assert_eq!(traces.contexts.lock().by_op.len(), TRACES_MAX);
        assert_eq!(traces.for_messages(&[sent(0)]), []);
    }

    #[test]
    fn there_is_no_trace_context_without_a_span() {
        assert_eq!(current(), None);
    }
}
