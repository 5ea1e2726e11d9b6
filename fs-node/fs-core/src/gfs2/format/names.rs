//! Writes the directories of a new gfs2 volume, for `mkfs`. All entries of a directory are known in advance. They go
//! into its inode's block if they fit, and otherwise into leaf blocks that a hash table points to.

use alloc::string::String;
use alloc::vec::Vec;

use super::draft::Draft;
use super::options::FormatError;
use crate::gfs2::directory::fill;
use crate::gfs2::disk::{
    BlockKind, Dinode, DinodeFlags, Entry, FileType, Inum, Leaf, PAYLOAD_DIRECTORY,
};
use crate::gfs2::limits::HASH_DEPTH_MAX;

/// A name and the inode that it refers to.
pub(super) struct Name {
    pub(super) name: String,
    pub(super) inum: Inum,
    pub(super) kind: FileType,
}

impl Name {
    pub(super) fn new(name: impl Into<String>, inode: &Dinode) -> Self {
        Self {
            name: name.into(),
            inum: inode.inum,
            kind: inode.file_type().expect("an inode that was just made"),
        }
    }

    fn entry(&self) -> (Entry, &str) {
        let entry = Entry::new(self.inum, self.kind, self.name.as_bytes());
        (entry, &self.name)
    }
}

/// Entries whose hashes share the leading `depth` bits.
struct Bucket<'a> {
    depth: u16,
    entries: Vec<(Entry, &'a str)>,
}

impl Draft {
    /// Writes `directory` and its dinode, with the entries `.`, `..` for `parent`, and `names`.
    pub(super) fn directory(
        &mut self,
        directory: &mut Dinode,
        parent: Inum,
        names: Vec<Name>,
    ) -> Result<(), FormatError> {
        let dots = [(".", directory.inum), ("..", parent)].map(|(name, inum)| Name {
            name: name.into(),
            inum,
            kind: FileType::Directory,
        });
        let names: Vec<Name> = dots.into_iter().chain(names).collect();
        let below = names[2..]
            .iter()
            .filter(|name| name.kind == FileType::Directory);
        directory.links = 2 + below.count() as u32;
        directory.entries = names.len() as u32;
        directory.flags |= DinodeFlags::JDATA;
        directory.payload = PAYLOAD_DIRECTORY;
        directory.size = self.geometry.stuffed_bytes() as u64;
        let entries: Vec<_> = names.iter().map(Name::entry).collect();
        if bytes(&entries) <= self.geometry.stuffed_bytes() {
            fill(self.edit(directory.inum.address), Dinode::BYTES, &entries);
        } else {
            self.hashed(directory, entries)?;
        }
        self.put(directory);
        Ok(())
    }

    /// Distributes the entries over leaves, each only as deep as its entries need to fit, and writes the hash table
    /// that points to them.
    fn hashed(
        &mut self,
        directory: &mut Dinode,
        entries: Vec<(Entry, &str)>,
    ) -> Result<(), FormatError> {
        let mut buckets = Vec::new();
        split(
            Bucket { depth: 0, entries },
            self.geometry.leaf_bytes(),
            &mut buckets,
        );
        let least = self.geometry.hash_pointers_min().trailing_zeros() as u16;
        let depths = buckets.iter().map(|bucket| bucket.depth);
        let depth = depths.fold(least, u16::max);
        directory.flags |= DinodeFlags::EXHASH;
        directory.payload = 0;
        directory.depth = depth;
        let mut table = Vec::with_capacity(8 << depth);
        for bucket in buckets {
            let number = self.metadata(directory, BlockKind::Leaf)?;
            let leaf = Leaf {
                depth: bucket.depth,
                entries: bucket.entries.len() as u16,
                next: 0,
                directory: directory.inum.address,
                distance: 1,
                modified: self.now,
            };
            let block = self.edit(number);
            leaf.encode(block);
            fill(block, Leaf::BYTES, &bucket.entries);
            for _ in 0..1 << (depth - bucket.depth) {
                table.extend_from_slice(&number.to_be_bytes());
            }
        }
        self.write(directory, &table)
    }
}

fn bytes(entries: &[(Entry, &str)]) -> usize {
    entries
        .iter()
        .map(|(_, name)| Entry::length(name.len()))
        .sum()
}

/// Splits a bucket by successive bits of the hash until each part fits into `room` bytes. Appends the parts in the
/// order of the hash table.
fn split<'a>(bucket: Bucket<'a>, room: usize, parts: &mut Vec<Bucket<'a>>) {
    if bytes(&bucket.entries) <= room {
        parts.push(bucket);
        return;
    }
    // The formatter chooses these names, at most three per journal, and their hashes never collide that much.
    assert!(bucket.depth < HASH_DEPTH_MAX, "too many hashes collide");
    let bit = 1 << (u32::BITS - 1 - u32::from(bucket.depth));
    let (ones, zeros) = bucket
        .entries
        .into_iter()
        .partition(|(entry, _)| entry.hash & bit != 0);
    let depth = bucket.depth + 1;
    for entries in [zeros, ones] {
        split(Bucket { depth, entries }, room, parts);
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;
    use crate::gfs2::disk::{Geometry, IndexEntry, Time};
    use crate::gfs2::format::section::Section;
    use crate::gfs2::limits::JOURNALS_MAX;

    /// Each node has three system files. The test's volume is too small for them all, so the names share one file.
    #[test]
    fn a_directory_holds_the_system_files_of_up_to_the_maximum_number_of_nodes() {
        let group = IndexEntry {
            address: 17,
            length: 1,
            data_start: 18,
            data_blocks: 1 << 16,
            bitmap_bytes: 1 << 14,
        };
        for bytes in [512, 1024, 2048, 4096] {
            let geometry = Geometry::new(bytes).expect("a block size");
            for nodes in (1..JOURNALS_MAX).step_by(31).chain([JOURNALS_MAX]) {
                let sections = alloc::vec![Section::new(group, 0)];
                let mut draft = Draft::new(geometry, Time::default(), sections);
                let directory = draft.create(FileType::Directory, 0o700);
                let mut directory = directory.expect("a free block");
                let file = draft.create(FileType::Regular, 0o600);
                let file = file.expect("a free block");
                let kinds = ["inum_range", "statfs_change", "quota_change"];
                let names = (0..nodes).flat_map(|node| kinds.map(|kind| format!("{kind}{node}")));
                let names = names.map(|name| Name::new(name, &file)).collect();
                let written = draft.directory(&mut directory, file.inum, names);
                assert_eq!(written, Ok(()), "{nodes} nodes, blocks of {bytes} bytes");
                assert_eq!(directory.entries, 2 + 3 * nodes);
            }
        }
    }
}
