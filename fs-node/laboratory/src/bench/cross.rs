//! The `cross` scenario of `fs-node bench`, which times the workload `ring`: each node does direct I/O on its own file,
//! with a buffer that maps the files of the next nodes. There is one case for each policy. A trial is one timed
//! measurement. Its baseline (`floor`) is one node that works alone.

use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::Duration;

use fs_node_filesystem::{Node, Policy};
use glockwork_workload::runs::Config;

use super::fixture::Fixture;
use super::tally::{Case, Trial, run_concurrently};
use super::{BenchError, contention};
use crate::workload::Plan;
use crate::workload::ring::RingTask;

/// Makes a case for each of `policies`, or else for each policy that cannot deadlock.
pub(super) fn cases(fixture: &Fixture, ring: &Config, policies: &[Policy]) -> Vec<Case> {
    let is_wanted = |policy: &Policy| match policies.is_empty() {
        true => !policy.may_deadlock(),
        false => policies.contains(policy),
    };
    let mut policies = Vec::from_iter(Policy::ALL.into_iter().filter(is_wanted));
    // The default policy has the first row.
    policies.sort_by_key(|&policy| (policy > Policy::Ordered, Reverse(policy)));
    let case = |policy: Policy| {
        let nodes = fixture.nodes()[..ring.nodes.len()].to_vec();
        let ring = Config {
            policy,
            ..ring.clone()
        };
        let trial = Box::new(move |duration| trial(duration, &ring, &nodes));
        let what = policy.to_string();
        Case { what, trial }
    };
    policies.into_iter().map(case).collect()
}

fn trial(duration: Duration, ring: &Config, nodes: &[Node]) -> Result<Trial, BenchError> {
    let fallbacks = &Vec::from_iter(nodes.iter().map(|_| AtomicU64::new(0)));
    let cycles_max = &AtomicU32::new(0);
    let task = |index: usize| {
        nodes[index].set_policy(ring.policy);
        let plan = Plan::of(&ring.workload(0, index, 0));
        let mut task = RingTask::prepare(&nodes[index], plan)?;
        Ok(move |_| {
            let tally = task.step();
            fallbacks[index].store(tally.fallbacks, Relaxed);
            cycles_max.fetch_max(tally.lock_cycles_max, Relaxed);
            let mut errors = tally.data_errors.first.iter().chain(&tally.io_errors.first);
            (errors.next()).map_or(Ok(()), |error| Err(BenchError::Ring(error.clone())))
        })
    };
    let alone = run_concurrently(1, duration / 2, task)?;
    cycles_max.store(0, Relaxed);
    let all = contention::run(nodes, duration, task)?;
    Ok(Trial {
        floor: alone.into_iter().next(),
        fallbacks: Some(fallbacks.iter().map(|count| count.load(Relaxed)).sum()),
        lock_cycles_max: Some(cycles_max.load(Relaxed)),
        ..all
    })
}
