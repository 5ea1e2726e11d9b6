//! Recovers a write's data from the writer's memory, if the kernel may have zeroed the data before it sent the write.
//!
//! Since Linux 6.17, the write-back of a file's last page zeroes the part of the page that lies past EOF. That can
//! erase a concurrent write:
//!
//! 1. A program extends the file with `write`. The kernel copies the data into the last page, but does not raise the
//!    file size until the daemon has replied.
//! 2. The page is also dirty from a store through a mapping. The kernel writes it back, and zeroes it past the old EOF.
//! 3. The kernel sends the write from that page, so the daemon receives zeros.
//!
//! The file's state machine knows which bytes of a write are *exposed* to this race
//! ([`fs_core::mounted_file::LastPage`]). If any of those bytes is zero, the daemon finds the writer's system
//! call in `/proc`, and reads the original bytes from the call's buffer. If that is not possible, the write fails with
//! `EINTR`, unless the page's state proves that no write-back has zeroed it.
//!
//! # Kernel assumptions
//!
//! The write-back zeroes the part of the last page past the cached size, and nothing else. If the kernel zeroed other
//! bytes too, a write that extends the file could put zeros on the volume. Test:
//! `a_write_back_zeroes_no_write_behind_the_end`.

use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use fs_core::limits::PAGE_BYTES;
use fs_core::mounted_file::{Exposed, Zeroing};
use fs_node_filesystem::for_mount::stop_point;

use super::Workarounds;
use crate::mount::callers::caller::{Caller, OwnThread};
use crate::mount::callers::system_call::{SystemCall, apart, total_length};
use crate::mount::connection::own_calls::{PageState, Purpose, page_state};
use crate::mount::inodes::Inode;
use crate::mount::tasks::Spawn;
use crate::mount::threads::{ASLEEP_MAX, POLL_INTERVAL, poll_until};

/// How long a write that may have been zeroed waits for a write-back request. The kernel zeroes the page before it
/// sends that request, so the write can arrive first.
const WRITE_BACK_WAIT: Duration = Duration::from_millis(20);

/// Returns how long a write's reply waits for the invalidation of the write's pages, once the invalidation appears to
/// be blocked. The invalidation may only be waiting for a write-back. If the daemon replied at once in that case, the
/// program would see the zeroed bytes in its mapping.
pub(crate) fn patience(inode: &Inode, job: u64) -> Duration {
    match inode.state().file.last_page().zeroing_of(job) {
        Zeroing::Proven => ASLEEP_MAX,
        Zeroing::Possible => WRITE_BACK_WAIT,
        Zeroing::Never => Duration::ZERO,
    }
}

/// A write, as the kernel has sent it.
pub(crate) struct SentWrite<'a> {
    pub(crate) caller: Caller,
    pub(crate) offset: u64,
    pub(crate) data: &'a mut [u8],
}

impl Workarounds {
    /// Restores the bytes of a write that a write-back may have zeroed, if the writer's memory is readable.
    pub(crate) fn restore_exposed(
        self: &Arc<Self>,
        inode: &Inode,
        id: u64,
        write: &mut SentWrite<'_>,
    ) -> Exposed {
        static WARNING: Once = Once::new();
        let exposed = inode.state().file.last_page().exposed_by(id);
        let part = exposed.map_or(0..0, |it| indexes(write, &it));
        if !write.data[part.clone()].contains(&0) {
            return Exposed::Intact;
        }
        stop_point("before-exposed-bytes");
        let page = (write.offset + part.start as u64) / PAGE_BYTES as u64 * PAGE_BYTES as u64;
        let appends = inode.state().file.appends(id);
        let original = original(inode.number, write, appends, part.clone());
        let sent = &mut write.data[part];
        if let Some(original) = original
            && differs_only_by_zeroing(sent, &original)
        {
            if *sent == original {
                return Exposed::Intact;
            }
            sent.copy_from_slice(&original);
            return Exposed::Restored;
        }
        // The original bytes are unknown, and the zeros may be the program's real data.
        let is_blank = sent.iter().all(|&byte| byte == 0);
        let is_hit = || inode.state().file.last_page().zeroing_of(id) == Zeroing::Proven;
        let had_write_back = || inode.state().file.last_page().had_write_back();
        let may_be_zeroing = self.may_be_zeroing(inode, page, is_hit).unwrap_or_else(|| {
            // Without an answer from the kernel, a file that is known to be changed through a mapping is suspect.
            let since = Instant::now();
            let has_waited = || {
                since.elapsed() > ASLEEP_MAX
                    || since.elapsed() > WRITE_BACK_WAIT
                        && self.connection.kernel().readers.has_read_all()
            };
            poll_until(|| !is_blank || had_write_back() || has_waited());
            had_write_back()
        });
        if may_be_zeroing || had_write_back() {
            WARNING.call_once(|| tracing::warn!(
                inode = inode.number,
                "a program extends a file that is also changed through a mapping, and the daemon cannot read the program's buffer; Linux 6.17 and later can zero such a write, which then fails with EINTR; open the file with O_WRONLY and O_APPEND, or extend it with ftruncate first"
            ));
        }
        match is_blank {
            _ if may_be_zeroing || is_hit() => Exposed::Doubtful,
            true => Exposed::Blank,
            false => Exposed::Intact,
        }
    }

