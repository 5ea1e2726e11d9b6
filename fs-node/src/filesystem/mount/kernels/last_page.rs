//! Takes a write's bytes from the writer's memory, if the kernel may have zeroed them before it sent them.
//!
//! Since Linux 6.17, the write-back of a file's last page zeroes the bytes that a concurrent write has copied behind
//! the end. The file's state machine knows which bytes are *exposed* to that ([`fs_core::internal::mounted_file::LastPage`]).

use std::ops::Range;
use std::sync::Once;
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use fs_core::internal::mounted_file::{Exposed, Zeroing};

use crate::filesystem::mount::callers::own_calls::leave_descriptors;
use crate::filesystem::mount::callers::system_call::{SystemCall, total_length};
use crate::filesystem::mount::contents::jobs::Write;
use crate::filesystem::mount::daemon::Daemon;
use crate::filesystem::mount::inodes::Inode;
use crate::filesystem::mount::threads::{ASLEEP_MAX, poll_until};

/// How long a doubtful write waits for a write-back's request, which the kernel sends only after it has zeroed the page.
const WRITE_BACK_WAIT: Duration = Duration::from_millis(20);

/// Returns how long the drop of a write's pages must seem stuck before the write gets its answer. A write-back can make
/// it seem so, and the program would then find the zeros in its mapping.
pub(crate) fn patience(inode: &Inode, job: u64) -> Duration {
    match inode.state().file.last_page().zeroing_of(job) {
        Zeroing::Proven => ASLEEP_MAX,
        Zeroing::Possible => WRITE_BACK_WAIT,
        Zeroing::Never => Duration::ZERO,
    }
}

impl Daemon {
    /// Restores the exposed bytes of a write, as far as it can.
    pub(crate) fn restore_exposed(&self, inode: &Inode, id: u64, write: &mut Write) -> Exposed {
        static WARNING: Once = Once::new();
        let exposed = inode.state().file.last_page().exposed_by(id);
        let part = exposed.map_or(0..0, |it| indexes(write, &it));
        if !write.data[part.clone()].contains(&0) {
            return Exposed::Intact;
        }
        let appends = inode.state().file.appends(id);
        let original = original(inode.number, write, appends, part.clone());
        let sent = &mut write.data[part];
        let agrees = |it: &Vec<u8>| {
            sent.iter()
                .zip(it)
                .all(|(sent, it)| [0, *it].contains(sent))
        };
        if let Some(original) = original.filter(agrees) {
            if *sent == original {
                return Exposed::Intact;
            }
            sent.copy_from_slice(&original);
            return Exposed::Restored;
        }
        let is_blank = sent.iter().all(|&byte| byte == 0);
        let since = Instant::now();
        let has_waited = || {
            since.elapsed() > ASLEEP_MAX
                || since.elapsed() > WRITE_BACK_WAIT && self.kernel().readers.has_read_all()
        };
        poll_until(|| !is_blank || inode.state().file.last_page().is_zeroed() || has_waited());
        if inode.state().file.last_page().had_write_back() {
            WARNING.call_once(|| tracing::warn!(
                inode = inode.number,
                "a program extends a file that is also changed through a mapping, and the daemon cannot see its buffer; Linux 6.17 and later can zero such a write, which then fails with EINTR or, rarely, stores zeros; write with O_WRONLY and O_APPEND, or extend it with ftruncate first"
            ));
        }
        match is_blank {
            true => Exposed::Blank,
            false => Exposed::Intact,
        }
    }
}

const fn indexes(write: &Write, bytes: &Range<u64>) -> Range<usize> {
    (bytes.start - write.offset) as usize..(bytes.end - write.offset) as usize
}

/// Reads a part of a write's data from the writer's memory. That may be a mapping of this mount, so the thread that
/// does it may wait for this very write, and must not keep `/dev/fuse` open (`callers/own_calls.rs`).
fn original(inode: u64, write: &Write, appends: bool, part: Range<usize>) -> Option<Vec<u8>> {
    let call = SystemCall::of(write.caller.thread()?)?;
    // The kernel may have split the write, and the call does not show where an append began.
    let earlier = write.offset.checked_sub(call.writes_at(inode)?);
    let earlier = earlier.filter(|_| !appends && !call.has_append_flag());
    let (sent, (done, result)) = (write.data.len() as u64, channel());
    let load = move || {
        leave_descriptors().ok()?;
        let (buffers, mut bytes) = (call.buffers()?, Vec::new());
        let earlier = (total_length(&buffers) == sent).then_some(0).or(earlier)?;
        let mut to_skip = earlier + part.start as u64;
        for buffer in buffers {
            let start = buffer.end.min(buffer.start.saturating_add(to_skip));
            to_skip -= start - buffer.start;
            let len = (buffer.end - start).min((part.len() - bytes.len()) as u64);
            if len > 0 {
                bytes.extend(call.load(start, len)?);
            }
        }
        Some(bytes).filter(|it| it.len() == part.len())
    };
    let thread = thread::Builder::new().name("mount-load".into());
    thread.spawn(move || done.send(load())).ok()?;
    result.recv_timeout(ASLEEP_MAX).ok()?
}
