//! Runs one trial of `fs-node bench` in which nodes contend for each other's glocks, and so may starve or livelock.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use fs_node::Node;
use fs_node::internal::{RetryCounts, retries};

use super::BenchError;
use super::tally::{Contention, Tally, Trial, run_concurrently_then};
use crate::laboratory::outcome::{self, Observed, RunOutcome, Stalls};

/// Repeats an operation on each of `nodes` for `duration`. Ends on time even if the nodes livelock.
pub(super) fn run<Work>(
    nodes: &[Node],
    duration: Duration,
    make_operation: impl Fn(usize) -> Result<Work, BenchError> + Sync,
) -> Result<Trial, BenchError>
where
    Work: FnMut(usize) -> Result<(), BenchError>,
{
    nodes.iter().for_each(|node| retries(node).reset());
    let (began, stalls) = (Instant::now(), Mutex::new(Stalls::default()));
    let stalls = || stalls.lock().unwrap_or_else(PoisonError::into_inner);
    let make_watched = |index| {
        let mut operation = make_operation(index)?;
        Ok(move |done| {
            operation(done)?;
            stalls().operation_completed(began.elapsed());
            Ok(())
        })
    };
    let mut observed = Observed::default();
    let mut tallies = run_concurrently_then(nodes.len(), duration, make_watched, || {
        observed.length = began.elapsed();
        observed.stalled = stalls().total(observed.length);
        nodes.iter().for_each(|node| retries(node).end_livelocks());
    })?;
    let counts: Vec<RetryCounts> = nodes.iter().map(|node| retries(node).counts()).collect();
    nodes.iter().for_each(|node| retries(node).reset());

    let operations: Vec<u64> = tallies.iter().map(|it| it.latencies.len() as u64).collect();
    observed.share = outcome::share(&operations);
    observed.retries_in_a_row = counts
        .iter()
        .map(|it| it.longest.retries)
        .max()
        .unwrap_or(0);
    observed.longest_operation = tallies
        .iter()
        .map(|it| it.longest)
        .max()
        .unwrap_or_default();
    let outcome = observed.outcome();
    if outcome == RunOutcome::Livelock {
        // Each node's last operation completed only because the trial was over, so it must not count as progress.
        tallies.iter_mut().for_each(forget_last_operation);
    }
    let page_faults: u32 = counts.iter().map(|it| it.page_faults).sum();
    let page_fault_time: Duration = counts.iter().map(|it| it.page_fault_time).sum();
    Ok(Trial {
        nodes: tallies,
        contention: Some(Contention {
            outcome,
            retries: counts.iter().map(|it| it.retries).sum(),
            page_fault_time: page_fault_time.checked_div(page_faults),
        }),
        ..Trial::default()
    })
}

fn forget_last_operation(tally: &mut Tally) {
    tally.latencies.pop();
}
