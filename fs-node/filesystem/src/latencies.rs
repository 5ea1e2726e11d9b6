//! Latency histograms, one for each kind of request.

use std::time::Duration;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;

/// The upper bounds of the buckets, in seconds.
const BOUNDS: [f64; 12] = [
    1e-4, 3e-4, 1e-3, 3e-3, 0.01, 0.03, 0.1, 0.3, 1.0, 3.0, 10.0, 30.0,
];

/// Clones share their counts.
#[derive(Clone, Debug)]
pub struct Latencies(Family<[(&'static str, &'static str); 1], Histogram>);

impl Default for Latencies {
    fn default() -> Self {
        Self(Family::new_with_constructor(|| Histogram::new(BOUNDS)))
    }
}

impl Latencies {
    pub fn add(&self, kind: &'static str, time: Duration) {
        self.0
            .get_or_create(&[("kind", kind)])
            .observe(time.as_secs_f64());
    }

    #[must_use]
    pub fn metric(&self) -> &impl prometheus_client::encoding::EncodeMetric {
        &self.0
    }
}
