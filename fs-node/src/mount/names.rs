//! Requests about names.
//!
//! Invalidating one name waits for every request in its directory, which may in turn wait for the glock. So the mount
//! drops all names at once, and lets the kernel cache none of a directory that other nodes are changing.

use std::sync::Arc;

use dlm_locks::{Owner, State};
use fs_core::gfs2::directory::{self, Listed};
use fs_core::gfs2::disk::{Dinode, Inum};
use fs_core::gfs2::limits::NAME_BYTES_MAX;
use fs_core::gfs2::namespace::{New, RenameMode};
use fs_core::kernel_cache::Input;

use super::caller::Caller;
use super::daemon::{Call, Daemon, WOULD_WAIT};
use super::inodes::{Errno, Reply, locked};

/// The answer to a request for a name.
pub(super) struct Entry {
    /// `None` if the directory has no such name.
    pub(super) dinode: Option<Dinode>,
    pub(super) may_cache_name: bool,
    /// False on a shared volume: an invalidation misses an inode that the kernel has not set up yet.
    pub(super) may_cache_attributes: bool,
}

impl Call {
    fn is_contended(&self) -> bool {
        self.inode.state().is_contended()
    }

    /// Runs an operation that finds or makes a name in this directory.
    fn entry(
        &self,
        operation: impl FnOnce() -> Result<Option<Dinode>, Errno>,
    ) -> Result<Entry, Errno> {
        let may_cache_attributes = !self.daemon.is_shared;
        let may_cache_name = self.daemon.caches_names() && !self.is_contended();
        self.inode.state().has_names |= may_cache_name;
        Ok(Entry {
            dinode: operation()?,
            may_cache_name,
            may_cache_attributes,
        })
    }

    pub(super) fn look_up(&self, name: &[u8]) -> Result<Entry, Errno> {
        if name.len() > NAME_BYTES_MAX {
            return Err(Errno(libc::ENAMETOOLONG));
        }
        let (daemon, filesystem) = (&self.daemon, self.filesystem());
        self.entry(|| {
            let (_parent, parent) = self.look()?;
            let found = directory::look_up(&*filesystem.volume, &parent, name);
            let Some(found) = found.map_err(|error| filesystem.broken(error))? else {
                return Ok(None);
            };
            let number = found.inum.address;
            let pin = match self.is_contended() {
                true if self.owner == Owner(0) => return Err(WOULD_WAIT),
                true => Some(filesystem.open_inode(number)?),
                false => None,
            };
            let _child = daemon.hold(self.owner, number, State::Sh)?;
            let dinode = daemon.with_times(match name {
                // The parent of a removed directory may be gone.
                b"." | b".." => filesystem.inode(number)?,
                _ => filesystem.named_inode(parent.inum.address, found)?,
            });
            let inode = daemon.inodes.remember(dinode.inum);
            if let Some(pin) = pin {
                daemon.inodes.linger(inode, pin);
            }
            Ok(Some(dinode))
        })
    }

    /// Creates an inode in this directory, without a name for `O_TMPFILE`.
    pub(super) fn make(
        &self,
        name: Option<&[u8]>,
        new: &New<'_>,
        umask: u32,
    ) -> Result<Entry, Errno> {
        self.entry(|| {
            let dinode =
                self.change(|fs, owner, parent| fs.make(owner, parent, name, new, umask))?;
            self.daemon.inodes.remember(dinode.inum).state().is_nameless = name.is_none();
            Ok(Some(dinode))
        })
    }

    pub(super) fn link(&self, number: u64, name: &[u8]) -> Result<Entry, Errno> {
        let target = self.with(number)?;
        let _pin = target.pin()?;
        self.entry(|| {
            self.change(|fs, owner, parent| fs.link(owner, number, parent, name))?;
            target.inode.state().is_nameless = false;
            let dinode = self.filesystem().attributes(self.owner, number)?;
            self.daemon.inodes.remember(dinode.inum);
            Ok(Some(dinode))
        })
    }

    pub(super) fn remove(&self, name: &[u8], is_directory: bool) -> Result<(), Errno> {
        let gone =
            self.change(|fs, owner, parent| fs.remove_name(owner, parent, name, is_directory))?;
        self.daemon.lost_last_name(gone);
        Ok(())
    }

