//! Tests our gfs2 code for seeking, truncating, punching and writing on *recorded* volumes: images that Linux wrote,
//! stored with its listing of their files.

use fs_core::gfs2::disk::{Dinode, SUPERBLOCK_OFFSET, StatfsChange, Superblock, Time};
use fs_core::gfs2::space::{Index, Space};
use fs_core::gfs2::{Error, Image, Progress, System, Transaction, file, inode};
use glockwork_testing::{gfs2_utils, recorded};
use serde_json::Value;

/// A recorded volume in memory.
struct Volume {
    image: Image,
    statfs: u64,
}

impl Volume {
    fn load(bytes: &[u8]) -> Self {
        let superblock = Superblock::decode(&bytes[SUPERBLOCK_OFFSET as usize..]);
        let superblock = superblock.expect("a superblock");
        let block_bytes = superblock.geometry.block_bytes();
        let length = (bytes.len() / block_bytes) as u64;
        let mut image = Image::new(superblock.geometry, length);
        let zeros = vec![0; block_bytes];
        for (number, block) in (0..).zip(bytes.chunks(block_bytes)) {
            if *block != zeros[..block.len()] {
                image.write(number, block.into());
            }
        }
        let index = System::group_index(&image, &superblock).expect("its index");
        image.index = Index::decode(&index, superblock.geometry, length).expect("a sound index");
        let system = System::find(&image, &superblock).expect("its files");
        let statfs = system.statfs;
        Self { image, statfs }
    }

    fn run<T>(&mut self, work: impl FnOnce(&mut Transaction<'_>) -> Result<T, Error>) -> T {
        let held: Vec<usize> = (0..self.image.index.groups().len()).collect();
        let space = Space::new(&self.image.index, &held);
        let mut tx = Transaction::new(&self.image, space, Time::default());
        let done = work(&mut tx).expect("a sound file");
        let changes = tx.finish();
        self.image.apply(&changes);
        let numbers = self.image.edit(self.statfs);
        let total = StatfsChange::decode(numbers, Dinode::BYTES) + changes.statfs;
        total.encode(numbers, Dinode::BYTES);
        done
    }

    fn truncate(&mut self, file: &mut Dinode, size: u64) {
        loop {
            let truncated = self.run(|tx| file::truncate(tx, file, size));
            if let Some(stale) = truncated.stale {
                self.image.edit(stale.address)[stale.bytes].fill(0);
            }
            if truncated.progress == Progress::Done {
                return;
            }
        }
    }

    /// Returns the offset and length of each of a file's data ranges.
    fn data(&self, file: &Dinode) -> Vec<(u64, u64)> {
        let mut found = Vec::new();
        let mut at = 0;
        while let Some(start) = file::seek_data(&self.image, file, at).expect("a sound file") {
            let end = file::seek_hole(&self.image, file, start).expect("a sound file");
            at = end.expect("the end of the file is a hole");
            found.push((start, at - start));
        }
        found
    }
}

/// Lists a recorded volume's files: each inode's block, and the data ranges from `SEEK_DATA` and `SEEK_HOLE`.
fn files(expected: &Value) -> Vec<(u64, Vec<(u64, u64)>)> {
    let entries = expected["entries"].as_array().expect("entries").iter();
    let files = entries.filter(|entry| entry["type"] == "file" && entry["extents"].is_array());
    let number = |value: &Value| value.as_u64().expect("a number");
    let files = files.map(|entry| {
        let extents = entry["extents"].as_array().expect("extents").iter();
        let extents = extents.map(|extent| (number(&extent[0]), number(&extent[1])));
        (number(&entry["ino"]), extents.collect())
    });
    files.collect()
}

#[test]
fn data_ranges_match_the_kernel() {
    for name in recorded::CLEAN {
        let volume = Volume::load(&recorded::image(name));
        let files = files(&recorded::expected(name));
        assert!(files.len() > 100, "{name}: {} files", files.len());
        for (number, extents) in files {
            let file = inode(&volume.image, number).expect("an inode");
            assert_eq!(volume.data(&file), extents, "{name}: inode {number}");
        }
    }
}

#[test]
fn truncating_punching_and_writing_kernel_files_passes_fsck() {
    for name in recorded::CLEAN {
        let mut bytes = recorded::image(name);
        let mut volume = Volume::load(&bytes);
        let block_bytes = bytes.len() / volume.image.length() as usize;
        for (nth, (number, extents)) in files(&recorded::expected(name)).iter().enumerate() {
            let mut file = inode(&volume.image, *number).expect("an inode");
            match (nth % 4, extents.last()) {
                (0, _) => volume.truncate(&mut file, 0),
                (1, Some(&(start, length))) => volume.truncate(&mut file, start + length / 2),
                (2, Some(&(start, length))) if !file.is_stuffed() => {
                    let first = start / block_bytes as u64;
                    let blocks = first..first + length.div_ceil(block_bytes as u64);
                    let punch = |volume: &mut Volume, file: &mut Dinode| {
                        volume.run(|tx| file::punch(tx, file, blocks.clone()))
                    };
                    while punch(&mut volume, &mut file) == Progress::More {}
                    assert_eq!(volume.data(&file), extents[..extents.len() - 1]);
                }
                _ => {
                    let written = volume.run(|tx| file::write(tx, &mut file, 5000, &[7; 5000]));
                    assert_eq!(written, 5000);
                }
            }
        }
        for (number, block) in volume.image.written() {
            let at = number as usize * block_bytes;
            bytes[at..at + block_bytes].copy_from_slice(block);
        }
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("image");
        recorded::write(&bytes, &path);
        if let Some(fsck) = gfs2_utils::verdict(&path) {
            assert_eq!(fsck, (0, String::new()), "{name}");
        }
    }
}
