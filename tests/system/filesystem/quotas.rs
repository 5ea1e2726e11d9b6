//! Tests that all nodes enforce user and group quotas, and that all nodes count usage.

use std::os::unix::fs::FileExt;

use fs_node::Policy::Ordered;
use fs_node::gfs2::disk::{BlockHeader, QuotaChange};
use fs_node::gfs2::quota::QuotaId;
use fs_node::gfs2::{self, Error};
use fs_node::{IoError, Node, NodeConfig, QuotaMode, SetAttributes, Task, UserBuf};
use glockwork_volume::{Access, Device};
use rustix::process::Signal;
use tests::cluster::Cluster;

use super::{finish, image, new_cluster, spawn_node, wrong_quotas};

const USER: QuotaId = QuotaId::user(1000);
const GROUP: QuotaId = QuotaId::group(1000);
const LIMIT: u64 = 1 << 20;
const PIECE: usize = 1 << 16;

fn file(task: &Task, name: &str) -> u64 {
    let file = task.create_file(task.root(), name).expect("a file");
    let given = SetAttributes {
        uid: Some(USER.id),
        gid: Some(GROUP.id),
        ..SetAttributes::default()
    };
    task.set_attributes(file, &given).expect("given away");
    file
}

/// Writes until the quota is exceeded, and returns the resulting file size.
fn fill(task: &Task, file: u64) -> u64 {
    let mut data = vec![7; PIECE];
    let mut offset = task.attributes(file).expect("an inode").size;
    loop {
        match task.write(file, offset, &[UserBuf::of(&mut data)]) {
            Ok(written) => offset += written.bytes as u64,
            Err(IoError::Filesystem(Error::QuotaExceeded)) => return offset,
            Err(error) => panic!("{error}"),
        }
        assert!(offset <= 2 * LIMIT, "the quota was not enforced");
    }
}

/// Returns the usage of `id` as this node knows it. It may be negative if another node has not published its changes.
fn has(node: &Node, id: QuotaId) -> i64 {
    node.quota(id).expect("a quota").bytes
}

fn node_counting(cluster: &Cluster, name: &str, quotas: QuotaMode) -> Node {
    let config = cluster.config(name, Ordered);
    Node::start(NodeConfig { quotas, ..config }).expect("a node")
}

#[test]
fn a_limit_holds_on_the_node_that_set_it_and_on_the_others() {
    let Some(cluster) = new_cluster(2) else {
        return;
    };
    let nodes = ["node1", "node2"].map(|name| node_counting(&cluster, name, QuotaMode::On));
    let tasks = nodes.each_ref().map(|node| node.task("writer"));
    let files = [0, 1].map(|at| file(&tasks[at], &format!("file{at}")));
    let set = nodes[1].set_quota(USER, Some(LIMIT), Some(LIMIT / 2));
    set.expect("a limit");
    let limits = nodes[0].quota(USER).expect("a quota");
    assert_eq!(
        (limits.bytes_max, limits.bytes_warn),
        (Some(LIMIT), Some(LIMIT / 2))
    );
    assert_eq!(nodes[0].quota(GROUP).expect("a quota").bytes_max, None);

    // A single node stays within the limit, and gets as close to it as whole blocks allow.
    let taken = fill(&tasks[0], files[0]);
    assert!(
        (LIMIT - 2 * PIECE as u64..LIMIT).contains(&taken),
        "{taken}"
    );
    assert!(has(&nodes[0], USER) <= LIMIT as i64);
    // The first node published its usage in time, so the second can write almost nothing.
    let more = fill(&tasks[1], files[1]);
    assert!(taken + more <= LIMIT + LIMIT / 8, "{taken} and {more}");

    // Freed space can be used again, and the group is accounted separately.
    tasks[1].truncate(files[0], 0).expect("cut");
    assert!(fill(&tasks[1], files[1]) > more);
    // Changing a file's group also takes its blocks off the old group's usage.
    let before = has(&nodes[1], GROUP);
    let other = SetAttributes {
        gid: Some(7),
        ..SetAttributes::default()
    };
    let inode = tasks[1]
        .set_attributes(files[1], &other)
        .expect("given away");
    let after = has(&nodes[1], GROUP);
    assert_eq!(before - after, inode.blocks as i64 * 4096);

    // The listing has all quotas, whatever the page size.
    let mut listed = Vec::new();
    let mut next = Some(0);
    while let Some(from) = next {
        let page = nodes[1].quotas(from, 2).expect("quotas");
        assert!(page.quotas.len() <= 2);
        listed.extend(page.quotas);
        next = page.next;
    }
    assert_eq!(listed, nodes[1].quotas(0, 100).expect("quotas").quotas);
    let ids: Vec<QuotaId> = listed.iter().map(|&(id, _)| id).collect();
    let ours = [
        QuotaId::user(0),
        QuotaId::group(0),
        QuotaId::group(7),
        USER,
        GROUP,
    ];
    assert_eq!(ids, ours);

    drop(tasks);
    finish(&cluster, nodes.into());
}

