//! Holes in files, and the free space that each node reports.

use fs_node::Policy::Ordered;
use fs_node::UserBuf;
use glockwork_testing::wait::until;

use super::{finish, new_cluster};

#[test]
fn space_that_one_node_takes_shows_on_another_while_both_run() {
    let Some(cluster) = new_cluster(2) else {
        return;
    };
    let nodes = cluster.nodes(2, Ordered);
    let space = |node: usize| nodes[node].space().expect("numbers");
    let before = space(1);
    let task = nodes[0].task("writes");
    let file = task.create_file(task.root(), "file").expect("a file");
    task.write(file, 0, &[UserBuf::of(&mut vec![7; 1 << 20])])
        .expect("written");
    let after = space(0);
    assert!(after.bytes_free + (1 << 20) <= before.bytes_free);
    until("the other node knows", || space(1) == after);
    assert_eq!(space(0), after);
    drop(task);
    finish(&cluster, nodes);
}

#[test]
fn a_punched_range_reads_as_zeros_wherever_holes_are() {
    const SIZE: usize = 12_000;
    const EDGES: [usize; 7] = [0, 4000, 4096, 4200, 8192, 8300, SIZE];
    let Some(cluster) = new_cluster(1) else {
        return;
    };
    let nodes = cluster.nodes(1, Ordered);
    let task = nodes[0].task("punches");
    let file = task.create_file(task.root(), "file").expect("a file");
    let ranges = EDGES.iter().flat_map(|&start| EDGES.map(|end| start..end));
    for range in ranges.filter(|range| !range.is_empty()) {
        for hole in [0..4096, 4096..8192, 8192..SIZE] {
            let mut expected = vec![7; SIZE];
            task.write(file, 0, &[UserBuf::of(&mut expected)])
                .expect("written");
            for punched in [hole.clone(), range.clone()] {
                task.punch_hole(file, punched.start as u64..punched.end as u64)
                    .expect("punched");
                expected[punched].fill(0);
            }
            let mut read = vec![1; SIZE + 1];
            let outcome = task.read(file, 0, &[UserBuf::of(&mut read)]).expect("read");
            assert!(
                read[..outcome.bytes] == expected,
                "{range:?} after {hole:?}"
            );
        }
    }
    drop(task);
    finish(&cluster, nodes);
}

#[test]
fn a_task_reads_and_writes_beyond_any_address_space() {
    const FAR: u64 = 1 << 62;
    let Some(cluster) = new_cluster(1) else {
        return;
    };
    let nodes = cluster.nodes(1, Ordered);
    let task = nodes[0].task("writes");
    let file = task.create_file(task.root(), "file").expect("a file");
    task.write(file, FAR, &[UserBuf::of(&mut [7; 9])])
        .expect("written");
    task.truncate(file, FAR + 2).expect("cut");
    let mut read = [1; 4];
    task.read(file, FAR - 1, &[UserBuf::of(&mut read)])
        .expect("read");
    assert_eq!(read, [0, 7, 7, 1]);
    drop(task);
    finish(&cluster, nodes);
}
