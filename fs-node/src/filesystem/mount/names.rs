//! Requests about names.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dlm_locks::Owner;
use fs_core::gfs2::directory::{self, Listed};
use fs_core::gfs2::disk::{Dinode, Inum};
use fs_core::gfs2::limits::NAME_BYTES_MAX;
use fs_core::gfs2::namespace::{New, RenameMode};
use fs_core::kernel_cache::Input;

use super::caller::{Caller, NameUse};
use super::daemon::{Call, Daemon, WOULD_WAIT};
use super::inodes::Errno;
use super::sizes::Patience;
use crate::filesystem::cache::CachedInode;
use crate::filesystem::locked;

/// Glocks end all caching, so this only has to be long.
pub(super) const CACHED: Duration = Duration::from_secs(24 * 60 * 60);

/// How long a file counts as new.
const NEW: Duration = Duration::from_millis(200);

/// The answer to a request for a name.
pub(super) struct Entry {
    /// `None` if the directory has no such name.
    pub(super) dinode: Option<Dinode>,
    pub(super) name_lifetime: Duration,
    /// False on a shared volume: an invalidation misses an inode that the kernel has not set up yet.
    pub(super) may_cache_attributes: bool,
    /// The kernel has its own number for the root.
    pub(super) is_root: bool,
    /// Keeps a new regular file from being freed until it is opened.
    pub(super) pin: Option<Arc<CachedInode>>,
}

impl Call {
    fn is_contended(&self) -> bool {
        self.inode.state().is_contended()
    }

    /// Returns the same request for an inode that its answer gives to the kernel.
    fn remember(&self, dinode: &Dinode) -> Self {
        let inode = self.daemon.inodes.remember(dinode.inum);
        self.daemon.call_on(self.caller, inode).by(self.owner)
    }

    pub(super) fn look_up(&self, name: &[u8]) -> Result<Entry, Errno> {
        self.look_up_with(name, true, None)
    }

    /// Looks a name up. If `is_patient`, it begins again after waiting for the kernel's size of the file.
    /// `name_use` is only found out if the inode has moved.
    fn look_up_with(
        &self,
        name: &[u8],
        is_patient: bool,
        name_use: Option<NameUse>,
    ) -> Result<Entry, Errno> {
        if name.len() > NAME_BYTES_MAX {
            return Err(Errno(libc::ENAMETOOLONG));
        }
        let (daemon, filesystem) = (&self.daemon, self.filesystem());
        let (holder, parent) = self.look()?;
        let found = directory::look_up(&*filesystem.volume, &parent, name);
        let Some(found) = found.map_err(|error| filesystem.broken(error))? else {
            return Ok(daemon.entry(None));
        };
        let number = found.inum.address;
        if name == b".." {
            // Parents are locked before their children.
            drop(holder);
            return match self.owner {
                Owner(0) => Err(WOULD_WAIT),
                owner => daemon.look_up_number(self.caller, owner, number),
            };
        }
        if self.walks_to(found, false) {
            if self.owner == Owner(0) {
                return Err(WOULD_WAIT);
            }
            drop(holder);
            self.fetch_from(name, found);
            return self.look_up_with(name, is_patient, name_use);
        }
        daemon
            .users
            .found(self.owner, number, self.inode.number, name);
        let pin = match self.is_contended() {
            true if self.owner == Owner(0) => return Err(WOULD_WAIT),
            true => Some(filesystem.open_inode(number)?),
            false => None,
        };
        let held = daemon.hold_attributes(self.owner, number)?;
        let dinode = daemon.with_times(filesystem.named_inode(parent.inum.address, found)?);
        let known = self.with(number).ok();
        if let Some(known) = &known
            && self.follows_moves(name)
            && self.has_moved(&known.inode, name, &dinode)
        {
            match (name_use, dinode.is_directory()) {
                (None, _) if self.owner == Owner(0) => return Err(WOULD_WAIT),
                (None, _) => {
                    // The caller's path may lie in a mapping of this volume.
                    drop((held, holder));
                    return self.look_up_with(name, is_patient, Some(self.caller.use_of(name)));
                }
                (Some(NameUse::Rename), _) | (Some(NameUse::MakeOrRemove), true) => {
                    return Ok(Entry {
                        may_cache_attributes: true,
                        ..daemon.entry(Some(self.stand_in(&known.inode, name, dinode)))
                    });
                }
                (Some(_), _) => {}
            }
        }
        if let Some(known) = known
            && let Some(obstacle) = known.prepare_answer(&dinode)?.filter(|_| is_patient)
        {
            // A call that has the file locked may be waiting for this directory.
            drop((held, holder));
            return self.look_up_with(
                name,
                daemon.wait_for(&known.inode, &obstacle, Patience::Full),
                name_use,
            );
        }
        Ok(self.give(name, dinode, pin))
    }

    /// Makes the answer that gives the kernel an inode. The caller holds its glock and the directory's.
    fn give(&self, name: &[u8], dinode: Dinode, pin: Option<Arc<CachedInode>>) -> Entry {
        let (daemon, child) = (&self.daemon, self.remember(&dinode));
        if self.follows_moves(name) {
            self.found(&child.inode, name, &dinode);
        }
        // A new size makes the kernel lock pages before it begins the name's lifetime.
        let is_news = child.note_answer(&dinode);
        // A new file's first lookup is often that of its rename, which would take the name to another directory.
        let mut state = child.inode.state();
        let made_at = state.made_at.take();
        state.set_link(self.inode.number, name);
        drop(state);
        let is_new = made_at.is_some_and(|at| at.elapsed() < NEW);
        if let Some(pin) = pin {
            daemon
                .inodes
                .linger(self.caller, Arc::clone(&child.inode), pin);
        }
        let mut entry = daemon.entry(Some(dinode.clone()));
        let may_cache = daemon.options.name_cache && !is_new && !is_news;
        if daemon.is_shared && may_cache && !self.has_returned(&child.inode, name) {
            entry.name_lifetime = self.lend_name(name);
            if !entry.name_lifetime.is_zero() && !dinode.is_directory() {
                self.note_cached(&child.inode, name);
            }
        }
        entry
    }

