//! Extended attributes, and the removal of a file's setuid bit, setgid bit and capabilities when the file is changed.

use dlm_locks::{Owner, State};
use fs_core::gfs2::attribute::{self, SetMode, parse_name};
use fs_core::gfs2::disk::AttributeClass::Security;
use fs_core::gfs2::disk::{AttributeClass, Dinode, DinodeFlags};
use fs_core::gfs2::{Blocks, Error, inode};

use super::Filesystem;
use crate::error::IoError;

const CAPABILITY: &[u8] = b"capability";

pub(super) fn has_capabilities(blocks: &dyn Blocks, dinode: &Dinode) -> Result<bool, Error> {
    match attribute::get(blocks, dinode, Security, CAPABILITY) {
        Ok(_) => Ok(true),
        Err(Error::NoAttribute) => Ok(false),
        Err(error) => Err(error),
    }
}

impl Filesystem {
    /// Clears a non-directory's setuid bit, its capabilities, and its setgid bit if the group may execute it. Returns
    /// whether it had any of them.
    pub fn drop_privileges(&self, owner: Owner, number: u64) -> Result<bool, IoError> {
        let _holder = self.hold_to_change(owner, number)?;
        let dinode = self.inode_for(owner, number)?;
        let bits = match dinode.mode & libc::S_IXGRP {
            0 => libc::S_ISUID,
            _ => libc::S_ISUID | libc::S_ISGID,
        };
        let is_capable = self.is_capable(&dinode)?;
        if dinode.is_directory() || dinode.mode & bits == 0 && !is_capable {
            return Ok(false);
        }
        super::flags::check_changeable(&dinode)?;
        self.change(owner, number, |transaction| {
            let mut dinode = inode(transaction, number)?;
            if is_capable {
                attribute::remove(transaction, &mut dinode, Security, CAPABILITY)?;
            }
            dinode.mode &= !bits;
            dinode.changed = transaction.now();
            transaction.put_inode(&dinode).map(|()| true)
        })
    }

    /// Removes the capabilities of a file whose contents are about to change, for any writer. The kernel cannot be
    /// relied on for that: it caches that a file had no capabilities. The caller holds EX.
    pub(super) fn drop_capabilities(&self, owner: Owner, dinode: &Dinode) -> Result<(), IoError> {
        if !self.is_capable(dinode)? {
            return Ok(());
        }
        let number = dinode.inum.address;
        self.change(owner, number, |transaction| {
            let mut dinode = inode(transaction, number)?;
            // An append-only file also loses its capabilities, although no program may remove its attributes.
            let append_only = dinode.flags & DinodeFlags::APPEND_ONLY;
            dinode.flags.remove(append_only);
            attribute::remove(transaction, &mut dinode, Security, CAPABILITY)?;
            dinode.flags.insert(append_only);
            transaction.put_inode(&dinode)
        })
    }

    /// Checks whether a file has capabilities. Reads no block if it has no extended attributes.
    fn is_capable(&self, dinode: &Dinode) -> Result<bool, IoError> {
        has_capabilities(&*self.volume, dinode).map_err(|error| self.log_damage(error))
    }

    fn attribute_name<'a>(&self, name: &'a [u8]) -> Result<(AttributeClass, &'a [u8]), IoError> {
        let parsed = parse_name(name, self.volume.superblock().format);
        parsed.map_err(IoError::Filesystem)
    }

    /// Lists the full names of an inode's attributes.
    pub fn list_attributes(&self, owner: Owner, number: u64) -> Result<Vec<Vec<u8>>, IoError> {
        let _holder = self.hold(owner, number, State::Sh)?;
        let inode = self.inode_for(owner, number)?;
        let found = attribute::list(&*self.volume, &inode);
        let found = found.map_err(|error| self.log_damage(error))?;
        Ok(found.iter().map(attribute::Attribute::full_name).collect())
    }

    /// Returns an attribute's value, or [`fs_core::gfs2::Error::NoAttribute`].
    pub(crate) fn attribute(
        &self,
        owner: Owner,
        number: u64,
        name: &[u8],
    ) -> Result<Vec<u8>, IoError> {
        let (class, name) = self.attribute_name(name)?;
        let _holder = self.hold(owner, number, State::Sh)?;
        let inode = self.inode_for(owner, number)?;
        let value = attribute::get(&*self.volume, &inode, class, name);
        value.map_err(|error| self.log_damage(error))
    }

    /// Creates or replaces an attribute.
    ///
    /// # Errors
    /// As [`attribute::set`].
    pub fn set_attribute(
        &self,
        owner: Owner,
        number: u64,
        name: &[u8],
        value: &[u8],
        mode: SetMode,
    ) -> Result<(), IoError> {
        let (class, name) = self.attribute_name(name)?;
        let _holder = self.hold_to_change(owner, number)?;
        self.change(owner, number, |transaction| {
            let mut inode = inode(transaction, number)?;
            attribute::set(transaction, &mut inode, class, name, value, mode)
        })
    }

    /// Removes an attribute.
    ///
    /// # Errors
    /// As [`attribute::remove`].
    pub fn remove_attribute(&self, owner: Owner, number: u64, name: &[u8]) -> Result<(), IoError> {
        let (class, name) = self.attribute_name(name)?;
        let _holder = self.hold_to_change(owner, number)?;
        self.change(owner, number, |transaction| {
            let mut inode = inode(transaction, number)?;
            attribute::remove(transaction, &mut inode, class, name)
        })
    }
}
