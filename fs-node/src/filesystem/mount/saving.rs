//! Decides whether a change may be acknowledged before it is durable, and serves `fsync`.
//!
//! If half a lease has passed without a renewal, the servers may be about to declare the node dead. The daemon then
//! saves all that it has acknowledged, and acknowledges each further change only once it is durable. So a node that is
//! cut off loses nothing, unless a program stores into a mapping, or the daemon or its disk stands still. For those
//! cases, a mount that may rejoin lists its unsaved changes (`losses.rs`).

use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};

use dlm_locks::Owner;

use super::caller::{processes, program_of};
use super::daemon::{Call, Daemon};
use super::inodes::{EIO, Errno, Inode};
use super::losses::{Losses, Target};
use crate::filesystem::locked;
use crate::filesystem::vfs::WriteKind;

impl Inode {
    pub(super) fn target(&self) -> Target {
        Target::Inode(self.number, self.state().formal)
    }
}

impl Daemon {
    pub(super) fn losses(&self) -> MutexGuard<'_, Losses> {
        locked(&self.losses)
    }

    /// Takes over the list that the last daemon of this volume and mount point has left in `folder`.
    pub(super) fn inherit_losses(&self, folder: &Path) -> io::Result<()> {
        let uuid = u128::from_be_bytes(self.filesystem.volume.superblock().uuid);
        let at = self.mount_point.to_string_lossy();
        let at = at.replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
        // A file's name has at most 255 bytes.
        let name = format!("{uuid:032x}{}", &at[at.len().saturating_sub(200)..]);
        match Losses::open(folder.join(name)) {
            Ok(losses) => *self.losses() = losses,
            Err(error) => {
                tracing::warn!(%error, "if this daemon is killed, fsync will not report the changes that it loses; make {} writable", folder.display());
            }
        }
        self.losses().lose(processes())
    }

    fn is_unrenewed(&self) -> bool {
        self.is_shared && !(self.node.lease()).is_ok_and(|lease| lease.left() >= lease.whole / 2)
    }

    /// Starts a save if the lease is not being renewed. Each call saves again, because stores into mappings go on.
    pub(super) fn save_if_unrenewed(self: &Arc<Self>) {
        let is_due = self.is_unrenewed() && !self.pause.is_on();
        if is_due && !self.is_saving.swap(true, Ordering::SeqCst) {
            self.spawn(&self.recalls, |daemon, owner| {
                let _ = daemon.save_changes();
                daemon.save_stores();
                daemon.is_saving.store(false, Ordering::SeqCst);
                // This comes last, because after asynchronous direct writes it needs a lock server.
                if daemon.filesystem.flush_times(owner).is_ok() {
                    let _ = daemon.save_changes();
                }
            });
        }
    }

    /// Makes all changes durable that the daemon has applied. A failure withdraws the node.
    pub(super) fn save_changes(&self) -> Result<(), Errno> {
        let (last, filesystem) = (self.losses().last(), &self.filesystem);
        filesystem.commit()?;
        // Unlike the periodic commit, this must not leave the data to a flush that is still under way.
        if filesystem.volume.unflushed_bytes().is_some() {
            let flushed = filesystem.volume.store().flush();
            flushed.map_err(|error| filesystem.withdraw(&error))?;
        }
        self.losses().save(last, |_| true);
        Ok(())
    }

    /// Empties the list of unsaved changes if the node has saved them by itself. This does not wait for the device.
    pub(super) fn note_if_saved(&self) {
        let (last, volume) = (self.losses().last(), &self.filesystem.volume);
        if !volume.log().has_pending() && volume.unflushed_bytes().is_none() {
            self.losses().save(last, |_| true);
        }
    }

    /// Returns once a change that has been applied may be acknowledged. It checks the lease after the change, so either
    /// this call or the next `save_if_unrenewed` saves it.
    pub(super) fn acknowledge(&self, inode: &Inode) -> Result<(), Errno> {
        match self.is_unrenewed() {
            true => self.save_changes(),
            false => self.note_change(|| Some(inode.target())),
        }
    }

    /// Returns whether a change that has been applied may be acknowledged without a wait.
    pub(super) fn acknowledge_at_once(&self, inode: &Inode) -> bool {
        !self.is_unrenewed() && self.lists_change(|| Some(inode.target()))
    }

    /// Works like [`Self::acknowledge`] for a write.
    pub(super) fn acknowledge_write(
        &self,
        owner: Owner,
        inode: &Inode,
        kind: WriteKind,
    ) -> Result<(), Errno> {
        match kind {
            WriteKind::Durable => Ok(()),
            _ if self.is_unrenewed() => {
                Ok(self.filesystem.sync_inode(owner, inode.number, true)?)
            }
            _ => self.note_change(|| Some(inode.target())),
        }
    }

    pub(super) fn note_change(&self, target: impl FnOnce() -> Option<Target>) -> Result<(), Errno> {
        match self.lists_change(target) {
            true => Ok(()),
            false => self.save_changes(),
        }
    }

    /// Adds a change to the list of a mount that may rejoin. Returns false if it has to be saved instead.
    fn lists_change(&self, target: impl FnOnce() -> Option<Target>) -> bool {
        let target = self.options.may_rejoin.then(target).flatten();
        target.is_none_or(|target| self.losses().change(target))
    }

    /// Notes a failed write-back. If the kernel `was_answered` with success already, keeps the error for `fsync`.
    pub(super) fn note_lost(&self, number: u64, errno: Errno, was_answered: bool) {
        let Some(inode) = self.inodes.get(number) else {
            return;
        };
        if self.options.may_rejoin && (self.node.lease().is_err() || self.failure.get().is_some()) {
            let target = inode.target();
            self.losses().fail(target);
        }
        if was_answered {
            inode.state().busy().write_back_error = Some(errno);
        }
    }
}

