//! One node's results in a workload run, summed over its *lives*: the periods in which it took part, between failures.

use dlm_admin::nodes::{INTERVAL_US, Tally, Witnessed};
use serde::{Deserialize, Serialize};

use crate::limits::LIVES_MAX;
use crate::observations::{Life, LifeEnd, NodeSeen};
use crate::summary::{Summary, ratio, rounded};
use crate::timeline::Series;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeRun {
    pub name: String,
    /// The node's fraction of all operations.
    pub share: f64,
    #[serde(flatten)]
    pub summary: Summary,
    /// The longest gap between operations in microseconds. It includes the time for which the node was lost.
    pub stall_us: u64,
    /// When that gap began, from the run's start.
    pub stall_at_us: u64,
    /// The results of the node's *witness* task. The witnesses of all nodes compete for one lock, to check mutual
    /// exclusion.
    pub witness: Witnessed,
    /// The earliest lives and the last one, at most [`LIVES_MAX`] in all.
    pub lives: Vec<LifeRun>,
    /// How many lives are left out.
    pub lives_dropped: u64,
    /// Operations in each of the run's equal time intervals; `null` if the node was not running.
    pub ops_per_interval: Vec<Option<u32>>,
}

/// A period in which a node took part in the run. Each return starts a new life.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LifeRun {
    /// When it began, in microseconds from the run's start.
    pub from_us: u64,
    /// When it ended.
    pub to_us: u64,
    /// Why the life was lost, or `None` if it ended normally. Of a lost life only the operation counts are known.
    pub lost: Option<String>,
}

impl NodeRun {
    /// Summarizes the observations of a node.
    pub(crate) fn of(seen: &NodeSeen, series: Series, elapsed_us: u64, all_ops: u64) -> Self {
        let (tally, unreported_ops) = tally(seen);
        let summary = Summary::of(&tally, unreported_ops, elapsed_us);
        let within_lives = seen.lives.iter().map(stall);
        let stall = within_lives
            .chain(absences(seen, elapsed_us))
            .max_by_key(|&(us, at_us)| {
                // On a tie, take the earliest.
                (us, std::cmp::Reverse(at_us))
            });
        let (stall_us, stall_at_us) = stall.unwrap_or_default();
        let mut witness = Witnessed::default();
        for reported in seen.lives.iter().filter_map(Life::result) {
            witness.grants += reported.witness.grants;
            witness.violations.merge(&reported.witness.violations);
            witness.stall_us = witness.stall_us.max(reported.witness.stall_us);
        }
        Self {
            name: seen.name.clone(),
            share: rounded(ratio(summary.ops as f64, all_ops as f64), 4),
            summary,
            stall_us,
            stall_at_us,
            witness,
            // The last life shows whether the node came back.
            lives: first_and_last(&seen.lives).map(LifeRun::of).collect(),
            lives_dropped: seen.lives.len().saturating_sub(LIVES_MAX) as u64,
            ops_per_interval: series,
        }
    }

    /// Returns whether the node was present at the end of the run and reported its result.
    #[must_use]
    pub(crate) fn ended_well(&self) -> bool {
        self.lives.last().is_some_and(|life| life.lost.is_none())
    }

    /// Returns when the last life ended, in microseconds from the run's start.
    #[must_use]
    pub fn to_us(&self) -> u64 {
        self.lives.last().map_or(0, |life| life.to_us)
    }
}

/// Returns the earliest lives and the last one.
fn first_and_last(lives: &[Life]) -> impl Iterator<Item = &Life> {
    let first = lives.len().min(LIVES_MAX).saturating_sub(1);
    lives[..first].iter().chain(lives.last())
}

/// Returns the sum of the reported statistics, and the operation count of the lives that reported none.
pub(crate) fn tally(seen: &NodeSeen) -> (Tally, u64) {
    let (mut tally, mut unreported_ops) = (Tally::default(), 0);
    for life in &seen.lives {
        match life.result() {
            Some(reported) => tally.merge(&reported.tally),
            None => unreported_ops += life.ops(),
        }
    }
    (tally, unreported_ops)
}

