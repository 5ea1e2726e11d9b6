//! Requests about an inode's attributes, extended attributes and flags.

use std::sync::Arc;

use dlm_locks::glocks::Holder;
use fs_core::gfs2::Error;
use fs_core::gfs2::attribute::{self, SetMode};
use fs_core::gfs2::disk::{Dinode, DinodeFlags, FileType};
use rustix::fs::IFlags;

use super::daemon::{Call, Daemon};
use super::growth::GROW;
use super::inodes::{ENOENT, ESTALE, Errno, Inode};
use super::sizes::{Obstacle, Patience};
use super::unapplied::Subject;
use crate::filesystem::vfs::SetAttributes;

const ACLS: [&[u8]; 2] = [b"system.posix_acl_access", b"system.posix_acl_default"];

/// `_IOWR('X', 121, struct fstrim_range)`
const FITRIM: u32 = 0xc018_5879;
/// `_IOR('X', 31, struct fsxattr)`. The kernel reads it before it sets flags.
const FS_IOC_FSGETXATTR: u32 = 0x801c_581f;
const FSXATTR_BYTES: usize = 28;
/// Pairs of an `FS_*_FL` bit and its `FS_XFLAG_*` bit: sync, immutable, append, noatime.
const XFLAGS: [(u32, u32); 4] = [(0x8, 0x20), (0x10, 0x8), (0x20, 0x10), (0x80, 0x40)];

impl Daemon {
    /// Adds the modification time that is not written yet. The caller holds the glock.
    pub(super) fn with_times(&self, mut dinode: Dinode) -> Dinode {
        if let Some(cached) = self.filesystem.cache.cached(dinode.inum.address) {
            cached.refresh(&mut dinode);
        }
        dinode
    }

    /// Drops the attributes of an inode whose names have changed. The kernel does so only for the inode of its lookup,
    /// which may have been a stand-in, or the name's inode before another node replaced it.
    pub(super) fn drop_link_count(&self, number: u64) {
        let is_cached = |inode: Arc<Inode>| inode.state().has_attributes;
        if self.is_shared && self.inodes.get(number).is_some_and(is_cached) {
            self.await_attributes(number);
            self.kernel().drop_attributes(number);
        }
    }
}

impl Call {
    /// Returns the attributes, and whether the kernel may cache them.
    pub(super) fn attributes(&self) -> Result<(Dinode, bool), Errno> {
        self.await_arrivals()?;
        self.begin_turn()?;
        match self.show(Self::look) {
            Ok((_holder, dinode)) => Ok((dinode, self.inode.state().arrivals.is_empty())),
            // The daemon hears of no working directory and no open pipe, so it cannot keep them from being freed.
            Err(errno @ (ENOENT | ESTALE)) => {
                let shown = self.inode.state().shown.clone();
                let is_file = |kind| matches!(kind, FileType::Regular | FileType::Link);
                let last = shown.filter(|last| !last.file_type().is_some_and(is_file));
                Ok((
                    Dinode {
                        links: 0,
                        ..last.ok_or(errno)?
                    },
                    false,
                ))
            }
            Err(errno) => Err(errno),
        }
    }

    /// Reads the attributes with `look` for an answer, which must follow without a wait for a glock.
    pub(super) fn show(
        &self,
        look: fn(&Self) -> Result<(Holder, Dinode), Errno>,
    ) -> Result<(Holder, Dinode), Errno> {
        let daemon = &self.daemon;
        let (is_own, mut is_patient) = (daemon.own_calls.of(self.caller).is_some(), true);
        loop {
            let (holder, dinode) = look(self)?;
            let dinode = daemon.with_times(dinode);
            // The other obstacles may be waiting for the daemon's own call.
            let waits = |obstacle: &Obstacle| {
                matches!(obstacle, Obstacle::UndroppedWrite(_)) || is_patient && !is_own
            };
            let Some(obstacle) = self.prepare_answer(&dinode)?.filter(waits) else {
                self.note_answer(&dinode);
                return Ok((holder, dinode));
            };
            drop(holder);
            is_patient = daemon.wait_for(&self.inode, &obstacle, Patience::Of(self.caller));
            daemon.check_serving()?;
            if !is_patient && let Obstacle::Lowering(call) = obstacle {
                daemon.keep_until(self.inode.number, call);
                // The kernel may discard the answer that `lseek` is waiting for.
                if self.caller.is_seeking() {
                    daemon.lower_under_lock(&self.inode, dinode.inum);
                }
            }
        }
    }

    /// Reads the attributes after a change of them. The kernel takes that answer whatever has happened since.
    pub(super) fn impose_attributes(&self, has_resized: bool) -> Result<Dinode, Errno> {
        let (_holder, dinode) = match has_resized {
            // The kernel has to see the size change, in order to zero the rest of the last page.
            true => self.look_at_any()?,
            false => self.show(Self::look_at_any)?,
        };
        let dinode = self.daemon.with_times(dinode);
        let mut state = self.inode.state();
        state.size.impose(self.caller, dinode.size);
        state.shown = Some(dinode.clone());
        state.attributes_shown += 1;
        drop(state);
        if self.daemon.is_shared {
            let subject = Subject::Attributes(self.inode.number);
            self.daemon.unapplied.expect(self.caller, subject);
        }
        Ok(dinode)
    }

