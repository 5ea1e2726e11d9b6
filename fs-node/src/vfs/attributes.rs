//! Extended attributes.

use dlm_locks::{Owner, State};
use fs_core::gfs2::attribute::{self, SetMode, parse_name};
use fs_core::gfs2::disk::AttributeClass;
use fs_core::gfs2::inode;

use super::Filesystem;
use crate::error::IoError;

impl Filesystem {
    fn attribute_name<'a>(&self, name: &'a [u8]) -> Result<(AttributeClass, &'a [u8]), IoError> {
        let parsed = parse_name(name, self.volume.superblock().format);
        parsed.map_err(IoError::Filesystem)
    }

    /// Lists the full names of an inode's attributes.
    pub(crate) fn list_attributes(
        &self,
        owner: Owner,
        number: u64,
    ) -> Result<Vec<Vec<u8>>, IoError> {
        let _holder = self.hold(owner, number, State::Sh)?;
        let inode = self.inode(number)?;
        let found = attribute::list(&*self.volume, &inode);
        let found = found.map_err(|error| self.broken(error))?;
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
        let inode = self.inode(number)?;
        let value = attribute::get(&*self.volume, &inode, class, name);
        value.map_err(|error| self.broken(error))
    }

    /// Creates or replaces an attribute.
    ///
    /// # Errors
    /// As [`attribute::set`].
    pub(crate) fn set_attribute(
        &self,
        owner: Owner,
        number: u64,
        name: &[u8],
        value: &[u8],
        mode: SetMode,
    ) -> Result<(), IoError> {
        let (class, name) = self.attribute_name(name)?;
        let _holder = self.hold(owner, number, State::Ex)?;
        self.change(owner, number, |transaction| {
            let mut inode = inode(transaction, number)?;
            attribute::set(transaction, &mut inode, class, name, value, mode)
        })
    }

    /// Removes an attribute.
    ///
    /// # Errors
    /// As [`attribute::remove`].
    pub(crate) fn remove_attribute(
        &self,
        owner: Owner,
        number: u64,
        name: &[u8],
    ) -> Result<(), IoError> {
        let (class, name) = self.attribute_name(name)?;
        let _holder = self.hold(owner, number, State::Ex)?;
        self.change(owner, number, |transaction| {
            let mut inode = inode(transaction, number)?;
            attribute::remove(transaction, &mut inode, class, name)
        })
    }
}
