//! Creates inodes on a gfs2 volume: files, directories, symbolic links and special files. Each on-disk inode (dinode)
//! has a block of its own, whose number identifies it.

use glock_core::GlockName;

use super::dentry::{check_absent, check_may_add};
use crate::gfs2::disk::{
    BlockKind, Dinode, DinodeFlags, FileType, Inum, PAYLOAD_DIRECTORY, name_hash,
};
use crate::gfs2::space::Index;
use crate::gfs2::{Blocks, Error, Transaction, directory};

/// `S_ISGID`.
const SET_GID: u32 = 0o2000;

/// The type and initial content of a new inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content<'a> {
    /// An empty file.
    Regular,
    /// A directory with `.` and `..`.
    Directory,
    /// A symbolic link to this target.
    Link(&'a [u8]),
    /// A character device of this major and minor number.
    CharacterDevice(u32, u32),
    /// A block device of this major and minor number.
    BlockDevice(u32, u32),
    /// A named pipe.
    Fifo,
    Socket,
}

impl Content<'_> {
    const fn file_type(&self) -> FileType {
        match self {
            Self::Regular => FileType::Regular,
            Self::Directory => FileType::Directory,
            Self::Link(_) => FileType::Link,
            Self::CharacterDevice(..) => FileType::CharacterDevice,
            Self::BlockDevice(..) => FileType::BlockDevice,
            Self::Fifo => FileType::Fifo,
            Self::Socket => FileType::Socket,
        }
    }
}

/// The parameters of a new inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct New<'a> {
    pub content: Content<'a>,
    /// The lower twelve bits of its mode, after the umask. Symbolic links ignore this and get 0777.
    pub permissions: u32,
    /// The creator, who becomes the owner.
    pub uid: u32,
    /// The creator's group. In a setgid directory the inode gets the directory's group instead.
    pub gid: u32,
}

/// Returns the block near which to allocate a new dinode. The allocator follows this goal only if the caller holds the
/// lock of its resource group, so a caller that holds no group yet should lock that group first. The goal is near the
/// parent, but subdirectories of a [`DinodeFlags::TOP_DIRECTORY`] are spread over the volume.
#[must_use]
pub fn goal(index: &Index, parent: &Dinode, name: &[u8], content: &Content<'_>) -> u64 {
    let is_top = parent.flags.contains(DinodeFlags::TOP_DIRECTORY);
    match is_top && *content == Content::Directory {
        true => index.spread(name_hash(name)),
        false => parent.goal_metadata,
    }
}

/// Creates an inode named `name` in the directory in block `parent`. Anything that must appear atomically with it, such
/// as attributes, belongs in the same transaction.
///
/// # Errors
/// [`Error::Exists`], [`Error::NotFound`] for a removed directory or an empty link target, [`Error::NotDirectory`],
/// [`Error::NotPermitted`], [`Error::NameTooLong`] for targets too, [`Error::TooManyLinks`], [`Error::TooLarge`],
/// [`Error::Invalid`], and allocation errors.
pub fn create(
    tx: &mut Transaction<'_>,
    parent: u64,
    name: &[u8],
    new: &New<'_>,
) -> Result<Dinode, Error> {
    let mut parent = super::dentry::parent(tx, parent)?;
    check_absent(tx, &parent, name)?;
    let is_directory = new.content == Content::Directory;
    check_may_add(&parent, is_directory)?;
    if let Content::Link(target) = new.content {
        check_target(tx, target)?;
    }
    let goal = goal(tx.space.index, &parent, name, &new.content);
    let inode = allocate(tx, &parent, goal, new)?;
    let number = inode.inum.address;
    let block = tx.create(number, GlockName::inode(number), BlockKind::Dinode);
    inode.encode(block);
    match new.content {
        Content::Directory => directory::put_first_entries(block, inode.inum, parent.inum),
        Content::Link(target) => block[Dinode::BYTES..][..target.len()].copy_from_slice(target),
        _ => (),
    }
    directory::add(tx, &mut parent, name, &inode)?;
    if is_directory {
        parent.links += 1;
        tx.put_inode(&parent)?;
    }
    Ok(inode)
}

