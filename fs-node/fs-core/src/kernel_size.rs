//! Keeps the kernel's cached size (`i_size`) and permissions of one inode correct, under a FUSE mount that other nodes
//! share.
//!
//! # The problem
//!
//! Page faults, `sendfile` and `RWF_APPEND` use the kernel's cached size without sending a request. So after another
//! node has resized a file, the FUSE daemon has to correct the cached size. The obvious way is to put the new size into
//! the reply to a program's request, but that is unsafe for two reasons.
//!
//! First, the kernel discards the attributes in a reply if anything has touched the inode since the request was sent.
//! Second, if the kernel does accept a new size, the program's thread truncates the page cache at some later time: it
//! drops the pages past EOF, and zeroes the rest of the last page. The daemon cannot see when that happens, so the
//! truncation can destroy a write:
//!
//! 1. Another node truncates the file to 100 bytes.
//! 2. Thread 1 calls `stat`, and gets the new size. It is preempted before it has truncated the page cache.
//! 3. Thread 2 writes bytes 100 to 200. The kernel copies them into the last page.
//! 4. Thread 1 continues, and zeroes that page from byte 100.
//! 5. The kernel sends thread 2's write from the page, so the daemon receives zeros.
//!
//! The code calls such a truncation of the page cache a `cut`.
//!
//! # The approach
//!
//! The daemon delays the programs' requests and sets the size itself, because it can see when its own truncation has
//! finished. [`KernelSize`] is the pure state machine that decides how, and the daemon is its *driver*. The driver uses
//! either a FUSE notification or a *call*. A call is a system call on the daemon's own mount. It makes the kernel send
//! a request, and the reply to that request carries the size.
//!
//! | method | used if | reason |
//! |---|---|---|
//! | a *raise*, with `FUSE_NOTIFY_STORE` | The cached size is too small. | The notification does not truncate the page cache. |
//! | [`Call::Locked`] | The cached size is too large. | This call holds the inode lock (`i_rwsem`), as every buffered write does, so no write is in progress in the truncated pages. A raise comes first, because the kernel would zero the old last page if the call's reply increased the size. |
//! | [`Call::Unlocked`] | The inode lock stays taken, or only the permissions differ. | One of the delayed requests may hold the inode lock, in which case the locked call would wait forever. |
//!
//! Meanwhile a loan ([`crate::kernel_cache`]) keeps the inode's glock, its cluster lock, on this node. No rule depends
//! on which thread sent a request. In this example, `lseek` takes the inode lock after another node has truncated the
//! file:
//!
//! ```text
//! program                   state machine                 driver's threads
//! takes the inode lock
//! asks for the size    ──►  Wait(Answer)
//!                           Start(Locked)            ──►  blocks on the inode lock
//!                           Start(Unlocked), later   ──►  lowers the size, and truncates the page cache
//! gets the size        ◄──  Release                  ◄──  Ended(Unlocked)
//! releases the lock                                  ◄──  Asked(Locked), which has nothing left to change
//! ```
//!
//! # When both calls block
//!
//! The unlocked call can block too:
//!
//! 1. A read has locked a page, and the driver delays the read until the size is correct.
//! 2. A writer holds the inode lock and waits for that page, so the locked call blocks.
//! 3. The unlocked call lowers the size, but its truncation also waits for the page, so the call does not return.
//!
//! The driver therefore reads the kernel's cached size without causing a request, which is called a *probe*. The read
//! proceeds as soon as that size is correct. If the truncation may then have zeroed the writer's data, the write gets
//! [`Verdict::Retry`].
//!
//! The state machine cannot distinguish two other cases from such a blocked writer. In both, it accepts a wrong size
//! for a while:
//!
//! - While a program is extending the file, no reply has a lasting effect on the size. If that program waits for the
//!   page of a delayed read, the read proceeds after [`Timing::extension`], and can see the zeros that the extension is
//!   about to add.
//! - The thread that holds the inode lock may be starved of CPU time before it has applied the reply to its own change.
//!   When the thread runs again, it restores its outdated size, until the locked call corrects the size. If a
//!   truncation waits for the page of a delayed read meanwhile, that read proceeds too.
//!
//! These further races need a size change by another node, and two local threads that use the file without a lock:
//!
//! - After a truncation, a write past the new EOF that overlaps a read fails with `EINTR` or is short. A read that
//!   overlaps an append, or an extension that takes over a second, can return zeros up to the old EOF. A read of a page
//!   that is being written as a whole does not refresh the size.
//! - After an extension, a read that overlaps a write past the cached size can return zeros. If `O_APPEND` was set
//!   after the `open`, a read can see the record at the stale EOF.
//! - If a thread gets no CPU for a second just before its change returns (10 ms if `/proc` hides it), another thread's
//!   read can stop at the EOF from before another node's append.
//!
//! # After a local truncation
//!
//! The kernel lowers its size only when the truncating thread applies the reply. Until then, it pads a short read with
//! zeros up to the old size, and a program would get those zeros as data. So a read waits until a probe shows the new
//! size. It needs no call, which would only wait for the truncating thread.
//!
//! `placeholder.rs` covers the system calls that use the cached size before any request could correct it, and
//! `overshoot.rs` covers an append that undoes a correction.
//! `tests/model/src/mount/sizes.rs` runs this state machine against a model of the kernel.
//!
//! # Kernel assumptions
//!
//! - After an invalidation of a file's attributes, the kernel does not cache the attributes from replies to earlier
//!   requests. Such a `stat` still returns a result: depending on the kernel, the attributes in the reply or the cached
//!   size. If the kernel did cache a late reply, an old size would overwrite the corrected size. Test:
//!   `two_starved_mounts_that_see_no_caller_pass`.
//! - While a truncation is in progress, the kernel discards the attributes in all other replies, including the reply to
//!   the unlocked call. The call's result does not reliably show that, so the driver compares the kernel's cached
//!   attributes with its reply. If that check were wrong, `fstat` would return an old size. Test:
//!   `fstat_finds_the_other_nodes_write_while_a_truncation_waits`.
//! - `FUSE_NOTIFY_STORE` raises the cached size before it waits for the page or reads the notification's data.
//!   Otherwise programs would not see that another node has extended a file. Test:
//!   `silent_calls_see_the_size_after_a_page_fault`.
//! - Setting a timestamp, which is the locked call, takes the inode lock, and the kernel never discards the reply.
//!   Without the lock, the truncation of the page cache could zero the data of a concurrent write. Test:
//!   `a_read_after_a_write_ends_where_the_other_node_has_truncated`.
//! - When a reply raises the cached size, the kernel zeroes the rest of the old last page only if the request has
//!   changed the file, as a write or a `SETATTR` does. If a raise zeroed that page too, a read would return zeros
//!   instead of the data that another node has appended. Test: `two_starved_mounts_that_see_no_caller_pass`.
//! - When a reply lowers the cached size, the kernel first sets the size, and only then waits for the locked pages that
//!   it has to drop. Otherwise a delayed read and a concurrent `lseek` would deadlock. Test:
//!   `an_unseen_lseek_finds_the_end_after_a_truncation`.
//! - The kernel applies replies even during an append that bypasses the page cache, and a thread that waits for a page
//!   while it truncates the cache has the state `D` in `/proc`. The driver recognizes a blocked unlocked call by that
//!   state. Otherwise a delayed read and an append that waits for its page would deadlock. Test:
//!   `a_read_and_an_append_after_a_truncation_do_not_wait_for_each_other`.
//! - The offset of an append request equals the kernel's cached size, as it was at some time since the last write. A
//!   write at any other offset is taken to have `RWF_NOAPPEND`. If the assumption were false, an append could overwrite
//!   existing data. Tests: `a_write_with_rwf_noappend_lands_at_its_offset`, `appended_records_stay_whole`.

