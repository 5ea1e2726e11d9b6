//! The server's Prometheus metrics. docs/monitoring.md describes each. A *slot* is a shard of the lock table, and its
//! *master* is the server that keeps it. If a master dies, clients *claim* their locks at the next one.
//!
//! [`Metrics`] is a set of shared atomics. Each component keeps a clone, and updates it without a lock. All names are
//! registered from [`Metrics::new`]. [`web`](crate::web) serves their text.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dlm_core::Status;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::{Metric, Registry, Unit};

use crate::tls::Tls;

/// Returns a denial's name for logs and metric labels.
pub(crate) use glockwork_views::events::denial;

/// The prefix of the metrics' names.
const PREFIX: &str = "glockwork";

/// Histogram buckets for a slot's recovery. The target is 0.1 s, and the limit 10 s.
const RECOVERY_SECONDS: [f64; 10] = [0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// Histogram buckets for a step of the event loop. The target is a few ms; 0.25 s can cost the server its lease.
const STEP_SECONDS: [f64; 8] = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25];

/// Histogram buckets for the wait for a grant. They range from the cost of a callback, through a page's write-back, to
/// delays on a human scale.
const WAIT_SECONDS: [f64; 14] = [
    0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0,
];

/// All metrics. Clones share the values.
#[derive(Clone, Debug)]
pub(crate) struct Metrics {
    /// Raft's log and the disk.
    pub log: LogMetrics,
    pub locks: LockMetrics,
    /// Client sessions, according to the cluster state.
    pub sessions: SessionMetrics,
    /// The slots of which this server is master.
    pub slots: SlotMetrics,
    /// Frames on all client streams.
    pub frames: FrameMetrics,
    /// The HTTP port.
    pub http: HttpMetrics,
    /// The duration of each step of the loop, in seconds. No other lock or lease is served meanwhile.
    pub steps: Histogram,
    pub(crate) troubles: Family<TroubleLabels, Gauge>,
    registry: Arc<Registry>,
}