    pub(super) fn rename(
        &self,
        from: &[u8],
        to: (u64, &[u8]),
        mode: RenameMode,
    ) -> Result<(), Errno> {
        let target = self.with(to.0)?;
        let _pin = target.pin()?;
        // The kernel moves a name together with its permission to be cached.
        let had_names = self.inode.state().has_names;
        if had_names || target.inode.state().has_names {
            self.inode.state().has_names = true;
            target.inode.state().has_names = true;
        }
        let gone = self.change(|fs, owner, old| fs.move_name(owner, (old, from), to, mode))?;
        self.daemon.lost_last_name(gone);
        Ok(())
    }

    /// Lists up to `names_max` names from `cookie` on. An empty list is the end.
    pub(super) fn list(&self, mut cookie: u64, names_max: usize) -> Result<Vec<Listed>, Errno> {
        let filesystem = self.filesystem();
        self.inode.state().has_listing = true;
        let (holder, dinode) = self.look()?;
        let names = loop {
            let batch = directory::list_from(&*filesystem.volume, &dinode, cookie, names_max);
            let batch = batch.map_err(|error| filesystem.broken(error))?;
            match batch.next {
                Some(next) if batch.names.is_empty() => cookie = next,
                _ => break batch.names,
            }
        };
        drop(holder);
        if self.daemon.options.atime && names.is_empty() && !self.is_contended() {
            // A removed directory can be listed but not changed.
            if let Ok(_pin) = self.pin() {
                filesystem.accessed(self.owner, &dinode);
            }
        }
        Ok(names)
    }
}

impl Daemon {
    /// Answers a lookup, with attributes that are read again if their size needs the loan.
    pub(super) fn answer_lookup(
        self: &Arc<Self>,
        caller: Caller,
        found: Result<Entry, Errno>,
        reply: Reply<Entry>,
    ) {
        let dinode = found.as_ref().ok().and_then(|entry| entry.dinode.as_ref());
        let file = dinode.and_then(|dinode| self.call(dinode.inum.address).ok());
        match (found, file.filter(Call::size_needs_loan)) {
            (Ok(mut entry), Some(file)) => file.attributes_under_loan(
                caller,
                Box::new(|read| {
                    entry.dinode = read.ok().map(|(dinode, _)| dinode).or(entry.dinode);
                    reply(Ok(entry));
                }),
            ),
            (found, _) => reply(found),
        }
    }

    fn caches_names(&self) -> bool {
        self.options.name_cache && (!self.is_shared || self.kernel().can_drop_names())
    }

    /// Frees an inode once the kernel forgets it. Until then it may be a working directory or an open pipe, of which
    /// the daemon hears nothing.
    fn lost_last_name(&self, inum: Option<Inum>) {
        let Some(inum) = inum else { return };
        let is_known = self.inodes.get(inum.address).is_some_and(|inode| {
            let mut state = inode.state();
            state.is_nameless = state.lookups > 0 && state.formal == inum.formal;
            state.is_nameless
        });
        if !is_known {
            locked(&self.to_free).push(inum);
        }
        // Waiting here keeps removals from outrunning the freeing.
        self.free_forgotten();
    }

    pub(super) fn free_forgotten(&self) {
        let next = || locked(&self.to_free).pop();
        while let Some(inum) = next() {
            self.filesystem.orphaned(inum);
        }
    }

    pub(super) fn forget(self: &Arc<Self>, number: u64, lookups: u64) {
        let Some(inode) = self.inodes.get(number) else {
            return;
        };
        let mut state = inode.state();
        state.lookups = state.lookups.saturating_sub(lookups);
        if state.lookups > 0 {
            return;
        }
        let nameless = std::mem::take(&mut state.is_nameless).then_some(Inum {
            formal: state.formal,
            address: number,
        });
        self.step_locked(&inode, state, Input::Evicted);
        if let Some(inum) = nameless {
            locked(&self.to_free).push(inum);
            self.spawn(&self.freeing, |daemon, _| daemon.free_forgotten());
        }
    }

    /// Forgets what the kernel still knew at the unmount, for which it sends no requests.
    pub(super) fn forget_all(self: &Arc<Self>) {
        self.inodes.end_lingering_now();
        for inode in self.inodes.all() {
            inode.state().pins.clear();
            self.forget(inode.number, u64::MAX);
        }
    }
}
