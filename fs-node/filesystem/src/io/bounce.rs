//! Bounce buffers for file I/O. The node copies between them and the caller's memory while it holds no glock, because
//! that memory may be a mapped file whose page faults need a glock.
//!
//! A copy takes a mapped file's glock once for all consecutive pages of that file. If it took the glock for each page,
//! another node could take it away in between, and every page would cost two round trips to the lock server.

use std::ffi::CStr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use dlm_locks::glocks::Holder;
use dlm_locks::{GlockName, HolderFlags};
use fs_core::direct_io::Access;
use fs_core::limits::PAGE_BYTES;

use super::pieces::{self, MemoryKind, Piece};
use super::{IoContext, IoError};
use crate::cache::{Memory, Share, page_of};
use crate::locked;

const NAME: &CStr = c"glockwork-bounce";

/// The maximum number of bytes that an I/O moves before it releases the glock, and the size of a pooled buffer.
pub(super) const CHUNK_BYTES: usize = 256 << 10;

/// A pool of idle buffers, about as many as threads use at once. Creating one takes ten times as long as reading a
/// cached page.
static SPARE: Mutex<Vec<Arc<Memory>>> = Mutex::new(Vec::new());
const SPARE_MAX: usize = 16;

/// A buffer of the node that is used in place of pieces of user memory.
pub(super) struct Bounce {
    pub(super) memory: Arc<Memory>,
    /// Whether it returns to the pool when dropped.
    is_pooled: bool,
}

impl Bounce {
    /// Allocates a zeroed buffer.
    pub(super) fn new(bytes: usize) -> Result<Self, IoError> {
        let bytes = bytes.max(1).next_multiple_of(PAGE_BYTES);
        Ok(Self {
            memory: Arc::new(Memory::new(NAME, bytes)?),
            is_pooled: false,
        })
    }

    /// Takes [`CHUNK_BYTES`] from the pool. They contain old data, so the caller must write before it reads.
    pub(super) fn chunk() -> Result<Self, IoError> {
        let spare = locked(&SPARE).pop();
        let memory = match spare {
            Some(memory) => memory,
            None => Arc::new(Memory::new(NAME, CHUNK_BYTES)?),
        };
        Ok(Self {
            memory,
            is_pooled: true,
        })
    }

    /// Copies `pieces` of user memory into this buffer, consecutively from offset `to`. Returns the number of bytes
    /// copied, which is short if a page is unavailable.
    ///
    /// # Errors
    /// If the first page cannot be locked or read.
    pub(super) fn copy_in(
        &self,
        task: &IoContext<'_>,
        pieces: &[Piece],
        to: usize,
    ) -> Result<usize, IoError> {
        let mut block = Vec::new();
        for_each_piece(task, pieces, Access::Read, |piece, done| {
            let MemoryKind::Mapped(vma) = &piece.kind else {
                return Ok(self
                    .memory
                    .fetch_user(to + done, piece.addr, piece.len)
                    .unwrap_or(0));
            };
            block.resize(piece.len, 0);
            match vma.share() {
                Share::Private => vma.copy_to(piece.addr - vma.addr(), &mut block)?,
                Share::Shared => vma
                    .cached()
                    .copy_out(vma.offset_at(piece.addr), &mut block, 0)?,
            }
            self.memory.copy_from(to + done, &block);
            Ok(piece.len)
        })
    }

    /// Copies from the start of this buffer to consecutive `pieces` of user memory. Returns the number of bytes copied,
    /// which is short if a page is unavailable.
    ///
    /// # Errors
    /// If the first page cannot be locked or read.
    pub(super) fn copy_out(
        &self,
        task: &IoContext<'_>,
        pieces: &[Piece],
    ) -> Result<usize, IoError> {
        let mut block = Vec::new();
        for_each_piece(task, pieces, Access::Write, |piece, done| {
            let MemoryKind::Mapped(vma) = &piece.kind else {
                return Ok(self
                    .memory
                    .store_user(done, piece.addr, piece.len)
                    .unwrap_or(0));
            };
            block.resize(piece.len, 0);
            self.memory.copy_to(done, &mut block);
            match vma.share() {
                Share::Private => vma.copy_from(piece.addr - vma.addr(), &block)?,
                Share::Shared => vma.cached().copy_in(vma.offset_at(piece.addr), &block)?,
            }
            Ok(piece.len)
        })
    }
}