/// Returns the length and start of a life's longest gap between operations. For a lost life, both are accurate only to
/// an interval.
fn stall(life: &Life) -> (u64, u64) {
    if let Some(reported) = life.result() {
        return (reported.stall_us, life.from_us + reported.stall_at_us);
    }
    let (mut longest, mut at, mut since) = (0, 0, 0);
    for (number, &ops) in life.ops.iter().enumerate() {
        if ops > 0 {
            since = number + 1;
        } else if number + 1 - since > longest {
            longest = number + 1 - since;
            at = since;
        }
    }
    let us = |intervals: usize| intervals as u64 * INTERVAL_US;
    (us(longest), life.from_us + us(at))
}

/// Returns the length and start of each gap between operations that includes the end of a lost life. They are accurate
/// only to an interval.
fn absences(seen: &NodeSeen, elapsed_us: u64) -> Vec<(u64, u64)> {
    let (mut found, mut last_us, mut is_lost) = (Vec::new(), 0, false);
    for life in &seen.lives {
        let at_us = |interval: usize| life.from_us + interval as u64 * INTERVAL_US;
        if let Some(first) = life.ops.iter().position(|&ops| ops > 0) {
            found.extend(is_lost.then(|| (at_us(first).saturating_sub(last_us), last_us)));
            let last = life.ops.iter().rposition(|&ops| ops > 0).unwrap_or(first);
            (last_us, is_lost) = (at_us(last + 1), false);
        }
        is_lost |= life.result().is_none();
    }
    found.extend(is_lost.then(|| (elapsed_us.saturating_sub(last_us), last_us)));
    found
}

impl LifeRun {
    fn of(life: &Life) -> Self {
        let lost = match &life.end {
            LifeEnd::Reported(_) => None,
            LifeEnd::Lost { why, .. } => Some(why.clone()),
            LifeEnd::Open => Some("it stopped responding".into()),
        };
        Self {
            from_us: life.from_us,
            to_us: life.to_us(),
            lost,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::report_ops;
    use dlm_admin::nodes::WorkloadResult;

    fn reported(ops: u64, stall_us: u64) -> WorkloadResult {
        WorkloadResult {
            tally: Tally {
                ops,
                elapsed_us: 1_000_000,
                ..Tally::default()
            },
            stall_us,
            stall_at_us: 1_000,
            ..WorkloadResult::default()
        }
    }

    #[test]
    fn a_nodes_results_are_summed_over_its_lives() {
        let mut first = Life::new(0);
        report_ops(&mut first, 0, vec![4, 0, 0, 1]);
        first.lost(450_000, "its process ended");
        let mut second = Life::new(2_000_000);
        report_ops(&mut second, 0, vec![0, 15]);
        second.ended(reported(15, 150_000));
        let seen = NodeSeen {
            name: "node1".into(),
            lives: vec![first, second],
        };
        let node = NodeRun::of(&seen, vec![Some(5)], 3_000_000, 40);
        assert_eq!((node.summary.ops, node.summary.ops_untold), (20, 5));
        assert!((node.share - 0.5).abs() < 1e-9);
        assert_eq!((node.stall_us, node.stall_at_us), (1_700_000, 400_000));
        assert_eq!(node.to_us(), 3_000_000);
        assert!(node.ended_well());
        assert_eq!(node.lives[0].lost.as_deref(), Some("its process ended"));
    }

    #[test]
    fn the_stall_of_a_node_that_never_works_again_lasts_until_the_end() {
        let (mut first, mut second) = (Life::new(0), Life::new(2_000_000));
        report_ops(&mut first, 0, vec![4, 0]);
        first.lost(250_000, "its process ended");
        second.lost(2_100_000, "its process ended");
        let (name, lives) = ("node1".into(), vec![first, second]);
        let node = NodeRun::of(&NodeSeen { name, lives }, vec![], 9_000_000, 4);
        assert_eq!((node.stall_us, node.stall_at_us), (8_900_000, 100_000));
    }

    #[test]
    fn the_last_of_many_lives_is_kept() {
        let mut lives: Vec<Life> = (0..250).map(Life::new).collect();
        lives.last_mut().unwrap().ended(reported(1, 0));
        let name = "node1".into();
        let node = NodeRun::of(&NodeSeen { name, lives }, vec![], 1, 1);
        assert_eq!((node.lives.len(), node.lives_dropped), (LIVES_MAX, 150));
        assert_eq!(node.lives[LIVES_MAX - 1].from_us, 249);
        assert!(node.ended_well());
    }
}
