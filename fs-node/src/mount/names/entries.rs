//! Serves FORGET, and the FUSE requests that look up, create, link, remove, rename and list names.
//!
//! On a shared volume, `directories.rs` decides how long the kernel may cache a dentry. If another node has moved an
//! inode, a lookup may get an *alias inode*, which has the inode's attributes under a single-use number, so that the
//! kernel treats it as a different inode. `moved.rs` explains why. A *pin* prevents all nodes from freeing an inode.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use dlm_locks::Owner;
use dlm_locks::glocks::Holder;
use fs_core::gfs2::directory::{self, Listed};
use fs_core::gfs2::disk::{Dinode, Inum};
use fs_core::gfs2::limits::NAME_BYTES_MAX;
use fs_core::gfs2::namespace::{New, RenameMode};
use fs_core::mounted_file;
use fs_core::{kernel_names, kernel_places};
use fs_node_filesystem::for_mount::{CachedInode, stop_point};

use super::NameWork;
use super::lookup_reply::{CACHED, Entry};
use super::moved::{Lookup, Waited, behind_alias_inode};
use crate::mount::call::Call;
use crate::mount::callers::caller::Caller;
use crate::mount::reply::{ESTALE, Errno};

/// A lookup releases the directory's glock while it waits for an inode's glock, so that a busy file blocks no other
/// name. After the lookup has lost the directory's glock in this many waits, it keeps that glock while it waits.
/// Otherwise it might never get both glocks.
const WAITS_APART_MAX: u32 = 3;

/// A lookup's hold on the inode that it has found, with a pin if other nodes are changing the directory.
struct Child {
    holder: Holder,
    pin: Option<Arc<CachedInode>>,
}

impl NameWork {
    /// Serves LOOKUP. Starts over after prefetching for a scan (`scans.rs`), after waiting for the inode's glock, and
    /// after waiting for a moved inode (`moved.rs`).
    pub(crate) fn look_up(self: &Arc<Self>, call: &Call, name: &[u8]) -> Result<Entry, Errno> {
        if name.len() > NAME_BYTES_MAX {
            (self.own_calls.of(call.caller)).inspect(|own| _ = own.arrive());
            return Err(Errno(libc::ENAMETOOLONG));
        }
        let (filesystem, mut waited) = (call.filesystem(), Waited::default());
        let (mut awaited, mut waits) = (None, 0);
        loop {
            let (holder, parent) = self.read_after_child(call, &mut awaited)?;
            let found = directory::look_up(&*filesystem.volume, &parent, name);
            let Some(found) = found.map_err(|error| filesystem.log_damage(error))? else {
                return Ok(self.entry(None));
            };
            let number = found.inum.address;
            let held = (awaited.take()).filter(|it: &Child| it.holder.name().number == number);
            if name == b".." {
                // Release the request's directory first, because parents must be locked before their children.
                drop(holder);
                return self.look_up_number(call.caller, call.owner, number);
            }
            if held.is_none()
                && (self.is_scanning(call) || self.scans_unlisted(call, &parent, found))
                && self.note_scan_step(call, found, false)
            {
                drop(holder);
                self.prefetch_from(call, name, found);
                continue;
            }
            self.tasks
                .users
                .note_name(call.owner, number, call.inode.number, name);
            let Child { holder: held, pin } = match held {
                Some(child) => child,
                None => {
                    let is_contended = call.inode.state().is_contended();
                    let pin = is_contended.then(|| filesystem.open_inode(number));
                    let pin = pin.transpose()?;
                    let wait = || self.tasks.hold_attributes(call.owner, number);
                    match self.tasks.try_attributes(call.owner, number) {
                        Some(holder) => Child { holder, pin },
                        None if waits == WAITS_APART_MAX => Child {
                            holder: wait()?,
                            pin,
                        },
                        None => {
                            drop(holder);
                            (awaited, waits) = (
                                Some(Child {
                                    holder: wait()?,
                                    pin,
                                }),
                                waits + 1,
                            );
                            continue;
                        }
                    }
                }
            };
            let dinode = self
                .contents
                .with_times(filesystem.named_inode(parent.inum.address, found)?);
            match self.way_to(call, name, &dinode, &waited) {
                Lookup::Inode => return Ok(self.entry_for(call, name, dinode, pin, &waited)),
                Lookup::StandIn => return Ok(self.alias_inode(call, name, dinode)),
                Lookup::Blocked(obstacle) => {
                    drop((held, holder));
                    self.wait_for(call, obstacle, &mut waited);
                }
            }
        }
    }

