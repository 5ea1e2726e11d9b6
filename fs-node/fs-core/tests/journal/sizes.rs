//! Tests the gfs2 journal with flushes whose blocks and revokes overflow one log descriptor, and its handling of
//! ordered data (unjournaled file data) that is not yet written.

use std::collections::BTreeSet;

use fs_core::gfs2::disk::{Geometry, LogFlags, StatfsChange};
use fs_core::gfs2::journal::log::{Flush, Full};
use fs_core::gfs2::journal::{self, FragileDisk, Log};
use fs_core::gfs2::{Blocks, Changes};
use glock_core::GlockName;

use super::node::NOW;
use super::synthetic::{Layout, Operation, State, WriteMode, lay_out};

fn flush(log: &mut Log) -> Flush {
    log.begin_flush(NOW, LogFlags::NORMAL)
        .expect("the batch is not empty")
}

/// Creates a log and its disk, with `blocks` file blocks of `bytes` bytes each.
fn start(bytes: u32, blocks: u64) -> (Layout, Log, FragileDisk) {
    let geometry = Geometry::new(bytes).expect("a block size");
    let (layout, journal, image) = lay_out(geometry, blocks, 6000, (7, 5000));
    let head = journal::look(&image, &journal).expect("a header");
    let log = Log::new(journal, &head, StatfsChange::default());
    (layout, log, FragileDisk::new(image))
}

#[test]
fn flushes_with_several_descriptors_are_replayed() {
    for bytes in [512, 1024, 2048, 4096] {
        let (layout, mut log, disk) = start(bytes, 2000);
        let under = GlockName::inode(layout.first);
        let mut operation = Operation::new(layout, 0, State::new());
        for number in layout.first..layout.first + 1800 {
            let mode = match number % 5 {
                0..2 => WriteMode::Data,
                _ => WriteMode::Metadata,
            };
            operation.write(number, under, mode);
        }
        let Operation { changes, state, .. } = operation;
        log.add(changes).expect("room");
        let one = flush(&mut log);
        one.write(&disk).expect("power");
        log.flushed(one);

        let mut operation = Operation::new(layout, 1, state);
        for (number, mode) in operation.blocks(under) {
            if number % 2 == 0 {
                operation.free_block(number, mode);
            }
        }
        let Operation { changes, state, .. } = operation;
        log.add(changes).expect("room");
        flush(&mut log).write(&disk).expect("power");

        let image = disk.image();
        let head = journal::look(&image, log.journal()).expect("a header");
        let replay = journal::replay(&image, log.journal(), &head, image.length());
        let replay = replay.expect("a sound journal");
        assert_eq!(
            (replay.flushes, replay.found, replay.revoked),
            (2, 1800, 900)
        );
        let blocks: BTreeSet<u64> = replay.blocks().collect();
        let wanted = state.keys().copied().chain([layout.node_statfs]);
        assert_eq!(blocks, wanted.collect());
        for (number, used) in state {
            let block = replay.read(&image, number).expect("a copy");
            used.assert_matches(&block.expect("the block is readable"), number);
        }
    }
}

#[test]
fn the_newest_ordered_data_is_written_in_place() {
    let (layout, mut log, disk) = start(1024, 10);
    let number = layout.first;
    let data = |version| layout.block(number, version, WriteMode::Ordered);
    assert!(!log.rewrite(number, &data(0)), "no write is pending");
    let changes = Changes {
        ordered: [(number, data(1))].into(),
        ..Changes::default()
    };
    log.add(changes).expect("room");
    assert!(log.rewrite(number, &data(2)));
    let first = flush(&mut log);
    assert_eq!(first.ordered, [(number, data(2))]);
    assert!(log.rewrite(number, &data(3)), "an older write is pending");
    assert_eq!(log.latest(number), Some(data(3)));
    first.write(&disk).expect("power");
    log.flushed(first);
    let second = flush(&mut log);
    second.write(&disk).expect("power");
    log.flushed(second);
    assert_eq!(
        (log.latest(number), log.rewrite(number, &data(4))),
        (None, false)
    );
    let found = disk.read(number, GlockName::inode(number));
    assert_eq!(found, Ok(data(3)));
}

#[test]
fn data_that_waits_in_memory_has_a_limit() {
    let (layout, mut log, _) = start(4096, 10);
    let data = layout.block(layout.first, 1, WriteMode::Ordered);
    let of = |first: u64, count| Changes {
        ordered: (first..first + count)
            .map(|at| (at, data.clone()))
            .collect(),
        ..Changes::default()
    };
    log.add(of(0, 8000)).expect("room");
    assert_eq!(log.add(of(10_000, 1000)), Err(Full));
    let first = flush(&mut log);
    assert_eq!(
        first.ordered.len(),
        8000,
        "the refused operation added no blocks"
    );
    log.add(of(10_000, 9000))
        .expect("a single operation may exceed the limit");
}