    fn follows_moves(&self, name: &[u8]) -> bool {
        self.daemon.is_shared && name != b"."
    }

    /// Creates an inode in this directory, without a name for `O_TMPFILE`.
    pub(super) fn make(
        &self,
        name: Option<&[u8]>,
        new: &New<'_>,
        umask: u32,
    ) -> Result<Entry, Errno> {
        let (dinode, pin) =
            self.change(|fs, owner, parent| fs.make(owner, parent, name, new, umask))?;
        let child = self.remember(&dinode);
        let mut state = child.inode.state();
        state.is_nameless = name.is_none();
        state.link = name.map(|name| (self.inode.number, name.into()));
        if let Some(name) = name.filter(|_| dinode.is_directory()) {
            let (places, place) = (&self.daemon.inodes.places, self.place(name));
            places.put(child.inode.number, &mut state.whereabouts, Some(place));
        }
        state.made_at = (!dinode.is_directory()).then(Instant::now);
        state.size.offer(dinode.size);
        state.shown = Some(dinode.clone());
        Ok(Entry {
            pin,
            ..self.daemon.entry(Some(dinode))
        })
    }

    pub(super) fn link(&self, number: u64, name: &[u8]) -> Result<Entry, Errno> {
        let target = self.with(number)?;
        let _pin = target.pin()?;
        self.change(|fs, owner, parent| fs.link(owner, number, parent, name))?;
        target.inode.state().is_nameless = false;
        let (_holder, dinode) = target.show(Self::look_at_any)?;
        self.remember(&dinode);
        Ok(self.daemon.entry(Some(dinode)))
    }

    pub(super) fn remove(&self, name: &[u8], is_directory: bool) -> Result<(), Errno> {
        if self.is_walking()
            && let Ok(found) = self
                .filesystem()
                .look_up(self.owner, self.inode.number, name)
            && self.walks_to(found, true)
        {
            self.fetch_from(name, found);
        }
        let hide = |inodes: &[u64]| self.daemon.hide_change(&[(&self.inode, name)], inodes);
        let gone = self
            .change(|fs, owner, parent| fs.remove_name(owner, parent, name, is_directory, &hide))?;
        self.daemon.lost_last_name(gone);
        Ok(())
    }

    /// Moves a name. `whiteout` has the user and group of a whiteout that takes its place.
    pub(super) fn rename(
        &self,
        from: &[u8],
        to: (u64, &[u8]),
        (mode, whiteout): (RenameMode, Option<(u32, u32)>),
    ) -> Result<(), Errno> {
        let target = self.with(to.0)?;
        let _pin = target.pin()?;
        let names = [(&self.inode, from), (&target.inode, to.1)];
        let hide = |inodes: &[u64]| self.daemon.hide_change(&names, inodes);
        self.moving_names(from, (&target, to.1), mode == RenameMode::Exchange, || {
            let moved = self.change(|fs, owner, old| {
                fs.move_name_leaving(owner, (old, from), to, mode, whiteout, &hide)
            })?;
            self.daemon.note_change(to.0);
            let places = (self.place(from), target.place(to.1));
            self.note_renamed(places, [moved.forth, moved.back]);
            for (number, (directory, name)) in
                [(moved.forth, to), (moved.back, (self.inode.number, from))]
            {
                if let Some(inode) = number.and_then(|number| self.daemon.inodes.get(number)) {
                    inode.state().set_link(directory, name);
                }
            }
            self.daemon.lost_last_name(moved.gone);
            Ok(())
        })
    }

    /// Lists up to `names_max` names from `cookie` on. An empty list is the end.
    pub(super) fn list(&self, mut cookie: u64, names_max: usize) -> Result<Vec<Listed>, Errno> {
        let filesystem = self.filesystem();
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
        self.inode.state().lister = self.caller.pid;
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
    /// Makes an answer whose name the kernel may cache only if there are no other nodes.
    fn entry(&self, dinode: Option<Dinode>) -> Entry {
        let is_root = dinode
            .iter()
            .any(|one| one.inum.address == self.filesystem.root());
        Entry {
            dinode,
            name_lifetime: match self.options.name_cache && !self.is_shared {
                true => CACHED,
                false => Duration::ZERO,
            },
            may_cache_attributes: !self.is_shared && !is_root,
            is_root,
            pin: None,
        }
    }

    /// Finds the inode of a file handle, or its parent. The number may be anything.
    pub(super) fn look_up_number(
        self: &Arc<Self>,
        caller: Caller,
        owner: Owner,
        number: u64,
    ) -> Result<Entry, Errno> {
        self.check_serving()?;
        let (_holder, dinode) = self.filesystem.inode_by_number(owner, number)?;
        let dinode = self.with_times(dinode);
        let call = self.call_on(caller, self.inodes.remember(dinode.inum));
        call.note_answer(&dinode);
        Ok(self.entry(Some(dinode)))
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
        self.evict_names(&inode);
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
