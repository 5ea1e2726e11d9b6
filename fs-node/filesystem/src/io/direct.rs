//! Direct I/O between the volume and a user buffer, which may itself be a memory mapping of other files on the volume.
//!
//! The I/O holds the glock of its *target*, the file that it reads or writes, in DF (the shared state in which no node
//! caches pages). A mapped page of the buffer also needs the glock of its own file, and waiting for that glock can
//! deadlock:
//!
//! 1. Node 1 holds file A's glock for an I/O whose buffer is mapped from file B.
//! 2. Node 2 holds B's glock for an I/O whose buffer is mapped from A.
//! 3. Each node faults on its buffer, and waits for the glock that the other node holds.
//!
//! A *policy* ([`fs_core::direct_io`]) therefore decides how the I/O locks and pins each mapped page. The kernel then
//! transfers the data between the device and the node's own mapping of the pinned pages, which never faults.
//!
//! If the policy gives up, the I/O continues through a bounce buffer or through the page cache.

mod fault_in;
mod gfs2_fallback;
mod pass;
mod steps;

use dlm_locks::{HolderFlags, State};
use fs_core::direct_io::{Direction, Why};
use fs_core::gfs2::disk::Time;
use gfs2_fallback::Ending;
use pass::{Exit, Pass};

use super::buffered;
use super::pieces::{self, Piece};
use super::{IoContext, IoError, Outcome, UserBuf};
use crate::cache::CachedInode;
use crate::vfs::check_writable;

/// The maximum number of bytes in one *pass*, which locks, transfers and unlocks. This bounds the bounce memory of a
/// long I/O.
const PASS_BYTES_MAX: usize = 16 << 20;

/// The resolution of file times in Debian's kernel, which has 250 ticks per second.
const KERNEL_TICK_NS: u32 = 4_000_000;

/// Reads or writes `bufs` at `offset` of inode `number`, pass by pass. An error after some bytes gives a short count.
pub(crate) fn direct_io(
    task: &IoContext<'_>,
    direction: Direction,
    number: u64,
    offset: u64,
    bufs: &[UserBuf],
) -> Result<Outcome, IoError> {
    let filesystem = task.filesystem;
    let inode = filesystem.open_inode(number)?;
    let align = filesystem.volume.store().alignment();
    let odd = |number: usize| !number.is_multiple_of(align);
    if odd(offset as usize) || bufs.iter().any(|buf| odd(buf.addr) || odd(buf.len)) {
        return Err(IoError::Unaligned { align });
    }
    steps::note("began", number, State::Df);
    if direction == Direction::Write && task.imitates_gfs2() && buffered::bytes(bufs) > 0 {
        update_time_like_gfs2(task, &inode, offset)?;
    }
    let mut available = length(task, direction, number, offset, bufs)?;
    // The device transfers only whole sectors, and the aligned buffer has room for them.
    let total = available.next_multiple_of(align);
    let mut pieces = pieces::cut(&filesystem.cache, bufs, total);
    let allowed = pieces::allowed(&pieces, direction.access());
    let bounced = pieces.iter().any(|piece| piece.bounced);
    let mut outcome = Outcome {
        bounced,
        ..Outcome::default()
    };
    while outcome.bytes < allowed {
        let end = allowed.min(outcome.bytes + PASS_BYTES_MAX);
        let mut pass = Pass::new(task, direction, &inode, offset as usize, &pieces, end);
        let exit = pass.run(outcome.bytes);
        let stats = pass.stats();
        outcome.retries += stats.retries;
        outcome.trylock_failed += stats.trylock_failed;
        outcome.lock_cycles += stats.lock_cycles;
        outcome.bytes = pass.done();
        available = available.min(pass.available());
        drop(pass);
        match exit {
            Ok(Exit::Done) if outcome.bytes >= end => {}
            Ok(Exit::Done | Exit::Stopped) => break,
            Ok(Exit::FallBack(why)) => {
                let offset = offset as usize;
                if fall_back(
                    task,
                    direction,
                    &inode,
                    offset,
                    &mut pieces,
                    why,
                    &mut outcome,
                )? {
                    // `fall_back` returns an error if the I/O fails before its first byte. So a count of 0 means the
                    // end of the file here, and must not be reported as a fault below.
                    available = available.min(outcome.bytes);
                    break;
                }
            }
            Err(error) if outcome.bytes == 0 => return Err(error),
            Err(_) => break,
        }
    }
    if direction == Direction::Write && outcome.bytes > 0 && !task.imitates_gfs2() {
        inode.touch(crate::volume::now());
    }
    steps::note("done", number, State::Df);
    filesystem.cache.reclaim(number);
    if outcome.bytes == 0 && total > 0 && available > 0 {
        return Err(IoError::Fault);
    }
    outcome.bytes = outcome.bytes.min(available);
    Ok(outcome)
}

