//! Builds each node's time series of operation counts for a workload run, and finds the gaps in it. A node reports
//! counts per *interval* of 0.1 s, separately for each *life*: a period of work between failures.

use dlm_admin::nodes::INTERVAL_US;

use crate::limits::{INTERVALS_MAX, LIFE_INTERVALS_MAX};
use crate::observations::{Life, NodeSeen};

/// Operations in each interval of a run; `None` if the node was not running.
pub(crate) type Series = Vec<Option<u32>>;

/// Returns the interval length in microseconds, and a series for each node. All series have the same length.
pub(crate) fn series_by_node(nodes: &[NodeSeen], elapsed_us: u64) -> (u64, Vec<Series>) {
    let reach = |life: &Life| first_interval(life) + life.ops.len();
    let lives = nodes.iter().flat_map(|node| &node.lives);
    let ran = usize::try_from(elapsed_us.div_ceil(INTERVAL_US)).unwrap_or(usize::MAX);
    let intervals = lives.map(reach).max().unwrap_or(0).max(ran);
    let intervals = intervals.min(LIFE_INTERVALS_MAX);
    let each = intervals.div_ceil(INTERVALS_MAX).max(1);
    let lines = nodes
        .iter()
        .map(|node| downsample(&sum_lives(node, intervals), each));
    (INTERVAL_US * each as u64, lines.collect())
}

/// Returns the run's interval in which a life begins. A life counts intervals from its own start, which is rounded to
/// the nearest boundary.
fn first_interval(life: &Life) -> usize {
    let first = (life.from_us + INTERVAL_US / 2) / INTERVAL_US;
    usize::try_from(first).map_or(LIFE_INTERVALS_MAX, |first| first.min(LIFE_INTERVALS_MAX))
}

/// Adds up the node's lives at the reported resolution.
fn sum_lives(node: &NodeSeen, intervals: usize) -> Series {
    let mut series = vec![None; intervals];
    for life in &node.lives {
        for (slot, &ops) in series.iter_mut().skip(first_interval(life)).zip(&life.ops) {
            *slot = Some(slot.unwrap_or(0_u32).saturating_add(ops));
        }
    }
    series
}

/// Merges every `each` intervals into one.
fn downsample(series: &[Option<u32>], each: usize) -> Series {
    let sum = |part: &[Option<u32>]| part.iter().flatten().copied().reduce(u32::saturating_add);
    series.chunks(each).map(sum).collect()
}

/// A period without operations, in microseconds from the run's start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Gap {
    pub(crate) from_us: u64,
    pub(crate) to_us: u64,
}

/// Returns the periods without operations up to `end_us`, in order. Ignores a partial last interval, which proves
/// nothing.
pub(crate) fn gaps(series: &[Option<u32>], interval_us: u64, end_us: u64) -> Vec<Gap> {
    let mut found: Vec<Gap> = Vec::new();
    let mut since = None;
    let whole = usize::try_from(end_us / interval_us).unwrap_or(usize::MAX);
    let series = &series[..whole.min(series.len())];
    for (number, ops) in series.iter().enumerate() {
        let at_us = number as u64 * interval_us;
        if ops.is_some_and(|ops| ops > 0) {
            found.extend(since.take().map(|from_us| Gap {
                from_us,
                to_us: at_us,
            }));
        } else if since.is_none() {
            since = Some(at_us);
        }
    }
    found.extend(since.map(|from_us| Gap {
        from_us,
        to_us: end_us,
    }));
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::report_ops;
    use proptest::prelude::*;

    fn life(from_us: u64, ops: &[u32]) -> Life {
        let mut life = Life::new(from_us);
        report_ops(&mut life, 0, ops.to_vec());
        life
    }

    fn node(lives: Vec<Life>) -> NodeSeen {
        NodeSeen {
            name: "node1".into(),
            lives,
        }
    }

    #[test]
    fn between_two_lives_there_is_a_gap() {
        let node = node(vec![life(0, &[1, 2]), life(440_000, &[3])]);
        let (interval_us, lines) = series_by_node(&[node], 600_000);
        assert_eq!(interval_us, INTERVAL_US);
        assert_eq!(lines, [[Some(1), Some(2), None, None, Some(3), None]]);
        let gaps = gaps(&lines[0], interval_us, 600_000);
        let ends: Vec<(u64, u64)> = gaps.iter().map(|one| (one.from_us, one.to_us)).collect();
        assert_eq!(ends, [(200_000, 400_000), (500_000, 600_000)]);
    }

    #[test]
    fn repeated_progress_report_overwrites_known_intervals() {
        let mut life = life(0, &[5, 1]);
        assert_eq!(life.next_interval(), 1);
        report_ops(&mut life, 1, vec![7, 2]);
        assert_eq!((life.ops.clone(), life.ops()), (vec![5, 7, 2], 14));
        report_ops(&mut life, u64::MAX, vec![1]);
        assert_eq!(
            life.ops.len(),
            3,
            "intervals beyond the longest run are ignored"
        );
    }

    proptest! {
        #[test]
        fn the_time_series_has_a_bounded_length_and_counts_every_operation(
            lives in prop::collection::vec((0_u64..9_000_000_000, prop::collection::vec(0_u32..100, 0..20)), 0..5),
            elapsed_us in 0_u64..9_000_000_000,
        ) {
            let total: u64 = lives.iter().flat_map(|(_, ops)| ops).map(|&ops| u64::from(ops)).sum();
            let lives = lives.iter().map(|(from_us, ops)| life(*from_us, ops)).collect();
            let (_, lines) = series_by_node(&[node(lives)], elapsed_us);
            prop_assert!(lines[0].len() <= INTERVALS_MAX);
            prop_assert_eq!(lines[0].iter().flatten().map(|&ops| u64::from(ops)).sum::<u64>(), total);
        }
    }
}
