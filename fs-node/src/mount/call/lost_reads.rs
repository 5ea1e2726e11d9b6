//! Reports that a direct read into a mapping has lost its data, which `connection/bpf/lost_reads.rs` detects.
//!
//! The daemon does not know which program has made the read. So, like Linux after a failed write-back, it fails the next
//! `fsync` or `msync` of each handle that is open. It also fails each `close` of those handles that allow a writable
//! mapping. Failing only the first `close` would not do, because a child process or a duplicate of the descriptor could
//! swallow the error.

use super::Calls;
use crate::mount::callers::caller::Caller;
use crate::mount::connection::bpf::lost_reads::{Affected, LostReads};
use crate::mount::inodes::Inode;
use crate::mount::reply::{EIO, Errno};

impl Calls {
    /// Returns the error for an `fsync` of `handle`, if it is the first since a loss.
    pub(super) fn lost_read_at_sync(
        &self,
        caller: Caller,
        inode: &Inode,
        handle: u64,
    ) -> Option<Errno> {
        let lost_reads = self.connection.lost_reads()?;
        lost_reads.end_own_reads(caller.thread());
        self.collect_loss(lost_reads, inode);
        let mut affected = lost_reads.affected.lock();
        let affected = affected.get_mut(&handle).filter(|it| !it.has_failed_sync)?;
        affected.has_failed_sync = true;
        Some(EIO)
    }

    /// Fails a `close` if the handle allows a writable mapping, and was open during a loss.
    pub(crate) fn check_close(
        &self,
        caller: Caller,
        (number, handle): (u64, u64),
        can_map: bool,
    ) -> Result<(), Errno> {
        let Some(lost_reads) = self.connection.lost_reads() else {
            return Ok(());
        };
        lost_reads.end_own_reads(caller.thread());
        if can_map && let Some(inode) = self.inodes.get(number) {
            self.collect_loss(lost_reads, &inode);
            if lost_reads.affected.lock().contains_key(&handle) {
                return Err(EIO);
            }
        }
        Ok(())
    }

    /// Passes a file's new loss on to its open handles, and forgets the handles that have been closed.
    fn collect_loss(&self, lost_reads: &LostReads, inode: &Inode) {
        // Lock this first, so that a concurrent call finds the loss either in the kernel or here.
        let mut affected = lost_reads.affected.lock();
        if !lost_reads.take_loss(inode.inum()) {
            return;
        }
        affected.retain(|handle, it| {
            let inode = self.inodes.get(it.number);
            inode.is_some_and(|it| it.state().busy().openers.contains_key(handle))
        });
        let (number, mut state) = (inode.number, inode.state());
        for &handle in state.busy().openers.keys() {
            let unreported = Affected {
                number,
                has_failed_sync: false,
            };
            affected.insert(handle, unreported);
        }
        // If none of those handles is synced, the `fsync` of a later handle reports the loss.
        state.busy().write_back_error = Some(EIO);
        drop((state, affected));
        tracing::warn!(
            path = self.inodes.path_of(number, None),
            "fsync and close fail, because a direct read into a mapping of this file has lost its data; read into ordinary memory, or without O_DIRECT"
        );
    }
}
