//! POSIX access control lists, which must agree with their inode's mode. The rules are those of acl(5).

use std::io;

use dlm_locks::Owner;
use fs_core::gfs2::attribute::{self, SetMode};
use fs_core::gfs2::disk::AttributeClass::System;
use fs_core::gfs2::disk::{Dinode, FileType};
use fs_core::gfs2::{Blocks, Error, Transaction, inode};

use super::Filesystem;
use super::flags::check_changeable;
use crate::error::IoError;

const ACCESS: &[u8] = b"posix_acl_access";
const DEFAULT: &[u8] = b"posix_acl_default";

/// As in `linux/posix_acl_xattr.h`, an ACL consists of this version number followed by entries. Each entry has a 16-bit
/// tag, 16 bits of permissions and a 32-bit id.
const VERSION: [u8; 4] = 2_u32.to_le_bytes();
const ENTRY_BYTES: usize = 8;
const OWNER: u8 = 0x01;
const GROUP: u8 = 0x04;
const MASK: u8 = 0x10;
const OTHER: u8 = 0x20;

/// gfs2's limit on the entries of a list, with blocks of 4096 bytes. It is lower with smaller blocks.
const ENTRIES_MAX: usize = 300;

struct Acl {
    bytes: Vec<u8>,
    /// The positions of the permissions that correspond to the mode's three octal digits, lowest digit first.
    digits: [usize; 3],
}

impl Acl {
    fn parse(bytes: &[u8]) -> Option<Self> {
        let entries = bytes
            .strip_prefix(&VERSION)
            .filter(|rest| rest.len().is_multiple_of(ENTRY_BYTES))?;
        let find = |tag| {
            let nth = entries
                .chunks(ENTRY_BYTES)
                .position(|entry| entry[..2] == [tag, 0])?;
            Some(VERSION.len() + nth * ENTRY_BYTES + 2)
        };
        Some(Self {
            bytes: bytes.to_vec(),
            digits: [
                find(OTHER)?,
                find(MASK).or_else(|| find(GROUP))?,
                find(OWNER)?,
            ],
        })
    }

    fn read(blocks: &dyn Blocks, dinode: &Dinode, name: &[u8]) -> Result<Option<Self>, Error> {
        match attribute::get(blocks, dinode, System, name) {
            Err(Error::NoAttribute) => Ok(None),
            bytes => Ok(Self::parse(&bytes?)),
        }
    }

    fn write(
        &self,
        transaction: &mut Transaction<'_>,
        dinode: &mut Dinode,
        name: &[u8],
    ) -> Result<(), Error> {
        attribute::set(transaction, dinode, System, name, &self.bytes, SetMode::Any)
    }

    const fn entries(&self) -> usize {
        self.bytes.len() / ENTRY_BYTES
    }

    /// Checks whether the list has entries that a mode cannot express.
    const fn is_extended(&self) -> bool {
        self.entries() > self.digits.len()
    }

    fn mode(&self) -> u32 {
        self.digits
            .iter()
            .rfold(0, |mode, &at| mode << 3 | u32::from(self.bytes[at] & 7))
    }

    fn with_mode(mut self, mode: u32) -> Self {
        for (nth, at) in self.digits.into_iter().enumerate() {
            self.bytes[at] = (mode >> (3 * nth) & 7) as u8;
        }
        self
    }
}

/// Restricts a new inode's permissions by its parent's default ACL or, if there is none, by `umask`.
pub(super) fn inherit(
    transaction: &mut Transaction<'_>,
    parent: &Dinode,
    new: &mut Dinode,
    umask: u32,
) -> Result<(), Error> {
    if new.file_type() == Some(FileType::Link) {
        return Ok(());
    }
    if let Some(default) = Acl::read(transaction, parent, DEFAULT)? {
        new.mode &= !0o777 | default.mode();
        if new.is_directory() {
            default.write(transaction, new, DEFAULT)?;
        }
        if default.is_extended() {
            default
                .with_mode(new.mode)
                .write(transaction, new, ACCESS)?;
        }
    } else {
        new.mode &= !(umask & 0o777);
    }
    transaction.put_inode(new)
}

/// Adapts an inode's ACL to its new mode.
pub(super) fn follow_mode(
    transaction: &mut Transaction<'_>,
    dinode: &mut Dinode,
) -> Result<(), Error> {
    match Acl::read(transaction, dinode, ACCESS)? {
        Some(acl) => acl
            .with_mode(dinode.mode)
            .write(transaction, dinode, ACCESS),
        None => Ok(()),
    }
}

impl Filesystem {
    /// Sets or removes the ACL with the full attribute name `name`. Setting an access ACL also sets the mode.
    pub fn set_acl(
        &self,
        owner: Owner,
        number: u64,
        name: &[u8],
        value: Option<&[u8]>,
        keeps_setgid: bool,
    ) -> Result<(), IoError> {
        let Some(name @ (ACCESS | DEFAULT)) = name.strip_prefix(b"system.") else {
            return Err(Error::NotSupported.into());
        };
        let value = value.filter(|&value| !value.is_empty() && value != VERSION);
        let acl = value
            .map(|value| Acl::parse(value).ok_or(Error::Invalid))
            .transpose()?;
        if acl.as_ref().map_or(0, Acl::entries) > (ENTRIES_MAX << self.block_shift()) / 4096 {
            return Err(io::Error::from_raw_os_error(libc::E2BIG).into());
        }
        let _holder = self.hold_to_change(owner, number)?;
        let dinode = self.inode(number)?;
        check_changeable(&dinode)?;
        if name == DEFAULT && acl.is_some() && !dinode.is_directory() {
            return Err(io::Error::from_raw_os_error(libc::EACCES).into());
        }
        self.change(owner, number, |transaction| {
            let mut dinode = inode(transaction, number)?;
            if let Some(acl) = acl.as_ref().filter(|_| name == ACCESS) {
                let lost = if keeps_setgid { 0 } else { libc::S_ISGID };
                dinode.mode = dinode.mode & !(0o777 | lost) | acl.mode();
            }
            dinode.changed = transaction.now();
            match &acl {
                Some(acl) if name == DEFAULT || acl.is_extended() => {
                    acl.write(transaction, &mut dinode, name)
                }
                _ => match attribute::remove(transaction, &mut dinode, System, name) {
                    Err(Error::NoAttribute) => transaction.put_inode(&dinode),
                    removed => removed,
                },
            }
        })
    }
}
