//! Finds gfs2's hidden system files, which hold a volume's resource group index, statfs counts, quotas and journals.

use alloc::string::String;
use alloc::vec::Vec;

use glock_core::GlockName;

use super::disk::{BlockKind, Dinode, Superblock};
use super::limits::JOURNALS_MAX;
use super::{Blocks, Corrupt, Error, directory, file};

/// The inode addresses of the system files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct System {
    /// The directory of the journals.
    pub journal_index: u64,
    /// The directory of the per-node files.
    pub per_node: u64,
    /// The obsolete counter of formal inode numbers.
    pub inum: u64,
    /// The volume's statfs counts: a [`super::disk::StatfsChange`].
    pub statfs: u64,
    /// The resource groups: a list of [`super::disk::IndexEntry`].
    pub group_index: u64,
    /// All quotas: a list of [`super::disk::QuotaRecord`].
    pub quota: u64,
    /// The journals and their per-node files. No journal is permanently assigned to a node.
    pub journals: Vec<JournalFiles>,
}

/// The inode addresses of a journal and of the per-node files that belong to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalFiles {
    pub journal: u64,
    /// The node's unpublished statfs changes: a [`super::disk::StatfsChange`].
    pub statfs: u64,
    /// The node's unpublished quota changes: [`super::disk::QuotaChange`]s, after a header in each block.
    pub quota: u64,
}

/// Reads the inode in block `number`. The caller holds its glock.
pub fn inode(blocks: &dyn Blocks, number: u64) -> Result<Dinode, Error> {
    let block = blocks.read_kind(number, GlockName::inode(number), BlockKind::Dinode)?;
    Ok(Dinode::decode(&block, number)?)
}

impl System {
    /// Looks up the system files. A missing one is [`Error::Corrupt`].
    pub fn find(blocks: &dyn Blocks, superblock: &Superblock) -> Result<Self, Error> {
        let master = inode(blocks, superblock.master.address)?;
        let named = |directory: &Dinode, name: &str| {
            let found = directory::look_up(blocks, directory, name.as_bytes())?;
            let missing = || Corrupt::pointer(directory.inum.address, 0);
            Ok::<u64, Error>(found.ok_or_else(missing)?.inum.address)
        };
        let journal_index = named(&master, "jindex")?;
        let per_node = named(&master, "per_node")?;
        let (index, nodes) = (inode(blocks, journal_index)?, inode(blocks, per_node)?);
        let mut journals = Vec::new();
        for number in 0..JOURNALS_MAX {
            let name = alloc::format!("journal{number}");
            let found = directory::look_up(blocks, &index, name.as_bytes())?;
            let Some(journal) = found else {
                break;
            };
            let own = |what: &str| -> String { alloc::format!("{what}{number}") };
            journals.push(JournalFiles {
                journal: journal.inum.address,
                statfs: named(&nodes, &own("statfs_change"))?,
                quota: named(&nodes, &own("quota_change"))?,
            });
        }
        Ok(Self {
            journal_index,
            per_node,
            inum: named(&master, "inum")?,
            statfs: named(&master, "statfs")?,
            group_index: named(&master, "rindex")?,
            quota: named(&master, "quota")?,
            journals,
        })
    }

    /// Reads the file `rindex`, for [`super::space::Index::decode`].
    pub fn group_index(blocks: &dyn Blocks, superblock: &Superblock) -> Result<Vec<u8>, Error> {
        /// Enough for a million resource groups, or a volume of two pebibytes.
        const BYTES_MAX: usize = 96 << 20;
        let master = inode(blocks, superblock.master.address)?;
        let found = directory::look_up(blocks, &master, b"rindex")?;
        let missing = || Corrupt::pointer(superblock.master.address, 0);
        let index = inode(blocks, found.ok_or_else(missing)?.inum.address)?;
        file::read_all(blocks, &index, BYTES_MAX)
    }
}
