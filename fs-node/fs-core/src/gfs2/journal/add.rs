//! Adds a journal to an existing gfs2 volume, as `gfs2_jadd` does, so that one more node can mount the volume.
//!
//! A crash must not leave a half-built journal in use. So the journal is built as an unlinked file, which is freed
//! after a crash, and a single transaction then publishes it. To publish a journal means to add entries to two
//! subdirectories of gfs2's hidden master directory: `jindex`, which lists the journals, and `per_node`, which lists
//! each node's other system files.
//!
//! The transaction cannot simply modify those two directories. A node that replays the transaction after a crash must
//! first read them to find the journals, and they might be half written. Instead, the transaction writes enlarged
//! copies of both directories before it commits, and then points the master directory at the copies. Both entries lie
//! in the master directory's first sector, so they change atomically.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;

use glock_core::GlockName;

use super::Journal;
use crate::gfs2::disk::{
    BlockKind, Dinode, DinodeFlags, Inum, LogFlags, LogHeader, StatfsChange, Time,
};
use crate::gfs2::namespace::{self, Content, New};
use crate::gfs2::{Block, Blocks, Error, Progress, System, Transaction, directory, file, inode};

/// The size of `gfs2_inum_range`, which is obsolete.
pub(in crate::gfs2) const INUM_RANGE_BYTES: usize = 16;

/// The size of a node's file of quota changes: the default of `mkfs.gfs2`.
const QUOTA_CHANGE_BYTES: u64 = 1 << 20;

/// The type, permissions and owner of the new system files.
const FILE: New<'static> = New {
    content: Content::Regular,
    permissions: 0o600,
    uid: 0,
    gid: 0,
};

/// Creates the empty file of a new journal. The caller holds the glock of the directory `master`.
///
/// # Errors
/// As [`namespace::create_unnamed`].
pub fn begin(tx: &mut Transaction<'_>, master: u64) -> Result<Inum, Error> {
    let mut journal = namespace::create_unnamed(tx, master, &FILE)?;
    journal.flags = DinodeFlags::SYSTEM;
    tx.put_inode(&journal)?;
    Ok(journal.inum)
}

/// Does one step of extending the file `journal` to `mib` MiB. The caller then writes [`empty_block`] to each position.
///
/// # Errors
/// As [`file::allocate`].
pub fn extend(tx: &mut Transaction<'_>, journal: u64, mib: u32) -> Result<Progress, Error> {
    let shift = tx.geometry().block_shift();
    let mut dinode = inode(tx, journal)?;
    let blocks = dinode.size >> shift..u64::from(mib) << (20 - shift);
    let end = file::allocate(tx, &mut dinode, blocks.clone())?.end;
    dinode.size = end << shift;
    tx.put_inode(&dinode)?;
    Ok(match end < blocks.end {
        true => Progress::More,
        false => Progress::Done,
    })
}

/// Builds a block of a journal that was never used, and returns it with its address.
#[must_use]
pub fn empty_block(journal: &Journal, position: u32) -> (u64, Block) {
    let address = journal.address(position);
    let mut block = alloc::vec![0; journal.geometry().block_bytes()];
    empty_header(journal.files.journal, position, address).encode(&mut block);
    (address, block.into())
}

/// Builds the header of an empty flush, which makes a node find the journal clean.
pub(in crate::gfs2) fn empty_header(journal: u64, position: u32, address: u64) -> LogHeader {
    LogHeader {
        session: 0,
        sequence: position.into(),
        flags: LogFlags::UNMOUNT | LogFlags::USERSPACE,
        tail: 0,
        position,
        written: Time::default(),
        address,
        journal,
        statfs: 0,
        quota: 0,
        local: StatfsChange::default(),
    }
}

