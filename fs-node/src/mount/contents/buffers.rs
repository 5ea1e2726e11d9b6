//! Keeps an uncached read (`direct.rs`) from losing its data if its buffer is a shared mapping of a file on the volume.
//!
//! The kernel pins the buffer's pages in memory before it sends the request. If another node then wants the mapped
//! file, the daemon *recalls* (invalidates) those pages. The reply's data would then go into pages that no longer
//! belong to any file:
//!
//! ```text
//! reader                 kernel                          daemon
//! pins a page of F       marks it dirty
//!                        writes it back, drops it   ◄──  recalls F
//! sends its request ───────────────────────────────────► must not reply with data
//! ```
//!
//! The daemon detects this race as follows. A pinned page is dirty, so the kernel does not drop it without a
//! write-back. The kernel numbers its requests in order, and a thread pins a buffer only after it has sent its previous
//! request. So a read is safe unless some file has lost pages that were written back after the thread's previous
//! request. An unsafe read fails, unless `/proc` shows that its buffer lies elsewhere.
//!
//! # Kernel assumptions
//!
//! - If the daemon replies to an `O_DIRECT` read with no data, the kernel repeats the read through its page cache. That
//!   is how the daemon protects the reads that do not come here. Otherwise a program would see a premature EOF. Test:
//!   `fio_crosses_with_libaio`.
//! - Pinning a page as the buffer of a read marks the page dirty, and the kernel numbers its requests in order.
//!   Otherwise a read into a shared mapping could lose its data without an error. Test:
//!   `an_unseen_read_into_a_shared_mapping_has_its_bytes_or_is_refused`.

use std::ops::Range;
use std::sync::mpsc::channel;
use std::sync::{Arc, Once};
use std::thread::sleep;
use std::time::Instant;

use fs_node_filesystem::for_mount::Buffer;

use super::Contents;
use crate::mount::call::Call;
use crate::mount::callers::caller::{Caller, has_applied, proc_file};
use crate::mount::callers::mappings::writable_mappings;
use crate::mount::callers::system_call::{SystemCall, total_length};
use crate::mount::inodes::Inode;
use crate::mount::inodes::reads::DirtyPages;
use crate::mount::reply::{Errno, Reply};
use crate::mount::tasks::{Pool, Spawn};
use crate::mount::threads::{ASLEEP_MAX, POLL_INTERVAL};

/// The maximum number of threads in `Buffers::readers`. At this limit, the daemon clears that table.
const READERS_MAX: usize = 4096;

/// The data of a read, and the function that sends them.
type Answer = (Buffer, Reply<Buffer>);

/// Why a read's buffer may no longer belong to a file: an invalidation is in progress, or an invalidation has dropped
/// dirty pages.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Danger {
    Dropping,
    Dropped,
}

impl DirtyPages {
    fn danger(&self, before_pin: u64) -> Option<Danger> {
        let dropped = (self.last_dropped > before_pin).then_some(Danger::Dropped);
        dropped.or_else(|| (self.dropping > 0).then_some(Danger::Dropping))
    }
}

impl Contents {
    pub(crate) fn note_write_back(&self, number: u64, request: u64) {
        if let Some(inode) = self.inodes.get(number) {
            inode.state().busy().dirty.last_written_back = request;
        }
    }

    /// Runs `work`, which drops pages of a file, after it has waited for the threads in the file's `readers`.
    pub(super) fn dropping_pages(&self, inode: &Inode, work: impl FnOnce()) {
        let copying = self.buffers.copying.write();
        let readers = {
            let mut state = inode.state();
            let dirty = &mut state.busy().dirty;
            dirty.dropping += 1;
            dirty.readers.clone()
        };
        drop(copying);
        for (reader, since) in readers {
            while since.elapsed() < ASLEEP_MAX && !reader.thread().is_some_and(has_applied) {
                sleep(POLL_INTERVAL);
            }
        }
        self.allowances.writes.lifted(work);
        let mut state = inode.state();
        let dirty = &mut state.busy().dirty;
        dirty.dropping -= 1;
        dirty.last_dropped = dirty.last_written_back;
    }
}

impl Contents {
    /// Notes an uncached read as it arrives. Returns the id of a request sent before the read's buffer was pinned.
    pub(super) fn request_before_pin(&self, call: &Call) -> u64 {
        let opened = call.inode.state().busy().opened;
        let mut readers = self.buffers.readers.lock();
        if readers.len() >= READERS_MAX {
            readers.clear();
        }
        let last = (call.caller.thread()).and_then(|it| readers.insert(it, call.caller.request));
        last.map_or(opened, |last| last.max(opened))
    }

    /// Replies to an uncached read of `bytes` with `data` if its buffer is safe, and otherwise with `EINVAL`.
    pub(super) fn fill_buffer(
        self: &Arc<Self>,
        call: &Call,
        (bytes, before_pin): (Range<u64>, u64),
        data: Buffer,
        reply: Reply<Buffer>,
    ) {
        let Err(mut answer) = self.fill_buffer_at_once(call, before_pin, data, reply) else {
            return;
        };
        let (since, mapped) = (Instant::now(), self.files_under_buffer(call, bytes));
        loop {
            answer = match self.fill_if_safe(call, mapped.as_deref(), before_pin, answer) {
                Ok(()) => return,
                Err((Danger::Dropping, answer)) if since.elapsed() <= ASLEEP_MAX => answer,
                Err((_, (_, reply))) => return reply(Err(self.refusal(call))),
            };
            sleep(POLL_INTERVAL);
        }
    }

