//! A task's operations on names and inodes: a filesystem's system calls, by inode number.
//!
//! There are no permission checks, because a task has root's permissions.

use std::ops::Range;

use fs_core::gfs2::attribute::SetMode;
use fs_core::gfs2::directory::Batch;
use fs_core::gfs2::disk::{Dinode, DinodeFlags};
use fs_core::gfs2::namespace::{Content, New, RenameMode};
use fs_core::gfs2::{Error, Progress};

use super::Task;
use crate::error::IoError;
use crate::vfs::{Allocation, SetAttributes};

/// The maximum number of symbolic links followed in one path, as in Linux.
const LINKS_MAX: usize = 40;

impl Task {
    /// Returns the root directory's inode.
    #[must_use]
    pub fn root(&self) -> u64 {
        self.filesystem().root()
    }

    /// Returns the volume's block size, which is the unit of [`Dinode::blocks`].
    #[doc(hidden)]
    #[must_use]
    pub fn block_bytes(&self) -> u64 {
        1 << self.filesystem().block_shift()
    }

    /// Returns the inode of the entry `name` in a directory.
    ///
    /// # Errors
    /// [`Error::NotFound`], [`Error::NotDirectory`]. All operations wrap such errors in [`IoError::Filesystem`], and
    /// can also fail with volume and lock errors.
    pub fn look_up(&self, directory: u64, name: impl AsRef<[u8]>) -> Result<u64, IoError> {
        let found = self
            .filesystem()
            .look_up(self.owner(), directory, name.as_ref())?;
        Ok(found.inum.address)
    }

    /// Resolves a path from the root to an inode, following symbolic links.
    ///
    /// # Errors
    /// As [`Self::look_up`]; [`Error::Invalid`] for too many links.
    pub fn resolve(&self, path: impl AsRef<[u8]>) -> Result<u64, IoError> {
        let mut links = 0;
        let mut rest: Vec<Vec<u8>> = components(path.as_ref());
        let mut at = self.root();
        while let Some(name) = rest.pop() {
            let next = self.look_up(at, &name)?;
            let is_link =
                self.attributes(next)?.file_type() == Some(fs_core::gfs2::disk::FileType::Link);
            if !is_link {
                at = next;
                continue;
            }
            links += 1;
            if links > LINKS_MAX {
                return Err(IoError::Filesystem(Error::Invalid));
            }
            let target = self.read_link(next)?;
            if target.starts_with(b"/") {
                at = self.root();
            }
            rest.extend(components(&target));
        }
        Ok(at)
    }

    /// Lists a directory from `cookie`, which is 0 at the start. Each entry has the cookie to continue after it.
    ///
    /// # Errors
    /// As [`Self::look_up`].
    pub fn list(&self, directory: u64, cookie: u64, names_max: usize) -> Result<Batch, IoError> {
        self.filesystem()
            .list(self.owner(), directory, cookie, names_max)
    }

    /// Returns an inode's attributes.
    ///
    /// # Errors
    /// As [`Self::look_up`].
    pub fn attributes(&self, inode: u64) -> Result<Dinode, IoError> {
        self.filesystem().attributes(self.owner(), inode)
    }

    /// Changes an inode's attributes. A new size truncates the file or extends it with a hole.
    ///
    /// # Errors
    /// [`Error::NotPermitted`], [`Error::TooLarge`], [`Error::IsDirectory`].
    pub fn set_attributes(&self, inode: u64, set: &SetAttributes) -> Result<Dinode, IoError> {
        let (filesystem, owner) = (self.filesystem(), self.owner());
        let _open = filesystem.open_inode(inode)?;
        let size = set.size.unwrap_or(0);
        while filesystem.prepare_extension(owner, inode, size)? == Progress::More {}
        let dinode = filesystem.set_attributes(owner, inode, set)?;
        if set.size.is_none() || !dinode.flags.contains(DinodeFlags::TRUNCATING) {
            return Ok(dinode);
        }
        while filesystem.resume_truncation(owner, inode)? == Progress::More {}
        filesystem.attributes(owner, inode)
    }

    /// Sets a file's size.
    ///
    /// # Errors
    /// As [`Self::set_attributes`].
    pub fn truncate(&self, inode: u64, size: u64) -> Result<(), IoError> {
        let size = Some(size);
        let set = SetAttributes {
            size,
            ..SetAttributes::default()
        };
        self.set_attributes(inode, &set).map(drop)
    }

    /// Creates an inode under `name`, and returns its attributes.
    ///
    /// # Errors
    /// [`Error::Exists`], [`Error::NoSpace`], and others as for `open`, `mkdir`, `mknod` and `symlink`.
    pub fn create(
        &self,
        directory: u64,
        name: impl AsRef<[u8]>,
        new: &New<'_>,
    ) -> Result<Dinode, IoError> {
        self.filesystem()
            .create(self.owner(), directory, name.as_ref(), new)
    }

    /// Creates an empty, world-readable file owned by root.
    ///
    /// # Errors
    /// As [`Self::create`].
    pub fn create_file(&self, directory: u64, name: impl AsRef<[u8]>) -> Result<u64, IoError> {
        let new = by_root(Content::Regular, 0o644);
        Ok(self.create(directory, name, &new)?.inum.address)
    }

    /// Creates an empty, world-readable directory owned by root.
    ///
    /// # Errors
    /// As [`Self::create`].
    pub fn make_directory(&self, parent: u64, name: impl AsRef<[u8]>) -> Result<u64, IoError> {
        let new = by_root(Content::Directory, 0o755);
        Ok(self.create(parent, name, &new)?.inum.address)
    }

