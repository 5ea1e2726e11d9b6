//! The directory operations: lookup, listing, create, link, unlink and rename, each under its glocks (cluster locks).
//!
//! A directory's glock is taken before those of its children. An operation looks a name up first, so the name may refer
//! to another inode by the time the glocks are held. The operation then fails without effect ([`Need::Inode`]) and
//! starts over.
//!
//! Which of two directories is the other's ancestor is stable only under the volume's single rename glock, so gfs2 takes
//! that glock for every rename between directories. A node that died with the glock cached would then stop all such
//! renames, and with them every Maildir delivery. Here a rename takes the glock only if it moves a directory. A rename
//! of a file changes no ancestry, and needs no lock order either, because it waits for its second directory with a
//! timeout (`gathering.rs`). It therefore cannot deadlock with nodes that follow gfs2's rule.

use std::sync::Arc;
use std::time::Duration;

use dlm_locks::glocks::Holder;
use dlm_locks::{GlockName, GlockType, HolderFlags, Owner, State};
use fs_core::gfs2::directory::{self, Batch, Found};
use fs_core::gfs2::disk::{BlockState, Dinode, FileType, Inum};
use fs_core::gfs2::namespace::{self, Content, Dentry, New, RenameMode};
use fs_core::gfs2::{Blocks, Corrupt, Error, Need, file, inode};

use super::gathering::{Further, Gathering};
use super::orphans::Scope;
use super::{Filesystem, acl};
use crate::cache::CachedInode;
use crate::error::IoError;

/// gfs2's `GFS2_RENAME_LOCK`, without which no directory gets another parent.
const RENAME: GlockName = GlockName {
    kind: GlockType::Nondisk,
    number: 3,
};

/// The maximum number of entries in one batch of a listing.
const BATCH_MAX: usize = 1024;

/// A rename's result: `forth` is the renamed inode, `back` is the other inode of an exchange, and `gone` is a replaced
/// inode that has lost its last name.
pub struct Moved {
    pub forth: Option<u64>,
    pub back: Option<u64>,
    pub gone: Option<Inum>,
}

/// A callback that gets the inodes of a rename's source and target.
type OnInodes<'a, T> = &'a dyn Fn([Option<u64>; 2]) -> T;

/// A node keeps a directory's glock from other nodes for at most one time slice (`Filesystem::directory_turn`) during a
/// series of changes. After each change, it waits `1 / PAUSES_PER_TURN` of a time slice for the next change.
const PAUSES_PER_TURN: u32 = 5;

/// Holds a directory's glock for a change. Moving the glock to another node costs a commit and a write-back, so the
/// node keeps it while further changes follow closely.
struct Changing(Holder, Duration);

impl Drop for Changing {
    fn drop(&mut self) {
        let Self(holder, turn) = self;
        if !turn.is_zero() {
            holder.linger(*turn / PAUSES_PER_TURN, *turn);
        }
    }
}

impl Filesystem {
    fn hold_directory(&self, owner: Owner, number: u64) -> Result<Changing, IoError> {
        Ok(self.changing(self.hold_directory_alone(owner, number)?))
    }

    fn changing(&self, directory: Holder) -> Changing {
        let turn = self.directory_turn.get().copied().unwrap_or_default();
        Changing(directory, turn)
    }

    pub fn root(&self) -> u64 {
        self.volume.superblock().root.address
    }

    /// Looks up `name` in `directory`.
    ///
    /// # Errors
    /// [`Error::NotFound`], [`Error::NotDirectory`], or a volume or lock error.
    pub fn look_up(&self, owner: Owner, directory: u64, name: &[u8]) -> Result<Found, IoError> {
        let found = self.find(owner, directory, name)?;
        found.ok_or(IoError::Filesystem(Error::NotFound))
    }

    fn find(&self, owner: Owner, number: u64, name: &[u8]) -> Result<Option<Found>, IoError> {
        let _holder = self.hold(owner, number, State::Sh)?;
        self.find_held_name(owner, number, name)
    }

