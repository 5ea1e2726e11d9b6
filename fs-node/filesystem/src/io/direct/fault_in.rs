//! Faults in the pages of a direct I/O's buffer while the task holds no glock, as the policy `nofault` does between its
//! attempts. Like a page fault in the kernel, each page takes its file's glock and releases it again.

use std::time::Instant;

use dlm_locks::glocks::HolderRequest;
use dlm_locks::{GlockName, HolderFlags, Role};
use fs_core::direct_io::Access;

use super::steps::note;
use crate::cache::page_of;
use crate::io::pieces::{self, Piece};
use crate::io::{IoContext, IoError};

/// Faults in the page of `pieces[0]`, if that piece lies in a shared mapping. If the page is not cached, the same read
/// also fetches the following pieces' pages, up to byte `end` of the I/O. `target` is the inode that the I/O is for.
pub(super) fn first_page(
    task: &IoContext<'_>,
    target: u64,
    pieces: &[Piece],
    end: usize,
    access: Access,
) -> Result<(), IoError> {
    let Some(vma) = pieces[0].shared() else {
        return Ok(());
    };
    let (filesystem, inode) = (task.filesystem, vma.cached());
    let (number, index) = (inode.number(), page_of(vma.offset_at(pieces[0].addr)));
    let holder = filesystem.glocks.lock(HolderRequest {
        name: GlockName::inode(number),
        state: access.state(),
        flags: HolderFlags::BUFFER,
        owner: task.owner,
        role: Role::Fault,
    })?;
    let granted = Instant::now();
    if number != target {
        // The task has released everything to wait for this glock, so the node's time slice begins now.
        filesystem.glocks.keep_together(std::iter::once(&holder));
    }
    note("faulted in", number, access.state());
    let file_pages = filesystem.prepare_page(task.owner, inode, index, access)?;
    if inode.is_resident(index) {
        return Ok(inode.fault_in(index, access, 0)?);
    }
    let ahead = pieces::following(pieces, end).min(file_pages - index - 1);
    inode.fault_in(index, access, ahead)?;
    task.retries.count_page_fault(granted.elapsed());
    Ok(())
}