    /// Reads the request's directory. The directory's glock comes first in the lock order, so `child` is released if
    /// taking the glock requires a wait.
    fn read_after_child(
        &self,
        call: &Call,
        child: &mut Option<Child>,
    ) -> Result<(Holder, Dinode), Errno> {
        let try_parent = |_| self.tasks.try_attributes(call.owner, call.inode.number);
        if let Some(holder) = child.as_ref().and_then(try_parent) {
            return call.read_dinode_under(holder);
        }
        *child = None;
        call.read_dinode()
    }

    /// Builds the reply that gives the kernel an inode. The caller holds the glocks of the inode and of the directory.
    fn entry_for(
        self: &Arc<Self>,
        call: &Call,
        name: &[u8],
        dinode: Dinode,
        pin: Option<Arc<CachedInode>>,
        waited: &Waited,
    ) -> Entry {
        let (child, inum) = (call.remember(&dinode), dinode.inum);
        self.contents.note_lookup_reply(&child, &dinode);
        child.inode.state().set_link(call.inode.number, name);
        if let Some(pin) = pin {
            self.inodes
                .linger(call.caller, Arc::clone(&child.inode), pin);
        }
        let mut entry = self.entry(Some(dinode.clone()));
        if self.is_shared {
            self.note_lookup(call, name, &dinode, waited);
            entry.name_lifetime =
                self.note_found(call, name, inum, waited.is_outside_rename.is_some());
        }
        entry
    }

    /// Notes that the caller's thread has the request's directory locked in the kernel.
    fn note_lock(self: &Arc<Self>, call: &Call) {
        self.step_names(kernel_names::Input::Locked(call.inode.number));
    }

    /// Reports a change of names to `directories.rs`, before another node sees it. Also drops the inodes' cached
    /// attributes, because the kernel may adjust the link count of the wrong inode: an alias inode, or a replaced one.
    ///
    /// The kernel decrements its cached count when the caller wakes up. If another reply brings the new count first,
    /// the cached count ends up too low, and at 0 the kernel refuses a `link`. Only the next attributes correct it.
    fn note_changed(self: &Arc<Self>, input: kernel_names::Input<'_>, inodes: [Option<u64>; 2]) {
        if self.is_shared {
            (inodes.into_iter().flatten()).for_each(|it| self.contents.drop_attributes(it));
            self.step_names(input);
        }
    }

    /// Creates an inode in the request's directory, without a name for `O_TMPFILE`.
    pub(crate) fn make(
        self: &Arc<Self>,
        call: &Call,
        name: Option<&[u8]>,
        new: &New<'_>,
        umask: u32,
    ) -> Result<Entry, Errno> {
        name.inspect(|_| self.note_lock(call));
        let (dinode, pin) =
            call.change(|fs, owner, parent| fs.make(owner, parent, name, new, umask))?;
        name.map_or(Ok(()), |name| call.note_named(name))?;
        let child = call.remember(&dinode);
        let mut steps = self.contents.steps(&child.inode);
        let state = &mut steps.state;
        state.is_nameless = name.is_none();
        state.link = name.map(|name| (call.inode.number, name.into()));
        if let Some(name) = name.filter(|_| dinode.is_directory()) {
            let made = kernel_places::Input::Made(call.place_of(name), child.inode.number);
            self.inodes.places.note(made);
        }
        let seen = state.see(&dinode);
        steps.step(mounted_file::Input::Created(seen));
        steps.act();
        Ok(Entry {
            pin,
            ..self.entry(Some(dinode))
        })
    }

