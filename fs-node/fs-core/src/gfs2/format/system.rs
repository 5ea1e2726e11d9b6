//! Creates a new gfs2 volume's hidden system files and its root directory, in the same order as `mkfs.gfs2`.

use alloc::format;
use alloc::vec::Vec;

use super::draft::Draft;
use super::journal::Journal;
use super::names::Name;
use super::options::{FormatError, Options};
use crate::gfs2::disk::{
    Dinode, DinodeFlags, FileType, IndexEntry, Inum, QuotaRecord, StatfsChange,
};
use crate::gfs2::journal::add::INUM_RANGE_BYTES;

/// `GFS2_FORMAT_RI` and `GFS2_FORMAT_QU`: the payload formats of the resource group index and the quota file.
const PAYLOAD_INDEX: u32 = 1100;
const PAYLOAD_QUOTA: u32 = 1500;

/// The two top directories: the master directory of the system files, and the root that users see as `/`.
pub(super) struct TopDirectories {
    pub(super) master: Inum,
    pub(super) root: Inum,
}

impl Draft {
    /// Creates the system files and the root directory. The `journals` already exist, and only get their names here.
    pub(super) fn system(
        &mut self,
        options: &Options,
        journals: &[Journal],
    ) -> Result<TopDirectories, FormatError> {
        let mut master = self.create(FileType::Directory, 0o755)?;
        let top = master.inum;
        let mut journal_index = self.create(FileType::Directory, 0o700)?;
        let names = journals.iter().enumerate();
        let names = names.map(|(nth, journal)| Name::new(format!("journal{nth}"), &journal.inode));
        self.directory(&mut journal_index, top, names.collect())?;
        let per_node = self.per_node(options, top)?;
        // The contents of these two are written last: they depend on how many inodes and blocks are allocated.
        let (inum, statfs) = (self.small_file()?, self.small_file()?);
        let group_index = self.group_index()?;
        let quota = self.quota()?;
        let names = [
            ("jindex", &journal_index),
            ("per_node", &per_node),
            ("inum", &inum),
            ("statfs", &statfs),
            ("rindex", &group_index),
            ("quota", &quota),
        ];
        let names = names.map(|(name, inode)| Name::new(name, inode));
        let root = self.root(options)?;
        self.directory(&mut master, top, names.into())?;
        let next = self.next_formal();
        self.finish(inum, &next.to_be_bytes())?;
        let mut numbers = [0; StatfsChange::BYTES];
        self.numbers().encode(&mut numbers, 0);
        self.finish(statfs, &numbers)?;
        Ok(TopDirectories {
            master: top,
            root: root.inum,
        })
    }

    /// Creates the directory `per_node`, with three files for each journal.
    fn per_node(&mut self, options: &Options, parent: Inum) -> Result<Dinode, FormatError> {
        let mut directory = self.create(FileType::Directory, 0o700)?;
        let mut names = Vec::new();
        for node in 0..options.journals {
            let range = self.small_file()?;
            let range = self.finish(range, &[0; INUM_RANGE_BYTES])?;
            names.push(Name::new(format!("inum_range{node}"), &range));
            let statfs = self.small_file()?;
            let statfs = self.finish(statfs, &[0; StatfsChange::BYTES])?;
            names.push(Name::new(format!("statfs_change{node}"), &statfs));
            let quota = self.quota_change(options.quota_change_mib)?;
            names.push(Name::new(format!("quota_change{node}"), &quota));
        }
        self.directory(&mut directory, parent, names)?;
        Ok(directory)
    }

    /// Creates a node's quota change file, with no changes in it. Its data blocks are identical, and so are not stored.
    fn quota_change(&mut self, mib: u32) -> Result<Dinode, FormatError> {
        let mut inode = self.create(FileType::Regular, 0o600)?;
        let blocks = u64::from(mib) << (20 - self.geometry.block_shift());
        // Start with a height that can address one block more than the file has, so that no pointers have to move.
        let height = self.geometry.height_for(blocks);
        inode.height = height.expect("a tree can address 64 MiB") as u16;
        for nth in 0..blocks {
            self.append(&mut inode, nth)?;
        }
        inode.size = blocks << self.geometry.block_shift();
        self.put(&inode);
        Ok(inode)
    }

    /// Creates the resource group index, with space allocated for one more entry, so that even a full volume can grow.
    fn group_index(&mut self) -> Result<Dinode, FormatError> {
        let mut inode = self.small_file()?;
        inode.payload = PAYLOAD_INDEX;
        let size = self.sections.len() * IndexEntry::BYTES;
        let mut bytes = alloc::vec![0; size + IndexEntry::BYTES];
        let places = bytes.chunks_exact_mut(IndexEntry::BYTES);
        for (section, place) in self.sections.iter().zip(places) {
            section.entry.encode(place);
        }
        self.write(&mut inode, &bytes)?;
        inode.size = size as u64;
        self.put(&inode);
        Ok(inode)
    }

    /// Creates the quota file, with records for user 0 and group 0. Each is charged for the root directory's block.
    fn quota(&mut self) -> Result<Dinode, FormatError> {
        let mut inode = self.small_file()?;
        inode.payload = PAYLOAD_QUOTA;
        let record = QuotaRecord {
            value: 1,
            ..QuotaRecord::default()
        };
        let mut bytes = [0; 2 * QuotaRecord::BYTES];
        for place in bytes.chunks_exact_mut(QuotaRecord::BYTES) {
            record.encode(place);
        }
        self.finish(inode, &bytes)
    }

    fn root(&mut self, options: &Options) -> Result<Dinode, FormatError> {
        let mut root = self.create(FileType::Directory, 0o755)?;
        root.flags = DinodeFlags::empty();
        root.flags
            .set(DinodeFlags::INHERIT_JDATA, options.journaled_data);
        let own = root.inum;
        self.directory(&mut root, own, Vec::new())?;
        Ok(root)
    }

    /// Creates an empty system file with journaled data.
    fn small_file(&mut self) -> Result<Dinode, FormatError> {
        let mut inode = self.create(FileType::Regular, 0o600)?;
        inode.flags |= DinodeFlags::JDATA;
        Ok(inode)
    }

    /// Writes the file's data and then its dinode.
    fn finish(&mut self, mut inode: Dinode, data: &[u8]) -> Result<Dinode, FormatError> {
        self.write(&mut inode, data)?;
        self.put(&inode);
        Ok(inode)
    }
}
