//! The numbered *parts* of `fs-node demo`. In each part, two nodes write crosswise under one locking policy. Together,
//! the parts follow gfs2's history: its old deadlock, today's livelock, the proposed fix, and Glockwork's variant.

use std::time::Duration;

use dlm_locks::internal::HoldRule;
use fs_node::Policy;
use serde::Serialize;

use super::DemoConfig;
use super::phase::{PhasePlan, PhaseResult};
use super::report::{Record, counted};
use crate::laboratory::columns::align;
use crate::laboratory::link_delay::LinkDelay;
use crate::laboratory::outcome::{self, RunOutcome};
use crate::laboratory::workload::{Group, crosswise};

pub(super) const INTRODUCTION: &str = "\
Two nodes each write their own file with direct I/O, from a memory mapping of the other node's file.
A write holds its own file's glock (cluster lock), and the page fault on its buffer needs the other file's glock.
The nodes run Glockwork's code. With the hold rule gfs2, they imitate how the kernel holds and releases glocks.";

/// The default one-way delay of the slow link. Linux's gfs2 was measured to livelock at this delay.
const SLOW_LINK: LinkDelay = LinkDelay::from_ms(5);

/// The default duration of a part.
const LENGTH: Duration = Duration::from_secs(3);

/// Lists the parts for the chosen policies.
pub(super) fn plans(config: &DemoConfig) -> Vec<PhasePlan> {
    let plan = |policy, rule| {
        let default_delay = if policy == Policy::Block {
            LinkDelay::NONE
        } else {
            SLOW_LINK
        };
        PhasePlan {
            policy,
            group: Group::Cross,
            layout: crosswise::LAYOUT,
            seed: config.seed,
            length: config.length.unwrap_or(LENGTH),
            rule,
            delay: config.delay.unwrap_or(default_delay),
            crosswise: true,
        }
    };
    let rule = config.hold_rule.unwrap_or(HoldRule::Gfs2);
    let mut plans: Vec<PhasePlan> = config
        .policies
        .iter()
        .map(|&policy| plan(policy, rule))
        .collect();
    if config.hold_rule.is_none() && config.policies.contains(&Policy::Ordered) {
        plans.push(plan(Policy::Ordered, HoldRule::Turns));
    }
    plans
}

/// Returns a part's name, and what its nodes do.
const fn description(plan: &PhasePlan) -> (&'static str, &'static str) {
    const FAULT_IN: &str =
        "At a page fault, a write releases its glock, faults the buffer in, and retries.";
    match (plan.policy, plan.rule) {
        (Policy::Block, _) => (
            "old gfs2",
            "Before Linux 5.16, a write kept its glock while its page fault waited for the other glock.",
        ),
        (Policy::Nofault, HoldRule::Gfs2) => ("today's gfs2", FAULT_IN),
        (Policy::Nofault, _) => ("limited retries", FAULT_IN),
        (Policy::TryCycle, _) => (
            "the proposal",
            "Glocks are ordered by inode number, and one that is out of order is taken with a trylock. If that\n   \
             fails, the write releases its glock, waits until the other is free, and retries: a lock cycle.",
        ),
        (Policy::Ordered, HoldRule::Gfs2) => (
            "our variant",
            "A lock cycle keeps the glock that it has waited for, so the retry cannot fail.",
        ),
        (Policy::Ordered, _) => (
            "our default",
            "As in our variant, and the nodes also get both glocks for alternating time slices.",
        ),
    }
}

/// Formats the lines that introduce part `number`.
pub(super) fn heading(number: usize, plan: &PhasePlan) -> String {
    let (name, method) = description(plan);
    let (policy, rule, delay) = (plan.policy, plan.rule.name(), plan.delay.describe());
    format!("\n{number}. {name} (policy {policy}, hold rule {rule}, {delay})\n   {method}")
}

/// The result of a part.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Part {
    #[serde(skip)]
    name: &'static str,
    hold_rule: &'static str,
    #[serde(rename = "delay_ms")]
    delay: LinkDelay,
    /// The writes that each node completed.
    node_ops: Vec<u64>,
    #[serde(flatten)]
    pub(super) record: Record,
}

impl Part {
    pub(super) fn new(plan: &PhasePlan, result: &PhaseResult) -> Self {
        Self {
            name: description(plan).0,
            hold_rule: plan.rule.name(),
            delay: plan.delay,
            node_ops: result.node_ops.clone(),
            record: Record::new(plan.policy, result),
        }
    }

    /// Describes the part's result in one sentence.
    pub(super) fn sentence(&self) -> String {
        let record = &self.record;
        let writes = counted(record.ops, "write");
        let longest = record.max_us as f64 / 1e6;
        match record.outcome {
            RunOutcome::Deadlock => format!("DEADLOCK after {writes}:"),
            RunOutcome::Livelock => format!(
                "LIVELOCK: no write completed for {:.1} s, because each node kept invalidating the other node's buffer.\n   \
                 The nodes retried {} times, and one write {} times in a row.",
                record.stalled_us as f64 / 1e6,
                record.retries,
                record.retries_in_a_row,
            ),
            outcome => {
                let lead = match outcome {
                    RunOutcome::Starvation => "Progress, but one node starves",
                    _ => "Progress",
                };
                let each: Vec<String> = self.node_ops.iter().map(u64::to_string).collect();
                let cost = match record.lock_cycles_max {
                    0 => format!("The nodes retried {} times", record.retries),
                    most => format!(
                        "A write needed at most {}",
                        counted(most.into(), "lock cycle")
                    ),
                };
                let fallbacks = match record.fallbacks {
                    0 => String::new(),
                    count => format!(
                        "\n   {} reached our limit on retries, and gave up direct I/O.",
                        counted(count, "write")
                    ),
                };
                format!(
                    "{lead}: the nodes completed {} writes.\n   {cost}, and the slowest write took {longest:.1} s.{fallbacks}",
                    each.join(" and ")
                )
            }
        }
    }
}

/// Formats the table with which the demo ends.
pub(super) fn summary(parts: &[Part]) -> String {
    let headings = [
        [
            "",
            "",
            "hold",
            "link",
            "",
            "writes",
            "slower node",
            "lock cycles",
        ],
        [
            "",
            "policy",
            "rule",
            "delay",
            "result",
            "per second",
            "/ faster",
            "at most",
        ],
    ];
    let mut rows = headings.map(|row| row.map(str::to_owned)).to_vec();
    for part in parts {
        let record = &part.record;
        let has_progressed = record.outcome < RunOutcome::Livelock;
        let if_progressed = |text: String| if has_progressed { text } else { "-".into() };
        rows.push([
            part.name.to_owned(),
            record.policy.to_owned(),
            part.hold_rule.to_owned(),
            part.delay.to_string(),
            match record.outcome {
                RunOutcome::Starvation => "progress, one node starves".into(),
                outcome => outcome.to_string(),
            },
            if record.deadlocked {
                "-".into()
            } else {
                format!("{:.0}", record.ops_per_s)
            },
            if_progressed(format!("{:.2}", outcome::share(&part.node_ops))),
            if_progressed(record.lock_cycles_max.to_string()),
        ]);
    }
    align(&rows, 5).join("\n")
}
