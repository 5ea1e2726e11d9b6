//! Checks that a damaged gfs2 journal is either refused or replayed, without a panic or a write to the superblock.

use fs_core::gfs2::disk::{BlockHeader, BlockKind, LogFlags, StatfsChange};
use fs_core::gfs2::journal::{self, FragileDisk, Head, Journal, Log};
use fs_core::gfs2::{Blocks, Error, Image};
use glock_core::GlockName;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::node::NOW;
use super::synthetic::{self, Layout, Operation, WriteMode};

/// Builds a volume whose journal has metadata, data and revokes that are not yet written in place.
fn dirty(random: &mut SmallRng) -> (Layout, Journal, Image) {
    let (layout, journal, image, mut state) = synthetic::make(random);
    let head = journal::look(&image, &journal).expect("a header");
    let disk = FragileDisk::new(image);
    let mut log = Log::new(journal.clone(), &head, StatfsChange::default());
    for number in 1..5 {
        let under = layout.group();
        let mut operation = Operation::new(layout, number, state);
        let blocks = operation.blocks(under);
        operation.write(layout.bitmap(), under, WriteMode::Metadata);
        for &(block, mode) in blocks.iter().filter(|(block, _)| *block != layout.bitmap()) {
            operation.free_block(block, mode);
        }
        for nth in 0..6 {
            let mode = [WriteMode::Metadata, WriteMode::Data][nth as usize % 2];
            let block = layout.bitmap() + 1 + number * 6 + nth;
            operation.write(block, under, mode);
        }
        state = operation.state;
        log.add(operation.changes).expect("room");
        let flush = log.begin_flush(NOW, LogFlags::NORMAL).expect("a flush");
        flush.write(&disk).expect("power");
        log.flushed(flush);
    }
    (layout, journal, disk.image())
}

/// Corrupts fields of some journal blocks, mostly descriptors, or of the newest header, whose checksum stays valid.
fn damage(image: &mut Image, journal: &Journal, head: &Head, random: &mut SmallRng) {
    let length = journal.length();
    let bad_values = [0, 1, length / 2, length, u32::MAX, 1 << 31];
    if random.random_bool(0.2) {
        let mut head = *head;
        head.tail = bad_values[random.random_range(0..bad_values.len())];
        head.sequence = [head.sequence, u64::MAX][random.random_range(0..2)];
        let (number, block) = head.block(journal);
        return image.write(number, block);
    }
    for _ in 0..random.random_range(1..4) {
        let position = journal.after(head.tail, random.random_range(0..length / 2));
        let number = journal.address(position);
        let block = image.edit(number);
        let is_list = BlockHeader::expect(block, number, BlockKind::LogDescriptor).is_ok();
        // Prefer descriptors. They control the replay, but other blocks outnumber them.
        if is_list || random.random_bool(0.1) {
            let at = random.random_range(0..25) * 4;
            let value = bad_values[random.random_range(0..bad_values.len())];
            block[at..at + 4].copy_from_slice(&value.to_be_bytes());
        }
    }
}

/// Returns true if the journal was replayed, and false if it was refused as corrupt.
fn replays(disk: &FragileDisk, journal: &Journal) -> bool {
    let length = disk.image().length();
    let replayed = journal::look(disk, journal)
        .and_then(|head| journal::replay(disk, journal, &head, length))
        .and_then(|replay| {
            assert!(replay.found <= journal.length(), "too many copies");
            journal::recover(disk, &replay, NOW, LogFlags::empty())
        });
    match replayed {
        Ok(head) => assert!(head.is_clean()),
        Err(Error::Corrupt(_)) => return false,
        Err(error) => panic!("{error}"),
    }
    true
}

pub(crate) fn run(seed: u64) {
    let mut random = SmallRng::seed_from_u64(seed);
    let (layout, journal, sound) = dirty(&mut random);
    let head = journal::look(&sound, &journal).expect("a header");
    for _ in 0..40 {
        let mut image = sound.clone();
        damage(&mut image, &journal, &head, &mut random);
        let disk = FragileDisk::new(image);
        replays(&disk, &journal);
        // A replay must never write the superblock or anything before it.
        for number in 0..layout.shared_statfs {
            let under = GlockName::inode(number);
            assert_eq!(disk.read(number, under), sound.read(number, under));
        }
    }
    assert!(replays(&FragileDisk::new(sound.clone()), &journal));
    let outside = Head {
        tail: journal.length(),
        ..head
    };
    let mut image = sound;
    let (number, block) = outside.block(&journal);
    image.write(number, block);
    assert!(!replays(&FragileDisk::new(image), &journal));
}
