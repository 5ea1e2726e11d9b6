//! Registers metrics under their names.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Metric, Registry, Unit};

pub(super) type Label = [(&'static str, &'static str); 1];

pub(super) struct Names<'a>(pub(super) &'a mut Registry);

impl Names<'_> {
    /// Registers a metric without labels.
    pub(super) fn one<M: Metric + Clone>(&mut self, name: &str, help: &str, metric: M) -> M {
        self.0.register(name, help, metric.clone());
        metric
    }

    pub(super) fn counter(&mut self, name: &str, help: &str) -> Counter {
        self.one(name, help, Counter::default())
    }

    /// Registers a histogram, and appends `_seconds` to its name.
    pub(super) fn seconds(&mut self, name: &str, help: &str, buckets: &[f64]) -> Histogram {
        let histogram = Histogram::new(buckets.iter().copied());
        self.0
            .register_with_unit(name, help, Unit::Seconds, histogram.clone());
        histogram
    }

    pub(super) fn gauge(&mut self, name: &str, help: &str) -> Gauge {
        self.one(name, help, Gauge::default())
    }

    /// Registers one metric for each value of a label.
    pub(super) fn each<M: Clone + Default, const N: usize>(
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
