//! Tests holes in files, and the free space that each filesystem node reports.

use glockwork_testing::wait::until;
use tests::cluster::{read_at, write_at};

use super::on_nodes;

#[test]
fn space_that_one_node_takes_shows_on_another_while_both_run() {
    on_nodes(2, |nodes| {
        let space = |node: usize| nodes[node].space().expect("numbers");
        let before = space(1);
        let task = nodes[0].task("writes");
        let file = task.create_file(task.root(), "file").expect("a file");
        write_at(&task, file, 0, &mut vec![7; 1 << 20]);
        let after = space(0);
        assert!(after.bytes_free + (1 << 20) <= before.bytes_free);
        until("the other node knows", || space(1) == after);
        assert_eq!(space(0), after);
    });
}

#[test]
fn a_punched_range_reads_as_zeros_wherever_holes_are() {
    const SIZE: usize = 12_000;
    const EDGES: [usize; 7] = [0, 4000, 4096, 4200, 8192, 8300, SIZE];
    on_nodes(1, |nodes| {
        let task = nodes[0].task("punches");
        let file = task.create_file(task.root(), "file").expect("a file");
        let ranges = EDGES.iter().flat_map(|&start| EDGES.map(|end| start..end));
        for range in ranges.filter(|range| !range.is_empty()) {
            for hole in [0..4096, 4096..8192, 8192..SIZE] {
                let mut expected = vec![7; SIZE];
                write_at(&task, file, 0, &mut expected);
                for punched in [hole.clone(), range.clone()] {
                    task.punch_hole(file, punched.start as u64..punched.end as u64)
                        .expect("punched");
                    expected[punched].fill(0);
                }
                let mut read = vec![1; SIZE + 1];
                let bytes = read_at(&task, file, 0, &mut read);
                assert!(read[..bytes] == expected, "{range:?} after {hole:?}");
            }
        }
    });
}

#[test]
fn a_task_reads_and_writes_beyond_any_address_space() {
    const FAR: u64 = 1 << 62;
    on_nodes(1, |nodes| {
        let task = nodes[0].task("writes");
        let file = task.create_file(task.root(), "file").expect("a file");
        write_at(&task, file, FAR, &mut [7; 9]);
        task.truncate(file, FAR + 2).expect("cut");
        let mut read = [1; 4];
        read_at(&task, file, FAR - 1, &mut read);
        assert_eq!(read, [0, 7, 7, 1]);
    });
}
