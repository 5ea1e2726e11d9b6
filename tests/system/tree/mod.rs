//! Writes a tree of files through one filesystem node, and reads it on two others, and again on a node that mounts
//! after all have left.
//!
//! `GLOCKWORK_LONG=1` makes ten thousand files with 2 GiB; `GLOCKWORK_SEED=7` makes the tree of that seed.
//! `--nocapture` shows the speed.

mod plan;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use fs_node::gfs2::disk::FileType;
use fs_node::{Node, Policy, Task, UserBuf};
use glockwork_testing::effort::is_long;
use glockwork_testing::needs::has_gfs2_utils;
use glockwork_testing::seeds;
use tests::cluster::{Cluster, Watchdog, has_userfaultfd};
use tests::volume;

use plan::{Content, Plan, STEP};

/// The maximum number of names in one batch of a listing.
const NAMES: usize = 100;

/// Creates the plan's directories and files.
fn write(task: &Task, plan: &Plan, content: &Content) {
    let mut inodes = vec![task.root()];
    for directory in &plan.directories[1..] {
        let made = task.make_directory(inodes[directory.parent], &directory.name);
        inodes.push(made.expect("a directory"));
    }
    let mut buf = vec![0; STEP];
    for (number, file) in plan.files.iter().enumerate() {
        let made = task.create_file(inodes[file.parent], &file.name);
        let inode = made.expect("a file");
        let mut offset = 0;
        while offset < file.bytes {
            let part = &mut buf[..STEP.min((file.bytes - offset) as usize)];
            part.copy_from_slice(content.of(number, offset, part.len()));
            let written = task.write(inode, offset, &[UserBuf::of(part)]);
            assert_eq!(written.expect("written").bytes, part.len());
            offset += part.len() as u64;
        }
    }
}

/// Lists the tree through a node: paths with their inodes and types.
fn list(task: &Task) -> BTreeMap<Vec<u8>, (u64, FileType)> {
    let mut all = BTreeMap::new();
    let mut ahead = vec![(Vec::new(), task.root())];
    while let Some((path, directory)) = ahead.pop() {
        let mut cookie = Some(0);
        while let Some(from) = cookie {
            let batch = task.list(directory, from, NAMES).expect("a listing");
            cookie = batch.next;
            for one in batch.names {
                if [&b"."[..], b".."].contains(&&one.name[..]) {
                    continue;
                }
                let path = [&path[..], b"/", &one.name].concat();
                let (inode, kind) = (one.found.inum.address, one.found.kind);
                if kind == FileType::Directory {
                    ahead.push((path.clone(), inode));
                }
                let is_new = all.insert(path, (inode, kind)).is_none();
                assert!(is_new, "a name is listed once");
            }
        }
    }
    all
}

/// Compares every name and every byte.
fn read(task: &Task, plan: &Plan, content: &Content) {
    let mut listed = list(task);
    for nth in 1..plan.directories.len() {
        let found = listed.remove(&plan.path(nth));
        assert_eq!(found.expect("listed").1, FileType::Directory);
    }
    let mut buf = vec![0; STEP];
    for (number, file) in plan.files.iter().enumerate() {
        let path = [&plan.path(file.parent)[..], b"/", &file.name].concat();
        let (inode, kind) = listed.remove(&path).expect("listed");
        assert_eq!(kind, FileType::Regular);
        let mut offset = 0;
        loop {
            let bytes = task.read(inode, offset, &[UserBuf::of(&mut buf)]);
            let bytes = bytes.expect("read").bytes;
            let is_same = buf[..bytes] == *content.of(number, offset, bytes);
            let name = String::from_utf8_lossy(&path);
            assert!(is_same, "{name}, {bytes} bytes from {offset} on");
            offset += bytes as u64;
            if bytes < STEP {
                break;
            }
        }
        assert_eq!(offset, file.bytes, "a file's length");
    }
    assert!(listed.is_empty(), "nothing else is there: {listed:?}");
}

fn timed<T>(what: &str, bytes: u64, run: impl FnOnce() -> T) -> T {
    let start = Instant::now();
    let done = run();
    let seconds = start.elapsed().as_secs_f64();
    let rate = bytes as f64 / seconds / f64::from(1 << 20);
    println!("{what}: {seconds:.1} s, {rate:.0} MiB/s");
    done
}

fn stop(nodes: Vec<Node>) {
    for node in nodes {
        println!("{:?}", node.counters());
        node.stop().expect("stopping a node");
    }
}

#[test]
fn tree_is_identical_on_all_nodes_and_after_a_remount() {
    if !has_userfaultfd() || !has_gfs2_utils() {
        return;
    }
    let (files, bytes, limit_seconds) = match is_long() {
        true => (10_000, 2 << 30, 1800),
        false => (300, 100 << 20, 180),
    };
    let seed = seeds::one_or(0);
    let (plan, content) = (Plan::new(seed, files, bytes), Content::new(seed));
    let bytes: u64 = plan.files.iter().map(|file| file.bytes).sum();
    // Use twice the space, because this test is not about a full volume.
    let cluster = Cluster::on(|path| volume::make_empty(path, (bytes >> 19) + 100, 3));
    let what = format!("the tree of GLOCKWORK_SEED={seed}");
    let limit = Duration::from_secs(limit_seconds);
    let _watchdog = Watchdog::start(cluster.endpoint(), what, limit);
    let nodes = cluster.nodes(3, Policy::Ordered);
    timed("written", bytes, || {
        write(&nodes[0].task("writer"), &plan, &content);
        nodes[0].sync().expect("sync");
    });
    timed("read by two at once", 2 * bytes, || {
        std::thread::scope(|scope| {
            for node in &nodes[1..] {
                scope.spawn(|| read(&node.task("reader"), &plan, &content));
            }
        });
    });
    timed("unmounted", 0, || stop(nodes));
    timed("checked by fsck.gfs2", bytes, || {
        volume::check(&cluster.volume())
    });
    let nodes = cluster.nodes(1, Policy::Ordered);
    timed("read after a mount", bytes, || {
        read(&nodes[0].task("reader"), &plan, &content);
    });
    stop(nodes);
    volume::check(&cluster.volume());
}