    pub(crate) fn link(
        self: &Arc<Self>,
        call: &Call,
        node: u64,
        name: &[u8],
    ) -> Result<Entry, Errno> {
        self.note_lock(call);
        let number = behind_alias_inode(node).unwrap_or(node);
        let target = call.for_inode(number)?;
        if number != node && target.inode.state().parent_of(node).is_none() {
            return Err(ESTALE);
        }
        let _pin = target.pin()?;
        call.change(|fs, owner, parent| fs.link(owner, number, parent, name))?;
        call.note_named(name)?;
        let mut state = target.inode.state();
        state.is_nameless = false;
        state.set_link(call.inode.number, name);
        drop(state);
        if number != node {
            // The kernel has locked only the alias inode, so the reply must not set the inode's size.
            self.contents.drop_attributes(number);
            return Ok(self.alias_inode(call, name, target.read_any()?.1));
        }
        let dinode = self.contents.attributes_after_change(&target)?;
        target.inode.state().has_attributes = true;
        call.remember(&dinode);
        Ok(self.entry(Some(dinode)))
    }

    pub(crate) fn remove(
        self: &Arc<Self>,
        call: &Call,
        name: &[u8],
        is_directory: bool,
    ) -> Result<(), Errno> {
        self.note_lock(call);
        let directory = call.inode.number;
        if self.is_scanning(call)
            && let Ok(found) = call.filesystem().look_up(call.owner, directory, name)
            && self.note_scan_step(call, found, true)
        {
            self.prefetch_from(call, name, found);
        }
        let removed = kernel_names::Input::Removed((directory, name), call.caller.asker());
        let note = |inode| self.note_changed(removed.clone(), [inode, None]);
        let gone = self.spare_moved_directory(call, is_directory.then_some(name), |victim| {
            let name = (directory, name, victim);
            call.change(|fs, owner, _| fs.remove_name(owner, name, is_directory, &note))
        })?;
        call.discard_loss(Some(name));
        self.lost_last_name(gone, (directory, name));
        Ok(())
    }

    /// Moves a name, durably if either directory is synchronous. `whiteout` has the uid and gid for `RENAME_WHITEOUT`.
    pub(crate) fn rename(
        self: &Arc<Self>,
        call: &Call,
        from: &[u8],
        to: (u64, &[u8]),
        (mode, whiteout): (RenameMode, Option<(u32, u32)>),
    ) -> Result<(), Errno> {
        stop_point("before-rename");
        let target = call.for_inode(to.0)?;
        let is_synchronous = to.0 != call.inode.number && target.has_sync_flag()?;
        let pin = target.pin()?;
        self.note_lock(call);
        self.note_lock(&target);
        let note = |[inode, other]: [Option<u64>; 2]| {
            let renamed = kernel_names::Input::Renamed {
                from: (call.inode.number, from),
                to,
                forth: inode.expect("a rename moves an inode"),
                back: other.filter(|_| mode == RenameMode::Exchange),
                asker: call.caller.asker(),
            };
            self.note_changed(renamed, [inode, other]);
        };
        let is_stale = Cell::new(false);
        let allows = |[inode, other]: [Option<u64>; 2]| {
            let (names, now) = (self.dentries(), self.tasks.now());
            is_stale.set(
                names.is_stale(now, (call.inode.number, from), inode)
                    || mode == RenameMode::Exchange && names.is_stale(now, to, other),
            );
            !is_stale.get()
        };
        let replaced = (mode == RenameMode::Replace).then_some(to.1);
        let moved = self.spare_moved_directory(&target, replaced, |victim| {
            let to = (to.0, to.1, victim);
            call.change(|fs, owner, old| {
                fs.rename(owner, (old, from), to, mode, whiteout, (&allows, &note))
            })
        });
        // After `ESTALE`, the kernel looks the names up again and repeats the rename.
        let moved = moved.map_err(|errno| if is_stale.get() { ESTALE } else { errno })?;
        self.lost_last_name(moved.gone, to);
        target.note_named(to.1)?;
        match mode {
            RenameMode::Exchange => call.note_named(from)?,
            _ => target.discard_loss(Some(to.1)),
        }
        let renamed = kernel_places::Input::Renamed {
            from: call.place_of(from),
            to: target.place_of(to.1),
            forth: moved.forth,
            back: moved.back,
        };
        self.inodes.places.note(renamed);
        let from = (call.inode.number, from);
        for (number, old, new) in [(moved.forth, from, to), (moved.back, to, from)] {
            if let Some(inode) = number.and_then(|number| self.inodes.get(number)) {
                let mut state = inode.state();
                state.set_link(old.0, old.1);
                state.link = Some((new.0, new.1.into()));
            }
        }
        drop(pin);
        if is_synchronous {
            target.sync_changes()?;
        }
        Ok(())
    }

