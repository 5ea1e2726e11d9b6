//! Runs rings of direct I/O ([`tests::ring`]) across filesystem nodes: task i does I/O on file i with a buffer mapped
//! from file i + 1, which invites a deadlock. Checks which locking policies complete, which deadlock, and that the
//! cycles in the wait-for graph are real. A *lock cycle* is something else: one I/O releasing its locks to retry in
//! order.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use dlm_client::graph::{Edge, GraphSnapshot, Holder, Lock, Task};
use dlm_core::deadlock::Reason;
use fs_core::direct_io::Direction;
use fs_node::Policy;
use tests::cluster::{Cluster, Watchdog, has_userfaultfd, stop};
use tests::ring::{FILE_BYTES, Ring};

/// The numbers of nodes and of files: AB-BA on two nodes, then rings of 3 to 5 files on two or more nodes.
const SHAPES: [(usize, usize); 5] = [(2, 2), (3, 3), (2, 4), (4, 4), (3, 5)];
const LIMIT: Duration = Duration::from_secs(120);

fn check_rings_complete(policy: Policy) {
    if !has_userfaultfd() {
        return;
    }
    let mut cycles = 0;
    for (nodes, files) in SHAPES {
        for direction in [Some(Direction::Read), Some(Direction::Write), None] {
            let cluster = Cluster::new(files as u64, FILE_BYTES);
            let what = format!("a ring of {files} on {nodes} nodes under {policy}, {direction:?}");
            let _watchdog = Watchdog::start(cluster.endpoint(), what, LIMIT);
            let members = cluster.nodes(nodes, policy);
            for tally in Ring::start(&members, files, 20, direction).join() {
                assert_eq!(tally.ops, 20);
                if policy == Policy::Ordered {
                    assert!(!tally.sum.bounced && !tally.sum.fallback, "{tally:?}");
                    assert!(
                        tally.lock_cycles_max <= 1,
                        "one mapping needs at most one lock cycle: {tally:?}"
                    );
                }
                cycles += tally.sum.lock_cycles;
            }
            stop(members);
        }
    }
    if matches!(policy, Policy::Ordered | Policy::TryCycle) {
        assert!(cycles > 0, "no ring needed a lock cycle");
    }
}

#[test]
fn the_ordered_policy_completes_every_ring_without_a_fallback() {
    check_rings_complete(Policy::Ordered);
}

#[test]
fn the_try_cycle_policy_completes_every_ring() {
    check_rings_complete(Policy::TryCycle);
}

#[test]
fn the_nofault_policy_completes_every_ring() {
    check_rings_complete(Policy::Nofault);
}

#[test]
fn the_block_policy_deadlocks_and_the_graph_shows_a_true_cycle() {
    if !has_userfaultfd() {
        return;
    }
    for (nodes, files) in SHAPES {
        let cluster = Cluster::new(files as u64, FILE_BYTES);
        let what = format!("a ring of {files} on {nodes} nodes under block");
        let _watchdog = Watchdog::start(cluster.endpoint(), what, LIMIT);
        let members = cluster.nodes(nodes, Policy::Block);
        let ring = Ring::start(&members, files, u64::MAX, None);
        let graph = wait_for_cycle(&cluster);
        check_cycles(&graph, files);
        let text = dlm_client::graph::text::render(&graph);
        assert!(
            text.contains(" in DF for a direct ") && text.contains("its page fault needs inode"),
            "{text}"
        );
        // Confirm that it is a deadlock and not just slow: a task must still be waiting.
        ring.stop();
        members.iter().for_each(|node| node.interrupt(true));
        let tallies = ring.join();
        let interrupted: usize = tallies.iter().map(|tally| tally.interrupted).sum();
        assert!(interrupted >= 1, "no task was waiting: {tallies:?}");
        members.iter().for_each(|node| node.interrupt(false));
        assert!(
            cluster.graph().cycles.is_empty(),
            "a cycle survived the interrupt"
        );
        stop(members);
    }
}

fn wait_for_cycle(cluster: &Cluster) -> GraphSnapshot {
    let start = Instant::now();
    loop {
        let graph = cluster.graph();
        if !graph.cycles.is_empty() {
            return graph;
        }
        assert!(
            start.elapsed() < LIMIT,
            "no deadlock:\n{}",
            dlm_client::graph::text::render(&graph)
        );
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Checks every edge of every cycle against the graph's own lock data and the compatibility rules.
fn check_cycles(graph: &GraphSnapshot, files: usize) {
    for number in 0..graph.cycles.len() {
        let edges: Vec<&Edge> = graph.cycle(number).collect();
        for (edge, next) in edges.iter().zip(edges.iter().cycle().skip(1)) {
            assert_eq!(edge.holder, next.waiter, "the cycle has a gap");
            check_edge(graph, edge);
        }
        let objects: BTreeSet<_> = edges.iter().map(|edge| &edge.object).collect();
        assert!(
            objects.len() >= 2 && objects.len() <= files,
            "a cycle spans at least two glocks, and at most one per file"
        );
        let sessions: BTreeSet<_> = edges.iter().map(|edge| edge.waiter.session).collect();
        assert!(sessions.len() >= 2, "a cycle spans at least two nodes");
    }
}

/// Checks that the edge's holder has an incompatible mode, or is queued on the same resource.
fn check_edge(graph: &GraphSnapshot, edge: &Edge) {
    let resource = graph
        .resources
        .iter()
        .find(|resource| resource.object == edge.object);
    let locks = &resource.expect("an edge's resource is in the graph").locks;
    let has_holder = |task: &Task, is: &dyn Fn(&Lock, &Holder) -> bool| {
        locks
            .iter()
            .filter(|lock| lock.session == task.session)
            .any(|lock| {
                let named = lock
                    .holders
                    .iter()
                    .filter(|holder| holder.task == task.name);
                named.into_iter().any(|holder| is(lock, holder))
            })
    };
    let waits = has_holder(&edge.waiter, &|_, holder| {
        !holder.granted && holder.mode == edge.wants
    });
    assert!(waits, "{edge:?}: the waiter does not wait");
    match edge.reason {
        Reason::Holds => {
            // The conflict is with the holder's own mode, or with its node's lock, which the holder keeps in use.
            let holds = |lock: &Lock, holder: &Holder| {
                let lock_holds = lock.granted == Some(edge.holds);
                holder.granted && (holder.mode == edge.holds || lock_holds)
            };
            assert!(
                has_holder(&edge.holder, &holds),
                "{edge:?}: the holder lacks that mode"
            );
            assert!(
                !edge.holds.compatible(edge.wants),
                "{edge:?}: the modes are compatible"
            );
        }
        Reason::Queued => assert!(
            has_holder(&edge.holder, &|_, _| true),
            "{edge:?}: the holder is not queued"
        ),
    }
}
