//! Tests filesystem nodes with many files, including more than a node keeps in its caches.

use std::time::{Duration, Instant};

use fs_node::Policy::Ordered;
use fs_node::{AlignedBuf, Node};
use rustix::time::{ClockId, clock_gettime};
use tests::cluster::{read_at, write_at};

use super::{cluster_of, finish, on_nodes};

/// The maximum number of unused inodes in a node's cache.
const INODES_CACHED: usize = 8192;

fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.try_into().expect("a duration")
}

/// Prints what `work` costs this process, which runs the nodes and the lock server.
fn measured<T>(what: &str, work: impl FnOnce() -> T) -> T {
    let (began, used) = (Instant::now(), cpu_time());
    let result = work();
    let (took, used) = (began.elapsed(), cpu_time() - used);
    let status = std::fs::read_to_string("/proc/self/status").expect("a status");
    let memory = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let memory = memory.unwrap_or_default().trim();
    println!("{what}: {took:.2?}, {used:.2?} of processor time, {memory}");
    result
}

fn inodes_in_use(node: &Node) -> usize {
    node.dump().matches(" H: s:SH ").count()
}

/// `GLOCKWORK_FILES` sets another number of files.
#[test]
fn a_large_directory_is_made_read_and_emptied() {
    let files = std::env::var("GLOCKWORK_FILES").ok();
    let files: usize = files.map_or(1000, |files| files.parse().expect("a number"));
    let Some(cluster) = cluster_of(8 << 10, "-j 2 -J 32") else {
        return;
    };
    let mut nodes = cluster.nodes(2, Ordered);
    let (one, other) = (nodes[0].task("one"), nodes[1].task("other"));
    let directory = one.make_directory(one.root(), "many").expect("made");
    let names = || (0..files).map(|number| format!("file-{number:08}"));
    measured("create and write", || {
        for name in names() {
            let file = one.create_file(directory, &name).expect("a file");
            write_at(&one, file, 0, &mut name.into_bytes());
        }
        nodes[0].sync().expect("synced");
    });
    measured("read on another node", || {
        for name in names() {
            let file = other.look_up(directory, &name).expect("found");
            let mut read = vec![0; name.len()];
            read_at(&other, file, 0, &mut read);
            assert_eq!(read, name.as_bytes());
        }
    });
    drop(one);
    measured("stop", || nodes.remove(0).stop().expect("stopped"));
    measured("unlink", || {
        names().for_each(|name| other.unlink(directory, name).expect("unlinked"));
    });
    other.remove_directory(other.root(), "many").expect("empty");
    drop(other);
    finish(&cluster, nodes);
}

#[test]
fn evicting_a_closed_file_from_the_cache_keeps_its_modification_time() {
    on_nodes(1, |nodes| {
        let task = nodes[0].task("task");
        let root = task.root();
        let first = task.create_file(root, "first").expect("a file");
        let mut page = AlignedBuf::new(4096);
        // The second write needs no block, so only the cached inode knows its time.
        for _ in 0..2 {
            write_at(&task, first, 0, &mut page);
        }
        let modified = task.attributes(first).expect("attributes").modified;
        for number in 0..INODES_CACHED + 100 {
            let name = number.to_string();
            task.create_file(root, &name).expect("a file");
            drop(task.open(root, &name).expect("opened"));
        }
        assert!((1..INODES_CACHED).contains(&inodes_in_use(&nodes[0])));
        assert_eq!(
            task.attributes(first).expect("attributes").modified,
            modified
        );
    });
}