/// Creates a regular file without a name, as `O_TMPFILE` does in the directory in block `parent`. The file is marked as
/// unlinked, so that it is freed after a crash.
///
/// # Errors
/// [`Error::Invalid`] for any other content, and as [`create`].
pub fn create_unnamed(
    tx: &mut Transaction<'_>,
    parent: u64,
    new: &New<'_>,
) -> Result<Dinode, Error> {
    let parent = super::dentry::parent(tx, parent)?;
    check_may_add(&parent, false)?;
    if new.content != Content::Regular {
        return Err(Error::Invalid);
    }
    let mut inode = allocate(tx, &parent, parent.goal_metadata, new)?;
    inode.links = 0;
    let number = inode.inum.address;
    inode.encode(tx.create(number, GlockName::inode(number), BlockKind::Dinode));
    tx.mark_unlinked(number)?;
    Ok(inode)
}

fn check_target(tx: &Transaction<'_>, target: &[u8]) -> Result<(), Error> {
    if target.is_empty() {
        return Err(Error::NotFound);
    }
    if target.contains(&0) {
        return Err(Error::Invalid);
    }
    match target.len() > tx.geometry().link_bytes_max() {
        true => Err(Error::NameTooLong),
        false => Ok(()),
    }
}

/// Allocates the inode's block and builds its `Dinode`.
pub(in crate::gfs2) fn allocate(
    tx: &mut Transaction<'_>,
    parent: &Dinode,
    goal: u64,
    new: &New<'_>,
) -> Result<Dinode, Error> {
    let taken = tx.allocate_dinode(goal)?;
    let kind = new.content.file_type();
    let is_directory = kind == FileType::Directory;
    let mut permissions = match kind {
        FileType::Link => 0o777,
        _ => new.permissions & 0o7777,
    };
    let sets_group = parent.mode & SET_GID != 0;
    if sets_group && is_directory {
        permissions |= SET_GID;
    }
    let now = tx.now();
    Ok(Dinode {
        inum: Inum {
            formal: taken.generation,
            address: taken.address,
        },
        mode: kind.mode() | permissions,
        uid: new.uid,
        gid: if sets_group { parent.gid } else { new.gid },
        links: if is_directory { 2 } else { 1 },
        size: match new.content {
            Content::Directory => tx.geometry().stuffed_bytes() as u64,
            Content::Link(target) => target.len() as u64,
            _ => 0,
        },
        blocks: 1,
        accessed: now,
        modified: now,
        changed: now,
        device: match new.content {
            Content::CharacterDevice(major, minor) | Content::BlockDevice(major, minor) => {
                (major, minor)
            }
            _ => (0, 0),
        },
        goal_metadata: taken.address,
        goal_data: taken.address,
        generation: taken.generation,
        flags: inherited(parent.flags, kind),
        payload: if is_directory { PAYLOAD_DIRECTORY } else { 0 },
        height: 0,
        depth: 0,
        entries: if is_directory { 2 } else { 0 },
        attributes: 0,
    })
}

/// Returns the flags of a new inode. A directory's hash table is always journaled.
fn inherited(parent: DinodeFlags, kind: FileType) -> DinodeFlags {
    let mut flags = parent & DinodeFlags::SYSTEM;
    let journaled = parent & DinodeFlags::INHERIT_JDATA;
    match kind {
        FileType::Directory => flags |= journaled | DinodeFlags::JDATA,
        FileType::Regular if !journaled.is_empty() => flags |= DinodeFlags::JDATA,
        _ => (),
    }
    flags
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_inherited_as_in_the_kernel() {
        const NONE: DinodeFlags = DinodeFlags::empty();
        const TOP: DinodeFlags = DinodeFlags::INHERIT_JDATA;
        let both = DinodeFlags::JDATA | TOP;
        for (parent, kind, expected) in [
            (DinodeFlags::JDATA, FileType::Regular, NONE),
            (DinodeFlags::JDATA, FileType::Directory, DinodeFlags::JDATA),
            (both, FileType::Regular, DinodeFlags::JDATA),
            (both, FileType::Directory, both),
            (both, FileType::Link, NONE),
            (DinodeFlags::SYNC, FileType::Regular, NONE),
            (DinodeFlags::SYSTEM, FileType::Fifo, DinodeFlags::SYSTEM),
        ] {
            assert_eq!(inherited(parent, kind), expected, "{parent:?}, {kind:?}");
        }
    }
}
