//! Runs the workload `ring`, in which each node does direct I/O on its own file with a buffer that maps the next nodes'
//! files. Checks which locking policies complete, which deadlock, and that the cycles in the wait-for graph are real. A
//! *lock cycle* is something else: one I/O releasing its locks to retry in order.

use std::collections::BTreeSet;

use dlm_admin::graph::{Edge, GraphSnapshot, Holder, Lock, Task, text};
use dlm_admin::inspect;
use dlm_core::deadlock::Reason;
use fs_node::Policy;
use glockwork_testing::child::signal;
use glockwork_testing::output::assert_contains;
use rustix::process::Signal;

use crate::workload::{document, finished, on_nodes, stderr, workload};

/// The numbers of nodes and of mappings, and the percentage of reads.
const SHAPES: [(usize, u64, u8); 4] = [(2, 1, 100), (3, 1, 0), (4, 3, 50), (5, 2, 50)];

fn flags(policy: Policy, (nodes, mappings, reads): (usize, u64, u8)) -> String {
    format!(
        "--policy={policy} --nodes={nodes} --mappings={mappings} --reads={reads} --no-save --json"
    )
}

#[tokio::test]
async fn every_ring_completes_and_a_bounded_policy_needs_no_fallback() {
    on_nodes(5, async |servers, _| {
        for policy in Policy::ALL.into_iter().filter(|it| !it.may_deadlock()) {
            let mut cycles = 0;
            for shape @ (_, mappings, _) in SHAPES {
                let flags = flags(policy, shape) + " --seconds=1";
                let output = finished(servers, &Vec::from_iter(flags.split(' '))).await;
                let run = document(&output);
                let count = |key: &str| run["total"][key].as_u64().expect(key);
                assert!(output.status.success(), "{flags}: {}", run["verdict"]);
                assert!(count("ops") > 0, "{flags}");
                if policy.is_bounded() {
                    assert_eq!(count("bounced") + count("fallbacks"), 0, "{flags}");
                    assert!(count("lock_cycles_max") <= mappings, "{flags}");
                }
                cycles += count("lock_cycles");
            }
            assert!(
                cycles > 0 || policy.tests_residency(),
                "{policy} needed no lock cycle"
            );
        }
    })
    .await;
}

#[tokio::test]
async fn the_block_policy_deadlocks_and_the_graph_shows_a_true_cycle() {
    on_nodes(5, async |servers, _| {
        let endpoints = dlm_locks::Servers::parse(&servers.endpoints()).expect("addresses");
        for shape @ (nodes, ..) in SHAPES {
            let flags = flags(Policy::Block, shape) + " --seconds=100 --keep-deadlock";
            let mut command = workload(servers, &Vec::from_iter(flags.split(' ')));
            let pipe = std::process::Stdio::piped;
            let mut child = command.stdout(pipe()).stderr(pipe()).spawn().expect("dlm");
            let mut lines = tokio::io::AsyncBufReadExt::lines(tokio::io::BufReader::new(
                child.stderr.take().expect("piped"),
            ));
            crate::bench::read_until(&mut lines, "is kept until Ctrl-C").await;
            let graph = inspect::graph(&endpoints).await.expect("the graph");
            check_cycles(&graph, nodes);
            let explanation = [" in DF for a direct ", "its page fault needs inode"];
            assert_contains(&text::render(&graph), &explanation);
            signal(&child, Signal::INT);
            let output = child.wait_with_output().await.expect("it ends");
            // Confirm that it was a deadlock and not just slow: a task must still have been waiting.
            let interrupted = document(&output)["total"]["interrupted"].as_u64();
            assert!(interrupted >= Some(1), "{}", stderr(&output));
            let graph = inspect::graph(&endpoints).await.expect("the graph");
            assert!(graph.cycles.is_empty(), "a cycle survived the interrupt");
        }
    })
    .await;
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