    /// Works like [`Self::find`] for a caller that holds the directory's glock.
    fn find_held_name(
        &self,
        owner: Owner,
        number: u64,
        name: &[u8],
    ) -> Result<Option<Found>, IoError> {
        let inode = self.inode_for(owner, number)?;
        let found = directory::look_up(&*self.volume, &inode, name);
        found.map_err(|error| self.log_damage(error))
    }

    /// Reads the inode in block `number`, whose glock the caller holds. Never waits. The number may be stale, so a
    /// block without an inode is [`Error::NotFound`], unless it is the root's.
    pub fn inode(&self, number: u64) -> Result<Dinode, IoError> {
        match self.volume.inode(number) {
            Err(Error::NotFound) if number == self.root() => self.required_inode(number),
            read => read.map_err(|error| self.log_damage(error)),
        }
    }

    /// Works like [`Self::inode`], but checks in the bitmap whether a missing inode was freed or is damaged. The caller
    /// holds no resource group.
    pub fn inode_for(&self, owner: Owner, number: u64) -> Result<Dinode, IoError> {
        match self.inode(number) {
            Err(IoError::Filesystem(Error::NotFound))
                if self.block_state(owner, number)? == BlockState::Dinode =>
            {
                self.required_inode(number)
            }
            read => read,
        }
    }

    /// Reads the inode that an entry of `directory` names. The caller holds both glocks, so the entry is not stale.
    pub fn named_inode(&self, directory: u64, found: Found) -> Result<Dinode, IoError> {
        let number = found.inum.address;
        if !self.volume.contains(number) {
            return Err(self.log_damage(Corrupt::pointer(directory, number).into()));
        }
        let dinode = self.required_inode(number)?;
        let checked = found.check(directory, &dinode);
        checked.map_err(|corrupt| self.log_damage(corrupt.into()))?;
        self.notice_truncation(&dinode);
        Ok(dinode)
    }

    /// Reads a block that must hold an inode.
    pub(super) fn required_inode(&self, number: u64) -> Result<Dinode, IoError> {
        inode(&*self.volume, number).map_err(|error| self.log_damage(error))
    }

    /// Lists a directory from `cookie`, which is 0 at the start.
    ///
    /// # Errors
    /// As [`Self::look_up`].
    pub(crate) fn list(
        &self,
        owner: Owner,
        number: u64,
        cookie: u64,
        names_max: usize,
    ) -> Result<Batch, IoError> {
        let (inode, batch) = {
            let _holder = self.hold(owner, number, State::Sh)?;
            let inode = self.inode_for(owner, number)?;
            let names_max = names_max.clamp(1, BATCH_MAX);
            let batch = directory::list_from(&*self.volume, &inode, cookie, names_max);
            (inode, batch.map_err(|error| self.log_damage(error))?)
        };
        self.accessed(owner, &inode);
        Ok(batch)
    }

    /// Creates an inode under `name`.
    ///
    /// # Errors
    /// As [`namespace::create`].
    pub(crate) fn create(
        &self,
        owner: Owner,
        parent: u64,
        name: &[u8],
        new: &New<'_>,
    ) -> Result<Dinode, IoError> {
        let _parent = self.hold_directory(owner, parent)?;
        let goal = self.inode_for(owner, parent)?.goal_metadata;
        self.grow(owner, goal, |transaction| {
            namespace::create(transaction, parent, name, new)
        })
    }