mod event;
mod overshoot;
mod placeholder;
pub(crate) mod rest;

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::mem::take;

use glock_core::Tick;

pub use self::event::{Attributes, Call, Input, Need, Outcome, Output, Thread, Verdict};

/// Delays in microseconds. They select how the size is corrected. A bad choice only costs time or a retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Timing {
    /// The shortest interval between two probes or calls.
    pub look: u64,
    /// How long the inode lock's holder may make no progress, before the state machine assumes that the holder is
    /// waiting for a delayed request.
    pub holder: u64,
    /// How long a read waits while the kernel discards the size in every reply, or while a truncation of the page cache
    /// is blocked on the read's page.
    pub extension: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self::DEFAULT
    }
}

impl Timing {
    pub const DEFAULT: Self = Self {
        look: 200,
        holder: 10_000,
        extension: 1_000_000,
    };
}

/// The progress of a call: it is started, its request arrives (`Asked`), and the driver replies to that request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Stage {
    #[default]
    Idle,
    Started,
    Asked(Attributes),
    /// The locked call waits for the raise that must precede its reply.
    Raising(Attributes),
    /// The locked call has acquired the inode lock, and gets an error reply.
    Refused,
    Answered(Attributes),
    /// The kernel has adopted the size in the reply, and may still be truncating the page cache.
    Applied,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Waiter {
    id: u64,
    thread: Thread,
    need: Need,
    /// The minimum cached size that this request needs.
    floor: u64,
}

