//! Tests crosswise direct I/O with a slow link to the lock server: each of two nodes reads or writes its own file, with
//! a mapping of the other node's file as the buffer.
//!
//! With Glockwork's own hold rule, both nodes must get a fair share. With gfs2's rule, the policy `nofault` must
//! livelock as the kernel does. `commands` checks how our commands report that livelock.

mod commands;

use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use dlm_client::internal::HoldRule;
use fs_core::direct_io::Direction;
use fs_node::internal::{drop_glocks, retries, set_hold_rule};
use fs_node::{IoError, Node, Outcome, Policy, Share};
use tests::cluster::{self, Cluster, Watchdog, file, has_userfaultfd};

const BYTES: usize = 64 << 10;
const LIMIT: Duration = Duration::from_secs(120);
const DIRECTIONS: [Direction; 2] = [Direction::Write, Direction::Read];

fn own_file(node: u64) -> u64 {
    file(node + 1)
}

/// Two nodes on a slow link. The file of node 0 starts with the word 100, and that of node 1 with 101.
struct Pair {
    cluster: Cluster,
    nodes: Vec<Node>,
    _watchdog: Watchdog,
}

/// What one node has done.
#[derive(Debug, Default)]
struct Done {
    ios: u64,
    last: Option<Result<Outcome, IoError>>,
}

impl Pair {
    fn start(policy: Policy, rule: HoldRule, delay_ms: u64) -> Self {
        let cluster = Cluster::allowing_faults(2, BYTES as u64);
        let _watchdog = Watchdog::start(
            cluster.endpoint(),
            format!("{policy} at {delay_ms} ms"),
            LIMIT,
        );
        let start = |name| {
            let mut config = cluster.config(name, policy);
            config.hold = rule.time(None);
            let node = Node::start(config).expect("a node");
            set_hold_rule(&node, rule);
            node
        };
        let nodes = vec![start("node0"), start("node1")];
        for index in 0..2 {
            cluster::map(&nodes[0], own_file(index), BYTES, Share::Shared)
                .store_u64(0, 100 + index);
        }
        cluster.delay_links(delay_ms);
        Self {
            cluster,
            nodes,
            _watchdog,
        }
    }

    /// Repeats the I/O on both nodes while `control` runs. Then stops each node after its current I/O, which `end` must
    /// bring to an end if the nodes are in a livelock.
    fn run(&self, direction: Direction, control: impl FnOnce(), end: impl Fn(&Node)) -> [Done; 2] {
        let (barrier, stop) = (Barrier::new(2), AtomicBool::new(false));
        let repeat = |index: u64| {
            let node = &self.nodes[index as usize];
            let (task, mapping) = (
                node.task("task"),
                cluster::map(node, own_file(1 - index), BYTES, Share::Shared),
            );
            barrier.wait();
            drop_glocks(node, &[own_file(0), own_file(1)]);
            barrier.wait();
            let mut done = Done::default();
            while !stop.load(Ordering::SeqCst) {
                let buffer = [mapping.buf(0, BYTES)];
                done.last = Some(match direction {
                    Direction::Write => task.direct_write(own_file(index), 0, &buffer),
                    Direction::Read => task.direct_read(own_file(index), 0, &buffer),
                });
                done.ios += 1;
            }
            done
        };
        thread::scope(|threads| {
            let running = [0, 1].map(|index| threads.spawn(move || repeat(index)));
            control();
            stop.store(true, Ordering::SeqCst);
            self.nodes.iter().for_each(end);
            running.map(|thread| thread.join().expect("the I/O does not panic"))
        })
    }

    /// Waits until both nodes report a livelock. Meanwhile, the lock graph must never show a deadlock.
    fn await_livelock(&self) {
        while !self
            .nodes
            .iter()
            .all(|node| retries(node).counts().longest.is_livelock())
        {
            let graph = self.cluster.graph();
            assert!(
                graph.cycles.is_empty(),
                "{}",
                dlm_client::graph::text::render(&graph)
            );
        }
    }

    /// Checks that each file starts with one of the two initial words, and stops the nodes.
    fn finish(self) {
        for index in 0..2 {
            let word =
                cluster::map(&self.nodes[1], own_file(index), BYTES, Share::Shared).load_u64(0);
            assert!(
                [100, 101].contains(&word),
                "file {index} starts with {word}"
            );
        }
        cluster::stop(self.nodes);
    }
}

/// With a fixed time slice of 20 ms, a node lost its first glock before it had collected the second, and so did about
/// one I/O for each hand-over.
#[test]
fn both_nodes_do_many_reads_or_writes_for_each_hand_over() {
    const DEMOTIONS: u64 = 16;
    if !has_userfaultfd() {
        return;
    }
    for direction in DIRECTIONS {
        for delay_ms in [5, 10] {
            let pair = Pair::start(Policy::Ordered, HoldRule::Turns, delay_ms);
            let demotions = |node: &Node| node.glock_counters().demotions;
            let before: Vec<u64> = pair.nodes.iter().map(demotions).collect();
            let has_enough = |(node, before): (&Node, &u64)| demotions(node) >= before + DEMOTIONS;
            let await_hand_overs = || {
                while !pair.nodes.iter().zip(&before).all(has_enough) {
                    thread::sleep(Duration::from_millis(10));
                }
            };
            let ios = pair
                .run(direction, await_hand_overs, |_| ())
                .map(|done| done.ios);
            let (fewer, more) = (ios[0].min(ios[1]), ios[0].max(ios[1]));
            assert!(
                fewer > 20 * DEMOTIONS && fewer > more / 3,
                "{direction:?} at {delay_ms} ms: {ios:?}"
            );
            pair.finish();
        }
    }
}

#[test]
fn todays_gfs2_livelocks_without_a_deadlock_and_completes_once_its_retries_are_limited() {
    if !has_userfaultfd() {
        return;
    }
    for direction in DIRECTIONS {
        let pair = Pair::start(Policy::Nofault, HoldRule::Gfs2, 10);
        let done = pair.run(
            direction,
            || pair.await_livelock(),
            |node| retries(node).end_livelocks(),
        );
        for node in done {
            let outcome = node
                .last
                .expect("an I/O has run")
                .expect("the I/O succeeds");
            assert_eq!(outcome.bytes, BYTES, "{direction:?}");
        }
        pair.finish();
    }
}

#[test]
fn an_interrupt_ends_a_livelock() {
    if !has_userfaultfd() {
        return;
    }
    for direction in DIRECTIONS {
        let pair = Pair::start(Policy::Nofault, HoldRule::Gfs2, 10);
        let done = pair.run(
            direction,
            || pair.await_livelock(),
            |node| node.interrupt(true),
        );
        let is_interrupted = |node: &Done| match node.last {
            Some(Ok(outcome)) => outcome.bytes < BYTES,
            Some(Err(IoError::Interrupted)) => true,
            _ => false,
        };
        assert!(done.iter().any(is_interrupted), "{direction:?}: {done:?}");
        pair.nodes.iter().for_each(|node| node.interrupt(false));
        pair.finish();
    }
}
