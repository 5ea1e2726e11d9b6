//! SVG plots of the results of `dlm workload`: one run by node, and several runs by locking policy. The `plotters`
//! crate draws them.

mod bars;
mod curves;
mod lane;
mod latency;
mod over_time;
mod page;
mod style;
#[cfg(test)]
mod tests;

pub use self::curves::Curves;

use crate::humanize::workload;
use crate::rounds::Rounds;
use crate::run::Run;

/// A file's name, and its SVG document.
pub type Picture = (&'static str, String);

/// Plots a run's throughput over time, latencies and costs (such as retries), by node.
#[must_use]
pub fn run(run: &Run) -> [Picture; 3] {
    let subtitle = format!("{}, {}", run.policy_name(), describe_workload(run));
    [
        ("ops.svg", over_time::of_nodes(run, &subtitle)),
        ("latency.svg", latency::of_nodes(run, &subtitle)),
        ("costs.svg", bars::of_nodes(run, &subtitle)),
    ]
}

/// Plots one typical round of each policy side by side.
#[must_use]
pub fn comparison(all: &[Run]) -> [Picture; 3] {
    let runs = Vec::from_iter(Rounds::of(all).iter().map(Rounds::typical));
    let mut subtitle = all.first().map(describe_workload).unwrap_or_default();
    if runs.len() < all.len() {
        subtitle += "; median rounds";
    }
    [
        ("ops.svg", over_time::of_runs(&runs, &subtitle)),
        ("latency.svg", latency::of_runs(&runs, &subtitle)),
        ("costs.svg", bars::of_runs(&runs, &subtitle)),
    ]
}

fn describe_workload(run: &Run) -> String {
    format!("{}: {}", run.config.group, workload(&run.config))
}