/// The range of sizes to which unlocked calls have truncated the page cache. These truncations can zero the data of
/// writes until [`Call::Locked`] has acquired the inode lock.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Truncation {
    least: u64,
    most: u64,
    /// The threads that waited for the last truncation to finish. They were not writing at the time, so any zeros in
    /// their writes are real data.
    witnesses: BTreeSet<u32>,
}

/// A write, truncation or allocation that the driver is making.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Change {
    /// Whether the kernel's size may have exceeded the file's when the change began.
    was_too_large: bool,
}

/// An append that may be about to make the kernel's size too large (`overshoot.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Overshoot {
    /// The record's offsets, as the kernel has chosen them.
    start: u64,
    end: u64,
    writer: Writer,
}

/// The progress of the thread that makes such an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Writer {
    Unanswered,
    Answered,
    /// Has its reply, and waits for the page of a delayed read.
    Blocked,
}

/// The correction of the kernel's cached size, for which requests are waiting.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Correction {
    waiters: Vec<Waiter>,
    /// When the holder of the inode lock last made progress.
    since: Option<Tick>,
    raise: Option<u64>,
    locked: Stage,
    unlocked: Stage,
    /// Whether the locked call has failed, so that only the unlocked call can be used.
    cannot_lock: bool,
    was_discarded: bool,
    /// Whether the unlocked call's truncation of the page cache is blocked on a page. Nothing else can set the size
    /// until the read of that page proceeds.
    is_cut_blocked: bool,
    /// The highest end offset of the direct writes since the reply to a call.
    direct_end: u64,
    /// Whether a direct write was in progress during a truncation of the page cache, and may undo the new size.
    awaits_direct: bool,
    cut: Option<Truncation>,
    /// Whether a probe has shown that the kernel no longer has the placeholder, or has failed.
    is_placeholder_gone: bool,
    is_probing: bool,
    /// Whether the probe began after the last reply and the last raise. An earlier probe cannot show their effect.
    is_probe_new: bool,
    is_armed: bool,
}

/// The driver's knowledge of one inode's size and permissions in the kernel.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct KernelSize {
    timing: Timing,
    /// The attributes last seen, with this node's changes since.
    file: Attributes,
    /// Whether the node has kept the glock since it read those attributes.
    is_current: bool,
    /// The minimum cached size that reads and changes need. It is the file size that another node left, or less if the
    /// file was truncated since.
    floor: u64,
    /// The lower and upper bound of the kernel's size.
    least: u64,
    most: u64,
    rights: [u32; 3],
    /// The lowest and highest size that the kernel may have had since the last change ended.
    recent: (u64, u64),
    /// A writer that has received its reply, and the value to which it will raise the kernel's size when it next runs.
    coming: Option<(Thread, u64)>,
    /// The thread that will overwrite the kernel's size once it runs, and the new size.
    imposed: Option<(Thread, u64)>,
    /// Whether the size in `imposed` is lower than the kernel's size may still be.
    is_falling: bool,
    /// Whether a thread may still apply a reply with an outdated size, so that `least` and `most` cannot be trusted.
    is_contested: bool,
    /// The last thread that got a reply which changes the size, until the thread is known to have applied that reply.
    changer: Thread,
    change: Option<Change>,
    direct_writes: u32,
    is_hidden: bool,
    overshoot: Option<Overshoot>,
    work: Correction,
}

impl KernelSize {
    /// Creates the state machine for an inode that the kernel does not have yet. The first reply with attributes is
    /// reported as [`Input::Assumed`].
    #[must_use]
    pub fn new(timing: Timing) -> Self {
        Self {
            timing,
            ..Self::default()
        }
    }

    /// Returns whether the recorded attributes are current, so that `verdict` needs no [`Input::Seen`] first.
    #[must_use]
    pub const fn is_current(&self) -> bool {
        self.is_current
    }

    /// Returns the file's size on the volume, if no other node can have changed it.
    pub(crate) fn current(&self) -> Option<u64> {
        self.is_current.then_some(self.file.size)
    }

    /// Returns the value of the last [`Input::Hidden`].
    pub(crate) const fn is_hidden(&self) -> bool {
        self.is_hidden
    }

