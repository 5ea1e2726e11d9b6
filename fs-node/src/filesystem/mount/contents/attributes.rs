//! Serves the FUSE requests for an inode's attributes and extended attributes, and the ioctls.
//!
//! After another node has changed an inode, the kernel's caches may be stale, and the kernel would use them as soon as
//! GETATTR returns. The reply to GETATTR may therefore be delayed for two reasons:
//!
//! - The kernel sends GETATTR to check a directory's permissions before it uses a dentry in that directory. Such a
//!   request is called a *search*, and waits until the stale dentries have been dropped (`names/directories.rs`).
//! - GETATTR also waits until the kernel's cached size and permissions have been corrected (`sizes.rs`).

use dlm_locks::glocks::Holder;
use fs_core::gfs2::Error;
use fs_core::gfs2::attribute::{self, SetMode};
use fs_core::gfs2::disk::{Dinode, DinodeFlags};
use fs_core::internal::mounted_file::{Input, Request, Use};
use fs_core::kernel_names as names;
use rustix::fs::IFlags;

use super::jobs::Job;
use crate::filesystem::mount::call::Call;
use crate::filesystem::mount::connection::readers::resume_reading;
use crate::filesystem::mount::daemon::Daemon;
use crate::filesystem::mount::growth::GROW;
use crate::filesystem::mount::inodes::Sent;
use crate::filesystem::mount::reply::{ENOENT, ESTALE, Errno, Reply};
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
    /// Adds the modification time that is not written yet. The caller holds the inode's glock (cluster lock).
    pub(crate) fn with_times(&self, mut dinode: Dinode) -> Dinode {
        if let Some(cached) = self.filesystem.cache.cached(dinode.inum.address) {
            cached.refresh(&mut dinode);
        }
        dinode
    }
}

/// A SETATTR request.
pub(crate) struct Change {
    pub(crate) set: SetAttributes,
    /// Whether it sets a timestamp to a value other than the current time.
    pub(crate) names_a_time: bool,
    pub(crate) drops_privileges: bool,
    pub(crate) handle: Option<u64>,
}

enum Progress {
    /// The attributes were read. The flag says whether the inode's names allow the kernel to cache them.
    Read(Holder, Dinode, bool),
    /// Another node has freed the inode, and these were its last attributes.
    Removed(Dinode),
    /// The kernel may have stale dentries in this directory.
    NeedsNames,
}

impl Call {
    /// Serves GETATTR. `reply` gets the attributes, and whether the kernel may cache them.
    pub(crate) fn attributes(self, has_searched: bool, reply: Reply<(Dinode, bool)>) {
        let result = match self.read_attributes(has_searched) {
            Ok(Progress::Read(holder, dinode, may_cache)) => {
                return self.send_attributes(holder, dinode, may_cache, reply);
            }
            Ok(Progress::Removed(last)) => Ok((last, false)),
            Ok(Progress::NeedsNames) => {
                resume_reading();
                let (daemon, need) = (
                    self.daemon.clone(),
                    (self.inode.number, names::Need::Search),
                );
                return daemon.await_names(need, |verdict| match verdict {
                    names::Verdict::Go => self.spawn(|call| call.attributes(true, reply)),
                    names::Verdict::Fail => reply(Err(ESTALE)),
                });
            }
            Err(errno) => Err(errno),
        };
        resume_reading();
        reply(result);
    }

    /// Replies with attributes that were read under `holder`, once the kernel's cached size and permissions agree with
    /// them.
    fn send_attributes(
        &self,
        holder: Holder,
        dinode: Dinode,
        may_cache: bool,
        reply: Reply<(Dinode, bool)>,
    ) {
        let (daemon, request) = (&self.daemon, Request::Size(Use::Attributes));
        let (id, thread) = (daemon.tasks.new_id(), self.caller.thread());
        let mut steps = daemon.steps(&self.inode);
        let seen = Some(steps.state.see(&dinode));
        let work = steps.step(Input::Arrived {
            id,
            thread,
            request,
            seen,
        });
        if work.is_none() {
            steps.keep(id, Job::Attributes(Box::new(dinode), reply));
            return steps.act();
        }
        steps.state.note_sent(&dinode);
        steps.state.has_attributes = true;
        let has_fetches = (daemon.inodes.places.lock()).has_fetch(self.inode.number, None);
        steps.act();
        drop(holder);
        resume_reading();
        reply(Ok((dinode, may_cache && !has_fetches)));
    }

