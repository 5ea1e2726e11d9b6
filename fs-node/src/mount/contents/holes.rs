//! Keeps stores into a mapping from being lost on a full volume or quota.
//!
//! ext4 reserves a block when a program first stores into a page of a hole, and raises `SIGBUS` if there is none. FUSE
//! sends no request for a store, and the write-back comes too late for a signal. The daemon's last chance to refuse is
//! therefore the read that brings the page into the kernel's cache. A cached page that has no block is *unbacked*.
//!
//! The daemon counts the unbacked pages of the files that are open for reading and writing. It keeps that count within
//! the space that write-backs are certain to get (`vfs/reserve.rs`), and within each file's quota. A read that would
//! exceed a limit first waits until the kernel has written back and dropped the older half of them. No read allocates.
//!
//! If a page does not fit even then, the space is *exhausted*. A load, a store and `read` all cause the same request,
//! so the daemon refuses only the pages of a file that has already had a write-back. The first stores still arrive,
//! because part of the reserve is held back for them.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dlm_locks::Owner;
use fs_core::limits::PAGE_BYTES;
use fs_core::mounted_file::Request;

use super::Contents;
use super::hole_counts::{Event, Unbacked};
use super::jobs::Reader;
use crate::mount::callers::caller::program_of;
use crate::mount::callers::system_call::SystemCall;
use crate::mount::inodes::Inode;
use crate::mount::reply::Errno;
use crate::mount::tasks::Spawn;

/// The kernel cannot drop a page that a waiting read has locked, so a read waits only this long. Read-ahead then fails,
/// and a single page exceeds the limit.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// This fraction of the node's limit is held back for single pages.
const SPARE_DIVISOR: u64 = 8;

/// A read is admitted only if this many like it fit together. Otherwise a page fault's read-ahead could drop the very page
/// that the program needs, or an instruction could never have both of its pages.
const READ_AHEADS_MIN: u64 = 4;
const PAGES_MIN: u64 = 8;

/// Dropping dirty pages writes them back one by one, so a file with more blocks than this is written back first.
const FEW_BLOCKS: u64 = 64;

impl Contents {
    /// Describes a read of `bytes`, of which `missing` bytes have no block.
    pub(super) fn unbacked(&self, inode: &Inode, bytes: Range<u64>, missing: u64) -> Unbacked {
        let geometry = self.filesystem.volume.superblock().geometry;
        let (shift, pointers) = (geometry.block_shift(), geometry.indirect_pointers() as u64);
        // Each level of the file's tree may need a block for a greater height, and one on the path to the data.
        let levels = (inode.state().file.last_seen().size >> shift)
            .max(1)
            .ilog(pointers)
            + 1;
        let data = missing.div_ceil(1 << shift);
        let blocks = data + data.div_ceil(pointers) + 2 * u64::from(levels);
        Unbacked { bytes, blocks }
    }

    /// Decides whether the kernel may cache unbacked pages of a file that can be mapped for writing. The caller holds
    /// no glock.
    pub(super) fn admit_holes(
        self: &Arc<Self>,
        inode: &Inode,
        reader: Reader,
        new: Unbacked,
    ) -> Result<(), Errno> {
        let (number, deadline) = (inode.number, Instant::now() + WAIT_MAX);
        // If read-ahead fails, the kernel asks for the single page that a program needs.
        let is_read_ahead = new.bytes.end - new.bytes.start > PAGE_BYTES as u64;
        let least = new.blocks
            * if is_read_ahead {
                READ_AHEADS_MIN
            } else {
                PAGES_MIN
            };
        let mut is_decisive = false;
        loop {
            let limits = self.filesystem.hole_limits(ids_of(inode), is_decisive)?;
            let node_max = limits.node - limits.node / SPARE_DIVISOR;
            let is_exhausted = new.blocks > limits.file.min(node_max);
            let is_late = Instant::now() > deadline;
            if is_read_ahead && (least > limits.file.min(node_max) || is_late) {
                return Err(Errno(libc::EAGAIN));
            }
            let is_refused = least > limits.node || is_exhausted && self.may_store(inode, reader);
            if is_refused && is_decisive {
                self.log_refusal(number, reader);
                return Err(Errno(libc::ENOSPC));
            }
            is_decisive = is_refused;
            let mut state = self.holes.state.lock();
            let fits_node = state.blocks + new.blocks <= node_max.max(least);
            let fits_file = state.blocks_of(number) + new.blocks <= limits.file.max(least);
            if is_refused {
                continue;
            } else if fits_node && fits_file || is_late {
                state.count(number, new);
                return Ok(());
            }
            for (&file, counted) in &mut state.counted {
                if (file == number || !fits_node)
                    && let Some(old) = counted.take_older_half()
                {
                    self.spawn_apart(move |this, owner| this.drop_unbacked(owner, file, old));
                }
            }
            self.holes.dropped.wait_for(&mut state, WAIT_MAX);
        }
    }

