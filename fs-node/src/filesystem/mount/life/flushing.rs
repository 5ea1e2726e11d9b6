//! Flushes a change before it is acknowledged, if the mount's state machine requires that, and serves `fsync`.
//!
//! A node must not write after its lease has expired, so it could lose the changes that it has acknowledged but not yet
//! flushed. When a renewal of the lease is overdue, the mount therefore flushes all changes, and from then on flushes
//! each change before it replies.
//!
//! A node that loses contact with the lock servers thus loses no data, unless a program stores into a mapping, or the
//! daemon or its disk stalls. For those cases, a mount that may rejoin keeps a list of its unflushed changes, so that a
//! later `fsync` can report their loss.

use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;

use dlm_locks::Owner;
use fs_core::internal::mount_life::{Covers, Input, MountLife, Output, Target};

use crate::filesystem::mount::call::Call;
use crate::filesystem::mount::callers::caller::program_of;
use crate::filesystem::mount::daemon::Daemon;
use crate::filesystem::mount::inodes::Inode;
use crate::filesystem::mount::reply::{EIO, Errno};
use crate::filesystem::mount::sync_device::SyncDevice;
use crate::filesystem::vfs::WriteKind;

impl Inode {
    pub(crate) fn target(&self) -> Target {
        Target::Inode(self.number, self.state().formal)
    }
}

impl Daemon {
    /// Takes over the lists of losses and of lock files that the previous daemon of this volume and mount point has left
    /// in `directory`.
    pub(crate) fn inherit_losses(&self, directory: &Path) -> io::Result<()> {
        let uuid = u128::from_be_bytes(self.filesystem.volume.superblock().uuid);
        let at = self.mount_point.to_string_lossy();
        let at = at.replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
        // A file's name has at most 255 bytes.
        let name = format!("{uuid:032x}{}", &at[at.len().saturating_sub(200)..]);
        self.life.open_list(directory.join(&name))?;
        self.lock_files.open(&directory.join(name + ".names"));
        self.bar_losers_of_lock_files();
        Ok(())
    }

    /// Makes all changes durable that the daemon has applied. A failure withdraws the node.
    pub(crate) fn save_changes(&self) -> Result<(), Errno> {
        let (last, filesystem) = (self.life.ask(MountLife::last_change), &self.filesystem);
        filesystem.commit()?;
        // Unlike the periodic commit, this must not leave the data to a flush that is still under way.
        if filesystem.volume.unflushed_bytes().is_some() {
            let flushed = filesystem.volume.store().flush();
            flushed.map_err(|error| filesystem.withdraw(&error))?;
        }
        self.life.step(Input::Saved {
            last,
            covers: Covers::All,
        });
        Ok(())
    }

    /// Empties the list of unflushed changes if the node has already flushed them. This does not wait for the device.
    pub(crate) fn note_if_saved(&self) {
        let (last, volume) = (
            self.life.ask(MountLife::last_change),
            &self.filesystem.volume,
        );
        if !volume.log().has_pending() && volume.unflushed_bytes().is_none() {
            self.life.step(Input::Saved {
                last,
                covers: Covers::All,
            });
        }
    }

    /// Returns once a change that has been applied may be acknowledged.
    pub(crate) fn acknowledge(&self, inode: &Inode) -> Result<(), Errno> {
        self.list_or_save(Input::Changed(inode.target()))
    }

    /// Reports a change to the state machine, and returns what has to be flushed before the change is acknowledged.
    fn note_change(&self, change: Input) -> Option<Output> {
        let flush = self.life.step(change).into_iter().next();
        // If `sync` cannot wait for the mount, it must find nothing to flush.
        let is_bypassed = self
            .connection
            .kernel()
            .sync_device
            .iter()
            .any(SyncDevice::is_bypassed);
        flush.or_else(|| is_bypassed.then_some(Output::SaveAll))
    }

    /// Works like [`Self::acknowledge`] if that needs no wait, and returns whether it did.
    pub(crate) fn try_acknowledge(&self, inode: &Inode) -> bool {
        self.note_change(Input::Changed(inode.target())).is_none()
    }

    /// Works like [`Self::acknowledge`] for a write, which need not flush other files.
    pub(crate) fn acknowledge_write(
        &self,
        owner: Owner,
        inode: &Inode,
        kind: WriteKind,
    ) -> Result<(), Errno> {
        if kind == WriteKind::Durable {
            return Ok(());
        }
        match self.note_change(Input::Changed(inode.target())) {
            None => Ok(()),
            Some(Output::SaveChange) => {
                Ok(self.filesystem.sync_inode(owner, inode.number, true)?)
            }
            Some(_) => self.save_changes(),
        }
    }

