//! Crash test of the gfs2 journal: a node dies after it has written a log header, but before the disk has flushed it.
//! The power then fails during the replay. After a second replay, the operation must be visible entirely or not at all.

use fs_core::gfs2::Blocks;
use fs_core::gfs2::disk::{LogFlags, StatfsChange};
use fs_core::gfs2::journal::{self, FragileDisk, Log};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::node::{NOW, repair};
use super::synthetic::{self, Operation, WriteMode};

pub(crate) fn run(seed: u64) {
    let mut random = SmallRng::seed_from_u64(seed);
    let (layout, journal, before, state) = synthetic::make(&mut random);
    let (under, numbers) = (layout.group(), layout.bitmap()..layout.bitmap() + 6);
    let mut operation = Operation::new(layout, 1, state);
    for number in numbers.clone() {
        operation.write(number, under, WriteMode::Metadata);
    }
    let head = journal::look(&before, &journal).expect("a header");
    let mut log = Log::new(journal.clone(), &head, StatfsChange::default());
    log.add(operation.changes).expect("room");
    let flush = log.begin_flush(NOW, LogFlags::NORMAL).expect("a flush");
    let disk = FragileDisk::new(before.clone());
    disk.cut_after(flush.blocks.len() as u64 + 2);
    assert!(flush.write(&disk).is_err());

    let head = journal::look(&disk, &journal).expect("a header");
    let replay = journal::replay(&disk, &journal, &head, before.length()).expect("a replay");
    disk.cut_after(4);
    assert!(journal::recover(&disk, &replay, NOW, LogFlags::empty()).is_err());

    let after = repair(
        disk.after_cut(seed),
        &journal,
        layout.shared_statfs,
        &mut random,
    );
    let changed = numbers.filter(|&number| after.read(number, under) != before.read(number, under));
    assert!(matches!(changed.count(), 0 | 6), "the operation is partial");
}
