//! Bounce buffers for file I/O. The node copies between them and the caller's memory while it holds no glock, because
//! that memory may be a mapped file whose page faults need a glock.

use std::ffi::CStr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use dlm_locks::HolderFlags;
use fs_core::direct_io::Access;
use fs_core::limits::PAGE_BYTES;

use super::pieces::{MemoryKind, Piece};
use super::{IoContext, IoError};
use crate::filesystem::cache::{CachedInode, Memory, Share, Vma, page_of};
use crate::filesystem::locked;

const NAME: &CStr = c"glockwork-bounce";

/// The maximum number of bytes that an I/O moves before it releases the glock, and the size of a pooled buffer.
pub(super) const CHUNK_BYTES: usize = 256 << 10;

/// A pool of idle buffers, about as many as threads use at once. Creating one takes ten times as long as reading a
/// cached page.
static SPARE: Mutex<Vec<Arc<Memory>>> = Mutex::new(Vec::new());
const SPARE_MAX: usize = 16;

/// A buffer of the node that stands in for pieces of user memory.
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

    /// Copies a piece of user memory into this buffer at offset `to`. Returns the bytes copied.
    ///
    /// # Errors
    /// If the page cannot be locked or read.
    pub(super) fn copy_in(
        &self,
        task: &IoContext<'_>,
        piece: &Piece,
        to: usize,
    ) -> Result<usize, IoError> {
        let mut block = vec![0; piece.len];
        match &piece.kind {
            MemoryKind::Plain => {
                let fetched = self.memory.fetch_user(to, piece.addr, piece.len);
                return Ok(fetched.unwrap_or(0));
            }
            MemoryKind::Mapped(vma) if vma.share() == Share::Private => {
                vma.copy_to(piece.addr - vma.addr(), &mut block)?;
            }
            MemoryKind::Mapped(vma) => {
                let inode = hold(task, vma, piece, Access::Read)?;
                inode.inode.copy_out(inode.offset, &mut block, 0)?;
            }
        }
        self.memory.copy_from(to, &block);
        Ok(piece.len)
    }

    /// Copies from offset `from` of this buffer to a piece of user memory. Returns the bytes copied.
    ///
    /// # Errors
    /// If the page cannot be locked or read.
    pub(super) fn copy_out(
        &self,
        task: &IoContext<'_>,
        piece: &Piece,
        from: usize,
    ) -> Result<usize, IoError> {
        if let MemoryKind::Plain = piece.kind {
            let stored = self.memory.store_user(from, piece.addr, piece.len);
            return Ok(stored.unwrap_or(0));
        }
        let mut block = vec![0; piece.len];
        self.memory.copy_to(from, &mut block);
        match &piece.kind {
            MemoryKind::Mapped(vma) if vma.share() == Share::Shared => {
                let inode = hold(task, vma, piece, Access::Write)?;
                inode.inode.copy_in(inode.offset, &block)?;
            }
            MemoryKind::Mapped(vma) => vma.copy_from(piece.addr - vma.addr(), &block)?,
            MemoryKind::Plain => unreachable!("handled above"),
        }
        Ok(piece.len)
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

/// A page, and the hold on the glock that protects it.
struct LockedPage<'a> {
    inode: &'a CachedInode,
    offset: usize,
    _holder: dlm_locks::glocks::Holder,
}

/// Locks and prepares the page that `piece` lies in, as a page fault would.
fn hold<'a>(
    task: &IoContext<'_>,
    vma: &'a Vma,
    piece: &Piece,
    access: Access,
) -> Result<LockedPage<'a>, IoError> {
    let (filesystem, flags) = (task.filesystem, HolderFlags::empty());
    let holder = filesystem.hold_for_fault(task.owner, vma.inode(), access.state(), flags)?;
    let offset = vma.offset_at(piece.addr);
    debug_assert_eq!(page_of(offset), page_of(offset + piece.len - 1));
    filesystem.prepare_page(task.owner, vma.cached(), page_of(offset), access)?;
    let faults = &filesystem.cache.counters.faults;
    faults.fetch_add(1, Ordering::Relaxed);
    Ok(LockedPage {
        inode: vma.cached(),
        offset,
        _holder: holder,
    })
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