    /// Returns whether a page is likely to be for a program that is storing into a mapping.
    fn may_store(
        &self,
        inode: &Inode,
        Reader {
            thread, can_map, ..
        }: Reader,
    ) -> bool {
        let has_stored = inode.state().file.last_page().had_write_back();
        let file = (self.connection.kernel().mount.device, inode.number);
        let is_read = || match thread.and_then(SystemCall::of) {
            Some(call) => call.reads(inode.number),
            None => SystemCall::is_sender(thread, move |it| it.reads_from(file)),
        };
        can_map && has_stored && !is_read()
    }

    /// Counts the pages that were read before a file could be mapped for writing, or drops them if they do not fit.
    pub(super) fn count_read_only(self: &Arc<Self>, inode: &Inode) {
        let limits = self.filesystem.hole_limits(ids_of(inode), false);
        let (node_max, file_max) = limits.map_or((0, 0), |it| (it.node / 2, it.file));
        let (number, mut state) = (inode.number, self.holes.state.lock());
        let Some(old) = state.read_only.remove(&number) else {
            return;
        };
        if state.blocks + old.blocks <= node_max && state.blocks_of(number) + old.blocks <= file_max
        {
            return state.count(number, old);
        }
        // The entry stays for now, so that a second open waits too.
        let request = Request::Discard(old.bytes.clone());
        state.read_only.insert(number, old);
        drop(state);
        // This fails only if the mount has failed, which the program's next request reports.
        let _ = self.wait_for(&request, &[number]);
        self.holes.state.lock().read_only.remove(&number);
    }

    /// Makes the kernel write back counted pages, and drop those that still have no block.
    fn drop_unbacked(self: &Arc<Self>, owner: Owner, number: u64, all: Vec<Unbacked>) {
        let is_large = all.iter().map(|it| it.blocks).sum::<u64>() > FEW_BLOCKS;
        let may_be_dirty = |inode: &Arc<Inode>| inode.state().file.may_be_dirty();
        if is_large && let Some(inode) = self.inodes.get(number).filter(may_be_dirty) {
            self.write_back_files(&[inode]);
        }
        for Unbacked { bytes, blocks } in all {
            if !self.filesystem.is_filled(owner, number, bytes.clone()) {
                let _ = self.wait_for(&Request::Discard(bytes), &[number]);
            }
            self.holes.state.lock().release(number, blocks);
            self.holes.dropped.notify_all();
        }
    }

    fn log_refusal(&self, number: u64, reader: Reader) {
        if self.holes.may_log(number, Event::RefusedPage) {
            tracing::warn!(
                path = self.inodes.path_of(number, None),
                program = reader.thread.and_then(program_of),
                "a program gets SIGBUS or ENOSPC, because there is no space for a store into a hole of this file; free some space or raise the quota"
            );
        }
    }

    pub(super) fn log_lost_write_back(&self, number: u64, offset: u64, errno: Errno) {
        if self.holes.may_log(number, Event::LostWriteBack) {
            tracing::error!(
                path = self.inodes.path_of(number, None),
                inode = number,
                offset,
                error = %std::io::Error::from_raw_os_error(errno.0),
                "changes that a program has made through a mapping are lost, because their write-back has failed; correct the cause, and write the file again"
            );
        }
    }
}

fn ids_of(inode: &Inode) -> (u32, u32) {
    let [_, uid, gid] = inode.state().file.last_seen().rights;
    (uid, gid)
}