    pub(super) fn set_attributes(
        &self,
        set: &SetAttributes,
        names_a_time: bool,
        drops_privileges: bool,
    ) -> Result<Dinode, Errno> {
        self.change(|filesystem, owner, number| {
            // The kernel does not know the inode's flags. An append-only file may only be touched.
            if names_a_time
                && filesystem
                    .attributes(owner, number)?
                    .flags
                    .contains(DinodeFlags::APPEND_ONLY)
            {
                return Err(Error::NotPermitted.into());
            }
            if drops_privileges {
                filesystem.drop_privileges(owner, number)?;
            }
            filesystem.set_attributes(owner, number, set)
        })
    }

    /// Clears the set-ID bits for a request whose answer has no attributes.
    pub(super) fn drop_privileges(&self) -> Result<(), Errno> {
        let has_changed = self.change(|filesystem, owner, number| {
            let has_changed = filesystem.drop_privileges(owner, number)?;
            let Dinode { mode, gid, .. } = filesystem.attributes(owner, number)?;
            // Only the group's members keep the bit on a file that the group cannot run.
            if mode & libc::S_ISGID == 0 || self.caller.is_in(gid) {
                return Ok(has_changed);
            }
            let set = SetAttributes {
                permissions: Some(mode & !libc::S_ISGID),
                ..SetAttributes::default()
            };
            filesystem.set_attributes(owner, number, &set).map(|_| true)
        })?;
        if has_changed {
            self.daemon.kernel().drop_attributes(self.inode.number);
        }
        Ok(())
    }

    pub(super) fn extended(&self, name: &[u8]) -> Result<Vec<u8>, Errno> {
        let (_holder, dinode) = self.look()?;
        // The kernel caches ACLs with the attributes.
        self.inode.state().has_attributes |= ACLS.contains(&name);
        let volume = &*self.filesystem().volume;
        let value = attribute::parse_name(name, volume.superblock().format)
            .and_then(|(class, name)| attribute::get(volume, &dinode, class, name));
        Ok(value.map_err(|error| self.filesystem().broken(error))?)
    }

    /// Lists the names of the extended attributes, each ended by a zero.
    pub(super) fn list_extended(&self) -> Result<Vec<u8>, Errno> {
        let mut names =
            self.read(|filesystem, owner, number| filesystem.list_attributes(owner, number))?;
        names.retain(|name| self.caller.is_root() || !name.starts_with(b"trusted."));
        names.iter_mut().for_each(|name| name.push(0));
        Ok(names.concat())
    }

    /// Sets an extended attribute, or removes it if `value` is `None`.
    pub(super) fn set_extended(
        &self,
        name: &[u8],
        value: Option<&[u8]>,
        mode: SetMode,
    ) -> Result<(), Errno> {
        self.change(|filesystem, owner, number| match value {
            _ if ACLS.contains(&name) => {
                let group = filesystem.attributes(owner, number)?.gid;
                let keeps_setgid = self.caller.is_root() || self.caller.is_in(group);
                filesystem.set_acl(owner, number, name, value, keeps_setgid)
            }
            Some(value) => filesystem.set_attribute(owner, number, name, value, mode),
            None => filesystem.remove_attribute(owner, number, name),
        })
    }

    pub(super) fn ioctl(&self, command: u32, input: &[u8]) -> Result<Vec<u8>, Errno> {
        let flags = || self.read(|filesystem, owner, number| filesystem.flags(owner, number));
        match command {
            FITRIM => self.trim(input),
            GROW => self.grow(input),
            FS_IOC_FSGETXATTR => {
                let flags = flags()?;
                let set = XFLAGS.iter().filter(|(flag, _)| flags & flag != 0);
                let mut output = set
                    .map(|(_, xflag)| xflag)
                    .sum::<u32>()
                    .to_ne_bytes()
                    .to_vec();
                output.resize(FSXATTR_BYTES, 0);
                Ok(output)
            }
            _ if command == libc::FS_IOC_GETFLAGS as u32 => Ok(flags()?.to_ne_bytes().to_vec()),
            _ if command == libc::FS_IOC_SETFLAGS as u32 => {
                let flags = u32::from_ne_bytes(*input.first_chunk().ok_or(Errno(libc::EINVAL))?);
                self.change(|filesystem, owner, number| {
                    filesystem.set_flags(owner, number, flags)
                })?;
                // A crash must not take the flag from a file whose writers rely on it.
                if flags & IFlags::SYNC.bits() != 0 {
                    self.sync_changes()?;
                }
                self.daemon.kernel().drop_attributes(self.inode.number);
                Ok(Vec::new())
            }
            _ => Err(Errno(libc::ENOTTY)),
        }
    }

    fn trim(&self, input: &[u8]) -> Result<Vec<u8>, Errno> {
        // The kernel passes this call on unchecked.
        if !self.caller.is_root() {
            return Err(Errno(libc::EPERM));
        }
        if self.daemon.options.read_only {
            return Err(Errno(libc::EROFS));
        }
        let (&[start, length, length_min], []) = input.as_chunks() else {
            return Err(Errno(libc::EINVAL));
        };
        let [from, bytes, least] = [start, length, length_min].map(u64::from_ne_bytes);
        self.daemon.free_forgotten();
        let trimmed =
            self.filesystem()
                .trim(self.owner, from..from.saturating_add(bytes), least)?;
        Ok([start, trimmed.to_ne_bytes(), length_min].concat())
    }
}
