//! Metrics of lock operations.

use dlm_core::Status;
/// Returns a denial's name for logs and metric labels.
pub use glockwork_views::events::denial;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;

use super::names::{Label, Names};

/// Histogram buckets for the wait for a grant. They range from the cost of a callback, through a page's write-back, to
/// delays on a human scale.
const WAIT_SECONDS: [f64; 14] = [
    0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0,
];

/// Metrics of lock operations in this server's slots.
#[derive(Clone, Debug)]
pub struct LockMetrics {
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

impl LockMetrics {
    pub(super) fn new(names: &mut Names<'_>) -> Self {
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
                "How long requests and conversions had waited that were granted after a wait",
                &WAIT_SECONDS,
            ),
            denials: Denials::new(names),
            callbacks: names.counter(
                "blocking_callbacks",
                "Holders told that somebody wants what they hold",
            ),
            waiting: names.gauge("waiting", "Requests and conversions that wait now"),
        }
    }
}

/// Counts denied requests and conversions by reason.
#[derive(Clone, Debug)]
pub struct Denials(Family<Label, Counter>);

impl Denials {
    /// Registers the counters. The reasons that occur in normal operation are exported from the start, as zero.
    fn new(names: &mut Names<'_>) -> Self {
        let help = "Requests and conversions that got nothing";
        let denials = Self(names.one("denials", help, Family::default()));
        for status in [Status::TryFailed, Status::Deadlock] {
            drop(denials.0.get_or_create(&[("reason", denial(status))]));
        }
        denials
    }

    /// Counts one denial. `reason` comes from [`denial`].
    pub fn inc(&self, reason: &'static str) {
        self.0.get_or_create(&[("reason", reason)]).inc();
    }
}
