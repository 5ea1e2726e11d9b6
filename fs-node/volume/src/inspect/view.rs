//! Read-only access to a gfs2 volume for `fs-node inspect`: as it is on disk, or with its journals replayed in memory.

use std::path::Path;

use fs_core::gfs2::disk::{Dinode, Superblock};
use fs_core::gfs2::journal::Replay;
use fs_core::gfs2::space::Index;
use fs_core::gfs2::{Blocks, Corrupt, Error, System, directory, file};

use super::{InspectError, Which};
use crate::replay::Overlay;
use crate::{Device, VolumeError};

/// A volume to inspect.
#[derive(Clone, Copy)]
pub struct View<'a> {
    /// The volume's name in error messages.
    pub name: &'a Path,
    pub blocks: &'a dyn Blocks,
    /// The number of blocks.
    pub length: u64,
    pub superblock: &'a Superblock,
    /// The resource groups. Empty if they are unknown.
    pub index: &'a Index,
    /// The journal replays, if `blocks` already reflects them.
    pub replays: Option<&'a [Replay]>,
}

impl<'a> View<'a> {
    /// Views a volume as it is on disk.
    #[must_use]
    pub(crate) fn of_device(device: &'a Device, name: &'a Path) -> Self {
        Self {
            name,
            blocks: device,
            length: device.length(),
            superblock: device.superblock(),
            index: device.index(),
            replays: None,
        }
    }

    /// Views a volume with its journals replayed.
    #[must_use]
    pub(crate) fn of_overlay(overlay: &'a Overlay, name: &'a Path) -> Self {
        Self {
            name,
            blocks: overlay,
            length: overlay.device().length(),
            superblock: overlay.superblock(),
            index: overlay.index(),
            replays: Some(overlay.replays()),
        }
    }

    /// Adds the volume's name to `source`.
    pub(super) fn error(&self, source: Error) -> InspectError {
        let path = self.name.into();
        VolumeError::Format { path, source }.into()
    }

    /// Returns an error if any damage was found.
    pub(super) fn damage(&self, count: u64, first: Option<&String>) -> Result<(), InspectError> {
        first.map_or(Ok(()), |first| {
            Err(InspectError::Damaged {
                volume: self.name.into(),
                count,
                first: first.clone(),
            })
        })
    }

    /// Finds the system files.
    pub(super) fn system(&self) -> Result<System, InspectError> {
        System::find(self.blocks, self.superblock).map_err(|source| self.error(source))
    }

    /// Reads the inode in block `number`. Rejects it if its block count exceeds the volume's.
    pub(super) fn inode(&self, number: u64) -> Result<Dinode, Error> {
        if !self.blocks.contains(number) {
            return Err(Corrupt::pointer(number, number).into());
        }
        let inode = fs_core::gfs2::inode(self.blocks, number)?;
        if inode.blocks > self.length {
            return Err(Corrupt::field(number, "di_blocks", inode.blocks).into());
        }
        Ok(inode)
    }

    /// Finds an inode by number or path.
    pub(super) fn find(&self, which: &Which) -> Result<Dinode, InspectError> {
        match which {
            &Which::Number(number) => {
                let none = |why| InspectError::NoInode {
                    volume: self.name.into(),
                    number,
                    why,
                };
                if !self.blocks.contains(number) {
                    return Err(none(
                        "the block is outside the filesystem's data area".into(),
                    ));
                }
                self.inode(number).map_err(|source| match source {
                    Error::Corrupt(corrupt) => none(corrupt.to_string()),
                    source => self.error(source),
                })
            }
            Which::Path(path) => self.walk(path).map_err(|source| InspectError::Name {
                volume: self.name.into(),
                name: which.to_string(),
                source,
            }),
        }
    }

    fn walk(&self, path: &[u8]) -> Result<Dinode, Error> {
        let mut inode = self.inode(self.superblock.root.address)?;
        for name in path.split(|&byte| byte == b'/') {
            if !name.is_empty() {
                let found = directory::look_up(self.blocks, &inode, name)?;
                inode = self.inode(found.ok_or(Error::NotFound)?.inum.address)?;
            }
        }
        Ok(inode)
    }
}

/// Reads the target of a symbolic link.
pub(super) fn link_target(blocks: &dyn Blocks, inode: &Dinode) -> Result<Vec<u8>, Error> {
    file::read_all(blocks, inode, blocks.geometry().stuffed_bytes())
}