    /// Lists up to `names_max` names, starting at `cookie`. An empty list marks the end of the directory.
    pub(crate) fn list(
        &self,
        call: &Call,
        mut cookie: u64,
        names_max: usize,
    ) -> Result<Vec<Listed>, Errno> {
        let filesystem = call.filesystem();
        let (holder, dinode) = call.read_dinode()?;
        let names = loop {
            let batch = directory::list_from(&*filesystem.volume, &dinode, cookie, names_max);
            let batch = batch.map_err(|error| filesystem.log_damage(error))?;
            match batch.next {
                Some(next) if batch.names.is_empty() => cookie = next,
                _ => break batch.names,
            }
        };
        drop(holder);
        call.inode.state().lister = call.caller.pid;
        if self.options.atime && names.is_empty() && !call.inode.state().is_contended() {
            // A removed directory can be listed but not changed.
            if let Ok(_pin) = call.pin() {
                filesystem.accessed(call.owner, &dinode);
            }
        }
        Ok(names)
    }
}

impl NameWork {
    /// Builds a reply whose dentry the kernel may cache only if there are no other nodes.
    pub(crate) fn entry(&self, dinode: Option<Dinode>) -> Entry {
        let is_root = dinode.as_ref().map(|it| it.inum.address) == Some(self.filesystem.root());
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

    /// Looks an inode up by its number, for an exported file handle or for "..". The number may be invalid.
    pub(crate) fn look_up_number(
        self: &Arc<Self>,
        caller: Caller,
        owner: Owner,
        number: u64,
    ) -> Result<Entry, Errno> {
        self.life.check_serving()?;
        let (_holder, dinode) = self.filesystem.inode_by_number(owner, number)?;
        let dinode = self.contents.with_times(dinode);
        let call = self
            .calls
            .begin_on(caller, self.inodes.remember(dinode.inum));
        self.contents.note_lookup_reply(&call, &dinode);
        Ok(self.entry(Some(dinode)))
    }

    pub(crate) fn forget(self: &Arc<Self>, node: u64, lookups: u64) {
        let number = behind_alias_inode(node).unwrap_or(node);
        let Some(inode) = self.inodes.get(number) else {
            return;
        };
        if number != node {
            let mut state = inode.state();
            state.busy().alias_inodes.remove(&node);
            state.shrink();
            drop(state);
            return self.inodes.remove_if_unused(number);
        }
        let mut steps = self.contents.steps(&inode);
        let state = &mut steps.state;
        state.lookups = state.lookups.saturating_sub(lookups);
        if state.lookups > state.earlier_lookups.into() {
            return;
        }
        state.earlier_lookups = state.lookups as u32;
        let nameless = std::mem::take(&mut state.is_nameless).then_some(Inum {
            formal: state.formal,
            address: number,
        });
        let mut outputs = Vec::new();
        if state.lookups == 0 {
            // Report this under the inode's mutex, so that a new lookup of the inode cannot be reported first.
            let forgotten = kernel_names::Input::Forgotten(number);
            self.dentries()
                .step(self.tasks.now(), forgotten, &mut outputs);
            steps.step(mounted_file::Input::Evicted);
        }
        steps.act();
        self.act_on_names(outputs);
        if let Some(inum) = nameless {
            self.inodes.end_lingering_of(&inode);
            self.free_in_background(&[inum]);
        }
    }

    /// Forgets the inodes that the kernel still knew at the unmount. The kernel sends no FORGET for them.
    pub(crate) fn forget_all(self: &Arc<Self>) {
        self.inodes.end_lingering_now();
        for inode in self.inodes.all() {
            inode.state().drop_all_pins();
            inode.state().drop_alias_inodes();
            self.forget(inode.number, u64::MAX);
        }
    }
}
