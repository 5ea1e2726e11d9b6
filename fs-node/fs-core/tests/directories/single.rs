//! Adds, removes and replaces names of all kinds in one gfs2 directory, and compares it with a map.

use std::collections::BTreeMap;

use fs_core::gfs2::namespace::{self, RenameMode};
use fs_core::gfs2::{directory, inode};
use glockwork_testing::effort::{cases, is_long};
use proptest::prelude::*;

use super::names::{KINDS, Kind, name};
use super::{BLOCK_SIZES, DIRECTORY, FILE};
use crate::volume::{Volume, dentry};

/// An operation on `count` generated names of one kind (short, long, colliding), from number `first` on.
#[derive(Clone, Debug)]
struct Step {
    action: Action,
    kind: Kind,
    first: u32,
    count: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Add,
    Remove,
    /// Makes the names refer to the other file.
    Replace,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let action = prop_oneof![
        4 => Just(Action::Add),
        2 => Just(Action::Remove),
        1 => Just(Action::Replace),
    ];
    let kind = proptest::sample::select(&KINDS[..]);
    let step = (action, kind, 0..200_u32, 1..150_u32);
    let step = step.prop_map(|(action, kind, first, count)| Step {
        action,
        kind,
        first,
        count,
    });
    proptest::collection::vec(step, 1..16)
}

/// A directory with hard links to two files. Each file also has a name in the root, so it is never freed.
struct Harness {
    volume: Volume,
    files: [u64; 2],
    spare: u64,
    directory: u64,
    expected: BTreeMap<Vec<u8>, u64>,
}

impl Harness {
    fn new(mut volume: Volume) -> Self {
        let root = volume.root();
        let files = [b"one", b"two"].map(|name| volume.create(root, name, &FILE).inum.address);
        let [spare, directory] =
            [&b"spare"[..], b"directory"].map(|name| volume.create(root, name, &DIRECTORY));
        Self {
            volume,
            files,
            spare: spare.inum.address,
            directory: directory.inum.address,
            expected: BTreeMap::new(),
        }
    }

    fn run(&mut self, step: &Step) {
        for nth in step.first..step.first + step.count {
            let name = name(step.kind, nth);
            let known = self.expected.get(&name).copied();
            match (step.action, known) {
                (Action::Add, None) => self.add(name, self.files[nth as usize % 2]),
                (Action::Remove, Some(file)) => {
                    self.volume.unlink(file, self.directory, &name);
                    self.expected.remove(&name);
                }
                (Action::Replace, Some(file)) => self.replace(name, file),
                (Action::Add, Some(file)) => {
                    let again = self
                        .volume
                        .run(|tx| namespace::link(tx, file, self.directory, &name));
                    assert_eq!(again, Err(fs_core::gfs2::Error::Exists));
                }
                (Action::Remove | Action::Replace, None) => {
                    let inode = inode(&self.volume.image, self.directory).expect("a directory");
                    let found = directory::look_up(&self.volume.image, &inode, &name);
                    assert_eq!(found, Ok(None), "{name:?}");
                }
            }
        }
    }

    fn add(&mut self, name: Vec<u8>, file: u64) {
        self.volume.link(file, self.directory, &name);
        self.expected.insert(name, file);
    }

    /// Renames a link to the other file over `name`.
    fn replace(&mut self, name: Vec<u8>, file: u64) {
        let other = self.files[usize::from(file == self.files[0])];
        self.volume.link(other, self.spare, b"other");
        let from = dentry(self.spare, b"other", other);
        let to = dentry(self.directory, &name, file);
        let replaced = self
            .volume
            .run(|tx| namespace::rename(tx, &from, &to, RenameMode::Replace));
        assert_eq!(replaced, Ok(None));
        self.expected.insert(name, other);
    }

    /// Checks that lookups and the listing give exactly the expected names.
    fn check(&self) {
        let image = &self.volume.image;
        let inode = inode(image, self.directory).expect("a directory");
        assert_eq!(inode.entries as usize, self.expected.len() + 2);
        for (name, &file) in &self.expected {
            let found = directory::look_up(image, &inode, name).expect("a sound directory");
            let found = found.map(|found| found.inum.address);
            assert_eq!(found, Some(file), "{name:?}");
        }
        let listed = directory::list(image, &inode).expect("a sound directory");
        let dots = |name: &[u8]| name == b"." || name == b"..";
        let listed: Vec<_> = listed
            .into_iter()
            .filter(|listed| !dots(&listed.name))
            .map(|listed| (listed.name, listed.found.inum.address))
            .collect();
        assert_eq!(listed.len(), self.expected.len(), "each name once");
        assert_eq!(BTreeMap::from_iter(listed), self.expected);
        self.volume.check();
    }
}

proptest! {
    #![proptest_config(cases(12))]

    #[test]
    fn random_directory_operations_match_a_map(size in proptest::sample::select(&BLOCK_SIZES[..]), steps in steps()) {
        let volume = Volume::make(size);
        let mut harness = Harness::new(volume);
        for step in &steps {
            harness.run(step);
        }
        harness.check();
    }
}

/// Inserts thousands of names, or a hundred thousand with `GLOCKWORK_LONG=1`. Few inserts may change more than the
/// directory, a leaf and the file, and none may exceed `blocks_per_insert_max`.
#[test]
fn an_insert_changes_few_blocks() {
    for (size, volume) in Volume::of_each_size() {
        let mut harness = Harness::new(volume);
        let count = if is_long() { 100_000 } else { 2_000 };
        let max = directory::blocks_per_insert_max(harness.volume.superblock.geometry);
        let mut large = 0;
        for nth in 0..count {
            harness.add(name(Kind::Plain, nth), harness.files[0]);
            // The extra blocks are the file's inode, and the bitmap and header of up to two resource groups.
            assert!(harness.volume.last_size <= max + 5);
            large += u32::from(harness.volume.last_size > 3);
        }
        assert!(large < count / 4, "{large} of {count} at {size}");
        harness.check();
    }
}

/// If more names share a hash than fit into a leaf, the table grows to its maximum at once, and then leaves are
/// chained.
#[test]
fn equal_hashes_end_in_a_chain() {
    for (_, volume) in Volume::of_each_size() {
        let mut harness = Harness::new(volume);
        let max = directory::blocks_per_insert_max(harness.volume.superblock.geometry);
        let mut largest = 0;
        for nth in 0..200 {
            harness.add(name(Kind::SameHash, nth), harness.files[0]);
            largest = largest.max(harness.volume.last_size);
        }
        assert!(largest <= max + 5, "{largest}, not {max}");
        assert!(largest + 40 > max, "the bound {max} is far above {largest}");
        let inode = inode(&harness.volume.image, harness.directory).expect("a directory");
        assert_eq!(inode.depth, 17);
        harness.check();
    }
}
