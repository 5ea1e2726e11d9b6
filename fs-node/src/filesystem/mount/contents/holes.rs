//! Keeps stores into a mapping from being lost on a full volume or quota.
//!
//! ext4 reserves a block when a program first stores into a page of a hole, and raises `SIGBUS` if there is none. FUSE
//! sends no request for a store, and the write-back comes too late for a signal. The daemon's last chance to refuse is
//! therefore the read that brings the page into the kernel's cache. A cached page that has no block is *unbacked*.
//!
//! Allocating at every such read would write each block twice, and would fill sparse files that are only being read. So
//! while space is *ample*, the daemon only counts the unbacked pages. When space is *short*:
//!
//! - A read for a process that has a writable shared mapping of the file allocates the blocks first. If that fails, the
//!   read fails, and the kernel raises `SIGBUS`.
//! - Any other read succeeds, and allocates nothing.
//! - A thread, the *watcher*, makes the kernel write back and drop the unbacked pages of all files that can be mapped
//!   for writing. A later store then needs a new read.
//!
//! The count reserves nothing, so a write-back can still find no space. docs/mount-semantics.md lists the cases.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::mpsc::channel;
use std::sync::{Arc, Condvar, Mutex};
use std::thread::sleep;
use std::time::{Duration, Instant};

use dlm_locks::Owner;
use fs_core::internal::mounted_file::Request;
use fs_core::limits::PAGE_BYTES;

use super::Contents;
use super::jobs::{Job, Reader};
use crate::filesystem::locked;
use crate::filesystem::mount::callers::caller::{Caller, has_ended, proc_file, program_of};
use crate::filesystem::mount::callers::mappings::writable_mappings;
use crate::filesystem::mount::callers::system_call::SystemCall;
use crate::filesystem::mount::inodes::Inode;
use crate::filesystem::mount::reply::Errno;
use crate::filesystem::mount::tasks::Spawn;
use crate::filesystem::mount::threads::ASLEEP_MAX;

/// Space is ample if this much would remain after every node had written back as many unbacked pages as this node has.
/// The margin covers what other programs allocate before the watcher's next check.
const MARGIN_BYTES: u64 = 256 << 20;

/// How often the watcher checks the space.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);

/// How long the watcher leaves unbacked pages to their reader when space is short. A reader that comes later reads them
/// again.
const READER_TIME: Duration = Duration::from_millis(10);

/// The log gets each message about a file once in this time, and at most `LOGGED_MAX` such messages.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
const LOGGED_MAX: usize = 64;

#[derive(Default)]
pub(super) struct Holes {
    state: Mutex<State>,
    hurry: Condvar,
    logged: Mutex<Vec<(Instant, u64, Event)>>,
}

#[derive(Default)]
struct State {
    /// The files from whose holes the kernel has read. An entry ends with the file's loan.
    files: HashMap<u64, Unbacked>,
    /// The sum of `Unbacked::bytes` over the files that can be mapped for writing.
    bytes: u64,
    has_watcher: bool,
    /// Counts the requests for a watcher, so that it does not exit just as a file gets unbacked pages.
    calls: u64,
    is_hurried: bool,
}

#[derive(Default)]
struct Unbacked {
    /// A range of the file that contains all its unbacked pages, and an upper bound for their size.
    span: Range<u64>,
    bytes: u64,
    /// The end of the last range that was allocated for a read.
    allocated_to: Option<u64>,
}

impl Unbacked {
    fn add(&mut self, read: &Range<u64>, missing: u64) {
        self.span = match self.bytes {
            0 => read.clone(),
            _ => self.span.start.min(read.start)..self.span.end.max(read.end),
        };
        // The kernel may evict a page and read it again.
        self.bytes = (self.bytes + missing).min(self.span.end - self.span.start);
    }