    /// Returns whether a reply with the attributes last seen would change neither the cached size nor the permissions.
    #[must_use]
    pub fn is_exact(&self) -> bool {
        self.has_size() && self.rights == self.file.rights
    }

    /// Returns whether the state machine expects no input.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let work = &self.work;
        (work.locked, work.unlocked) == (Stage::Idle, Stage::Idle)
            && work.waiters.is_empty()
            && work.raise.is_none()
    }

    /// Returns the lower and upper bound of the kernel's size.
    #[must_use]
    pub const fn bounds(&self) -> (u64, u64) {
        (self.least, self.most)
    }

    /// Returns the lowest and highest size past which a truncation of the page cache may have zeroed a write's bytes.
    #[must_use]
    pub fn cuts(&self) -> Option<(u64, u64)> {
        self.work.cut.as_ref().map(|cut| (cut.least, cut.most))
    }

    /// Returns a thread that may still undo a [`Call::Unlocked`] by applying the reply to its own change.
    #[must_use]
    pub const fn changer(&self) -> Thread {
        self.changer
    }

    /// Returns whether the kernel can have chosen this offset for an append. If not, the write has `RWF_NOAPPEND`.
    #[must_use]
    pub fn may_append_at(&self, offset: u64) -> bool {
        (self.recent.0..=self.recent.1).contains(&offset)
    }

    /// Returns what a request may do now, or `None` if it has to wait.
    #[must_use]
    pub fn verdict(&self, now: Tick, thread: Thread, need: Need) -> Option<Verdict> {
        self.decide(now, &self.waiter(0, thread, need))
    }

    pub fn step(&mut self, now: Tick, input: Input, out: &mut Vec<Output>) {
        match input {
            Input::Seen(attributes) => self.see(attributes),
            Input::Offered => self.widen(self.file.size),
            Input::Imposed(thread) => self.impose(thread),
            Input::Assumed => {
                self.settle(self.file);
                self.recent = self.bounds();
            }
            Input::Revoked => self.is_current = false,
            Input::Heard(thread) => self.confirm(thread),
            Input::Unused => {
                self.least = (self.coming.take()).map_or(self.least, |it| it.1.max(self.least));
                self.recent = (self.least.min(self.file.size), self.most);
            }
            Input::Locked => self.note_lock(),
            Input::Changing => {
                let was_too_large = self.may_be_too_large();
                self.change = Some(Change { was_too_large });
            }
            Input::Changed {
                thread,
                kernel_start,
                kernel_end,
                file_end,
            } => self.note_change(thread, kernel_start, kernel_end, file_end),
            Input::Overshot => self.note_writer(Writer::Answered),
            Input::WriterBlocked => self.note_writer(Writer::Blocked),
            Input::DirectBegun(end) => {
                self.direct_writes += 1;
                self.note_direct(end);
            }
            Input::DirectEnded(thread, end) => {
                (self.direct_writes, self.work.awaits_direct) = (self.direct_writes - 1, false);
                self.note_direct(end);
                if end > self.least {
                    (self.is_current, self.changer) = (false, thread);
                    self.work.since = self.work.since.map(|_| now);
                }
            }
            Input::Unanswered(most) => {
                (self.least, self.most, self.recent.0) = (0, self.most.max(most), 0);
                (self.coming, self.imposed, self.is_current) = (None, None, false);
                self.rights = [u32::MAX; 3];
            }
            Input::Hidden(is_hidden) => self.is_hidden = is_hidden,
            Input::Wait(id, thread, need) => {
                let waiter = self.waiter(id, thread, need);
                self.work.waiters.push(waiter);
            }
            Input::Cancel(id) => self.cancel(id, out),
            Input::Raised(size) => self.note_raise(size, size),
            Input::Asked(call) => *self.stage(call) = Stage::Asked(self.file),
            Input::Blocked => self.work.is_cut_blocked = self.is_cutting(),
            Input::Ended(call, Outcome::Applied) if self.will_overshoot() => {
                self.end_call(call, Outcome::Discarded, out)
            }
            Input::Ended(call, outcome) => self.end_call(call, outcome, out),
            Input::Probed(size) => self.note_probe(now, size),
            Input::Timer => self.work.is_armed = false,
        }
        self.is_falling &= self.imposed.is_some();
        // The holder of the inode lock has made progress.
        if let Input::Locked | Input::Changed { .. } | Input::Imposed(_) | Input::Overshot = input {
            self.work.since = self.work.since.map(|_| now);
        }
        self.answer_calls(now, out);
        self.release(now, out);
        self.correct(now, input == Input::Timer, out);
        self.recent.1 = self.recent.1.max(self.most);
        self.check();
    }

    fn check(&self) {
        let work = &self.work;
        assert!(self.least <= self.most && self.floor <= self.file.size);
        assert!(
            !(self.is_cutting() && matches!(work.locked, Stage::Answered(_))),
            "the locked call keeps writers out until an unlocked cut has ended"
        );
        assert!(
            work.waiters.is_empty() || work.is_armed || work.raise.is_some(),
            "a waiter needs a timer or a raise"
        );
    }

    /// Shifts the stored timestamp, so that a model checker can compare states from different times.
    pub fn rebase(&mut self, shift: impl Fn(Tick) -> Tick) {
        self.work.since = self.work.since.map(shift);
    }

    /// Returns whether the kernel certainly has the file's size.
    fn has_size(&self) -> bool {
        self.bounds() == (self.file.size, self.file.size) && !self.is_contested
    }

    /// Returns whether the kernel's size may exceed the file's.
    #[must_use]
    pub(crate) const fn may_be_too_large(&self) -> bool {
        self.most > self.file.size || self.is_contested
    }

    fn is_cutting(&self) -> bool {
        let is_running = matches!(self.work.unlocked, Stage::Answered(_) | Stage::Applied);
        is_running && self.work.cut.is_some()
    }

    fn has_waited(&self, now: Tick, delay: u64) -> bool {
        self.work.since.is_some_and(|at| at.plus(delay) <= now)
    }

    /// Returns whether the locked call has failed or waited too long, so that the unlocked call has to truncate the
    /// page cache. A locked call that is still waiting runs afterwards. Once the locked call has the inode lock, every
    /// write that the truncation may have damaged has finished.
    fn is_lock_stuck(&self, now: Tick) -> bool {
        let has_waited =
            self.work.locked == Stage::Started && self.has_waited(now, self.timing.holder);
        (self.work.cannot_lock || has_waited) && !self.awaits_overshoot(now)
    }

    const fn stage(&mut self, call: Call) -> &mut Stage {
        match call {
            Call::Locked => &mut self.work.locked,
            Call::Unlocked => &mut self.work.unlocked,
        }
    }

    fn waiter(&self, id: u64, thread: Thread, need: Need) -> Waiter {
        // A program must not learn of a write's new size before the kernel has it.
        let floor = match need {
            Need::Answer => self.file.size,
            _ => self.floor,
        };
        Waiter {
            id,
            thread,
            need,
            floor,
        }
    }

    /// Decides whether the kernel's cached size is accurate enough for a request. `None` means that the request has to
    /// wait.
    fn decide(&self, now: Tick, waiter: &Waiter) -> Option<Verdict> {
        let is_raised = self.least >= waiter.floor;
        let may_change = (is_raised || self.is_hidden) && self.work.raise.is_none();
        let may_go = match waiter.need {
            Need::Answer => {
                let has_rights = self.rights == self.file.rights;
                let is_lowered = !self.may_be_too_large() && !self.work.awaits_direct;
                is_raised && is_lowered && has_rights && !self.is_cutting()
            }
            Need::Grant => self.work.cut.is_none(),
            Need::Pages if self.blocks_reads() => false,
            Need::Pages
                if self.work.is_cut_blocked && self.has_waited(now, self.timing.extension) =>
            {
                true
            }
            Need::Pages if self.is_falling => self.has_waited(now, self.timing.extension),
            Need::Pages if self.may_be_too_large() => {
                self.work.was_discarded && self.has_waited(now, self.timing.extension)
            }
            // The invalidation that drops the hidden stale pages may be waiting for this read's locked pages.
            Need::Pages => is_raised || self.is_hidden && self.has_waited(now, self.timing.holder),
            Need::Change if self.is_cutting() => {
                return (self.has_waited(now, self.timing.extension)).then_some(Verdict::Retry);
            }
            Need::Change => may_change,
            Need::Write { end, has_zeros } => match &self.work.cut {
                Some(cut) if end > cut.least => {
                    let is_witness = waiter.thread.is_some_and(|it| cut.witnesses.contains(&it));
                    // The truncation of the page cache may be waiting for the write's last page.
                    let is_stuck = self.is_cutting() && self.has_waited(now, self.timing.holder);
                    if has_zeros && !is_witness || is_stuck {
                        return Some(Verdict::Retry);
                    }
                    may_change && !self.is_cutting()
                }
                _ => may_change || self.is_cutting(),
            },
        };
        may_go.then_some(Verdict::Go)
    }

    fn see(&mut self, attributes: Attributes) {
        let size = attributes.size;
        self.floor = if self.is_current {
            self.floor.min(size)
        } else {
            size
        };
        self.resize(size);
        self.is_contested |= self.imposed.take_if(|it| it.1 != size).is_some();
        (self.file, self.is_current) = (attributes, true);
        self.recent.0 = self.recent.0.min(size);
    }

    /// Records the file's new size, and adjusts the size that each waiter needs the kernel to have.
    fn resize(&mut self, size: u64) {
        // If the kernel's size was too large, it may now lie below the new size, yet be a size that the file never had.
        // A program must not see that, so a request for attributes then waits for the full new size.
        let was_too_large = self.most > self.file.size;
        for waiter in &mut self.work.waiters {
            let is_misled = was_too_large && waiter.need == Need::Answer;
            waiter.floor = if is_misled {
                size
            } else {
                waiter.floor.min(size)
            };
        }
        self.file.size = size;
    }

    /// Extends the bounds to include `size`, which the kernel may or may not adopt.
    fn widen(&mut self, size: u64) {
        (self.least, self.most) = (self.least.min(size), self.most.max(size));
    }

    /// Notes a reply that will overwrite the kernel's size and permissions as soon as `thread` runs.
    fn impose(&mut self, thread: Thread) {
        let size = self.file.size;
        self.widen(size);
        if self.change.is_some_and(|it| !it.was_too_large) {
            // Only reads have to wait for the new size. Other calls may see the old size until the truncation returns.
            (self.is_falling, self.most) = (self.most > size, size);
            self.work.is_probe_new = false;
        }
        (self.rights, self.recent, self.coming) = (self.file.rights, (size, size), None);
        // A raise in progress may take effect either before or after the reply.
        self.is_contested = self.work.raise.is_some_and(|raise| raise != size);
        (self.imposed, self.changer) = ((!self.is_contested).then_some((thread, size)), thread);
    }

    /// Notes that a thread has applied its last reply, so the kernel now has the size that the thread was going to set.
    fn confirm(&mut self, thread: Thread) {
        let is_it = |it: &mut (Thread, u64)| thread.is_some() && it.0 == thread;
        if let Some((_, size)) = self.imposed.take_if(is_it) {
            (self.least, self.most) = (size, size);
        }
        if let Some((_, end)) = self.coming.take_if(is_it) {
            self.least = self.least.max(end);
        }
        self.changer.take_if(|it| Some(*it) == thread);
    }

    /// Notes that every earlier holder of the inode lock has applied its reply. The new holder's request may be the
    /// next part of a write, and a write sets the size only after its last part.
    fn note_lock(&mut self) {
        if let Stage::Answered(attributes) = self.work.locked {
            self.work.locked = Stage::Applied;
            self.settle(attributes);
        }
        if let Some((_, size)) = self.imposed.take() {
            (self.least, self.most) = (size, size);
        }
        (self.is_contested, self.changer) = (false, None);
        self.note_overshoot(None);
    }

    fn note_change(&mut self, thread: Thread, kernel_start: u64, kernel_end: u64, file_end: u64) {
        self.change = None;
        if kernel_end == 0 {
            return;
        }
        self.resize(self.file.size.max(file_end));
        self.most = self.most.max(kernel_end);
        self.overshoot = (kernel_end > file_end).then_some(Overshoot {
            start: kernel_start,
            end: kernel_end,
            writer: Writer::Unanswered,
        });
        let coming = self.coming.map_or(kernel_end, |it| kernel_end.max(it.1));
        (self.coming, self.changer) = (Some((thread, coming)), thread);
        self.recent = (self.recent.0.max(kernel_end.min(self.file.size)), self.most);
        // The append was written after another node's data, which the kernel's size does not cover.
        if kernel_end < file_end {
            self.floor = self.file.size;
        }
    }

    fn note_direct(&mut self, end: u64) {
        self.work.direct_end = self.work.direct_end.max(end);
        self.is_contested |= self.imposed.take_if(|it| it.1 < end).is_some();
        self.most = self.most.max(end);
    }

    /// Ends a raise to `size` if the kernel's size has reached it.
    fn note_raise(&mut self, size: u64, reached: u64) {
        let is_done = |raise: &mut u64| *raise == size && size <= reached;
        if self.work.raise.take_if(is_done).is_some() && !self.is_contested {
            self.least = self.least.max(size);
        }
    }

    /// Notes that the kernel has applied these attributes. Only a direct write can have raised its size since.
    fn settle(&mut self, attributes: Attributes) {
        (self.least, self.most) = (attributes.size, attributes.size.max(self.work.direct_end));
        (self.coming, self.imposed, self.is_contested) = (None, None, false);
        (self.rights, self.work.was_discarded) = (attributes.rights, false);
        self.note_overshoot(None);
    }

    fn note_probe(&mut self, now: Tick, size: Option<u64>) {
        self.work.is_probing = false;
        if !self.work.is_probe_new {
            return;
        }
        self.note_probed_placeholder(size);
        self.note_overshoot(size);
        let has_fallen = size.map(|size| size <= self.file.size);
        self.is_falling &= !has_fallen.unwrap_or_else(|| self.has_waited(now, self.timing.holder));
        // If the probe failed, assume after a long wait that the raise has set the size and is blocked on the last
        // page.
        let guess = (self.has_waited(now, self.timing.extension)).then_some(u64::MAX);
        if let (Some(raise), Some(size)) = (self.work.raise, size.or(guess)) {
            self.note_raise(raise, size);
        }
        // A reply with a smaller size may have overwritten the raised size, in which case no probe will ever show it.
        let is_outdated = |raise: &mut u64| guess.is_some() && *raise > self.file.size;
        self.work.raise.take_if(is_outdated);
        for call in [Call::Locked, Call::Unlocked] {
            if let Stage::Answered(attributes) = *self.stage(call)
                && size == Some(attributes.size)
                && !self.will_overshoot()
            {
                let rights = self.rights;
                *self.stage(call) = Stage::Applied;
                self.settle(Attributes {
                    rights,
                    ..attributes
                });
            }
        }
    }

    fn end_call(&mut self, call: Call, outcome: Outcome, out: &mut Vec<Output>) {
        match (take(self.stage(call)), outcome, call) {
            (Stage::Answered(attributes), Outcome::Applied, _) => self.settle(attributes),
            (_, Outcome::Failed, Call::Locked) => self.work.cannot_lock = true,
            (_, Outcome::Failed, Call::Unlocked) => {
                let needs_call = |it: &mut Waiter| matches!(it.need, Need::Answer | Need::Pages);
                let failed = self.work.waiters.extract_if(.., needs_call);
                out.extend(failed.map(|it| Output::Release(it.id, Verdict::Unreachable)));
            }
            (stage, Outcome::Discarded, _) => {
                self.work.was_discarded |= matches!(stage, Stage::Answered(_));
            }
            (_, Outcome::Applied, _) => {}
        }
        let (is_cutting, work) = (self.is_cutting(), &mut self.work);
        work.is_cut_blocked &= is_cutting;
        work.cut
            .take_if(|_| !is_cutting && work.locked == Stage::Idle);
        if let Some(cut) = work.cut.as_mut().filter(|_| call == Call::Unlocked) {
            let waiting = work.waiters.iter().filter(|it| it.need == Need::Answer);
            cut.witnesses.extend(waiting.filter_map(|it| it.thread));
        }
    }

    /// Replies to the calls whose requests have arrived, or fails them if a reply with attributes would be unsafe now.
    fn answer_calls(&mut self, now: Tick, out: &mut Vec<Output>) {
        if let Stage::Asked(attributes) = self.work.unlocked {
            let (cuts, is_lock_stuck) = (!self.has_size(), self.is_lock_stuck(now));
            let (least, most) = self.cuts().unwrap_or((u64::MAX, 0));
            let work = &mut self.work;
            let is_calm = self.change.is_none() && work.raise.is_none();
            if is_calm && (!cuts || is_lock_stuck) {
                let size = attributes.size;
                if cuts {
                    work.cut = Some(Truncation {
                        least: least.min(size),
                        most: most.max(size),
                        witnesses: BTreeSet::new(),
                    });
                }
                (work.unlocked, work.direct_end) = (Stage::Answered(attributes), 0);
                work.is_probe_new = false;
                work.awaits_direct |= cuts && self.direct_writes > 0;
                self.widen(size);
                out.push(Output::Answer(Call::Unlocked));
            } else {
                work.unlocked = Stage::Started;
                out.push(Output::Refuse(Call::Unlocked));
            }
        }
        if let Stage::Asked(attributes) = self.work.locked
            && matches!(self.work.unlocked, Stage::Idle | Stage::Started)
            && self.work.raise.is_none()
        {
            self.work.locked = Stage::Raising(attributes);
            if attributes.size > 0 && !self.has_placeholder_for_certain() {
                self.raise(attributes.size, out);
            }
        }
        if let Stage::Raising(attributes) = self.work.locked
            && self.work.raise.is_none()
        {
            // A direct write needs no inode lock, and may have extended the file since the call's request.
            if take(&mut self.work.direct_end) > attributes.size || self.file != attributes {
                self.work.locked = Stage::Refused;
                return out.push(Output::Refuse(Call::Locked));
            }
            (self.work.locked, self.work.cut) = (Stage::Answered(attributes), None);
            (self.work.awaits_direct, self.work.is_probe_new) = (false, false);
            self.recent = (attributes.size, attributes.size);
            self.widen(attributes.size);
            out.push(Output::Answer(Call::Locked));
        }
    }

    fn raise(&mut self, size: u64, out: &mut Vec<Output>) {
        (self.work.raise, self.most) = (Some(size), self.most.max(size));
        self.work.is_probe_new = false;
        out.push(Output::Raise(size));
    }

    fn cancel(&mut self, id: u64, out: &mut Vec<Output>) {
        let cancelled = self.work.waiters.extract_if(.., |it| it.id == id);
        out.extend(cancelled.map(|it| Output::Release(it.id, Verdict::Retry)));
    }

    fn release(&mut self, now: Tick, out: &mut Vec<Output>) {
        let mut waiters = take(&mut self.work.waiters);
        waiters.retain(|waiter| {
            let verdict = self.decide(now, waiter);
            out.extend(verdict.map(|verdict| Output::Release(waiter.id, verdict)));
            verdict.is_none()
        });
        self.work.waiters = waiters;
    }

    /// Starts the raises, calls and probes that the waiters need. Probes and repeated calls wait for the timer.
    fn correct(&mut self, now: Tick, is_due: bool, out: &mut Vec<Output>) {
        let Some(floor) = self.work.waiters.iter().map(|it| it.floor).max() else {
            if self.is_idle() && !self.is_hidden {
                let (is_probing, is_armed) = (self.work.is_probing, self.work.is_armed);
                self.work = Correction::default();
                (self.work.is_probing, self.work.is_armed) = (is_probing, is_armed);
            }
            return;
        };
        let since = *self.work.since.get_or_insert(now);
        let needs = |which: fn(Need) -> bool| self.work.waiters.iter().any(|it| which(it.need));
        let may_hold_pages = needs(|need| need != Need::Answer);
        let needs_rights = needs(|need| need == Need::Answer) && self.rights != self.file.rights;
        let needs_size = needs(|need| matches!(need, Need::Answer | Need::Pages))
            && (self.may_be_too_large() || needs_rights && !self.has_size());
        let wants_unlocked = if needs_size {
            self.is_lock_stuck(now)
        } else {
            needs_rights
        };
        let stages = [self.work.locked, self.work.unlocked];
        let is_answered = stages.iter().any(|it| matches!(it, Stage::Answered(_)));
        let is_overshooting = self.is_overshooting();
        let may_raise = !is_answered && !self.is_hidden && !self.is_contested;
        // The reply to a change in progress could undo the raise.
        if self.least < floor && may_raise && self.work.raise.is_none() && self.change.is_none() {
            self.raise(self.file.size, out);
        }
        let work = &mut self.work;
        if needs_size && work.raise.is_none() && work.locked == Stage::Idle && !work.cannot_lock {
            work.locked = Stage::Started;
            out.push(Output::Start(Call::Locked));
        }
        let is_calm = work.raise.is_none() && self.change.is_none() && (is_due || !work.is_armed);
        if wants_unlocked && is_calm && work.unlocked == Stage::Idle {
            work.unlocked = Stage::Started;
            out.push(Output::Start(Call::Unlocked));
        }
        let is_changing = is_answered || work.raise.is_some() || self.is_falling;
        if is_due && (may_hold_pages && is_changing || is_overshooting) && !work.is_probing {
            (work.is_probing, work.is_probe_new) = (true, true);
            out.push(Output::Probe);
        }
        // A raise ends by itself unless a waiter has locked the last page.
        if !work.is_armed && (may_hold_pages || work.raise.is_none()) {
            work.is_armed = true;
            let pause = (now.since(since) / 8).clamp(self.timing.look, self.timing.holder);
            out.push(Output::ArmTimer(now.plus(pause)));
        }
    }
}
