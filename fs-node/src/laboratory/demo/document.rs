//! The final report of `fs-node demo`, which `--json` prints. It collects the results of all runs.

use serde::Serialize;

use super::parts::Part;
use super::report::Record;
use super::story::Story;
use crate::laboratory::link_delay::LinkDelay;

/// The whole report.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Document {
    /// The random seed. The same seed and flags give the same choices.
    pub(crate) seed: u64,
    pub(crate) nodes: usize,
    /// The results of the `cross` workload, one record for each policy.
    pub(crate) policies: Vec<Record>,
    /// The results of the `same-file` workload.
    pub(crate) same_file: Vec<Record>,
    /// The trace of one I/O under `ordered`, if the demo has recorded it.
    pub(crate) story: Option<Story>,
    /// The mechanism by which the nodes detect page faults.
    pub(crate) page_faults: &'static str,
    /// The hold rule and the one-way link delay of `policies` and `same_file`.
    pub(crate) hold_rule: &'static str,
    #[serde(rename = "delay_ms")]
    pub(crate) delay: LinkDelay,
    /// The numbered parts, in which two nodes write crosswise.
    pub(crate) parts: Vec<Part>,
}

impl Document {
    fn records(&self) -> impl Iterator<Item = &Record> {
        let parts = self.parts.iter().map(|part| &part.record);
        parts.chain(&self.policies).chain(&self.same_file)
    }

    /// Returns whether any run had data or I/O errors, or deadlocked under a policy that should be deadlock-free.
    pub(crate) fn failed(&self) -> bool {
        self.records().any(Record::failed)
    }

    /// Describes the result of the data verification.
    pub(crate) fn verification(&self) -> String {
        let data: u64 = self.records().map(|record| record.data_errors).sum();
        let io: u64 = self.records().map(|record| record.io_errors).sum();
        match data + io {
            0 => "Data verified: no errors during or after any run.".into(),
            _ => format!("{data} data errors and {io} I/O errors: this is a bug; see above."),
        }
    }
}

#[cfg(test)]
mod tests {
    use fs_node::Policy;

    use super::*;

    fn record(policy: Policy) -> Record {
        Record {
            policy: policy.name(),
            ..Record::default()
        }
    }

    #[test]
    fn json_keys_and_their_order_are_stable() {
        let document = Document {
            seed: 7,
            nodes: 3,
            policies: vec![record(Policy::Ordered)],
            ..Document::default()
        };
        let text = serde_json::to_string(&document).unwrap();
        let keys = "policy deadlocked cycle ops ops_per_s p50_us p99_us max_us retries trylock_failed \
                    lock_cycles_total lock_cycles_max bounced fallbacks lock_messages_per_op \
                    node_share_min_max data_errors";
        assert!(
            text.starts_with(r#"{"seed":7,"nodes":3,"policies":[{"policy":"ordered","#),
            "{text}"
        );
        let mut rest = text.as_str();
        for key in keys.split_whitespace() {
            let at = rest.find(&format!("\"{key}\":"));
            rest = &rest[at.unwrap_or_else(|| panic!("{key} is missing or too early in {text}"))..];
        }
    }

    #[test]
    fn only_block_may_deadlock_and_no_policy_may_lose_data() {
        let fails = |record: Record| {
            let mut document = Document::default();
            document.policies.push(record);
            document.failed()
        };
        assert!(!fails(record(Policy::Ordered)));
        for policy in Policy::ALL {
            let deadlocked = Record {
                deadlocked: true,
                ..record(policy)
            };
            assert_eq!(fails(deadlocked), policy != Policy::Block, "{policy}");
        }
        assert!(fails(Record {
            data_errors: 1,
            ..record(Policy::Block)
        }));
        assert!(fails(Record {
            io_errors: 1,
            ..record(Policy::Nofault)
        }));
    }
}