/// Updates the modification time before a write, as `gfs2_file_write_iter` does.
///
/// Glockwork normally remembers the time and stores it later, so its direct writes need only DF. gfs2 takes the glock
/// in EX for the update whenever the kernel's clock has ticked since the last write. A node that writes continuously
/// therefore has its file's glock in EX, which changes the callbacks and demotions of both nodes.
fn update_time_like_gfs2(
    task: &IoContext<'_>,
    inode: &CachedInode,
    offset: u64,
) -> Result<(), IoError> {
    let now = crate::volume::now();
    let tick = |time: Time| (time.seconds, time.nanoseconds / KERNEL_TICK_NS);
    if inode.pending_time().map(tick) == Some(tick(now)) {
        return Ok(());
    }
    let filesystem = task.filesystem;
    filesystem.volume.writable()?;
    let _holder = filesystem.hold(task.owner, inode.number(), State::Ex)?;
    check_writable(&filesystem.regular(inode.number())?, offset)?;
    inode.touch(now);
    Ok(())
}

/// Returns the bytes to transfer: the buffers' length, or less if a read reaches EOF. The size is valid in any glock
/// state but UN. So this accepts the state that the node already has, because a change to DF would drop cached pages.
fn length(
    task: &IoContext<'_>,
    direction: Direction,
    number: u64,
    offset: u64,
    bufs: &[UserBuf],
) -> Result<usize, IoError> {
    let wanted = buffered::bytes(bufs);
    let filesystem = task.filesystem;
    let _holder = filesystem.hold_with(task.owner, number, State::Df, HolderFlags::ANY)?;
    let size = filesystem.regular(number)?.size;
    Ok(match direction {
        Direction::Write => wanted,
        Direction::Read => wanted.min(size.saturating_sub(offset) as usize),
    })
}

/// Switches the rest of the I/O to bounce memory or to the page cache. The policy gives the reason in `why`. Returns
/// whether the I/O is finished, possibly at the end of the file in the middle of a sector.
fn fall_back(
    task: &IoContext<'_>,
    direction: Direction,
    inode: &CachedInode,
    offset: usize,
    pieces: &mut [Piece],
    why: Why,
    outcome: &mut Outcome,
) -> Result<bool, IoError> {
    steps::note("fell back", inode.number(), State::Df);
    match why {
        Why::SameMapping => {
            outcome.bounced = true;
            bounce(pieces, |piece| {
                piece
                    .shared()
                    .is_some_and(|vma| vma.inode() == inode.number())
            });
        }
        Why::OutOfRounds => {
            outcome.fallback = true;
            outcome.bounced = true;
            bounce(pieces, |piece| piece.shared().is_some());
        }
        Why::Buffered if task.imitates_gfs2() => {
            outcome.fallback = true;
            match gfs2_fallback::write(task, inode, offset, pieces, outcome) {
                Ok(Ending::Limited) => {
                    finish_buffered(task, direction, inode, offset, pieces, outcome)?
                }
                Ok(Ending::Finished) if outcome.bytes == 0 => return Err(IoError::Fault),
                Err(error) if outcome.bytes == 0 => return Err(error),
                Ok(Ending::Finished) | Err(_) => {}
            }
            return Ok(true);
        }
        Why::Buffered | Why::Exclusive => {
            outcome.fallback |= why == Why::Buffered;
            outcome.buffered |= why == Why::Exclusive;
            finish_buffered(task, direction, inode, offset, pieces, outcome)?;
            return Ok(true);
        }
    }
    Ok(false)
}

/// Finishes the I/O through the page cache. As after direct I/O, written data end up on the volume and not in the
/// cache.
fn finish_buffered(
    task: &IoContext<'_>,
    direction: Direction,
    inode: &CachedInode,
    offset: usize,
    pieces: &[Piece],
    outcome: &mut Outcome,
) -> Result<(), IoError> {
    let rest = pieces::within(pieces, outcome.bytes..usize::MAX);
    let from = outcome.bytes;
    match buffered::move_pieces(task, direction, inode, offset, &rest) {
        Ok(done) => outcome.bytes = done,
        Err(error) if from == 0 => return Err(error),
        Err(_) => return Ok(()),
    }
    if direction == Direction::Write {
        pass::clear_under_lock(task, inode, offset + from, offset + outcome.bytes)?;
    }
    Ok(())
}

fn bounce(pieces: &mut [Piece], which: impl Fn(&Piece) -> bool) {
    for piece in pieces {
        piece.bounced |= which(piece);
    }
}