    /// Returns whether a write-back of the page at offset `page` may have begun without having reached the daemon, or
    /// `None` if the kernel does not tell. `is_hit` returns whether such a write-back has arrived.
    ///
    /// A write-back locks the page, zeroes it, and only then changes its state from dirty to being written. So a page
    /// that is still dirty after its lock has been free had not been zeroed before.
    fn may_be_zeroing(
        self: &Arc<Self>,
        inode: &Inode,
        page: u64,
        is_hit: impl Fn() -> bool,
    ) -> Option<bool> {
        let inum = inode.inum();
        let ask = || {
            let probe = move |root: BorrowedFd<'_>| page_state(root, inum, page);
            let (_, result) = self.own_calls.start(Purpose::Other, probe);
            result.recv_timeout(ASLEEP_MAX).ok()?.ok()
        };
        Some(match ask()? {
            PageState::Clean => false,
            PageState::BeingWritten => true,
            PageState::Dirty => {
                !self.pass_page_lock(inode, page, is_hit) || ask()? == PageState::BeingWritten
            }
        })
    }

    /// Waits for the lock of the page at offset `page`, and returns whether the lock has been free. An invalidation may
    /// hold the lock until the write that is being examined has ended, so this gives up once `is_hit`.
    fn pass_page_lock(
        self: &Arc<Self>,
        inode: &Inode,
        page: u64,
        is_hit: impl Fn() -> bool,
    ) -> bool {
        // A notification that raises the size takes the lock. It must name a size that the kernel already has, and that
        // no correction is about to lower.
        let state = inode.state();
        if !state.file.is_current() || state.file.size_max() > state.file.last_seen().size {
            return false;
        }
        drop(state);
        let (number, (started, thread), (done, ended)) = (inode.number, channel(), channel());
        self.spawn_apart(move |this, _| {
            let _ = started.send(OwnThread::current());
            this.connection.kernel().raise_size(number, page + 1);
            let _ = done.send(());
        });
        let (Ok(thread), since) = (thread.recv(), Instant::now()) else {
            return false;
        };
        while ended.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            // The notification must not be left to start later, when the file may have been truncated.
            if is_hit() && thread.is_asleep_in(libc::SYS_writev)
                || since.elapsed() > ASLEEP_MAX && !thread.is_running()
            {
                return false;
            }
        }
        true
    }
}

/// Returns whether each byte that the kernel has `sent` is either zero or equal to its byte in `original`.
///
/// The daemon stores `original` in place of `sent` only if this holds. A write-back can only turn bytes into zeros. Any
/// other difference means that `original` is not what the kernel copied, for example because the program has changed
/// its buffer since, and storing it would corrupt the write.
fn differs_only_by_zeroing(sent: &[u8], original: &[u8]) -> bool {
    let mut pairs = sent.iter().zip(original);
    pairs.all(|(&sent, &original)| sent == 0 || sent == original)
}

/// Converts a range of file offsets into indexes into the write's data.
const fn indexes(write: &SentWrite<'_>, bytes: &Range<u64>) -> Range<usize> {
    (bytes.start - write.offset) as usize..(bytes.end - write.offset) as usize
}

/// Reads a part of a write's data from the writer's memory.
fn original(
    inode: u64,
    write: &SentWrite<'_>,
    appends: bool,
    part: Range<usize>,
) -> Option<Vec<u8>> {
    let call = SystemCall::of(write.caller.thread()?)?;
    // The kernel may have split the write, and the call does not show where an append began.
    let earlier = write.offset.checked_sub(call.writes_at(inode)?);
    let earlier = earlier.filter(|_| !appends && !call.has_append_flag());
    let sent = write.data.len() as u64;
    apart(move || {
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
    })
}
