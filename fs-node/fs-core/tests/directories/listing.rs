//! Tests listing a gfs2 directory in batches: the kernel's order and readdir cookies, and changes between batches.

use std::collections::{BTreeMap, BTreeSet};

use fs_core::gfs2::directory::{self, Listed};

use super::names::{KINDS, Kind, name};
use super::with_names;
use crate::volume::Volume;

fn is_dots(listed: &Listed) -> bool {
    listed.name == b"." || listed.name == b".."
}

/// Lists a directory in batches of `names_max`, and calls `meanwhile` with each batch before reading the next.
fn list_in_batches(
    volume: &mut Volume,
    number: u64,
    names_max: usize,
    mut meanwhile: impl FnMut(&mut Volume, &[Listed]),
) -> Vec<Listed> {
    let mut all = Vec::new();
    let mut next = Some(0);
    while let Some(cookie) = next {
        let batch = directory::list_from(&volume.image, &volume.inode(number), cookie, names_max);
        let mut batch = batch.expect("a sound directory");
        assert!(batch.names.len() <= names_max);
        batch.names.retain(|listed| !is_dots(listed));
        meanwhile(volume, &batch.names);
        all.extend(batch.names);
        next = batch.next;
    }
    all
}

#[test]
fn order_and_cookies_match_the_kernel() {
    let text = include_str!("kernel-listings.txt");
    let mut directories: BTreeMap<&str, Vec<(u64, Vec<u8>)>> = BTreeMap::new();
    let mut at = "";
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let (first, second) = line.split_once(' ').expect("two words");
        if first == "directory" {
            at = second;
            continue;
        }
        let byte = |at| u8::from_str_radix(&second[at..at + 2], 16).expect("a byte");
        let name = (0..second.len()).step_by(2).map(byte).collect();
        let cookie = first.parse().expect("a number");
        directories.entry(at).or_default().push((cookie, name));
    }
    assert_eq!(directories.len(), 3);
    for (what, expected) in directories {
        let names = expected.iter().map(|(_, name)| name);
        let (mut volume, _, number) = with_names(4096, names);
        for names_max in [1, 10, 1000] {
            let listed = list_in_batches(&mut volume, number, names_max, |_, _| ());
            // Ignore the cookie's upper half. It distinguishes colliding names, and the kernel's cookies lack it.
            let given = |listed: &Listed| (listed.next & u64::from(u32::MAX), listed.name.clone());
            let given: Vec<_> = listed.iter().map(given).collect();
            let name = |(_, name): &(u64, Vec<u8>)| name.clone();
            let [mine, theirs] = [&given, &expected].map(|all| all.iter().map(name).collect());
            let (mine, theirs): (Vec<_>, Vec<_>) = (mine, theirs);
            assert_eq!(mine, theirs, "{what} in pieces of {names_max}");
            if names_max == 1000 {
                assert_eq!(given, expected, "{what}");
            }
        }
    }
}

/// Removes each batch before listing the next, as `rm -r` does. No name may be missed or repeated.
#[test]
fn removing_names_while_listing_misses_none() {
    let names: BTreeSet<_> = KINDS
        .into_iter()
        .flat_map(|kind| (0..120).map(move |nth| name(kind, nth)))
        .collect();
    for names_max in [1, 7, 100] {
        let (mut volume, file, number) = with_names(1024, &names);
        let listed = list_in_batches(&mut volume, number, names_max, |volume, names| {
            for listed in names {
                volume.unlink(file, number, &listed.name);
            }
        });
        assert_eq!(listed.len(), names.len());
        assert_eq!(volume.inode(number).entries, 2);
        volume.check();
    }
}

/// During the listing, other names are added and removed on both sides of its position, and leaves split.
#[test]
fn names_that_stay_are_listed_once() {
    let staying: BTreeSet<_> = (0..300)
        .flat_map(|nth| [name(Kind::Plain, nth), name(Kind::SamePosition, nth % 20)])
        .collect();
    let (mut volume, file, number) = with_names(512, &staying);
    let mut others = 0;
    let listed = list_in_batches(&mut volume, number, 9, |volume, _| {
        for nth in others..others + 20 {
            volume.link(file, number, &name(Kind::Plain, 1000 + nth));
        }
        for nth in (others..others + 20).step_by(2) {
            volume.unlink(file, number, &name(Kind::Plain, 1000 + nth));
        }
        others += 20;
    });
    let given = listed.into_iter().map(|listed| listed.name);
    let given: Vec<_> = given.filter(|name| staying.contains(name)).collect();
    assert_eq!(given.len(), staying.len());
    assert_eq!(BTreeSet::from_iter(given), staying);
}