pub(crate) type TroubleLabels = [(&'static str, String); 2];

/// Metrics of the Raft log.
#[derive(Clone, Debug)]
pub(crate) struct LogMetrics {
    /// Entries that were applied to the state.
    pub applied: Counter,
    /// Entries that this server proposed, as the leader.
    pub proposed: Counter,
    pub disk_writes: Counter,
    /// Disk writes that required a sync.
    pub disk_syncs: Counter,
    /// 1 if this server leads, otherwise 0.
    pub leader: Gauge,
    /// Raft's term.
    pub term: Gauge,
    /// How many times this server's lease expired although the process was alive, so that its slots stalled or moved
    /// needlessly.
    pub false_failovers: Counter,
}

/// Metrics of lock operations in this server's slots.
#[derive(Clone, Debug)]
pub(crate) struct LockMetrics {
    /// Requests for new locks.
    pub requests: Counter,
    pub conversions: Counter,
    pub unlocks: Counter,
    pub cancellations: Counter,
    /// Operations on all locks of an owner or a lockspace.
    pub everywhere: Counter,
    /// Grants of requests and conversions.
    pub grants: Counter,
    /// The wait for each grant that was not immediate, in seconds.
    pub waits: Histogram,
    /// Denied requests and conversions.
    pub denials: Denials,
    /// Blocking callbacks, which notify a holder that its lock blocks a request.
    pub callbacks: Counter,
    /// Requests and conversions that are currently waiting.
    pub waiting: Gauge,
}

#[derive(Clone, Debug)]
pub(crate) struct SessionMetrics {
    pub live: Gauge,
    /// Dead sessions that are fenced but not yet purged.
    pub dead: Gauge,
    /// Dead sessions that are not yet fenced, and whose locks still block others.
    pub blocked: Gauge,
    /// Sessions that were ended for wrong or missing claims.
    pub evictions: Counter,
}

/// Metrics of the slots that this server masters.
#[derive(Clone, Debug)]
pub(crate) struct SlotMetrics {
    /// Slots that wait for clients' claims.
    pub recovering: Gauge,
    /// Slots that wait for the previous master's table.
    pub arriving: Gauge,
    pub serving: Gauge,
    /// Slots that are sending their table to the next master.
    pub leaving: Gauge,
    /// Slots whose table did not arrive intact.
    pub broken: Gauge,
    /// The duration of recoveries, in seconds.
    pub recoveries: Histogram,
    /// Slots that arrived by a planned move.
    pub moves: Counter,
}

#[derive(Clone, Debug)]
pub(crate) struct FrameMetrics {
    /// From clients.
    pub received: Counter,
    /// To clients.
    pub sent: Counter,
}

#[derive(Clone, Debug)]
pub(crate) struct HttpMetrics {
    /// Open web pages that receive live updates.
    pub listeners: Gauge,
    /// Listeners that were dropped because they stopped reading.
    pub dropped: Counter,
}

impl Metrics {
    /// Creates and registers all metrics.
    #[must_use]
    pub(crate) fn new() -> Self {
        Self::with_tls(None)
    }

    pub(crate) fn with_tls(tls: Option<Tls>) -> Self {
        let mut registry = Registry::default();
        // This is a standard Prometheus name, so it has no prefix.
        let started = Gauge::<f64, AtomicU64>::default();
        started.set(since_epoch().as_secs_f64());
        let help = "Start time of the process, in seconds since 1970";
        registry.register_with_unit("process_start_time", help, Unit::Seconds, started);
        let mut names = Names(registry.sub_registry_with_prefix(PREFIX));
        let version = Info::new([("version", env!("CARGO_PKG_VERSION"))]);
        names.0.register("build", "Version of the program", version);
        names.0.register_collector(Box::new(CertificateExpiry(tls)));
        let troubles = Family::default();
        names
            .0
            .register_collector(Box::new(Troubles(troubles.clone())));
        let metrics = Self {
            troubles,
            log: LogMetrics::new(&mut names),
            locks: LockMetrics::new(&mut names),
            sessions: SessionMetrics::new(&mut names),
            slots: SlotMetrics::new(&mut names),
            frames: FrameMetrics::new(&mut names),
            http: HttpMetrics::new(&mut names),
            steps: names.seconds(
                "step",
                "Duration of one iteration of the event loop that serves locks and leases",
                &STEP_SECONDS,
            ),
            registry: Arc::default(),
        };
        Self {
            registry: Arc::new(registry),
            ..metrics
        }
    }

    /// Returns the current values in the OpenMetrics text format.
    #[must_use]
    pub(crate) fn text(&self) -> String {
        let mut text = String::new();
        encode(&mut text, &self.registry).expect("writing to a string cannot fail");
        text
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

/// Reads the certificate's expiry at each scrape, so that a renewal becomes visible. Has no sample without TLS.
#[derive(Debug)]
struct CertificateExpiry(Option<Tls>);

impl Collector for CertificateExpiry {
    fn encode(&self, mut to: DescriptorEncoder<'_>) -> fmt::Result {
        let (name, unit) = ("certificate_expiry_timestamp", Some(&Unit::Seconds));
        let help = "Expiry time of the certificate or of its CA certificate, in seconds since 1970";
        let to = to.encode_descriptor(name, help, unit, MetricType::Gauge)?;
        let at = self.0.as_ref().and_then(Tls::expires_at);
        at.map_or(Ok(()), |at| ConstGauge::new(at).encode(to))
    }
}

/// Exports the metric's description even if it has no sample. A directly registered family does not do this.
#[derive(Debug)]
struct Troubles(Family<TroubleLabels, Gauge>);

impl Collector for Troubles {
    fn encode(&self, mut to: DescriptorEncoder<'_>) -> fmt::Result {
        let help = "1 for each server or session that has a problem with its link to this server";
        self.0
            .encode(to.encode_descriptor("link_trouble", help, None, MetricType::Gauge)?)
    }
}

fn since_epoch() -> Duration {
    // Return zero if the clock is before 1970.
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
}

impl LogMetrics {
    fn new(names: &mut Names<'_>) -> Self {
        Self {
            applied: names.counter(
                "raft_entries_applied",
                "Raft log entries applied to the cluster state",
            ),
            proposed: names.counter(
                "raft_entries_proposed",
                "Raft log entries proposed by this server",
            ),
            disk_writes: names.counter("disk_writes", "Writes to the disk"),
            disk_syncs: names.counter("disk_syncs", "Synchronous disk writes"),
            leader: names.gauge("leader", "1 if this server is the leader"),
            term: names.gauge("term", "Current Raft term"),
            false_failovers: names.counter(
                "false_failovers",
                "Leases of this server that expired although it was running",
            ),
        }
    }
}

impl LockMetrics {
    fn new(names: &mut Names<'_>) -> Self {
        let kinds = ["request", "convert", "unlock", "cancel", "everywhere"];
        let operations = ("lock_operations", "Operations on locks");
        let [requests, conversions, unlocks, cancellations, everywhere] =
            names.each(operations, "kind", kinds);
        Self {
            requests,
            conversions,
            unlocks,
            cancellations,
            everywhere,
            grants: names.counter("grants", "Requests and conversions granted"),
            waits: names.seconds(
                "grant_wait",
                "Wait time of requests and conversions that were not granted at once",
                &WAIT_SECONDS,
            ),
            denials: Denials::new(names),
            callbacks: names.counter("blocking_callbacks", "Blocking callbacks sent"),
            waiting: names.gauge(
                "waiting",
                "Requests and conversions that are currently waiting",
            ),
        }
    }
}

/// Counts denied requests and conversions by reason.
#[derive(Clone, Debug)]
pub(crate) struct Denials(Family<Label, Counter>);

impl Denials {
    /// Registers the counters. The reasons that occur in normal operation are exported from the start, as zero.
    fn new(names: &mut Names<'_>) -> Self {
        let help = "Requests and conversions that were not granted";
        let denials = Self(names.one("denials", help, Family::default()));
        for status in [Status::TryFailed, Status::Deadlock] {
            drop(denials.0.get_or_create(&[("reason", denial(status))]));
        }
        denials
    }

    /// Counts one denial. `reason` comes from [`denial`].
    pub(crate) fn inc(&self, reason: &'static str) {
        self.0.get_or_create(&[("reason", reason)]).inc();
    }
}

impl SessionMetrics {
    fn new(names: &mut Names<'_>) -> Self {
        let sessions = ("sessions", "Sessions by state");
        let [live, dead, blocked] = names.each(sessions, "state", ["live", "dead", "blocked"]);
        Self {
            live,
            dead,
            blocked,
            evictions: names.counter("evictions", "Sessions that this server evicted"),
        }
    }
}

impl SlotMetrics {
    fn new(names: &mut Names<'_>) -> Self {
        let phases = ["recovering", "arriving", "serving", "leaving", "broken"];
        let slots = ("slots", "Slots of which this server is master, by phase");
        let [recovering, arriving, serving, leaving, broken] = names.each(slots, "phase", phases);
        Self {
            recovering,
            arriving,
            serving,
            leaving,
            broken,
            recoveries: names.seconds(
                "recovery",
                "Time that slots waited for clients to reassert their locks",
                &RECOVERY_SECONDS,
            ),
            moves: names.counter("moves", "Slots that moved here with their lock table"),
        }
    }
}

impl FrameMetrics {
    fn new(names: &mut Names<'_>) -> Self {
        let frames = ("frames", "Frames received and sent on client streams");
        let [received, sent] = names.each(frames, "direction", ["in", "out"]);
        Self { received, sent }
    }
}

impl HttpMetrics {
    fn new(names: &mut Names<'_>) -> Self {
        Self {
            listeners: names.gauge("http_listeners", "Open web pages that get updates"),
            dropped: names.counter(
                "http_listeners_dropped",
                "Web pages disconnected for reading too slowly",
            ),
        }
    }
}

type Label = [(&'static str, &'static str); 1];

/// Registers metrics under their names.
struct Names<'a>(&'a mut Registry);

impl Names<'_> {
    /// Registers a metric without labels.
    fn one<M: Metric + Clone>(&mut self, name: &str, help: &str, metric: M) -> M {
        self.0.register(name, help, metric.clone());
        metric
    }

    fn counter(&mut self, name: &str, help: &str) -> Counter {
        self.one(name, help, Counter::default())
    }

    /// Registers a histogram, and appends `_seconds` to its name.
    fn seconds(&mut self, name: &str, help: &str, buckets: &[f64]) -> Histogram {
        let histogram = Histogram::new(buckets.iter().copied());
        self.0
            .register_with_unit(name, help, Unit::Seconds, histogram.clone());
        histogram
    }

    fn gauge(&mut self, name: &str, help: &str) -> Gauge {
        self.one(name, help, Gauge::default())
    }

    /// Registers one metric for each value of a label.
    fn each<M: Clone + Default, const N: usize>(
        &mut self,
        (name, help): (&str, &str),
        label: &'static str,
        values: [&'static str; N],
    ) -> [M; N]
    where
        Family<Label, M>: Metric,
    {
        let family = self.one(name, help, Family::<Label, M>::default());
        values.map(|value| family.get_or_create_owned(&[(label, value)]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clones_share_their_counters() {
        let metrics = Metrics::new();
        metrics.clone().slots.serving.set(85);
        metrics.slots.recoveries.observe(0.07);
        let text = metrics.text();
        assert!(
            text.contains("glockwork_slots{phase=\"serving\"} 85\n"),
            "{text}"
        );
        assert!(
            text.contains("glockwork_recovery_seconds_count 1\n"),
            "{text}"
        );
    }
}
