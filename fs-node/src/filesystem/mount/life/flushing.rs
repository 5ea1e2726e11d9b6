//! Flushes a change before it is acknowledged, if the mount's state machine requires that.
//!
//! A node must not write after its lease has expired, so it could lose the changes that it has acknowledged but not yet
//! flushed. When a renewal of the lease is overdue, the mount therefore flushes all changes, and from then on flushes
//! each change before it replies.
//!
//! A node that loses contact with the lock servers thus loses no data, unless a program stores into a mapping, or the
//! daemon or its disk stalls. For those cases, a mount that may rejoin keeps a list of its unflushed changes, so that a
//! later `fsync` can report their loss.

use std::sync::atomic::Ordering;

use dlm_locks::Owner;
use fs_core::internal::mount_life::{Covers, Input, MountLife, Output, Target};

use super::Life;
use crate::filesystem::mount::inodes::Inode;
use crate::filesystem::mount::reply::Errno;
use crate::filesystem::mount::sync_device::SyncDevice;
use crate::filesystem::vfs::WriteKind;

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

    /// Empties the list of unflushed changes if the node has already flushed them. This does not wait for the device.
    pub(crate) fn note_if_saved(&self) {
        let (last, volume) = (self.ask(MountLife::last_change), &self.filesystem.volume);
        if !volume.log().has_pending() && volume.unflushed_bytes().is_none() {
            self.step(Input::Saved {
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
        let flush = self.step(change).into_iter().next();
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
        self.step(Input::WriteBackFailed(inode.target()));
        if was_answered {
            inode.state().busy().write_back_error = Some(errno);
            self.has_unreported_loss.store(true, Ordering::SeqCst);
        }
    }
}