    /// Works like [`Self::create`], and applies the parent's default ACL or else `umask`. A file without a name stays
    /// until [`Self::link`] gives it one or the caller passes it to [`Self::orphaned`].
    ///
    /// If the new inode is a regular file, also opens it, before another node can unlink and free it.
    pub fn make(
        &self,
        owner: Owner,
        parent: u64,
        name: Option<&[u8]>,
        new: &New<'_>,
        umask: u32,
    ) -> Result<(Dinode, Option<Arc<CachedInode>>), IoError> {
        loop {
            let holder = self.hold_directory(owner, parent)?;
            let directory = self.inode_for(owner, parent)?;
            let made = self.add_inode(owner, directory.goal_metadata, |transaction| {
                let mut made = match name {
                    Some(name) => namespace::create(transaction, parent, name, new)?,
                    None => namespace::create_unnamed(transaction, parent, new)?,
                };
                acl::inherit(transaction, &directory, &mut made, umask)?;
                Ok(made)
            })?;
            let open =
                (new.content == Content::Regular).then(|| self.open_inode(made.inum.address));
            let open = open.transpose()?;
            drop(holder);
            // A node's search for unlinked inodes may have freed a nameless file already. Then create another.
            if name.is_some() || self.keep_unnamed(owner, made.inum)? {
                return Ok((made, open));
            }
        }
    }

    /// Creates a hard link.
    ///
    /// # Errors
    /// As [`namespace::link`].
    pub fn link(&self, owner: Owner, number: u64, parent: u64, name: &[u8]) -> Result<(), IoError> {
        self.gather(owner, |gathering| {
            let _parent = self.hold_directory(owner, parent)?;
            if number == parent {
                return Err(IoError::Filesystem(Error::NotPermitted));
            }
            let _inode = gathering.hold(Further::File(number))?;
            let link = match self.orphans.unnamed().contains_key(&number) {
                true => namespace::link_unnamed,
                false => namespace::link,
            };
            gathering.change(parent, |transaction| {
                link(transaction, number, parent, name)
            })?;
            self.orphans.unnamed().remove(&number);
            Ok(())
        })
    }

    /// Queues an inode that has lost its last name, if there is one.
    pub(crate) fn free_later(&self, gone: Option<Inum>) {
        if let Some(inum) = gone {
            self.orphaned(inum);
        }
    }

    /// Removes a name. If that was the inode's last name, returns the inode, which the caller must pass to
    /// [`Self::orphaned`]. Calls `changed` with the name's inode before any other node can see the change. Fails with
    /// [`Error::Exists`] if a `victim` is given and the name refers to another inode.
    pub fn remove_name(
        &self,
        owner: Owner,
        (parent, name, victim): (u64, &[u8], Option<u64>),
        is_directory: bool,
        changed: &dyn Fn(Option<u64>),
    ) -> Result<Option<Inum>, IoError> {
        let _inside = self.volume.barriers().removals.enter();
        let (gone, scopes) = self.gather(owner, |gathering| {
            let found = self.find(owner, parent, name)?;
            let inode = found.map(|found| found.inum.address);
            let _parent = self.hold_directory(owner, parent)?;
            self.check_victim(owner, (parent, name, inode.and(victim)))?;
            let _child = hold_children(gathering, &[found], &[parent])?;
            let dentry = Dentry {
                directory: parent,
                name,
                inode,
            };
            let gone = gathering.change(parent, |transaction| match is_directory {
                true => namespace::remove_directory(transaction, &dentry).map(Some),
                false => namespace::unlink(transaction, &dentry),
            })?;
            changed(inode);
            Ok((gone, self.scopes_of_unlinked(gone)))
        })?;
        Ok(gone.inspect(|inum| self.note_unlinked(inum.address, &scopes)))
    }

    /// Lists who can use the space of an inode that has lost its last name. The caller holds the inode's glock.
    fn scopes_of_unlinked(&self, gone: Option<Inum>) -> Vec<Scope> {
        match gone.map(|inum| self.inode(inum.address)) {
            None => Vec::new(),
            Some(Ok(dinode)) => self.scopes_of(&dinode),
            Some(Err(_)) => vec![Scope::Unknown],
        }
    }

