//! Test workloads in which one node changes names and attributes that the other has cached; `shared.rs` runs them. A
//! *site* is one directory seen through two mounts. Even *sides* (threads) use one mount, odd sides the other.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};

use glockwork_testing::wait::until;

use crate::site::{Site, together};
use crate::stage::open_to_update;

/// Describes the paths that the changes touch. Lookups come first, because a listing would refresh the names.
fn view(site: &Site<'_>, side: usize) -> Vec<String> {
    let paths = ["a", "b", "d/a", "e/a", "d", "e", ""].map(|name| site.path(side, name));
    let describe = |path| {
        let attributes = fs::symlink_metadata(path).map(|found| {
            let times = (found.mtime(), found.mtime_nsec(), found.ctime_nsec());
            (
                found.ino(),
                found.len(),
                found.mode(),
                found.uid(),
                found.nlink(),
                times,
            )
        });
        let listing = fs::read_dir(path)
            .map(|all| BTreeSet::from_iter(all.map(|entry| entry.unwrap().file_name())));
        format!(
            "{:?}",
            (attributes, fs::read_link(path), fs::read(path), listing)
        )
    };
    paths.iter().map(describe).collect()
}

pub(crate) fn changes_show_at_once(site: &Site<'_>) {
    let changes = [
        "echo first >a",
        "echo more >>a",
        "chmod 600 a",
        "chown 7 a",
        "touch -d 2001-02-03 a",
        "truncate -s 2 a",
        "ln a b",
        "rm a",
        "echo second >a",
        "mv a b",
        "mkdir d",
        "mv b d/a",
        "ln -s d/a a",
        "mv d e",
        "ln -sf e/a a",
        "chmod 700 e",
        "rm -r e; echo file >e",
        "rm a e",
    ];
    for alternates in [0, 1] {
        for (step, change) in changes.iter().enumerate() {
            let side = step * alternates;
            let before = view(site, side + 1);
            site.sh(side, change);
            let after = view(site, side + 1);
            assert_ne!(after, before, "{change}");
            assert_eq!(after, view(site, side), "{change}");
        }
    }
}

pub(crate) fn one_node_wins_each_name(site: &Site<'_>) {
    let [one, other] = together(|side, _| {
        let wins = |number: &u32| {
            let made = File::create_new(site.path(side, &number.to_string()));
            made.map_err(|error| assert_eq!(error.kind(), ErrorKind::AlreadyExists))
                .is_ok()
        };
        (0..100).filter(wins).count()
    });
    assert_eq!(one + other, 100);
    for side in [0, 1] {
        assert_eq!(fs::read_dir(site.path(side, "")).unwrap().count(), 100);
    }
}

pub(crate) fn a_replaced_file_is_never_missing(site: &Site<'_>) {
    fs::write(site.path(0, "file"), "0").unwrap();
    together::<2, _>(|side, goes_on| {
        let (path, mut version, mut turns) = (site.path(side, "file"), 0_u64, 0);
        while goes_on(turns >= 20) {
            let before = version;
            if side == 0 {
                version += 1;
                fs::write(site.path(side, "new"), version.to_string()).unwrap();
                fs::rename(site.path(side, "new"), &path).unwrap();
            } else {
                let file = File::open(&path).unwrap();
                version = io::read_to_string(file).unwrap().parse().unwrap();
                assert!(version >= before, "{version} came after {before}");
            }
            turns += u32::from(version > before);
        }
    });
}

pub(crate) fn an_unlinked_file_stays_open_elsewhere(site: &Site<'_>) {
    let text = "old ".repeat(5_000);
    fs::write(site.path(0, "file"), &text).unwrap();
    let path = site.path(1, "file");
    let file = open_to_update(&path, 0);
    fs::remove_file(site.path(0, "file")).unwrap();
    assert!(!fs::exists(path).unwrap());
    // These files would get the unlinked file's blocks if they were free.
    for number in 0..10 {
        fs::write(site.path(0, &number.to_string()), [1; 20_000]).unwrap();
    }
    assert_eq!(file.metadata().unwrap().nlink(), 0);
    file.write_all_at(b"new", text.len() as u64).unwrap();
    file.sync_all().unwrap();
    assert!(io::read_to_string(file).unwrap() == text + "new");
}

/// Needs a volume on which nothing else happens, because it counts free blocks.
pub(crate) fn the_last_close_frees_an_unlinked_file(site: &Site<'_>) {
    // The node that removes the name frees the blocks, and the other's count lags behind.
    let free = || rustix::fs::statvfs(site.path(0, "")).unwrap().f_bfree;
    let empty = free();
    site.sh(0, "head -c 4M /dev/zero >file; sync file");
    let file = File::open(site.path(1, "file")).unwrap();
    fs::remove_file(site.path(0, "file")).unwrap();
    assert!(free() < empty - 1_000);
    drop(file);
    until("the blocks are free", || free() > empty - 100);
}

/// Needs a volume on which nothing else happens, or other files would take the numbers.
pub(crate) fn a_reused_inode_number_is_a_new_file(site: &Site<'_>) {
    let (mut numbers, mut round) = (BTreeSet::new(), 0);
    until("ten inode numbers were reused", || {
        round += 1;
        let name = if round % 3 == 0 { "new/file" } else { "new" };
        site.sh(
            0,
            &format!("mkdir -p $(dirname {name}); printf {round} >{name}"),
        );
        assert_eq!(site.read(name), round.to_string().as_bytes());
        numbers.insert(fs::metadata(site.path(1, "new")).unwrap().ino());
        site.sh(round / 2, "rm -r new; sync .");
        round - numbers.len() >= 10
    });
}
