//! Read-ahead for sequential access, such as writing a mapping out from front to back.
//!
//! A background thread reads under the inode's glock like any reader, but takes it only if it is cached and free. So no
//! task, here or on another node, waits for a speculative read.

use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use dlm_locks::{HolderFlags, Owner, State};
use fs_core::direct_io::Access;
use fs_core::limits::PAGE_BYTES;

use crate::cache::{AHEAD, CachedInode};
use crate::error::IoError;
use crate::vfs::{Filesystem, VitalThread};

/// The queue's capacity. Further requests are dropped, because they would be served too late.
const WAITING_MAX: usize = 16;

/// A node's read-ahead thread. Tasks wait for the pages that it is reading.
pub(crate) struct ReadAhead(VitalThread<SyncSender<Wanted>>);

/// Pages that will probably be needed soon.
struct Wanted {
    inode: Arc<CachedInode>,
    pages: Range<usize>,
    /// Pages per read: as many as the task uses at once.
    run: usize,
}

impl ReadAhead {
    pub(crate) fn start(filesystem: &Arc<Filesystem>) -> std::io::Result<Self> {
        let (wants, wanted) = sync_channel(WAITING_MAX);
        let thread = VitalThread::start("read-ahead", filesystem, wants, move |filesystem| {
            run(filesystem, &wanted);
        })?;
        Ok(Self(thread))
    }

    /// Records an access to `run` in an inode of `pages` pages, and reads ahead if the access is sequential.
    pub(crate) fn follow(&self, inode: &Arc<CachedInode>, run: Range<usize>, pages: usize) {
        if !inode.continues_last_read(run.start * PAGE_BYTES, run.len() * PAGE_BYTES) {
            return;
        }
        let next = run.end..pages.min(run.end + AHEAD);
        if inode.first_absent(next.clone()).is_none() {
            return;
        }
        self.0.with_sender(|wants| {
            // If the queue is full, the pages are read on demand.
            let _ = wants.try_send(Wanted {
                inode: Arc::clone(inode),
                pages: next,
                run: run.len(),
            });
        });
    }

    pub(crate) fn stop(&self) {
        self.0.stop();
    }
}

fn run(filesystem: &Filesystem, wanted: &Receiver<Wanted>) {
    while let Ok(mut wanted) = wanted.recv() {
        while !wanted.pages.is_empty() {
            if let Err(error) = wanted.read(filesystem) {
                // A task that needs these pages gets the error itself.
                tracing::trace!(inode = wanted.inode.number(), %error, "not read ahead");
                break;
            }
        }
    }
}

impl Wanted {
    /// Reads the first run of absent pages and advances past it. Holds the glock for this run only.
    fn read(&mut self, filesystem: &Filesystem) -> Result<(), IoError> {
        let number = self.inode.number();
        let _holder = filesystem.hold_with(Owner(0), number, State::Sh, HolderFlags::NOBLOCK)?;
        // The file may have been truncated meanwhile.
        let size = self.inode.dinode()?.size;
        let end = (size.div_ceil(PAGE_BYTES as u64) as usize).min(self.pages.end);
        let Some(first) = self.inode.first_absent(self.pages.start..end) else {
            self.pages.start = self.pages.end;
            return Ok(());
        };
        let run = self.run.min(end - first);
        // Never go back: a small cache evicts unused pages as fast as they are read.
        self.pages.start = first + run;
        Ok(self.inode.fault_in(first, Access::Read, run - 1)?)
    }
}