    /// Renames `from` to `to`, each a directory and a name. If `whiteout` names a user and a group, leaves a whiteout
    /// that they own under the old name, as [`namespace::rename_with_whiteout`] does. The caller must pass
    /// [`Moved::gone`] to [`Self::orphaned`].
    ///
    /// Calls `allows` with the names' inodes just before the change, and `changed` just after it, both under the glocks.
    /// Fails with [`Error::NotFound`] if `allows` returns false, and with [`Error::Exists`] if a `victim` is given and
    /// `to` does not refer to it.
    pub fn rename(
        &self,
        owner: Owner,
        (old, from): (u64, &[u8]),
        (new, to, victim): (u64, &[u8], Option<u64>),
        mode: RenameMode,
        whiteout: Option<(u32, u32)>,
        (allows, changed): (OnInodes<'_, bool>, OnInodes<'_, ()>),
    ) -> Result<Moved, IoError> {
        let _inside = self.volume.barriers().removals.enter();
        let (moved, scopes) = self.gather(owner, |gathering| {
            let find_both = || -> Result<_, IoError> {
                Ok([self.find(owner, old, from)?, self.find(owner, new, to)?])
            };
            let mut found = find_both()?;
            let has_directory = found.iter().flatten().any(is_directory);
            let needs_order = old != new && (has_directory || gathering.is_patient());
            // The glock is not cached, so that a dead node holds it only if it died during such a rename.
            let hold_renames = || self.lock_glock(owner, RENAME, State::Ex, HolderFlags::NOCACHE);
            let moves = needs_order.then(hold_renames).transpose()?;
            if needs_order {
                // The ancestry check must not use a directory that has moved away during the wait.
                found = find_both()?;
            }
            let [inode, target] = found.map(|found| found.map(|found| found.inum.address));
            let mut parents = match needs_order {
                true => self.parents_in_order(gathering, (old, inode), (new, target), mode)?,
                false => vec![old.min(new), old.max(new)],
            };
            parents.dedup();
            let mut directories = Vec::new();
            for &parent in &parents {
                directories.push(match moves.is_none() && directories.is_empty() {
                    true => self.hold_directory(owner, parent)?,
                    false => self.changing(gathering.hold(Further::Directory(parent))?),
                });
            }
            if old != new && moves.is_none() {
                self.check_no_directory(owner, old, from)?;
                self.check_no_directory(owner, new, to)?;
            }
            self.check_victim(owner, (new, to, inode.and(victim)))?;
            let _children = hold_children(gathering, &found, &parents)?;
            if !allows([inode, target]) {
                return Err(Error::NotFound.into());
            }
            let dentry = |directory, name, inode| Dentry {
                directory,
                name,
                inode,
            };
            let (from, to) = (dentry(old, from, inode), dentry(new, to, target));
            let gone = gathering.change(new, |transaction| match whiteout {
                None => namespace::rename(transaction, &from, &to, mode),
                Some(ids) => namespace::rename_with_whiteout(transaction, &from, &to, mode, ids),
            })?;
            changed([inode, target]);
            let moved = Moved {
                forth: inode,
                back: target.filter(|_| mode == RenameMode::Exchange),
                gone,
            };
            Ok((moved, self.scopes_of_unlinked(gone)))
        })?;
        if let Some(inum) = moved.gone {
            self.note_unlinked(inum.address, &scopes);
        }
        Ok(moved)
    }

    /// Checks that `name` refers to the inode `victim`, if one is given. The caller holds `parent`.
    fn check_victim(
        &self,
        owner: Owner,
        (parent, name, victim): (u64, &[u8], Option<u64>),
    ) -> Result<(), IoError> {
        let Some(victim) = victim else { return Ok(()) };
        match self.find_held_name(owner, parent, name)? {
            Some(found) if found.inum.address == victim => Ok(()),
            _ => Err(Error::Exists.into()),
        }
    }

