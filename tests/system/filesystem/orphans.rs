//! Tests files that are unlinked while another filesystem node has them open. As in gfs2, a node holds a file's *iopen*
//! glock (type 5) shared while it uses the file, and needs that glock in EX to free the file.

use std::sync::{Arc, Barrier};
use std::thread;
use std::time::Duration;

use dlm_admin::graph::GraphSnapshot;
use dlm_admin::inspect;
use dlm_locks::glocks::{GlockConfig, Glocks, HolderRequest, Objects};
use dlm_locks::{GlockName, HolderFlags, Role, State};
use fs_node::Node;
use fs_node::Policy::Ordered;
use glockwork_testing::wait::until;
use tests::cluster::{Cluster, connect, read_at, write_at};

use super::{finish, new_cluster, on_nodes};

/// Counts the files that were created and not freed. Valid only if no node has yet merged its local `statfs` changes
/// into the shared totals, or all have.
fn files(nodes: &[Node], at_first: u64) -> i64 {
    let counts = nodes
        .iter()
        .map(|node| node.space().expect("numbers").inodes);
    counts
        .map(|now| now.cast_signed() - at_first.cast_signed())
        .sum()
}

/// Checks a dump for an EX request on an iopen glock that is not a trylock (flag `T`).
fn waits_to_free(dump: &str) -> bool {
    let iopen = dump.split("G: ").filter(|glock| glock.contains(" n:5/"));
    let holders = iopen.flat_map(str::lines);
    holders
        .filter_map(|line| line.strip_prefix(" H: s:EX f:")?.split(' ').next())
        .any(|flags| !flags.contains('T'))
}

/// Returns a lock graph for which every session has reported its tasks.
fn whole_graph(cluster: &Cluster) -> GraphSnapshot {
    let looks = (0..100).map(|_| cluster.block_on(inspect::graph(&cluster.servers())));
    let whole = looks.flatten().find(|graph| graph.silent.is_empty());
    whole.expect("a graph")
}

#[test]
fn no_node_waits_for_a_file_that_another_has_open() {
    // Exceeds the limit on files that wait to be freed.
    const FILES: usize = 130;
    let Some(cluster) = new_cluster(2) else {
        return;
    };
    let nodes = cluster.nodes(2, Ordered);
    let at_first = nodes[0].space().expect("numbers").inodes;
    let tasks = [nodes[0].task("one"), nodes[1].task("other")];
    let root = tasks[0].root();
    let mut open = Vec::new();
    for file in 0..2 * FILES {
        let (unlinks, opens) = (&tasks[file % 2], &tasks[1 - file % 2]);
        unlinks.create_file(root, "file").expect("a file");
        open.push(opens.open(root, "file").expect("opened"));
        unlinks.unlink(root, "file").expect("unlinked");
        for dump in nodes.iter().map(Node::dump) {
            assert!(!waits_to_free(&dump), "{dump}");
        }
    }
    assert_eq!(whole_graph(&cluster).cycles.len(), 0);
    // The other node only has this file cached, so there will be no close there to free it.
    tasks[0].create_file(root, "file").expect("a file");
    drop(tasks[1].open(root, "file").expect("opened"));
    tasks[0].unlink(root, "file").expect("unlinked");
    drop(open);
    until("all files are freed", || files(&nodes, at_first) == 0);
    drop(tasks);
    finish(&cluster, nodes);
}

#[test]
fn open_file_keeps_its_data_after_an_unlink_on_another_node() {
    on_nodes(2, |nodes| {
        let (writes, reads) = (nodes[0].task("writes"), nodes[1].task("reads"));
        let root = writes.root();
        let file = writes.create_file(root, "file").expect("a file");
        let _open = reads.open(root, "file").expect("opened");
        let mut data = vec![7; 1 << 16];
        write_at(&writes, file, 0, &mut data);
        writes.unlink(root, "file").expect("unlinked");
        until("the reader is asked to give the file up", || {
            let iopen = format!("n:5/{file:x} ");
            nodes[1]
                .dump()
                .lines()
                .any(|line| line.contains(&iopen) && line.contains("d:UN"))
        });
        let mut read = vec![0; data.len()];
        read_at(&reads, file, 0, &mut read);
        assert!(read == data);
    });
}

/// The callbacks of glocks that protect no cached data.
pub(crate) struct Nothing;

impl Objects for Nothing {
    fn sync(&self, _: GlockName) {}
    fn invalidate(&self, _: GlockName, _: State) {}
}

#[test]
fn a_wait_with_a_time_limit_is_no_deadlock() {
    let Some(cluster) = new_cluster(1) else {
        return;
    };
    let tables = ["a", "b"].map(|name| {
        cluster.block_on(async {
            let client = connect(cluster.endpoint(), name).await;
            let lockspace = client.lockspace("ring").await.expect("opened");
            Glocks::new(&lockspace, Arc::new(Nothing), GlockConfig::default())
        })
    });
    // A deadline that the clock can never reach counts as no limit.
    for (limit, cycles) in [(Duration::from_secs(3600), 0), (Duration::MAX, 1)] {
        until("nobody waits", || cluster.status().waiting == 0);
        let both_hold = Barrier::new(3);
        let graph = thread::scope(|threads| {
            for (own, glocks) in (0..).zip(&tables) {
                glocks.interrupt_all(false);
                let (both_hold, owner) = (&both_hold, glocks.task("task"));
                let request = move |number| HolderRequest {
                    name: GlockName::inode(number),
                    state: State::Ex,
                    flags: HolderFlags::empty(),
                    owner,
                    role: Role::Operation,
                };
                threads.spawn(move || {
                    let _own = glocks.lock(request(own)).expect("free");
                    both_hold.wait();
                    let _ = glocks.lock_within(request(1 - own), limit);
                });
            }
            both_hold.wait();
            until("both wait", || cluster.status().waiting == 2);
            let graph = whole_graph(&cluster);
            for glocks in &tables {
                glocks.interrupt_all(true);
            }
            graph
        });
        assert_eq!(graph.cycles.len(), cycles, "{limit:?}");
    }
}