    /// Reports a change to the state machine, and flushes all changes if adding the change to the list is not enough.
    pub(crate) fn list_or_save(&self, change: Input) -> Result<(), Errno> {
        match self.note_change(change) {
            None => Ok(()),
            Some(_) => self.save_changes(),
        }
    }

    /// Records a failed write-back. If the daemon has already replied with success (`was_answered`), keeps the error
    /// for `fsync` and `syncfs`.
    pub(crate) fn note_lost(&self, number: u64, errno: Errno, was_answered: bool) {
        let Some(inode) = self.inodes.get(number) else {
            return;
        };
        self.life.step(Input::WriteBackFailed(inode.target()));
        if was_answered {
            inode.state().busy().write_back_error = Some(errno);
            self.life.has_unreported_loss.store(true, Ordering::SeqCst);
        }
    }
}

impl Call {
    /// Returns the path of `name` in this directory, or the path of this inode if `name` is `None`.
    fn path(&self, name: Option<&[u8]>) -> Option<String> {
        let (number, daemon) = (self.inode.number, &self.daemon);
        match name {
            Some(name) => daemon.inodes.path_of(0, Some((number, name.into()))),
            None => daemon.inodes.path_of(number, None),
        }
    }

    /// Notes that an acknowledged change has given this directory's `name` to a file, unless that is durable already.
    pub(crate) fn note_named(&self, name: &[u8]) -> Result<(), Errno> {
        let (daemon, log) = (&self.daemon, self.filesystem().volume.log());
        let glock = dlm_locks::GlockName::inode(self.inode.number);
        if !daemon.options.may_rejoin || !log.has_uncommitted(glock) {
            return Ok(());
        }
        daemon.list_or_save(Input::Unsaved(self.inode.target()))?;
        match self.path(Some(name)) {
            Some(path) => daemon.list_or_save(Input::Unsaved(Target::Path(path))),
            None => Ok(()),
        }
    }

    /// Forgets the recorded loss of a file, because a program has emptied or replaced the file. The file is `name` in
    /// this directory, or this inode if `name` is `None`.
    pub(crate) fn discard_loss(&self, name: Option<&[u8]>) {
        if self.daemon.life.ask(|it| it.losses().has_lost()) {
            let inode = name.is_none().then(|| self.inode.target());
            for target in inode.into_iter().chain(self.path(name).map(Target::Path)) {
                self.daemon.life.step(Input::Discarded(target));
            }
        }
    }

    /// Serves `fsync`, `fdatasync` and `msync`.
    pub(crate) fn fsync(&self, handle: u64) -> Result<(), Errno> {
        let (_pin, filesystem) = (self.pin()?, self.filesystem());
        let last = self.daemon.life.ask(MountLife::last_change);
        filesystem.sync_file(self.owner, self.inode.number)?;
        // The device has flushed the data of all files.
        let covers_all = !filesystem.volume.log().has_pending();
        self.end_sync(handle, last, covers_all.then_some(Covers::All))?;
        let error = self.inode.state().busy().write_back_error.take();
        error.map_or(Ok(()), Err)
    }

    pub(crate) fn fsync_directory(&self, handle: u64) -> Result<(), Errno> {
        let last = self.daemon.life.ask(MountLife::last_change);
        self.filesystem().commit()?;
        self.daemon.note_if_saved();
        self.end_sync(handle, last, Some(Covers::Paths))
    }

    /// Records that a sync has flushed this inode and everything else that it `covers`. Fails if an earlier loss has
    /// not been reported yet.
    fn end_sync(&self, handle: u64, last: u64, covers: Option<Covers>) -> Result<(), Errno> {
        if !self.daemon.options.may_rejoin {
            return Ok(());
        }
        let path = self.path(None).unwrap_or_default();
        let own = [self.inode.target(), Target::Path(path.clone())];
        let life = &self.daemon.life;
        for covers in own.clone().map(Covers::One).into_iter().chain(covers) {
            life.step(Input::Saved { last, covers });
        }
        if !life.ask(|it| it.losses().has_lost()) {
            return Ok(());
        }
        let process = self.caller.process();
        let outputs = own.map(|target| {
            life.step(Input::Synced {
                target,
                handle,
                process,
            })
        });
        if !outputs.concat().contains(&Output::Report) {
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
