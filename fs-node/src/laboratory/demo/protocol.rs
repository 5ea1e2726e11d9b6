//! The protocol between `fs-node demo` and the filesystem nodes that it starts as child processes: one JSON message per
//! line on the node's standard input and output. A node stops when its input closes.

use fs_node::Policy;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::laboratory::workload::Plan;
use crate::laboratory::workload::expected::ExpectedContents;
use dlm_admin::nodes::{Errors, Tally};

/// A command from the demo to a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Order {
    /// Use this locking policy, start the workload's tasks, let each fill its part of the files, and wait for `Start`.
    Prepare {
        #[serde(serialize_with = "policy_name", deserialize_with = "policy_named")]
        policy: Policy,
        plan: Plan,
    },
    /// Let the tasks run.
    Start,
    /// Stop each task after its current operation.
    Finish,
    /// Stop the tasks, and interrupt all waits for locks.
    Interrupt,
    /// From now on, discard dirty pages instead of writing them back when a glock is demoted.
    SkipWriteBacks,
}

/// A message from a node to the demo.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Event {
    /// The node is part of the cluster.
    Ready,
    /// The tasks are waiting for `Start`.
    Prepared {
        /// Data errors that the previous run left in the tasks' regions.
        found: Errors,
    },
    /// The tasks are running.
    Progress(NodeProgress),
    /// The tasks have finished.
    Result {
        tally: Tally,
        /// The contents that each task wrote.
        ledgers: Vec<ExpectedContents>,
    },
}

/// A node's counts since its tasks started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeProgress {
    /// Completed operations.
    pub(crate) ops: u64,
    /// Retries, including those of operations that are still running.
    pub(crate) retries: u64,
    /// The highest number of consecutive retries of one operation that transferred no data.
    pub(crate) retries_in_a_row: u64,
}

fn policy_name<S: Serializer>(policy: &Policy, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(policy.name())
}

fn policy_named<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Policy, D::Error> {
    String::deserialize(deserializer)?
        .parse()
        .map_err(serde::de::Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::laboratory::workload::Group;
    use crate::laboratory::workload::layout::Layout;
    use crate::laboratory::workload::stamp::Writer;

    #[test]
    fn results_are_read_back() {
        let mut tally = Tally {
            ops: 3,
            ..Tally::default()
        };
        tally.latency_us.record(70);
        tally.io_errors.note(|| "short".into());
        let layout = Layout::of_two_parts(2, 1, 2, 1);
        let ledgers = vec![ExpectedContents::new(&layout, Writer { node: 1, task: 0 })];
        for event in [Event::Ready, Event::Result { tally, ledgers }] {
            let line = serde_json::to_string(&event).unwrap();
            assert_eq!(serde_json::from_str::<Event>(&line).unwrap(), event);
        }
    }

    #[test]
    fn orders_are_read_back_from_one_line() {
        let plan = Plan {
            group: Group::SameFile,
            layout: Layout::of_two_parts(3, 2, 6, 8),
            seed: 1,
            node: 2,
            reads_percent: 50,
            bounded: true,
            turns: None,
            crosswise: false,
        };
        let policy = Policy::TryCycle;
        for order in [Order::Prepare { policy, plan }, Order::Interrupt] {
            let line = serde_json::to_string(&order).unwrap();
            assert!(!line.contains('\n'), "{line}");
            assert_eq!(serde_json::from_str::<Order>(&line).unwrap(), order);
        }
        assert!(serde_json::from_str::<Order>(r#""explode""#).is_err());
    }
}
