//! Compares the volumes that our mkfs makes with those of `mkfs.gfs2`, file by file, if they have hashed directories.
//! `mkfs.gfs2` adds names one at a time, while we write each directory at once. So block addresses differ, but nothing
//! else may.

use std::collections::BTreeMap;

use fs_core::gfs2::disk::{Dinode, Inum};
use fs_core::gfs2::format::lay_out;
use fs_core::gfs2::{Blocks, directory, file, inode};
use glockwork_testing::needs::has_gfs2_utils;

use super::theirs::Theirs;
use crate::volume::Volume;

/// A file's inode, without its number and allocation goals, and its data.
type File = (Dinode, Vec<u8>);

/// Collects all files below a directory, by path. Omits the data of `rindex` and of large files, such as journals.
fn walk(blocks: &dyn Blocks, number: u64, path: &str, files: &mut BTreeMap<String, File>) {
    let mut dinode = inode(blocks, number).expect("an inode");
    let mut data = Vec::new();
    if dinode.is_directory() {
        for listed in directory::list(blocks, &dinode).expect("names") {
            let name = String::from_utf8(listed.name).expect("a UTF-8 name");
            if !matches!(name.as_str(), "." | "..") {
                let number = listed.found.inum.address;
                walk(blocks, number, &format!("{path}/{name}"), files);
            }
        }
    } else if dinode.size < 1 << 20 && !path.ends_with("rindex") {
        data = file::read_all(blocks, &dinode, 1 << 20).expect("data");
    }
    dinode.inum = Inum::default();
    (dinode.goal_metadata, dinode.goal_data) = (0, 0);
    files.insert(path.into(), (dinode, data));
}

fn files(volume: &Volume) -> BTreeMap<String, File> {
    let (mut files, master) = (BTreeMap::new(), volume.superblock.master.address);
    walk(&volume.image, master, "master", &mut files);
    walk(&volume.image, volume.root(), "root", &mut files);
    files
}

#[test]
fn every_file_matches_mkfs_gfs2() {
    if !has_gfs2_utils() {
        return;
    }
    for (mib, arguments) in [
        (40, "-p lock_nolock -b 512"),
        (40, "-p lock_nolock -b 512 -j 2"),
        (100, "-p lock_nolock -b 1024 -j 5 -J 8"),
        (150, "-p lock_nolock -b 512 -j 8 -J 8"),
    ] {
        let theirs = Theirs::make(mib, arguments);
        let layout = lay_out(&theirs.options(mib, arguments)).expect("a volume");
        let ours = Volume::new(layout.image(), layout.superblock().clone());
        ours.check();
        let theirs = Volume::load(&theirs.scratch.0);
        assert_eq!(ours.image.index, theirs.image.index, "{arguments}");
        let (ours, theirs) = (files(&ours), files(&theirs));
        for ((path, ours), (theirs_path, theirs)) in ours.iter().zip(&theirs) {
            assert_eq!(path, theirs_path, "{arguments}");
            assert_eq!(ours, theirs, "{path} of {arguments}");
        }
        assert_eq!(ours.len(), theirs.len());
    }
}
