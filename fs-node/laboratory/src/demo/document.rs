//! The final report of `fs-node demo`, which `--json` prints. It collects the results of all runs.

use glockwork_workload::LinkDelay;
use glockwork_workload::experiment::Figures;
use serde::Serialize;

use super::story::Story;

/// The whole report.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Document {
    /// The random seed. The same seed and flags give the same choices.
    pub(crate) seed: u64,
    /// The number of nodes that the demo has started.
    pub(crate) nodes: usize,
    /// The results of the stress test with the workload `cross`, for each policy. Empty without a stress test.
    pub(crate) policies: Vec<Figures>,
    /// The same for the workload `same-file`.
    pub(crate) same_file: Vec<Figures>,
    /// The trace of one I/O under `ordered`, if the demo has recorded it.
    pub(crate) story: Option<Story>,
    /// The mechanism by which the nodes detect page faults.
    pub(crate) page_faults: &'static str,
    /// The hold rule and the one-way link delay of `policies` and `same_file`.
    pub(crate) hold_rule: &'static str,
    #[serde(rename = "delay_ms")]
    pub(crate) delay: LinkDelay,
    /// The numbered parts, for all rounds.
    pub(crate) parts: Vec<Figures>,
}

impl Document {
    pub(super) fn runs(&self) -> impl Iterator<Item = &Figures> {
        self.parts
            .iter()
            .chain(&self.policies)
            .chain(&self.same_file)
    }
}