    fn take(&mut self) -> Option<Range<u64>> {
        (std::mem::take(&mut self.bytes) > 0).then(|| self.span.clone())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Event {
    RefusedFault,
    LostWriteBack,
}

impl Holes {
    /// Notes that the kernel caches no page of a file.
    pub(super) fn forget(&self, number: u64) {
        locked(&self.state).files.remove(&number);
    }

    pub(super) fn has_unbacked(&self, number: u64) -> bool {
        let state = locked(&self.state);
        state.files.get(&number).is_some_and(|it| it.bytes > 0)
    }

    pub(super) fn is_watching(&self) -> bool {
        locked(&self.state).has_watcher
    }

    fn take(&self, number: u64) -> Option<Range<u64>> {
        let mut state = locked(&self.state);
        let bytes = state.files.get(&number)?.bytes;
        state.bytes = state.bytes.saturating_sub(bytes);
        state.files.get_mut(&number)?.take()
    }

    fn may_log(&self, number: u64, event: Event) -> bool {
        let mut logged = locked(&self.logged);
        logged.retain(|it| it.0.elapsed() < LOG_INTERVAL);
        let is_new = logged.iter().all(|it| (it.1, it.2) != (number, event));
        let may_log = is_new && logged.len() < LOGGED_MAX;
        if may_log {
            logged.push((Instant::now(), number, event));
        }
        may_log
    }
}

impl Contents {
    /// Decides whether the kernel may cache the pages of `bytes`, of which `missing` bytes have no block. The caller
    /// holds no glock.
    pub(super) fn admit_holes(
        self: &Arc<Self>,
        owner: Owner,
        inode: &Inode,
        (reader, bytes): (Reader, &Range<u64>),
        missing: u64,
    ) -> Result<(), Errno> {
        let is_mappable = inode.state().file.is_mappable();
        let is_short = is_mappable && !self.has_ample_space(owner, inode, missing);
        if is_short && self.may_precede_store(reader, inode.number, bytes) {
            if self.holes.is_watching() {
                self.watch_space(true);
            }
            return self.allocate_for_store(owner, inode, reader, bytes);
        }
        self.note_unbacked(inode, bytes, missing, is_short);
        Ok(())
    }

    /// Counts unbacked pages that the kernel is about to cache.
    pub(super) fn note_unbacked(
        self: &Arc<Self>,
        inode: &Inode,
        bytes: &Range<u64>,
        missing: u64,
        is_short: bool,
    ) {
        let holes = &self.holes;
        let mut state = locked(&holes.state);
        (state.files.entry(inode.number).or_default()).add(bytes, missing);
        drop(state);
        // An open first makes the file mappable and then looks for unbacked pages, so one of the two starts the
        // watcher.
        if inode.state().file.is_mappable() {
            locked(&holes.state).bytes += missing;
            self.watch_space(is_short);
        }
    }

    fn allocate_for_store(
        &self,
        owner: Owner,
        inode: &Inode,
        reader: Reader,
        bytes: &Range<u64>,
    ) -> Result<(), Errno> {
        let (holes, number) = (&self.holes, inode.number);
        let allocated_to = (locked(&holes.state).files.get(&number)).and_then(|it| it.allocated_to);
        // Read-ahead around scattered stores would waste the remaining space. The kernel ignores its failure, and then
        // asks for the one page that it needs.
        if is_read_ahead(bytes) && allocated_to != Some(bytes.start) {
            return Err(Errno(libc::EAGAIN));
        }
        let allocated = self.filesystem.fill_holes(owner, number, bytes.clone());
        if let Err(error) = &allocated
            && !is_read_ahead(bytes)
            && holes.may_log(number, Event::RefusedFault)
        {
            tracing::warn!(
                path = self.inodes.path_of(number, None),
                program = reader.thread.and_then(program_of),
                %error,
                "a program gets SIGBUS, because there is no space for a page of its writable mapping; free some space or raise the quota"
            );
        }
        allocated?;
        let mut state = locked(&holes.state);
        state.files.entry(number).or_default().allocated_to = Some(bytes.end);
        Ok(())
    }

    /// Returns whether the free space and the file's quotas are ample, even after `more` bytes have been allocated.
    fn has_ample_space(&self, owner: Owner, inode: &Inode, more: u64) -> bool {
        let [_, uid, gid] = inode.state().file.last_seen().rights;
        let nodes = match self.is_shared {
            true => self.filesystem.volume.system().journals.len() as u64,
            false => 1,
        };
        let unbacked = locked(&self.holes.state).bytes;
        let expected = unbacked.saturating_mul(nodes).saturating_add(more);
        let spare = (self.filesystem).has_spare_space(owner, (uid, gid), expected, MARGIN_BYTES);
        spare.unwrap_or(false)
    }

    /// Returns whether a read may be for a writable shared mapping. A load looks like a store here, because a page that
    /// a load has brought in can be changed without another request.
    fn may_precede_store(
        self: &Arc<Self>,
        reader: Reader,
        number: u64,
        bytes: &Range<u64>,
    ) -> bool {
        if !reader.can_map {
            return false;
        }
        let Some(thread) = reader.thread else {
            return true;
        };
        // A helper thread reads `/proc`, because that needs kernel locks which the program may hold while it waits for
        // this read.
        let ((done, result), is_read_ahead) = (channel(), is_read_ahead(bytes));
        self.spawn_apart(move |_, _| {
            // The device is not compared, because `/proc` shows another device for a file below an overlayfs.
            let is_mapped = |maps: String| writable_mappings(&maps).any(|it| it.inode == number);
            let may_store = proc_file(thread, "maps").map_or_else(|| !has_ended(thread), is_mapped);
            // A thread does not wait for read-ahead, so its system call says nothing about it.
            let is_in_read =
                || !is_read_ahead && SystemCall::of(thread).is_some_and(|it| it.reads(number));
            let _ = done.send(may_store && !is_in_read());
        });
        result.recv_timeout(ASLEEP_MAX).unwrap_or(true)
    }

    /// Starts the watcher unless it is running. If `is_short`, it checks the space without waiting for its interval.
    fn watch_space(self: &Arc<Self>, is_short: bool) {
        let holes = &self.holes;
        let mut state = locked(&holes.state);
        state.calls += 1;
        if is_short {
            state.is_hurried = true;
            holes.hurry.notify_one();
        }
        if !std::mem::replace(&mut state.has_watcher, true) {
            drop(state);
            self.spawn_apart(|contents, owner| while contents.watch_once(owner) {});
        }
    }

    /// Runs one round of the watcher, and returns whether another round is needed.
    fn watch_once(self: &Arc<Self>, owner: Owner) -> bool {
        let holes = &self.holes;
        let is_calm = |state: &mut State| !state.is_hurried;
        drop((holes.hurry).wait_timeout_while(locked(&holes.state), WATCH_INTERVAL, is_calm));
        let mut state = locked(&holes.state);
        let (calls, is_hurried) = (state.calls, std::mem::take(&mut state.is_hurried));
        drop(state);
        if is_hurried {
            sleep(READER_TIME);
        }
        let files = self.watched_files();
        for inode in &files {
            if let Some(request) = self.discard_if_short(owner, inode, 0) {
                let job = Job::Wait(Box::new(drop));
                self.submit(Caller::default(), inode.number, request, job);
            }
        }
        let is_serving = self.life.check_serving().is_ok();
        let mut state = locked(&holes.state);
        state.has_watcher = is_serving && (!files.is_empty() || state.calls != calls);
        state.has_watcher
    }

    /// Lists the files that have unbacked pages and can be mapped for writing, and counts those pages again.
    fn watched_files(&self) -> Vec<Arc<Inode>> {
        let mut files = Vec::from_iter(locked(&self.inodes.mappable).values().cloned());
        let mut state = locked(&self.holes.state);
        let bytes_of = |file: &Arc<Inode>| state.files.get(&file.number).map_or(0, |it| it.bytes);
        files.retain(|file| bytes_of(file) > 0);
        state.bytes = (files.iter().map(bytes_of)).fold(0, u64::saturating_add);
        files
    }

    fn discard_if_short(&self, owner: Owner, inode: &Inode, more: u64) -> Option<Request> {
        if self.life.check_serving().is_err() || self.has_ample_space(owner, inode, more) {
            return None;
        }
        (self.holes.take(inode.number)).map(Request::Discard)
    }

    /// Waits until the unbacked pages that space would be short for are written back and dropped, assuming that `more`
    /// bytes are about to be allocated. The caller must hold no glock, and must not be a job of a file's state machine.
    pub(super) fn settle_unbacked(self: &Arc<Self>, owner: Owner, more: u64) {
        for inode in self.watched_files() {
            if let Some(request) = self.discard_if_short(owner, &inode, more) {
                // This fails only if the mount has failed, which the caller's request reports.
                let _ = self.wait_for(&request, &[inode.number]);
            }
        }
        self.watch_space(false);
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

/// The kernel asks for a single page if a program is waiting for that page and read-ahead has not brought it.
const fn is_read_ahead(bytes: &Range<u64>) -> bool {
    bytes.end - bytes.start > PAGE_BYTES as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rereading_pages_does_not_count_more_than_their_range() {
        let mut unbacked = Unbacked::default();
        for _ in 0..100 {
            unbacked.add(&(8192..12_288), 4096);
            unbacked.add(&(20_480..24_576), 4096);
        }
        assert_eq!(unbacked.bytes, 16_384);
        assert_eq!(unbacked.take(), Some(8192..24_576));
        assert_eq!(unbacked.take(), None);
        unbacked.add(&(0..4096), 1024);
        assert_eq!(unbacked.take(), Some(0..4096));
    }
}