#[test]
fn quota_freed_on_one_node_is_usable_on_another_at_once() {
    let Some(cluster) = new_cluster(2) else {
        return;
    };
    let nodes = ["node1", "node2"].map(|name| node_counting(&cluster, name, QuotaMode::On));
    let [one, other] = nodes.each_ref().map(|node| node.task("writer"));
    nodes[0].set_quota(USER, Some(LIMIT), None).unwrap();
    let roots = SetAttributes {
        uid: Some(0),
        ..SetAttributes::default()
    };
    for way in ["unlink", "truncate", "chown"] {
        let [big, next] = [(&one, way), (&other, "next")].map(|(task, name)| file(task, name));
        assert!(fill(&one, big) > LIMIT / 2, "before {way}");
        match way {
            "unlink" => one.unlink(one.root(), way).map(drop),
            "truncate" => one.truncate(big, 0).map(drop),
            _ => one.set_attributes(big, &roots).map(drop),
        }
        .expect(way);
        let taken = fill(&other, next);
        assert!(taken >= LIMIT - 2 * PIECE as u64, "{taken} after {way}");
        other.unlink(other.root(), "next").expect("a file");
    }
    drop((one, other));
    finish(&cluster, nodes.into());
}

#[test]
fn quota_check_detects_a_node_that_ran_with_quotas_off() {
    let Some(cluster) = new_cluster(1) else {
        return;
    };
    let node = node_counting(&cluster, "node1", QuotaMode::Off);
    let task = node.task("writer");
    file(&task, "file");
    drop(task);
    node.stop().expect("stopped");
    let wrong = wrong_quotas(&cluster);
    assert_eq!(wrong.matches("\"id\"").count(), 2, "{wrong}");
}

/// Publishing a node's quota changes may need a block. If the volume is full, the next node publishes them.
#[test]
fn quota_changes_survive_a_full_volume() {
    let Some(cluster) = new_cluster(1) else {
        return;
    };
    let node = cluster.node("node1", Ordered);
    let task = node.task("writer");
    let given = file(&task, "file");
    let rest = task.create_file(task.root(), "rest").expect("a file");
    let mut size = 1 << 30;
    while size >= 4096 {
        let end = task.attributes(rest).expect("an inode").size;
        match task.allocate(rest, end..end + size, false) {
            Ok(()) => {}
            Err(IoError::Filesystem(Error::NoSpace)) => size /= 2,
            Err(error) => panic!("{error}"),
        }
    }
    assert!(task.truncate(given, 1).is_ok());
    drop(task);
    finish(&cluster, vec![node]);

    let node = cluster.node("node1", Ordered);
    let task = node.task("writer");
    task.unlink(task.root(), "rest").expect("unlinked");
    drop(task);
    finish(&cluster, vec![node]);
}

#[test]
fn duplicate_quota_entries_are_reported_and_erased_except_the_first() {
    let Some(cluster) = new_cluster(1) else {
        return;
    };
    let device = Device::open(&cluster.volume(), Access::Read).expect("a volume");
    let changes = device.system().expect("the system files").journals[0].quota;
    let changes = gfs2::inode(&device, changes).expect("an inode");
    let extents: Vec<_> = gfs2::file::extents(&device, &changes, 0..changes.size / 4096).collect();
    drop(device);
    let blocks = extents.into_iter().flatten().flat_map(|extent| {
        let first = extent.address.expect("no hole");
        first..first + extent.length()
    });
    // One entry in each block, which is more than one transaction can erase.
    for (change, block) in (5..).zip(blocks) {
        let mut entry = [0; QuotaChange::BYTES];
        QuotaChange {
            change,
            user: true,
            id: USER.id,
        }
        .encode(&mut entry, 0);
        let at = block * 4096 + BlockHeader::BYTES as u64;
        image(&cluster).write_all_at(&entry, at).expect("damaged");
    }
    let mut node = spawn_node(&cluster, "first");
    assert!(node.says("quota_change0 is damaged").contains("user 1000"));
    node.says("has joined");
    node.signal(Signal::TERM);
    assert_eq!(node.exit_code(), Some(0));
    let node = cluster.node("second", Ordered);
    assert_eq!(has(&node, USER), 5 * 4096);
    node.stop().expect("stopped");
}