    /// Creates a hard link.
    ///
    /// # Errors
    /// As `link`.
    pub fn link(&self, inode: u64, directory: u64, name: impl AsRef<[u8]>) -> Result<(), IoError> {
        self.filesystem()
            .link(self.owner(), inode, directory, name.as_ref())
    }

    /// Removes a name of a non-directory. The inode is freed when it has no name and no node has it open.
    ///
    /// # Errors
    /// As `unlink`.
    pub fn unlink(&self, directory: u64, name: impl AsRef<[u8]>) -> Result<(), IoError> {
        self.remove_name(directory, name.as_ref(), false)
    }

    /// Removes an empty directory.
    ///
    /// # Errors
    /// As `rmdir`.
    pub fn remove_directory(&self, parent: u64, name: impl AsRef<[u8]>) -> Result<(), IoError> {
        self.remove_name(parent, name.as_ref(), true)
    }

    fn remove_name(&self, parent: u64, name: &[u8], is_directory: bool) -> Result<(), IoError> {
        let filesystem = self.filesystem();
        let name = (parent, name, None);
        let removed = filesystem.remove_name(self.owner(), name, is_directory, &|_| ());
        removed.map(|gone| filesystem.free_later(gone))
    }

    /// Renames `from` in the directory `old` to `to` in the directory `new`, which may be the same.
    ///
    /// # Errors
    /// As `renameat2`.
    pub fn rename(
        &self,
        (old, from): (u64, impl AsRef<[u8]>),
        (new, to): (u64, impl AsRef<[u8]>),
        mode: RenameMode,
    ) -> Result<(), IoError> {
        let (from, to) = ((old, from.as_ref()), (new, to.as_ref(), None));
        let filesystem = self.filesystem();
        let renamed = filesystem.rename(self.owner(), from, to, mode, None, (&|_| true, &|_| ()));
        renamed.map(|moved| filesystem.free_later(moved.gone))
    }

    /// Returns a symbolic link's target.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the inode is not a symbolic link.
    pub fn read_link(&self, inode: u64) -> Result<Vec<u8>, IoError> {
        self.filesystem().read_link(self.owner(), inode)
    }

    /// Allocates zeroed blocks for a byte range of a file. Extends the file over them or, with `keep_size`, leaves them
    /// past its end.
    ///
    /// # Errors
    /// [`Error::NoSpace`], and as [`Self::set_attributes`].
    pub fn allocate(&self, inode: u64, range: Range<u64>, keep_size: bool) -> Result<(), IoError> {
        let _open = self.filesystem().open_inode(inode)?;
        let mut work = Allocation::new(range, keep_size);
        while self.filesystem().allocate(self.owner(), inode, &mut work)? == Progress::More {}
        Ok(())
    }

    /// Turns a byte range of a file into a hole.
    ///
    /// # Errors
    /// As [`Self::set_attributes`].
    pub fn punch_hole(&self, inode: u64, range: Range<u64>) -> Result<(), IoError> {
        let (filesystem, owner) = (self.filesystem(), self.owner());
        let _open = filesystem.open_inode(inode)?;
        while filesystem.punch_hole(owner, inode, range.clone())? == Progress::More {}
        Ok(())
    }

    /// Lists the full names of an inode's extended attributes, such as `user.colour`.
    ///
    /// # Errors
    /// As [`Self::look_up`].
    pub fn list_attributes(&self, inode: u64) -> Result<Vec<Vec<u8>>, IoError> {
        self.filesystem().list_attributes(self.owner(), inode)
    }

    /// Returns the value of an extended attribute.
    ///
    /// # Errors
    /// [`Error::NoAttribute`]; [`Error::NotSupported`] for a namespace that the volume does not support.
    pub fn attribute(&self, inode: u64, name: impl AsRef<[u8]>) -> Result<Vec<u8>, IoError> {
        self.filesystem()
            .attribute(self.owner(), inode, name.as_ref())
    }

    /// Creates or replaces an extended attribute.
    ///
    /// # Errors
    /// As `setxattr`.
    pub fn set_attribute(
        &self,
        inode: u64,
        name: impl AsRef<[u8]>,
        value: &[u8],
        mode: SetMode,
    ) -> Result<(), IoError> {
        self.filesystem()
            .set_attribute(self.owner(), inode, name.as_ref(), value, mode)
    }

    /// Removes an extended attribute.
    ///
    /// # Errors
    /// As `removexattr`.
    pub fn remove_attribute(&self, inode: u64, name: impl AsRef<[u8]>) -> Result<(), IoError> {
        self.filesystem()
            .remove_attribute(self.owner(), inode, name.as_ref())
    }

    /// Makes a file's contents and inode durable. If the device fails, the node withdraws.
    pub fn sync(&self, inode: u64) -> Result<(), IoError> {
        self.filesystem().sync_inode(self.owner(), inode, true)
    }
}

/// Splits a path into its components, in reverse order.
fn components(path: &[u8]) -> Vec<Vec<u8>> {
    let names = path.split(|&byte| byte == b'/');
    let names = names.filter(|name| !name.is_empty());
    names.rev().map(<[u8]>::to_vec).collect()
}

const fn by_root(content: Content<'_>, permissions: u32) -> New<'_> {
    New {
        content,
        permissions,
        uid: 0,
        gid: 0,
    }
}