/// Makes the file `journal`, which must be completely on disk, the volume's next journal. Returns the old `jindex` and
/// `per_node`. They must not be freed before the changed master directory has been written back to its own block.
///
/// The caller holds the glocks of the file, of `master`, and of the two directories in `system`.
///
/// # Errors
/// [`Error::Exists`] if an interrupted `gfs2_jadd` has left files behind; [`Error::Corrupt`], [`Error::Io`], and
/// allocation errors.
pub fn publish(
    tx: &mut Transaction<'_>,
    master: u64,
    system: &System,
    journal: u64,
) -> Result<[Inum; 2], Error> {
    let number = system.journals.len();
    let mut master = inode(tx, master)?;
    let (old_index, index) = replace_directory(tx, &mut master, b"jindex", system.journal_index)?;
    let (old_nodes, nodes) = replace_directory(tx, &mut master, b"per_node", system.per_node)?;
    namespace::link_unnamed(tx, journal, index, format!("journal{number}").as_bytes())?;
    let create = |tx: &mut Transaction<'_>, name: &str| {
        namespace::create(tx, nodes, format!("{name}{number}").as_bytes(), &FILE)
    };
    for (name, bytes) in [
        ("inum_range", INUM_RANGE_BYTES),
        ("statfs_change", StatfsChange::BYTES),
    ] {
        let mut small = create(tx, name)?;
        small.flags = DinodeFlags::SYSTEM | DinodeFlags::JDATA;
        small.size = bytes as u64;
        tx.put_inode(&small)?;
    }
    let quota = create(tx, "quota_change")?;
    fill_quota_change(tx, quota)?;
    let new: BTreeSet<GlockName> = tx.new_inodes().map(GlockName::inode).collect();
    let blocks = tx.changes.blocks.iter();
    let blocks = blocks.filter(|(_, changed)| new.contains(&changed.under));
    let early = blocks.map(|(&number, changed)| (number, Block::clone(&changed.block)));
    tx.changes.ordered.extend(early);
    Ok([old_index, old_nodes])
}

/// Replaces the master's directory `name`, which is in block `old`, by a copy. Returns the original, and the copy's
/// block.
fn replace_directory(
    tx: &mut Transaction<'_>,
    master: &mut Dinode,
    name: &[u8],
    old: u64,
) -> Result<(Inum, u64), Error> {
    let mut old = inode(tx, old)?;
    let new = New {
        content: Content::Directory,
        permissions: old.mode,
        ..FILE
    };
    let mut copy = namespace::allocate(tx, master, master.goal_metadata, &new)?;
    copy.flags = DinodeFlags::SYSTEM | DinodeFlags::JDATA;
    let number = copy.inum.address;
    let block = tx.create(number, GlockName::inode(number), BlockKind::Dinode);
    copy.encode(block);
    directory::put_first_entries(block, copy.inum, master.inum);
    for listed in directory::list(tx, &old)? {
        if matches!(&listed.name[..], b"." | b"..") {
            continue;
        }
        // The entry needs only the number and the type. Do not read the real inode, which another node may have locked.
        let named = Dinode {
            inum: listed.found.inum,
            mode: listed.found.kind.mode(),
            ..copy.clone()
        };
        directory::add(tx, &mut copy, &listed.name, &named)?;
    }
    directory::replace(tx, master, name, &copy)?;
    old.links = 0;
    tx.put_inode(&old)?;
    tx.mark_unlinked(old.inum.address)?;
    Ok((old.inum, number))
}

fn fill_quota_change(tx: &mut Transaction<'_>, mut quota: Dinode) -> Result<(), Error> {
    let count = QUOTA_CHANGE_BYTES >> tx.geometry().block_shift();
    quota.flags = DinodeFlags::SYSTEM;
    let (mut at, mut extents) = (0, Vec::new());
    while at < count {
        let allocated = file::allocate(tx, &mut quota, at..count)?;
        at = allocated.end;
        extents.extend(allocated.new);
    }
    let glock = GlockName::inode(quota.inum.address);
    for extent in extents {
        let first = extent.address.expect("it was just allocated");
        for number in first..first + extent.length() {
            tx.create(number, glock, BlockKind::QuotaChange);
        }
    }
    quota.size = QUOTA_CHANGE_BYTES;
    tx.put_inode(&quota)
}
