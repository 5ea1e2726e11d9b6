//! Writes an inode's dirty pages from the node's page cache back to the volume, and drops clean pages.
//!
//! A program can store into a mapped page while the page is being written. So the page is first write-protected, marked
//! clean and copied, and the copy is written. A later store causes a page fault, which marks the page dirty again.

use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;

use fs_core::limits::PAGE_BYTES;

use super::ALL;
use super::{AlignedBuf, CachedInode};
use crate::store::RawBuf;

/// Pages per write: large enough to be cheap, small enough to copy at once.
const WRITE_BACK_PAGES: usize = 64;

impl CachedInode {
    /// Writes the dirty pages of `range` back and waits until none is being written.
    ///
    /// Under the page lock (the inode's mutex), write-protects a page, marks it clean and copies it. Then writes the
    /// copy. A later store faults and dirties the page again. An I/O that has pinned the page for writing dirties it
    /// when it unpins it.
    ///
    /// If the write fails, the pages become dirty again.
    pub(crate) fn write_back(&self, range: Range<usize>) -> io::Result<()> {
        let mut copy: Option<AlignedBuf> = None;
        let mut inner = self.lock();
        loop {
            let Some(run) = inner
                .pages
                .begin_write_back(range.clone(), WRITE_BACK_PAGES)
            else {
                if !inner.pages.unclean(range.clone()) {
                    return Ok(());
                }
                inner = self.wait(inner);
                continue;
            };
            let mut vmas = inner.vmas.iter();
            if let Err(error) = vmas.try_for_each(|vma| vma.protect(&self.uffd, run.clone())) {
                inner.pages.written_back(run, false);
                self.changed.notify_all();
                return Err(error);
            }
            let (offset, len) = (run.start * PAGE_BYTES, run.len() * PAGE_BYTES);
            let buf = copy.get_or_insert_with(|| AlignedBuf::new(WRITE_BACK_PAGES * PAGE_BYTES));
            self.memory.copy_to(offset, &mut buf[..len]);
            drop(inner);
            let result = self.write_run(offset, buf, len);
            self.counters
                .write_backs
                .fetch_add(run.len() as u64, Ordering::Relaxed);
            inner = self.lock();
            inner.pages.written_back(run, result.is_ok());
            self.changed.notify_all();
            result?;
        }
    }

    /// Writes a copy of pages to their blocks. Skips bytes beyond the end of the file, and zeroes those in the last
    /// block: a store into a mapping may have left data there, which must not appear if the file grows.
    fn write_run(&self, offset: usize, buf: &mut AlignedBuf, len: usize) -> io::Result<()> {
        let mappings = self.volume.mappings();
        let dinode = self.dinode()?;
        let size = usize::try_from(dinode.size).unwrap_or(usize::MAX);
        let there = size.saturating_sub(offset).min(len);
        if there == 0 {
            return Ok(());
        }
        buf[there..len].fill(0);
        if !crate::volume::is_plain(&dinode) {
            drop(mappings);
            let (number, offset) = (self.number(), offset as u64);
            return self
                .volume
                .write_back_journaled(number, offset, &buf[..len]);
        }
        let block = 1 << self.volume.superblock().geometry.block_shift();
        let raw = RawBuf {
            addr: buf.addr(),
            len: there.next_multiple_of(block),
        };
        let range = offset as u64..(offset + raw.len) as u64;
        let segments = self.volume.segments(&dinode, range);
        drop(mappings);
        let segments = segments.map_err(io::Error::other)?;
        let done = self
            .volume
            .write_segments(&segments, offset as u64, &[raw])?;
        match done == raw.len {
            true => Ok(()),
            false => Err(io::ErrorKind::WriteZero.into()),
        }
    }

    /// Writes back and drops the pages of `range` before direct I/O. Waits until they are unpinned. If a write fails,
    /// the dirty pages stay.
    pub(crate) fn clear(&self, range: Range<usize>) -> io::Result<()> {
        loop {
            self.write_back(range.clone())?;
            let mut inner = self.lock();
            while inner.pages.busy(range.clone()) {
                inner = self.wait(inner);
            }
            if !inner.pages.unclean(range.clone()) {
                self.drop_pages(&mut inner, range);
                return Ok(());
            }
        }
    }

    /// Writes dirty pages back, then drops up to `count` unused pages.
    pub(crate) fn reclaim(&self, count: usize) {
        if self.lock().pages.resident() > 0 && self.write_back(ALL).is_err() {
            return;
        }
        let mut inner = self.lock();
        let mut dropped = 0;
        let mut from = 0;
        while dropped < count {
            let Some(run) = inner.pages.droppable(from..ALL.end) else {
                break;
            };
            let run = run.start..run.end.min(run.start.saturating_add(count - dropped));
            from = run.end;
            dropped += run.len();
            self.drop_pages(&mut inner, run);
        }
    }
}
