//! Serves `fsync`, and keeps the list of unflushed changes (`life/flushing.rs`) up to date for a request's inode.

use fs_core::mount_life::{Covers, Input, MountLife, Output, Target};

use super::Call;
use crate::mount::callers::caller::program_of;
use crate::mount::reply::{EIO, Errno};

impl Call {
    /// Returns the path of `name` in this directory, or the path of this inode if `name` is `None`.
    fn path(&self, name: Option<&[u8]>) -> Option<String> {
        let (number, calls) = (self.inode.number, &self.calls);
        match name {
            Some(name) => calls.inodes.path_of(0, Some((number, name.into()))),
            None => calls.inodes.path_of(number, None),
        }
    }

    /// Notes that an acknowledged change has given this directory's `name` to a file, unless that is durable already.
    pub(crate) fn note_named(&self, name: &[u8]) -> Result<(), Errno> {
        let (calls, log) = (&self.calls, self.filesystem().volume.log());
        let glock = dlm_locks::GlockName::inode(self.inode.number);
        if !calls.options.may_rejoin || !log.has_uncommitted(glock) {
            return Ok(());
        }
        calls
            .life
            .list_or_save(Input::Unsaved(self.inode.target()))?;
        match self.path(Some(name)) {
            Some(path) => calls.life.list_or_save(Input::Unsaved(Target::Path(path))),
            None => Ok(()),
        }
    }

    /// Forgets the recorded loss of a file, because a program has emptied or replaced the file. The file is `name` in
    /// this directory, or this inode if `name` is `None`.
    pub(crate) fn discard_loss(&self, name: Option<&[u8]>) {
        if self.calls.life.ask(|it| it.losses().has_lost()) {
            let inode = name.is_none().then(|| self.inode.target());
            for target in inode.into_iter().chain(self.path(name).map(Target::Path)) {
                self.calls.life.step(Input::Discarded(target));
            }
        }
    }

    /// Serves `fsync`, `fdatasync` and `msync`.
    pub(crate) fn fsync(&self, handle: u64) -> Result<(), Errno> {
        let (_pin, filesystem) = (self.pin()?, self.filesystem());
        let last = self.calls.life.ask(MountLife::last_change);
        filesystem.sync_file(self.owner, self.inode.number)?;
        // The device has flushed the data of all files.
        let covers_all = !filesystem.volume.log().has_pending();
        self.end_sync(handle, last, covers_all.then_some(Covers::All))?;
        let lost_read = (self.calls).lost_read_at_sync(self.caller, &self.inode, handle);
        let error = self.inode.state().busy().write_back_error.take();
        error.or(lost_read).map_or(Ok(()), Err)
    }

    pub(crate) fn fsync_directory(&self, handle: u64) -> Result<(), Errno> {
        let last = self.calls.life.ask(MountLife::last_change);
        self.filesystem().commit()?;
        self.calls.life.note_if_saved();
        self.end_sync(handle, last, Some(Covers::Paths))
    }

    /// Records that a sync has flushed this inode and everything else that it `covers`. Fails if an earlier loss has
    /// not been reported yet.
    fn end_sync(&self, handle: u64, last: u64, covers: Option<Covers>) -> Result<(), Errno> {
        if !self.calls.options.may_rejoin {
            return Ok(());
        }
        let path = self.path(None).unwrap_or_default();
        let own = [self.inode.target(), Target::Path(path.clone())];
        let life = &self.calls.life;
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