impl Call {
    /// Returns the path of `name` in this directory, or else of this inode.
    fn path(&self, name: Option<&[u8]>) -> Option<String> {
        let (number, daemon) = (self.inode.number, &self.daemon);
        match name {
            Some(name) => daemon.path_of(0, Some((number, name.into()))),
            None => daemon.path_of(number, None),
        }
    }

    /// Notes that an acknowledged change has given this directory's `name` to a file, unless that is durable already.
    pub(super) fn note_named(&self, name: &[u8]) -> Result<(), Errno> {
        let (daemon, log) = (&self.daemon, self.filesystem().volume.log());
        let glock = dlm_locks::GlockName::inode(self.inode.number);
        if !daemon.options.may_rejoin || !log.has_uncommitted(glock) {
            return Ok(());
        }
        daemon.note_change(|| Some(self.inode.target()))?;
        daemon.note_change(|| self.path(Some(name)).map(Target::Path))
    }

    /// Forgets what `name` in this directory, or else this inode, has lost: a program has emptied or replaced it.
    pub(super) fn discard_loss(&self, name: Option<&[u8]>) {
        if self.daemon.losses().has_lost() {
            let inode = name.is_none().then(|| self.inode.target());
            for target in inode.into_iter().chain(self.path(name).map(Target::Path)) {
                self.daemon.losses().discard(target);
            }
        }
    }

    /// Serves `fsync`, `fdatasync` and `msync`.
    pub(super) fn fsync(&self, handle: u64) -> Result<(), Errno> {
        let (_pin, filesystem) = (self.pin()?, self.filesystem());
        let last = self.daemon.losses().last();
        filesystem.sync_file(self.owner, self.inode.number)?;
        // The device has flushed the data of all files.
        let covers_all = !filesystem.volume.log().has_pending();
        self.end_sync(handle, last, |_| covers_all)?;
        let error = self.inode.state().busy().write_back_error.take();
        error.map_or(Ok(()), Err)
    }

    pub(super) fn fsync_directory(&self, handle: u64) -> Result<(), Errno> {
        let last = self.daemon.losses().last();
        self.filesystem().commit()?;
        self.daemon.note_if_saved();
        self.end_sync(handle, last, |target| matches!(target, Target::Path(_)))
    }

    /// Notes that a sync has saved this inode and all else that it `covers`. Fails if it has an earlier loss to report.
    fn end_sync(
        &self,
        handle: u64,
        last: u64,
        covers: impl Fn(&Target) -> bool,
    ) -> Result<(), Errno> {
        if !self.daemon.options.may_rejoin {
            return Ok(());
        }
        let path = self.path(None).unwrap_or_default();
        let own = [self.inode.target(), Target::Path(path.clone())];
        let mut losses = self.daemon.losses();
        losses.save(last, |target| covers(target) || own.contains(target));
        let told = own.map(|target| losses.tell(target, handle, || self.caller.process()));
        drop(losses);
        if !told.contains(&true) {
            return Ok(());
        }
        let program = program_of(self.caller.pid);
        tracing::warn!(
            path,
            program,
            "fsync fails, because changes to this file may have been lost when the last mount failed"
        );
        Err(EIO)
    }
}
