//! Checks that extended attributes are placed as by the kernel's gfs2. The test repeats, in the same order, the calls
//! that the kernel ran on the *recorded* volumes: images that it wrote, stored with a listing of their files.

use std::path::Path;

use fs_core::gfs2::attribute::{self, SetMode};
use fs_core::gfs2::disk::{AttributeClass, Dinode, Time};
use fs_core::gfs2::space::Space;
use fs_core::gfs2::{Transaction, inode};
use glockwork_testing::recorded;
use glockwork_volume::{Access, Device};

const USER: AttributeClass = AttributeClass::User;

/// An inode's attribute names in on-disk order, and its block count.
type Layout = (Vec<Vec<u8>>, u64);

fn layout(blocks: &Transaction<'_>, inode: &Dinode) -> Layout {
    let all = attribute::list(blocks, inode).expect("a list");
    let names = all.into_iter().map(|attribute| attribute.name);
    (names.collect(), inode.blocks)
}

/// Runs `steps` on a file without attributes, and compares the layout with the kernel's for the same steps at `path`.
fn compare(
    device: &Device,
    expected: &serde_json::Value,
    path: &str,
    steps: impl FnOnce(&mut Transaction<'_>, &mut Dinode, &Dinode),
) {
    let entries = expected["entries"].as_array().expect("entries");
    let number = |path: &str| {
        let entry = entries.iter().find(|entry| entry["path"] == path);
        entry.expect("a path of the recording")["ino"].as_u64()
    };
    let kernels = inode(device, number(path).expect("a number")).expect("an inode");
    let mut ours = Dinode {
        attributes: 0,
        blocks: 1,
        flags: kernels.flags & !fs_core::gfs2::disk::DinodeFlags::EA_INDIRECT,
        ..kernels.clone()
    };
    let held: Vec<usize> = (0..device.index().groups().len()).collect();
    let space = Space::new(device.index(), &held);
    let mut tx = Transaction::new(device, space, Time::default());
    steps(&mut tx, &mut ours, &kernels);
    assert_eq!(layout(&tx, &ours), layout(&tx, &kernels), "{path}");
}

fn set(tx: &mut Transaction<'_>, inode: &mut Dinode, name: &[u8], value: &[u8]) {
    let set = attribute::set(tx, inode, USER, name, value, SetMode::Any);
    set.unwrap_or_else(|error| panic!("{}: {error}", String::from_utf8_lossy(name)));
}

#[test]
fn attribute_layout_matches_the_kernel() {
    let scratch = tempfile::tempdir().expect("a directory");
    for volume in recorded::CLEAN {
        let path = scratch.path().join(volume);
        recorded::write(&recorded::image(volume), &path);
        check(&path, &recorded::expected(volume));
    }
}

fn check(path: &Path, expected: &serde_json::Value) {
    let device = Device::open(path, Access::Read).expect("a volume");
    // Hundreds of names, numbered as they were set: each went to the first place that had room.
    compare(&device, expected, "xattr/many", |tx, ours, kernels| {
        let mut all = attribute::list(tx, kernels).expect("a list");
        all.sort_by_key(|attribute| {
            let name = String::from_utf8(attribute.name.clone()).expect("text");
            let number = name.split('_').nth(1).expect("a number").parse::<u32>();
            number.expect("a number")
        });
        for attribute in all {
            let value = attribute::value(tx, kernels, &attribute).expect("a value");
            set(tx, ours, &attribute.name, &value);
        }
    });
    // Twenty names; every third was removed, one got a longer value, and one an empty one.
    compare(&device, expected, "xattr/removed", |tx, ours, _| {
        let name = |nth: usize| format!("r{nth}").into_bytes();
        for nth in 0..20 {
            set(tx, ours, &name(nth), &vec![0; 20 + nth]);
        }
        for nth in (0..20).step_by(3) {
            let removed = attribute::remove(tx, ours, USER, &name(nth));
            removed.expect("it was set");
        }
        set(tx, ours, &name(1), &[0; 100]);
        set(tx, ours, &name(2), &[]);
    });
}
