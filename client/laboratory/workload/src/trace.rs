//! Collects the nodes' glock events for the trace of a saved run. The nodes send their events during the run, because a
//! node that dies cannot be asked afterwards.

use std::sync::Arc;
use std::time::Instant;

use dlm_admin::nodes::NodeHandle;
use dlm_admin::nodes::diagnostics::TRACE_BATCH_EVERY;
use glockwork_proto::wire::TraceBatch;
use glockwork_runs::Recording;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

#[derive(Debug)]
pub(crate) struct Tracer {
    /// The limit for all nodes together.
    events_max: u64,
    received: Arc<Mutex<Received>>,
    readers: Mutex<JoinSet<()>>,
}

#[derive(Debug, Default)]
struct Received {
    /// For each recording, its node, and its batches with their times of arrival.
    recordings: Vec<(String, Vec<(TraceBatch, Instant)>)>,
    events: u64,
}

impl Tracer {
    pub(crate) fn new(events_max: u64) -> Self {
        Self {
            events_max,
            received: Arc::default(),
            readers: Mutex::default(),
        }
    }

    /// Makes a node's process record for about `length_us`, with the fraction `share` of the trace's events. If the
    /// node fails, the trace shows that it sent no events.
    pub(crate) async fn follow(&self, node: &NodeHandle, length_us: u64, share: f64) {
        let stream = node
            .trace(length_us, (self.events_max as f64 * share) as u64)
            .await;
        let (received, events_max) = (Arc::clone(&self.received), self.events_max);
        let index = {
            let recordings = &mut received.lock().recordings;
            recordings.push((node.name().into(), Vec::new()));
            recordings.len() - 1
        };
        let Ok(mut stream) = stream else { return };
        self.readers.lock().spawn(async move {
            while let Ok(Some(batch)) = stream.message().await {
                let mut received = received.lock();
                received.events += batch.events.len() as u64;
                if received.events > events_max {
                    return;
                }
                received.recordings[index].1.push((batch, Instant::now()));
            }
        });
    }

    /// Waits for the nodes' last events, and ends the recordings. `start` is the start of the run.
    pub(crate) async fn finish(&self, start: Instant) -> Vec<Recording> {
        sleep(2 * TRACE_BATCH_EVERY).await;
        let mut readers = std::mem::take(&mut *self.readers.lock());
        readers.shutdown().await;
        let since_start = |at: Instant| {
            at.duration_since(start).as_micros() as i64
                - start.duration_since(at).as_micros() as i64
        };
        let recordings = std::mem::take(&mut self.received.lock().recordings);
        let assemble = |(node, batches): (String, Vec<_>)| {
            let mut recording = Recording::new(node);
            batches
                .into_iter()
                .for_each(|(batch, at)| recording.add(batch, since_start(at)));
            recording
        };
        recordings.into_iter().map(assemble).collect()
    }
}
