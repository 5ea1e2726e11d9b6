//! Reproduces the fallback of Linux's gfs2 for a direct write that makes no progress. The write is finished as a
//! buffered write, which copies straight from the buffer's pages and retries without a limit.
//!
//! [`BufferedWrite`] has the rules, and explains how two nodes can livelock under them. This code runs only for the
//! policy `nofault` with `--hold-rule gfs2`.

use dlm_locks::{GlockName, State};
use fs_core::direct_io::Access;
use fs_core::direct_io::buffered_write::{BufferedStep, BufferedWrite};

use super::fault_in;
use super::pass::pages_of;
use crate::cache::CachedInode;
use crate::io::bounce::Bounce;
use crate::io::pieces::{self, Piece};
use crate::io::retries::LivelockWatch;
use crate::io::{IoContext, IoError, Outcome};
use crate::vfs::WritePosition;

/// How the retry loop ended, other than by an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    /// The write is over, possibly with a short count.
    Finished,
    /// The run is ending, so the caller must write the rest through the bounded fallback.
    Limited,
}

/// Writes `pieces` from byte `outcome.bytes` on, to `inode` at `offset`. Updates `outcome` even if it fails.
pub(super) fn write(
    task: &IoContext<'_>,
    inode: &CachedInode,
    offset: usize,
    pieces: &[Piece],
    outcome: &mut Outcome,
) -> Result<Ending, IoError> {
    let end = pieces::allowed(pieces, Access::Read);
    let (mut write, mut step) = BufferedWrite::begin(end - outcome.bytes);
    let bounce = Bounce::chunk()?;
    let mut watch = LivelockWatch::default();
    loop {
        let done = outcome.bytes;
        step = match step {
            BufferedStep::End => return Ok(Ending::Finished),
            BufferedStep::FaultIn { .. } if task.retries.is_limited() => {
                return Ok(Ending::Limited);
            }
            BufferedStep::FaultIn { bytes } => {
                let window = pieces::within(pieces, done..done + bytes);
                write.faulted_in(fault_in_window(task, inode, &window, &bounce)?)
            }
            BufferedStep::CopyPresentPages { bytes } => {
                let window = pieces::within(pieces, done..done + bytes);
                let copied = copy_present_pages(task, inode, offset + done, &window, &bounce)?;
                outcome.bytes += copied;
                if copied == 0 {
                    outcome.retries = outcome.retries.saturating_add(1);
                    task.retries.count_retry();
                    watch.retried(task.retries, inode.number());
                } else {
                    watch.progressed();
                }
                write.copied(copied)
            }
        };
    }
}

/// Faults in the window's shared pages, and returns the number of bytes before the first unavailable page. No other
/// node can take plain or private memory away, so those pieces are copied into `bounce` at once.
fn fault_in_window(
    task: &IoContext<'_>,
    inode: &CachedInode,
    window: &[Piece],
    bounce: &Bounce,
) -> Result<usize, IoError> {
    let mut bytes = 0;
    for (index, piece) in window.iter().enumerate() {
        let result = if piece.shared().is_some() {
            fault_in::first_page(
                task,
                inode.number(),
                &window[index..],
                usize::MAX,
                Access::Read,
            )
            .map(|()| piece.len)
        } else {
            bounce.copy_in(task, std::slice::from_ref(piece), bytes)
        };
        match result {
            Ok(len) if len == piece.len => bytes += len,
            Ok(len) => return Ok(bytes + len),
            Err(error) if bytes == 0 => return Err(error),
            Err(_) => break,
        }
    }
    Ok(bytes)
}

/// Takes the file's glock in EX, and writes the window at `offset`, up to the first page that is no longer cached.
/// Returns the number of bytes written. As after direct I/O, they are on the volume and not in the cache.
fn copy_present_pages(
    task: &IoContext<'_>,
    inode: &CachedInode,
    offset: usize,
    window: &[Piece],
    bounce: &Bounce,
) -> Result<usize, IoError> {
    let filesystem = task.filesystem;
    let _holder = filesystem.hold(task.owner, inode.number(), State::Ex)?;
    // The kernel reads the inode even in a round that copies nothing.
    filesystem.regular(inode.number())?;
    let mut data = Vec::new();
    for piece in window {
        let at = data.len();
        data.resize(at + piece.len, 0);
        let Some(vma) = piece.shared() else {
            bounce.memory.copy_to(at, &mut data[at..]);
            continue;
        };
        if !vma
            .cached()
            .copy_out_if_resident(vma.offset_at(piece.addr), &mut data[at..])
        {
            data.truncate(at);
            break;
        }
    }
    if data.is_empty() {
        return Ok(0);
    }
    let written =
        filesystem.write_under_lock(task.owner, inode, WritePosition::At(offset as u64), &data)?;
    inode.clear(pages_of(offset, offset + written))?;
    inode.volume.drain(GlockName::inode(inode.number()))?;
    Ok(written)
}
