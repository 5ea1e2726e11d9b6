//! The `cross` scenario of `fs-node bench`. Each of two nodes writes its own file with direct I/O, from a mapping of
//! the other's file. So every write needs both files' glocks (cluster locks), and the nodes take them in opposite
//! orders. There is one case for each policy that avoids this deadlock, which excludes `block`. A trial is one timed
//! measurement. Its baseline (`floor`) is one node that writes alone.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use fs_node::internal::drop_glocks;
use fs_node::{Node, Policy, Protection, Route, Share};

use super::fixture::Fixture;
use super::tally::{Case, Trial, run_concurrently};
use super::{BenchError, contention};

/// The sizes of each file and of each write.
const FILE_BYTES: usize = 1 << 20;
const WRITE_BYTES: usize = 64 << 10;

const POLICIES: [Policy; 3] = [Policy::Ordered, Policy::TryCycle, Policy::Nofault];

pub(super) fn cases(fixture: &Fixture) -> Result<Vec<Case>, BenchError> {
    let files = [
        fixture.file("cross1", FILE_BYTES)?,
        fixture.file("cross2", FILE_BYTES)?,
    ];
    let case = |policy: Policy| {
        let nodes = fixture.nodes()[..2].to_vec();
        let trial = Box::new(move |duration| trial(duration, policy, &nodes, files));
        let what = policy.to_string();
        Case { what, trial }
    };
    Ok(POLICIES.map(case).into())
}

fn trial(
    duration: Duration,
    policy: Policy,
    nodes: &[Node],
    files: [u64; 2],
) -> Result<Trial, BenchError> {
    for node in nodes {
        node.set_policy(policy);
    }
    let fallbacks = &AtomicU64::new(0);
    let cycles_max = &AtomicU32::new(0);
    // The files are mapped before the measurement, because `map` takes their glocks.
    let map = |index: usize| {
        nodes[index].map(
            files[1 - index],
            0,
            FILE_BYTES,
            Share::Shared,
            Protection::ReadWrite,
        )
    };
    let buffers = [map(0)?, map(1)?];
    let writer = |node_index: usize| {
        let (own, buffer) = (files[node_index], &buffers[node_index]);
        let task = nodes[node_index].task("writer");
        Ok(move |done: usize| {
            let offset = done * WRITE_BYTES % FILE_BYTES;
            let from = [buffer.buf(offset, WRITE_BYTES)];
            let done = task.direct_write(own, offset as u64, &from)?;
            assert_eq!(done.bytes, WRITE_BYTES, "a short write");
            fallbacks.fetch_add(
                u64::from(done.route() == Route::Fallback),
                Ordering::Relaxed,
            );
            cycles_max.fetch_max(done.lock_cycles, Ordering::Relaxed);
            Ok(())
        })
    };
    let alone = run_concurrently(1, duration / 2, writer)?;
    fallbacks.store(0, Ordering::Relaxed);
    // A node that started with both glocks would write for one hold time before the contention begins.
    nodes.iter().for_each(|node| drop_glocks(node, &files));
    let both = contention::run(nodes, duration, writer)?;
    Ok(Trial {
        floor: alone.into_iter().next(),
        fallbacks: Some(fallbacks.load(Ordering::Relaxed)),
        lock_cycles_max: Some(cycles_max.load(Ordering::Relaxed)),
        ..both
    })
}
