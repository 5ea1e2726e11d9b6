//! Tests ordered data mode: a journal commit must not give a file a block before the block's data is written, because a
//! crash would then expose the block's old contents.

use std::thread::scope;
use std::time::Duration;

use fs_node::Policy::Ordered;
use fs_node::{StoreFault, Task};
use glockwork_testing::wait::until;
use tests::cluster::{read_at, write_at};

use super::{finish, new_cluster};

const BYTES: usize = 8192;
/// How long each access to the device takes during the commit. A late truncation only makes the test easier.
const DELAY: Duration = Duration::from_millis(200);

/// Truncates or punches a file while a commit that includes its new blocks is still writing another file's data.
/// Crashes the node after that commit.
fn crash_before_it_commits(take_away: fn(&Task, u64)) {
    let Some(cluster) = new_cluster(2) else {
        return;
    };
    let mut nodes = cluster.nodes(2, Ordered);
    let (victim, task) = (&nodes[0], nodes[0].task("writes"));
    let create = |name| task.create_file(task.root(), name).expect("a file");
    let mut files = ["one", "other"].map(create);
    files.sort_unstable();
    for file in files {
        write_at(&task, file, 0, &mut [7; BYTES]);
    }
    let fault = |fault| victim.fail_store(fault, None).expect("faults are allowed");
    fault(StoreFault::Delay(DELAY));
    // If this file existed before the delay, an earlier commit could leave nothing for the sync to write.
    let empty = create("empty");
    scope(|threads| {
        threads.spawn(|| victim.task("commits").sync(empty).expect("durable"));
        until("the commit writes", || !victim.disk_wait().1.is_zero());
        take_away(&task, files[1]);
    });
    fault(StoreFault::Fail);
    drop(task);
    let session = victim.session();
    nodes.remove(0).stop().expect_err("the victim cannot write");
    cluster.bury(session);

    let (reader, mut found) = (nodes[0].task("reads"), [0; BYTES]);
    let size = reader
        .attributes(files[1])
        .expect("the file is durable")
        .size;
    if size > 0 {
        assert_eq!(read_at(&reader, files[1], 0, &mut found), BYTES);
        let is_hole = reader.attributes(files[1]).expect("the file exists").blocks == 1;
        assert!(found == [if is_hole { 0 } else { 7 }; BYTES]);
    }
    drop(reader);
    finish(&cluster, nodes);
}

#[test]
fn a_truncation_during_a_commit_exposes_no_stale_blocks() {
    crash_before_it_commits(|task, file| task.truncate(file, 0).expect("truncated"));
}

#[test]
fn a_hole_punched_during_a_commit_exposes_no_stale_blocks() {
    crash_before_it_commits(|task, file| task.punch_hole(file, 0..BYTES as u64).expect("punched"));
}