    /// Reads the attributes. `has_searched` means that the dentries which were stale at the request's arrival have been
    /// dropped.
    fn read_attributes(&self, has_searched: bool) -> Result<Progress, Errno> {
        let (daemon, number) = (&self.daemon, self.inode.number);
        self.await_fetches();
        self.hold_for_read()?;
        let read = self.read_dinode();
        let is_directory = || self.inode.state().sent.may_be_directory();
        let is_searchable = !is_directory() || daemon.names().is_searchable(number);
        match read {
            Ok(_) | Err(ENOENT) if !is_searchable && !has_searched => Ok(Progress::NeedsNames),
            Ok((holder, dinode)) => Ok(Progress::Read(
                holder,
                daemon.with_times(dinode),
                is_searchable,
            )),
            // The kernel does not report the use of a working directory or an open pipe, so another node can free its
            // inode. The program then gets the last attributes, with no links.
            Err(errno @ (ENOENT | ESTALE)) => {
                let last = self.attributes_after_removal().ok_or(errno)?;
                Ok(Progress::Removed(last))
            }
            Err(errno) => Err(errno),
        }
    }

    /// Returns the last attributes of an inode that another node has removed, unless it is a regular file or a symlink.
    pub(crate) fn attributes_after_removal(&self) -> Option<Dinode> {
        match &self.inode.state().sent {
            Sent::Whole(last) => Some(Dinode {
                links: 0,
                ..Dinode::clone(last)
            }),
            Sent::Nothing | Sent::File { .. } => None,
        }
    }

    /// If another node may have changed an open file, keeps the file's glock on this node for a short time (a *loan*,
    /// see `pages.rs`). A program's `stat` and its following `read` then find the file in the same state.
    fn hold_for_read(&self) -> Result<(), Errno> {
        if !self.inode.state().file.expects_read() {
            return Ok(());
        }
        self.daemon
            .wait_as(self.caller, &Request::Loan, &[self.inode.number])
    }

    /// Returns the attributes for the reply to a change. The kernel caches them even after an invalidation, so this
    /// also informs `sizes.rs`.
    pub(crate) fn attributes_after_change(&self) -> Result<Dinode, Errno> {
        let (_holder, dinode) = self.read_any()?;
        let dinode = self.daemon.with_times(dinode);
        self.note_change_reply(&dinode);
        Ok(dinode)
    }

    /// Applies a SETATTR, and returns the changed inode.
    pub(crate) fn set_attributes(&self, change: &Change) -> Result<Dinode, Errno> {
        let changed = self.change(|filesystem, owner, number| {
            // The kernel does not know the inode's flags. An append-only file's timestamps may only be set to the
            // current time.
            let flags = || filesystem.attributes(owner, number).map(|it| it.flags);
            if change.names_a_time && flags()?.contains(DinodeFlags::APPEND_ONLY) {
                return Err(Error::NotPermitted.into());
            }
            if change.drops_privileges {
                filesystem.drop_privileges(owner, number)?;
            }
            filesystem.set_attributes(owner, number, &change.set)
        });
        // The setuid bit may be gone although the rest has failed, for example a `chown` that exceeds a quota.
        changed.inspect_err(|_| {
            self.daemon
                .connection
                .kernel()
                .drop_attributes(self.inode.number)
        })
    }

    /// Returns the reply to a SETATTR that has been applied. The kernel applies these attributes even after an
    /// invalidation, so on a shared volume it must not cache them.
    pub(crate) fn answer_change(&self, change: &Change) -> Result<(Dinode, bool), Errno> {
        change.handle.map_or(Ok(()), |it| self.sync_for(it))?;
        Ok((self.attributes_after_change()?, !self.daemon.is_shared))
    }

    /// Clears the setuid and setgid bits for a request whose reply has no attributes.
    pub(super) fn drop_privileges(&self) -> Result<(), Errno> {
        let has_changed = self.change(|filesystem, owner, number| {
            let has_changed = filesystem.drop_privileges(owner, number)?;
            let Dinode { mode, gid, .. } = filesystem.attributes(owner, number)?;
            // If the file is not group-executable, the setgid bit is kept only if the caller is a member of the group.
            if mode & libc::S_ISGID == 0 || self.caller.is_in(gid) != Some(false) {
                return Ok(has_changed);
            }
            let set = SetAttributes {
                permissions: Some(mode & !libc::S_ISGID),
                ..SetAttributes::default()
            };
            filesystem.set_attributes(owner, number, &set).map(|_| true)
        })?;
        if has_changed {
            self.daemon
                .connection
                .kernel()
                .drop_attributes(self.inode.number);
        }
        Ok(())
    }

