//! Flushes a change before it is acknowledged, if the mount's state machine requires that.
//!
//! A node must not write after its lease has expired, so it could lose the changes that it has acknowledged but not yet
//! flushed. When a renewal of the lease is overdue, the mount therefore flushes all changes, and from then on flushes
//! each change before it replies.
//!
//! A node that loses contact with the lock servers thus loses no data, unless a program stores into a mapping, or the
//! daemon or its disk stalls. For those cases, a mount that may rejoin keeps a list of its unflushed changes, so that a
//! later `fsync` can report their loss.
//!
//! A mount also flushes each change if `sync` or `syncfs` cannot wait for it (`sync_device/`).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use dlm_locks::Owner;
use fs_core::mount_life::{Covers, Input, MountLife, Output, Target};
use fs_node_filesystem::for_mount::WriteKind;

use super::Life;
use crate::mount::inodes::Inode;
use crate::mount::reply::{Errno, Reply};
use crate::mount::sync_device::SyncDevice;

impl Inode {
    pub(crate) fn target(&self) -> Target {
        Target::Inode(self.number, self.state().formal)
    }
}

impl Life {
    /// Describes the acknowledged changes that are not durable, if there are any.
    pub(crate) fn unsaved(&self) -> Option<String> {
        let count = self.ask(MountLife::early_write_backs);
        let stores = (count > 0).then(|| format!("{count} write-backs of mapped pages"));
        let parts = Vec::from_iter(self.node.unsaved().into_iter().chain(stores));
        (!parts.is_empty()).then(|| parts.join(", and "))
    }

    /// Makes all changes durable that the daemon has applied. A failure withdraws the node.
    pub(crate) fn save_changes(&self) -> Result<(), Errno> {
        let (last, filesystem) = (self.ask(MountLife::last_change), &self.filesystem);
        filesystem.commit()?;
        // Unlike the periodic commit, this must not leave the data to a flush that is still under way.
        if filesystem.volume.unflushed_bytes().is_some() {
            let flushed = filesystem.volume.store().flush();
            flushed.map_err(|error| filesystem.withdraw(&error))?;
        }
        self.step(Input::Saved {
            last,
            covers: Covers::All,
        });
        Ok(())
    }

    /// Empties the list of unflushed changes, and clears the sync device's flag, if the node has already flushed the
    /// changes. This does not wait for the device.
    pub(crate) fn note_if_saved(&self) {
        let (last, volume) = (self.ask(MountLife::last_change), &self.filesystem.volume);
        let is_saved = || !volume.log().has_pending() && volume.unflushed_bytes().is_none();
        if is_saved() {
            self.step(Input::Saved {
                last,
                covers: Covers::All,
            });
        }
        if let Some(device) = &self.connection.kernel().sync_device {
            // A store moves through these places in this order, so it cannot slip past the checks.
            device.unflushed.clear_if(|| {
                self.inodes.mappable.lock().is_empty()
                    && self.ask(MountLife::early_write_backs) == 0
                    && is_saved()
                    && !self.has_unreported_loss.load(Ordering::SeqCst)
                    && self.failure().is_none()
            });
        }
    }

    /// Wraps the reply to an open with `flags`. If the handle allows stores into a mapping, of which the daemon hears
    /// nothing, the mount counts as having unflushed changes from then on.
    pub(crate) fn before_stores<T: 'static>(
        self: &Arc<Self>,
        flags: i32,
        reply: Reply<T>,
    ) -> Reply<T> {
        if flags & libc::O_ACCMODE != libc::O_RDWR {
            return reply;
        }
        let life = Arc::clone(self);
        Box::new(move |result| {
            life.leave_to_sync();
            reply(result);
        })
    }

    /// Tells the sync device of an unflushed change. Returns false if `sync` or `syncfs` would not wait for the change.
    fn leave_to_sync(&self) -> bool {
        let kernel = self.connection.kernel();
        let is_told = |device: &SyncDevice| device.unflushed.set() && !device.is_bypassed();
        kernel.sync_device.iter().all(is_told) && kernel.sync_warning.is_none()
    }

    /// Returns once a change that has been applied may be acknowledged.
    pub(crate) fn acknowledge(&self, inode: &Inode) -> Result<(), Errno> {
        self.list_or_save(Input::Changed(inode.target()))
    }

    /// Reports a change to the state machine, and returns what has to be flushed before the change is acknowledged.
    fn note_change(&self, change: Input) -> Option<Output> {
        let flush = self.step(change).into_iter().next();
        // If `sync` cannot wait for the mount, it must find nothing to flush.
        let must_flush = !self.leave_to_sync();
        flush.or_else(|| must_flush.then_some(Output::SaveAll))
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
        self.step(Input::WriteBackFailed(inode.target()));
        if was_answered {
            inode.state().busy().write_back_error = Some(errno);
            self.has_unreported_loss.store(true, Ordering::SeqCst);
        }
    }
}