    /// Replies with `data` if the buffer is safe regardless of where it lies. Otherwise returns the arguments.
    pub(super) fn fill_buffer_at_once(
        &self,
        call: &Call,
        before_pin: u64,
        data: Buffer,
        reply: Reply<Buffer>,
    ) -> Result<(), Answer> {
        (self.fill_if_safe(call, None, before_pin, (data, reply))).map_err(|(_, answer)| answer)
    }

    /// Sends the reply, unless the buffer could be in dropped pages of one of the `mapped` files. By default, all files
    /// that can be mapped are considered.
    fn fill_if_safe(
        &self,
        call: &Call,
        mapped: Option<&[u64]>,
        before_pin: u64,
        (data, reply): Answer,
    ) -> Result<(), (Danger, Answer)> {
        let _copying = self.buffers.copying.read();
        let mut files = Vec::from_iter(self.inodes.mappable.lock().values().cloned());
        files.retain(|file| mapped.is_none_or(|it| it.contains(&file.number)));
        let danger_from = |file: &Arc<Inode>| file.state().busy().dirty.danger(before_pin);
        if let Some(danger) = files
            .iter()
            .filter_map(danger_from)
            .max()
            .filter(|_| !data.is_empty())
        {
            return Err((danger, (data, reply)));
        }
        files.iter().for_each(|it| call.note_reader(it, before_pin));
        reply(Ok(data));
        Ok(())
    }

    fn refusal(&self, call: &Call) -> Errno {
        static WARNING: Once = Once::new();
        let advice = match self.options.async_direct_io {
            true => "mount without --async-direct-io for such programs",
            false => "open the file without O_APPEND for such reads",
        };
        WARNING.call_once(|| tracing::warn!(
            pid = call.caller.pid,
            "a read that bypasses the page cache fails with EINVAL, because its buffer may be a shared mapping of a file that another node has used meanwhile; {advice}"
        ));
        Errno(libc::EINVAL)
    }

    /// Asks `/proc` which files of the volume may be mapped at the read's buffer. A helper thread does that, because it
    /// needs kernel locks that the program may hold while it waits for this reply.
    fn files_under_buffer(self: &Arc<Self>, call: &Call, bytes: Range<u64>) -> Option<Vec<u64>> {
        let (done, files) = channel();
        let (thread, number) = (call.caller.thread()?, call.inode.number);
        self.spawn(Pool::Helpers, move |contents, _| {
            let device = contents.connection.kernel().mount.device;
            let _ = done.send(mapped_files(thread, device, (number, bytes)));
        });
        files.recv_timeout(ASLEEP_MAX).ok()?
    }
}

impl Call {
    /// Adds the caller to the file's `readers` if its buffer may have been written back, and removes outdated entries.
    fn note_reader(&self, file: &Inode, before_pin: u64) {
        let mut state = file.state();
        let dirty = &mut state.busy().dirty;
        let is_due = |it: &(Caller, Instant)| it.1.elapsed() < ASLEEP_MAX;
        let is_other = |it: &(Caller, Instant)| it.0.pid != self.caller.pid;
        let stays = |it: &(Caller, Instant)| is_due(it) && (is_other(it) || it.0.pid == 0);
        dirty.readers.retain(stays);
        if dirty.last_written_back > before_pin {
            dirty.readers.retain(is_other);
            dirty.readers.push((self.caller, Instant::now()));
        }
    }
}

fn mapped_files(thread: u32, device: (u32, u32), read_of: (u64, Range<u64>)) -> Option<Vec<u64>> {
    let device = format!("{:02x}:{:02x}", device.0, device.1);
    let maps = proc_file(thread, "maps")?;
    let mut mappings = Vec::from_iter(writable_mappings(&maps).filter(|it| it.device == device));
    // With asynchronous I/O, the thread's current system call need not be this read, so it does not show the buffer.
    let is_async = maps.contains("/[aio]") || maps.contains("[io_uring]");
    if !mappings.is_empty()
        && !is_async
        && let Some(buffers) = buffers_of(thread, read_of)
    {
        let overlap = |a: &Range<u64>, b: &Range<u64>| a.start.max(b.start) < a.end.min(b.end);
        mappings.retain(|mapping| buffers.iter().any(|it| overlap(it, &mapping.addresses)));
    }
    Some(mappings.into_iter().map(|it| it.inode).collect())
}

/// Returns a thread's buffers, if it waits in a native (not 32-bit) system call that reads this file and length.
fn buffers_of(thread: u32, (number, bytes): (u64, Range<u64>)) -> Option<Vec<Range<u64>>> {
    let call = SystemCall::of(thread).filter(|it| it.reads(number))?;
    call.buffers()
        .filter(|it| total_length(it) >= bytes.end - bytes.start)
}