    pub(crate) fn extended(&self, name: &[u8]) -> Result<Vec<u8>, Errno> {
        let (_holder, dinode) = self.read_dinode()?;
        // The kernel caches ACLs with the attributes.
        self.inode.state().has_attributes |= ACLS.contains(&name);
        let volume = &*self.filesystem().volume;
        let value = attribute::parse_name(name, volume.superblock().format)
            .and_then(|(class, name)| attribute::get(volume, &dinode, class, name));
        Ok(value.map_err(|error| self.filesystem().log_damage(error))?)
    }

    pub(crate) fn list_extended(&self) -> Result<Vec<u8>, Errno> {
        let mut names =
            self.read(|filesystem, owner, number| filesystem.list_attributes(owner, number))?;
        names.retain(|name| self.caller.is_root() || !name.starts_with(b"trusted."));
        names.iter_mut().for_each(|name| name.push(0));
        Ok(names.concat())
    }

    pub(crate) fn set_extended(
        &self,
        name: &[u8],
        value: Option<&[u8]>,
        mode: SetMode,
    ) -> Result<(), Errno> {
        self.change(|filesystem, owner, number| match value {
            _ if ACLS.contains(&name) => {
                let dinode = filesystem.attributes(owner, number)?;
                let may_lose_setgid =
                    dinode.mode & libc::S_ISGID != 0 && name == ACLS[0] && value.is_some();
                let keeps_setgid = match self.caller.is_in(dinode.gid) {
                    _ if self.caller.is_root() || !may_lose_setgid => true,
                    Some(is_member) => is_member,
                    // The kernel knows whether the caller is in the group, but fuser does not pass that on. A
                    // directory's setgid bit grants no privilege, so keeping it is safe.
                    None if dinode.is_directory() => true,
                    None => return Err(Error::NotPermitted.into()),
                };
                filesystem.set_acl(owner, number, name, value, keeps_setgid)
            }
            Some(value) => filesystem.set_attribute(owner, number, name, value, mode),
            None => filesystem.remove_attribute(owner, number, name),
        })
    }

    pub(crate) fn ioctl(&self, command: u32, input: &[u8]) -> Result<Vec<u8>, Errno> {
        let flags = || self.read(|filesystem, owner, number| filesystem.flags(owner, number));
        match command {
            FITRIM => self.trim(input),
            GROW => self.grow(input),
            FS_IOC_FSGETXATTR => {
                let flags = flags()?;
                let set = XFLAGS.iter().filter(|(flag, _)| flags & flag != 0);
                let xflags: u32 = set.map(|(_, xflag)| xflag).sum();
                Ok([&xflags.to_ne_bytes()[..], &[0; FSXATTR_BYTES - 4]].concat())
            }
            _ if command == libc::FS_IOC_GETFLAGS as u32 => Ok(flags()?.to_ne_bytes().to_vec()),
            _ if command == libc::FS_IOC_SETFLAGS as u32 => {
                let flags = u32::from_ne_bytes(*input.first_chunk().ok_or(Errno(libc::EINVAL))?);
                self.change(|fs, owner, number| fs.set_flags(owner, number, flags))?;
                // Make the sync flag durable, because the file's writers rely on it even after a crash.
                if flags & IFlags::SYNC.bits() != 0 {
                    self.sync_changes()?;
                }
                self.daemon
                    .connection
                    .kernel()
                    .drop_attributes(self.inode.number);
                Ok(Vec::new())
            }
            _ => Err(Errno(libc::ENOTTY)),
        }
    }

    fn trim(&self, input: &[u8]) -> Result<Vec<u8>, Errno> {
        // The kernel checks no permission for this ioctl.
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
        let range = from..from.saturating_add(bytes);
        let trimmed = self
            .filesystem()
            .trim(self.owner, range, least, || self.caller.is_killed())?;
        Ok([start, trimmed.to_ne_bytes(), length_min].concat())
    }
}