    /// Makes a rename start over if a name has come to refer to a directory since its lookup. Comparing inode numbers
    /// would not show that, because the directory may have reused the file's block. The caller holds `parent`.
    fn check_no_directory(&self, owner: Owner, parent: u64, name: &[u8]) -> Result<(), IoError> {
        match self
            .find_held_name(owner, parent, name)?
            .filter(is_directory)
        {
            Some(found) => Err(Error::Needs(Need::Inode(found.inum.address)).into()),
            None => Ok(()),
        }
    }

    /// Returns a rename's two directories in lock order. An ancestor comes first, because other operations lock a
    /// parent before its child. Unrelated directories are ordered by number. The caller holds the rename glock.
    fn parents_in_order(
        &self,
        gathering: &Gathering<'_>,
        (old, inode): (u64, Option<u64>),
        (new, target): (u64, Option<u64>),
        mode: RenameMode,
    ) -> Result<Vec<u64>, IoError> {
        let above = |above: Option<u64>, below: u64| match above {
            None => Ok(false),
            Some(above) => namespace::is_ancestor(above, below, |number| {
                let _holder = gathering.hold(Further::Ancestor(number))?;
                // The parent of a removed directory may be gone.
                if self.inode_for(gathering.owner, number)?.links == 0 {
                    return Err(IoError::Filesystem(Error::NotFound));
                }
                let parent = namespace::parent_of(&*self.volume, number);
                parent.map_err(IoError::Filesystem)
            })
            .map_err(|error| match error {
                IoError::Filesystem(error) => self.log_damage(error),
                error => error,
            }),
        };
        let into_itself = above(inode.filter(|&inode| inode != new), new)?;
        let other = mode == RenameMode::Exchange;
        let exchanged = other && above(target.filter(|&target| target != old), old)?;
        if into_itself || exchanged {
            return Err(IoError::Filesystem(Error::Invalid));
        }
        let new_first = above(Some(new), old)? || (!above(Some(old), new)? && new < old);
        Ok(if new_first {
            vec![new, old]
        } else {
            vec![old, new]
        })
    }

    /// Returns a symbolic link's target, or [`Error::Invalid`] for any other inode.
    pub fn read_link(&self, owner: Owner, number: u64) -> Result<Vec<u8>, IoError> {
        let _holder = self.hold(owner, number, State::Sh)?;
        let inode = self.inode_for(owner, number)?;
        if inode.file_type() != Some(FileType::Link) {
            return Err(IoError::Filesystem(Error::Invalid));
        }
        let bytes_max = self.volume.superblock().geometry.link_bytes_max();
        if !(1..=bytes_max as u64).contains(&inode.size) {
            return Err(self.log_damage(Corrupt::field(number, "di_size", inode.size).into()));
        }
        let target = file::read_all(&*self.volume, &inode, bytes_max);
        target.map_err(|error| self.log_damage(error))
    }

    /// Returns an inode's attributes, including times that are not written yet.
    pub fn attributes(&self, owner: Owner, number: u64) -> Result<Dinode, IoError> {
        let _holder = self.hold(owner, number, State::Sh)?;
        let mut inode = self.inode_for(owner, number)?;
        self.notice_truncation(&inode);
        if let Some(cached) = self.cache.cached(number) {
            cached.refresh(&mut inode);
        }
        Ok(inode)
    }
}

fn is_directory(found: &Found) -> bool {
    found.kind == FileType::Directory
}

/// Takes the glocks of the inodes that lookups have found, in EX and by number, except those that are already `held`.
fn hold_children(
    gathering: &Gathering<'_>,
    found: &[Option<Found>],
    held: &[u64],
) -> Result<Vec<Holder>, IoError> {
    let mut children = Vec::from_iter(found.iter().flatten());
    children.retain(|child| !held.contains(&child.inum.address));
    children.sort_unstable_by_key(|child| child.inum.address);
    children.dedup_by_key(|child| child.inum.address);
    let hold = |child: &Found| match is_directory(child) {
        true => gathering.hold(Further::Directory(child.inum.address)),
        false => gathering.hold(Further::File(child.inum.address)),
    };
    children.into_iter().map(hold).collect()
}
