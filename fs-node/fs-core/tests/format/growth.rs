//! Tests adding resource groups and journals to a gfs2 volume, as `gfs2_grow` and `gfs2_jadd` do.

use fs_core::gfs2::disk::Time;
use fs_core::gfs2::format::{FormatError, NewGroups};
use fs_core::gfs2::journal::{self, FragileDisk, Journal, Store, add};
use fs_core::gfs2::space::{Index, Space};
use fs_core::gfs2::{
    Block, Blocks, Error, Image, JournalFiles, Need, Progress, System, Transaction, directory,
    file, namespace,
};

use crate::volume::{FILE, Volume};

fn grow(volume: &mut Volume, mib: u64) {
    let geometry = volume.image.geometry();
    let mut image = Image::new(geometry, mib << (20 - geometry.block_shift()));
    for (number, block) in volume.image.written() {
        image.write(number, Block::clone(block));
    }
    image.index = volume.image.index.clone();
    volume.replace(image);
    while let Some(new) =
        NewGroups::plan(&volume.image.index, geometry, volume.image.length()).unwrap()
    {
        new.blocks()
            .for_each(|(number, block)| volume.image.write(number, block));
        let (first, rindex) = (volume.groups().len(), volume.system.group_index);
        volume.image.index = new.after(&volume.image.index);
        volume
            .run_holding(&[first], |tx| new.add(tx, rindex))
            .unwrap();
    }
    let bytes = System::group_index(&volume.image, &volume.superblock).unwrap();
    let index = Index::decode(&bytes, geometry, volume.image.length());
    assert_eq!(index.unwrap(), volume.image.index);
    assert!(volume.image.index.end() + 8 > volume.image.length());
}

#[test]
fn a_full_volume_can_grow_even_if_its_group_index_needs_new_blocks() {
    for (size, mut volume) in Volume::of_each_size() {
        let mut all = volume.create(volume.root(), b"all", &FILE);
        let mut end = 0;
        let full = loop {
            match volume.run(|tx| file::allocate(tx, &mut all, end..1 << 20)) {
                Ok(allocated) => end = allocated.end,
                Err(error) => break error,
            }
        };
        assert!(matches!(full, Error::Needs(Need::Space { .. })));
        all.size = end * u64::from(size);
        volume.run(|tx| tx.put_inode(&all)).unwrap();
        grow(&mut volume, u64::from(size) * 3);
        assert!(!volume.inode(volume.system.group_index).is_stuffed());
        volume.check();
    }
}

#[test]
fn a_large_growth_takes_several_steps_and_has_a_limit() {
    let mut volume = Volume::make(4096);
    let geometry = volume.image.geometry();
    let plan = |end| NewGroups::plan(&volume.image.index, geometry, end);
    assert_eq!(plan(volume.image.index.end() + 255), Ok(None));
    assert_eq!(plan(1 << 40), Err(FormatError::Groups));
    grow(&mut volume, 300 << 10);
    assert!(volume.groups().len() > 1200);
}

/// Builds a journal that no directory lists yet.
fn build_journal(volume: &mut Volume) -> u64 {
    let master = volume.superblock.master.address;
    let journal = volume.run(|tx| add::begin(tx, master)).unwrap().address;
    while volume.run(|tx| add::extend(tx, journal, 8)).unwrap() == Progress::More {}
    let files = JournalFiles {
        journal,
        ..volume.system.journals[0]
    };
    let map = Journal::find(&volume.image, files).unwrap();
    for position in 0..map.length() {
        let (number, block) = add::empty_block(&map, position);
        volume.image.write(number, block);
    }
    journal
}

/// Cuts the power while the blocks that add `journal` to the system directories are written in place, and returns the
/// counts of journals that a replay would find.
fn counts_after_cuts(volume: &Volume, journal: u64) -> Vec<usize> {
    let held = volume.groups();
    let space = Space::new(&volume.image.index, &held);
    let mut tx = Transaction::new(&volume.image, space, Time::default());
    let master = volume.superblock.master.address;
    add::publish(&mut tx, master, &volume.system, journal).unwrap();
    let (changes, disk) = (tx.finish(), FragileDisk::new(volume.image.clone()));
    for (number, block) in changes.ordered {
        disk.write_elsewhere(number, block);
    }
    for (number, changed) in changes.blocks {
        disk.write(number, changed.block).unwrap();
    }
    let count = |seed| {
        let image = disk.after_cut(seed);
        let journals = System::find(&image, &volume.superblock).unwrap().journals;
        let last = *journals.last().unwrap();
        Journal::find(&image, last).unwrap();
        journal::numbers(&image, last.statfs).unwrap();
        journals.len()
    };
    let mut counts: Vec<usize> = (0..24).map(count).collect();
    counts.sort_unstable();
    counts.dedup();
    counts
}

#[test]
fn a_power_cut_while_adding_a_journal_leaves_all_journals_findable() {
    // With the smallest blocks, both directories outgrow their inodes.
    for (size, journals) in [(512, 5), (1024, 2), (4096, 3)] {
        let mut volume = Volume::make(size);
        for before in 1..journals {
            let journal = build_journal(&mut volume);
            assert_eq!(counts_after_cuts(&volume, journal), [before, before + 1]);
            let (master, system) = (volume.superblock.master.address, volume.system.clone());
            let replaced = volume.run(|tx| add::publish(tx, master, &system, journal));
            for old in replaced.unwrap() {
                volume.release_by_group(old.address, directory::release, |_| {});
                volume.free_dinode(old.address);
            }
            volume.system = System::find(&volume.image, &volume.superblock).unwrap();
            let map = Journal::find(&volume.image, volume.system.journals[before]).unwrap();
            assert!(journal::look(&volume.image, &map).unwrap().is_clean());
        }
        volume.check();
    }
}

#[test]
fn files_that_gfs2_jadd_has_left_are_not_overwritten() {
    let mut volume = Volume::make(4096);
    let (master, system) = (volume.superblock.master.address, volume.system.clone());
    let left = volume.run(|tx| namespace::create(tx, system.per_node, b"inum_range1", &FILE));
    left.unwrap();
    let journal = build_journal(&mut volume);
    let published = volume.run(|tx| add::publish(tx, master, &system, journal));
    assert_eq!(published, Err(Error::Exists));
}
