//! Runs one trial of `fs-node bench` in which nodes contend for each other's glocks, and so may starve or livelock.

use std::sync::OnceLock;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use dlm_admin::inspect;
use fs_node_filesystem::Node;
use fs_node_filesystem::internal::{RetryCounts, retries};
use glockwork_workload::runs::outcome::{self, Observed, RunOutcome, Stalls};
use parking_lot::Mutex;

use super::BenchError;
use super::fixture::block_on;
use super::tally::{Contention, Tally, Trial, run_concurrently_then};

/// How long a trial may be overdue before the benchmark looks for a deadlock.
const OVERDUE: Duration = Duration::from_millis(200);

/// Repeats an operation on each of `nodes` for `duration`. Ends on time even if the nodes livelock or deadlock.
pub(super) fn run<Work>(
    nodes: &[Node],
    duration: Duration,
    make_operation: impl Fn(usize) -> Result<Work, BenchError> + Sync,
) -> Result<Trial, BenchError>
where
    Work: FnMut(usize) -> Result<(), BenchError>,
{
    let (trial, deadlocked) = thread::scope(|threads| {
        let (running, ended) = channel();
        let watcher = threads.spawn(move || break_deadlock(nodes, duration, &ended));
        let trial = measure(nodes, duration, make_operation);
        drop(running);
        (trial, watcher.join())
    });
    Ok(Trial {
        deadlocked: deadlocked.map_err(|_| BenchError::Panicked)?,
        ..trial?
    })
}

/// Interrupts the nodes if the lock graph shows why their trial does not end. Returns whether it did.
fn break_deadlock(nodes: &[Node], duration: Duration, ended: &Receiver<()>) -> bool {
    let mut wait = duration + OVERDUE;
    while ended.recv_timeout(wait) == Err(RecvTimeoutError::Timeout) {
        wait = OVERDUE;
        let graph = block_on(inspect::graph(nodes[0].client().servers()));
        if matches!(graph, Ok(Ok(graph)) if graph.proven().next().is_some()) {
            nodes.iter().for_each(|node| node.interrupt(true));
            let _ = ended.recv();
            nodes.iter().for_each(|node| node.interrupt(false));
            return true;
        }
    }
    false
}

fn measure<Work>(
    nodes: &[Node],
    duration: Duration,
    make_operation: impl Fn(usize) -> Result<Work, BenchError> + Sync,
) -> Result<Trial, BenchError>
where
    Work: FnMut(usize) -> Result<(), BenchError>,
{
    nodes.iter().for_each(|node| retries(node).reset());
    let (began, stalls) = (OnceLock::new(), Mutex::new(Stalls::default()));
    let elapsed = || began.get_or_init(Instant::now).elapsed();
    let stalls = || stalls.lock();
    let make_watched = |index| {
        let mut operation = make_operation(index)?;
        Ok(move |done| {
            operation(done)?;
            stalls().operation_completed(elapsed());
            Ok(())
        })
    };
    let mut observed = Observed::default();
    let mut tallies = run_concurrently_then(
        nodes.len(),
        duration,
        make_watched,
        || _ = elapsed(),
        || {
            observed.length = elapsed();
            observed.stalled = stalls().total(observed.length);
            nodes.iter().for_each(|node| retries(node).end_livelocks());
        },
    )?;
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