impl Drop for Bounce {
    fn drop(&mut self) {
        let mut spare = locked(&SPARE);
        if self.is_pooled && spare.len() < SPARE_MAX {
            spare.push(Arc::clone(&self.memory));
        }
    }
}

/// Calls `copy` with each piece and the number of bytes before it, until a piece is short or fails. Returns the bytes
/// copied, and fails only if there were none. A piece in a shared mapping is cached and locked during its call.
fn for_each_piece(
    task: &IoContext<'_>,
    pieces: &[Piece],
    access: Access,
    mut copy: impl FnMut(&Piece, usize) -> Result<usize, IoError>,
) -> Result<usize, IoError> {
    let mut holder = None;
    let mut done = 0;
    for (index, piece) in pieces.iter().enumerate() {
        let prepared = prepare_first(task, &pieces[index..], access, &mut holder);
        match prepared.and_then(|()| copy(piece, done)) {
            Ok(bytes) if bytes == piece.len => done += bytes,
            Ok(bytes) => return Ok(done + bytes),
            Err(error) if done == 0 => return Err(error),
            Err(_) => break,
        }
    }
    Ok(done)
}

/// Locks and reads the page of `pieces[0]` as a page fault would, if it lies in a shared mapping. `holder` is the glock
/// from the previous piece. That glock stays held only if this piece needs it too, so the task never waits for one
/// glock while it holds another.
fn prepare_first(
    task: &IoContext<'_>,
    pieces: &[Piece],
    access: Access,
    holder: &mut Option<Holder>,
) -> Result<(), IoError> {
    let (filesystem, piece) = (task.filesystem, &pieces[0]);
    let Some(vma) = piece.shared() else {
        *holder = None;
        return Ok(());
    };
    holder.take_if(|held| held.name() != GlockName::inode(vma.inode()));
    if holder.is_none() {
        let flags = HolderFlags::empty();
        *holder =
            Some(filesystem.hold_for_fault(task.owner, vma.inode(), access.state(), flags)?);
    }
    let (inode, index) = (vma.cached(), page_of(vma.offset_at(piece.addr)));
    debug_assert_eq!(index, page_of(vma.offset_at(piece.addr) + piece.len - 1));
    let file_pages = filesystem.prepare_page(task.owner, inode, index, access)?;
    if !inode.is_resident(index) {
        let ahead = pieces::following(pieces, usize::MAX).min(file_pages - index - 1);
        inode.fault_in(index, Access::Read, ahead)?;
    }
    let faults = &filesystem.cache.counters.faults;
    faults.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pooled_buffers_are_distinct_and_new_buffers_are_zeroed() {
        let word = |bounce: &Bounce| {
            let mut word = [0; 4];
            bounce.memory.copy_to(0, &mut word);
            word
        };
        let chunk = Bounce::chunk().expect("memory");
        chunk.memory.copy_from(0, b"used");
        let other = Bounce::chunk().expect("memory");
        other.memory.copy_from(0, b"more");
        assert_eq!(&word(&chunk), b"used", "two chunks share no memory");
        drop((chunk, other));
        let new = Bounce::new(CHUNK_BYTES).expect("memory");
        assert_eq!(word(&new), [0; 4]);
        drop(new);
        let kept = locked(&SPARE).iter().all(|one| one.len() == CHUNK_BYTES);
        assert!(kept && locked(&SPARE).len() <= SPARE_MAX);
    }
}
