//! OpenTelemetry spans for the lock operations that clients trace. Each runs from the request to its grant or denial,
//! and is a child of the client's span. Spans are exported by OTLP if that is configured; otherwise none are kept.

use std::collections::BTreeMap;

use dlm_core::link::{Event, RequestId};
use dlm_core::{OpId, SessionId, Status};
use glockwork_proto::trace::TraceContext;
use opentelemetry::global::{BoxedSpan, BoxedTracer};
use opentelemetry::trace::{
    Span as _, SpanContext, SpanId, SpanKind, Status as SpanStatus, TraceContextExt, TraceFlags,
    TraceId, TraceState, Tracer as _,
};
use opentelemetry::{Context, KeyValue};

/// The maximum number of open spans, one for each traced operation that is waiting. Beyond it, the span with the lowest
/// session and operation id is ended, without a status.
const OPEN_MAX: usize = 4096;

/// The spans that are open.
#[derive(Default)]
pub(super) struct Spans {
    tracer: Option<BoxedTracer>,
    open: BTreeMap<(SessionId, OpId), BoxedSpan>,
}

impl Spans {
    pub(super) const fn new(tracer: Option<BoxedTracer>) -> Self {
        let open = BTreeMap::new();
        Self { tracer, open }
    }

    /// Opens a span for each traced operation that was read from a session's stream.
    pub(super) fn begin(&mut self, session: Option<SessionId>, traces: &[(OpId, TraceContext)]) {
        let (Some(tracer), Some(session)) = (&self.tracer, session) else {
            return;
        };
        for &(op, trace) in traces {
            // A resent operation keeps its span.
            if self.open.contains_key(&(session, op)) {
                continue;
            }
            let span = tracer
                .span_builder("grant")
                .with_kind(SpanKind::Server)
                .start_with_context(tracer, &parent(trace));
            self.open.insert((session, op), span);
            if self.open.len() > OPEN_MAX {
                self.open.pop_first();
            }
        }
    }

    /// Returns whether any span is waiting for its operation's outcome.
    pub(super) fn are_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// Records that an operation has to wait.
    pub(super) fn waits(&mut self, session: SessionId, op: OpId) {
        if let Some(span) = self.open.get_mut(&(session, op)) {
            span.add_event("waits", Vec::new());
        }
    }

    /// Ends the span of an operation whose reply came from no lock table: the request was invalid, or another server
    /// keeps the resource's locks.
    pub(super) fn answered(&mut self, request: RequestId, event: &Event) {
        if self.open.is_empty() {
            return;
        }
        let failed = match event {
            Event::Done(done) => match done.status {
                Status::Refused(refusal) => refusal.to_string(),
                _ => return,
            },
            Event::NotMaster { .. } => "this server is not the slot's master".into(),
            _ => return,
        };
        self.end((request.session, request.op), Some(failed), Vec::new);
    }

    /// Ends the open spans of sessions that have ceased to exist.
    pub(super) fn retain(&mut self, is_there: impl Fn(SessionId) -> bool) {
        if !self.open.is_empty() {
            self.open.retain(|(session, _), _| is_there(*session));
        }
    }

    /// Ends an operation's span. `failed` is the reason, if the operation failed.
    pub(super) fn end(
        &mut self,
        (session, op): (SessionId, OpId),
        failed: Option<String>,
        attributes: impl FnOnce() -> Vec<KeyValue>,
    ) {
        let Some(mut span) = self.open.remove(&(session, op)) else {
            return;
        };
        span.set_attributes(attributes());
        span.set_status(match failed {
            Some(why) => SpanStatus::error(why),
            None => SpanStatus::Ok,
        });
        span.end();
    }
}

/// Returns a context with the client's span as the parent.
fn parent(trace: TraceContext) -> Context {
    Context::new().with_remote_span_context(SpanContext::new(
        TraceId::from_bytes(trace.trace.to_be_bytes()),
        SpanId::from_bytes(trace.span.to_be_bytes()),
        TraceFlags::SAMPLED,
        true,
        TraceState::default(),
    ))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::Mutex;

    use dlm_core::{Epoch, SlotId};
    use opentelemetry::trace::TracerProvider as _;
    use opentelemetry_sdk::error::OTelSdkResult;
    use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter as Exporter};

    use super::*;

    /// Collects the exported spans.
    #[derive(Clone, Debug, Default)]
    struct Memory(Arc<Mutex<Vec<SpanData>>>);

    impl Exporter for Memory {
        async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
            self.0.lock().unwrap().extend(batch);
            Ok(())
        }
    }

    fn spans() -> (Spans, Memory) {
        let memory = Memory::default();
        let provider = SdkTracerProvider::builder()
            .with_simple_exporter(memory.clone())
            .build();
        let tracer = BoxedTracer::new(Box::new(provider.tracer("glockwork")));
        (Spans::new(Some(tracer)), memory)
    }

    const OF: SessionId = SessionId(3);

    fn trace(number: u64) -> (OpId, TraceContext) {
        let trace = TraceContext::new(77, number).expect("a trace");
        (OpId(number), trace)
    }

    #[test]
    fn a_resent_operation_has_one_span_under_the_clients_span() {
        let (mut spans, memory) = spans();
        spans.begin(Some(OF), &[trace(5)]);
        spans.begin(Some(OF), &[trace(5)]);
        spans.waits(OF, OpId(5));
        spans.end((OF, OpId(5)), None, Vec::new);
        spans.end((OF, OpId(5)), None, Vec::new);
        let all = memory.0.lock().unwrap();
        assert_eq!(all.len(), 1);
        assert_eq!(
            all[0].parent_span_id,
            SpanId::from_bytes(5_u64.to_be_bytes())
        );
        let trace = all[0].span_context.trace_id();
        assert_eq!(trace, TraceId::from_bytes(77_u128.to_be_bytes()));
        assert_eq!(all[0].events.len(), 1);
    }

    #[test]
    fn spans_of_operations_that_are_never_granted_end() {
        let (mut spans, memory) = spans();
        spans.begin(Some(OF), &[trace(1), trace(2), trace(3)]);
        let slot = SlotId::new(0).expect("a slot");
        let (op, epoch) = (Some(OpId(1)), Epoch(2));
        let elsewhere = Event::NotMaster { op, slot, epoch };
        let request = RequestId {
            session: OF,
            op: OpId(1),
        };
        spans.answered(request, &elsewhere);
        spans.retain(|session| session == OF);
        assert_eq!(memory.0.lock().unwrap().len(), 1);
        spans.retain(|_| false);
        assert_eq!(memory.0.lock().unwrap().len(), 3);
        assert!(!spans.are_open());
        for number in 1..=OPEN_MAX as u64 + 7 {
            spans.begin(Some(OF), &[trace(number)]);
        }
        assert_eq!(spans.open.len(), OPEN_MAX);
    }

    #[test]
    fn without_a_collector_nothing_is_kept() {
        let mut spans = Spans::default();
        spans.begin(Some(OF), &[trace(1)]);
        assert!(!spans.are_open());
    }
}
