//! The data of the state machine for one file of a FUSE mount, and its invariants. `mod.rs` defines the terms.

use alloc::collections::VecDeque;

use glock_core::State;

use super::event::{Moment, Refusal, Request, Write};
use super::last_page::LastPage;
use super::stale_sizes::StaleSizes;
use crate::kernel_cache::{self, KernelCache};
use crate::kernel_size::{self, Attributes, KernelSize, Thread};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Job {
    pub(super) id: u64,
    pub(super) thread: Thread,
    pub(super) request: Request,
    pub(super) stage: Stage,
    /// For a write, whether the kernel may have cached pages that lack its bytes.
    pub(super) is_suspect: bool,
    /// For the rest of an overdue [`Record`], the size at which the previous part left the file.
    pub(super) follows: Option<u64>,
}

impl Job {
    pub(super) const fn write(&self) -> Option<&Write> {
        match &self.request {
            Request::Write(write) => Some(write),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Stage {
    /// Waits in the state machine for the cached pages: for a loan, a recall or an overlapping job.
    Queued,
    /// Waits like `Queued`, and will then fail.
    Doomed(Refusal),
    /// Waits until the kernel's cached size is correct.
    AwaitsSize,
    /// Has failed while it waited for the size. The wait itself is still in progress.
    Withdrawn,
    /// The size is correct for a file lock request, which now waits until no truncation of the page cache can make a
    /// write fail.
    AwaitsCuts,
    /// A thread of the daemon is executing the job.
    Serving,
    /// A write has finished, and its reply is due.
    Written(Landing),
    /// A write has finished, and its repair is running.
    Repairing(Landing),
    /// A misplaced append has been repaired, and waits until the kernel's cached size includes the other node's data.
    AwaitsRaise(Ends),
    /// A size correction has read these attributes, and waits until it may reply with them.
    Asked(Attributes),
    /// A size correction has replied with these attributes, and keeps the loan until its own call returns.
    Answered(Attributes),
}

/// The end offset of a write, both as the kernel sees it and in the file on the volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Ends {
    pub(super) kernel: u64,
    pub(super) file: u64,
}

/// Where a write's data was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Landing {
    Refused(Refusal),
    /// The data was written at the kernel's offset, or the write failed on the volume.
    Plain,
    /// An append was written at a different offset, because another node had changed the file's size.
    Misplaced(Ends),
    /// The first page of a cached append was written, and the rest may follow.
    Partial(Ends),
}

/// The progress of an append through the kernel's cache (`appends.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Append {
    None,
    /// This job writes a part.
    Writing(u64),
    /// A [`Landing::Partial`] has its reply.
    Between,
}

/// An append of which more parts may follow (`appends.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Record {
    /// Where its latest part has ended.
    pub(super) ends: Ends,
    /// Whether that part has a length at which the kernel splits even a record with a single buffer.
    pub(super) is_likely_split: bool,
    /// The job id in the [`super::Output::AwaitWriter`] that is running.
    pub(super) awaited: Option<u64>,
    /// The job of its latest part.
    pub(super) part: u64,
    /// Whether the loan is no longer kept, although the writer may still be in its system call.
    pub(super) is_overdue: bool,
}

/// The increases of the kernel's cached size that a writer may have missed after it read that size (`zeroed_by` in
/// `transfers.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Raises {
    /// The bounds of the cached size before these increases.
    pub(super) least: u64,
    pub(super) most: u64,
    /// Whether a read has begun, before or after the increases. Only then can the kernel have cached real data that the
    /// writer could zero.
    pub(super) has_read: bool,
}

/// Facts about the past, which outlast the file's handles and jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct History {
    /// Whether the kernel has ever cached a page.
    pub(super) had_pages: bool,
    /// Whether a read has begun under this loan. If not, the kernel caches no page of a hole.
    pub(super) has_read: bool,
    /// Whether the node has given up the glock since the last loan in EX.
    pub(super) is_revoked: bool,
    pub(super) last_page: LastPage,
}

/// A file without handles, jobs or corrections.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Resting {
    pub(super) pages: kernel_cache::rest::Rest,
    pub(super) size: kernel_size::rest::Rest,
    pub(super) history: History,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Active {
    pub(super) pages: KernelCache,
    pub(super) size: KernelSize,
    pub(super) history: History,
    /// Sorted by id.
    pub(super) jobs: VecDeque<Job>,
    /// The number of handles, including handles that are being opened. The next field counts the open handles that
    /// allow a writable shared mapping.
    pub(super) handles: u32,
    pub(super) mappers: u32,
    pub(super) append: Append,
    pub(super) record: Option<Record>,
    /// The write whose data may be missing from cached pages that have not been dropped yet. The kernel sends only one
    /// such write at a time.
    pub(super) undropped_write: Option<u64>,
    /// The increases of the cached size since the last cached write, while a handle is open for writing.
    pub(super) raises: Option<Raises>,
    /// Empty unless a handle is open for writing.
    pub(super) stale: StaleSizes,
    /// How many invalidation passes of the current recall did not complete immediately.
    pub(super) passes: u32,
}

impl Resting {
    pub(super) fn wake(self, now: &Moment) -> Active {
        Active {
            pages: self.pages.wake(now.page_timing),
            size: self.size.wake(now.size_timing),
            history: self.history,
            jobs: VecDeque::new(),
            handles: 0,
            mappers: 0,
            append: Append::None,
            record: None,
            undropped_write: None,
            raises: None,
            stale: StaleSizes::default(),
            passes: 0,
        }
    }
}

impl Active {
    /// Returns the compact form of this state, if the conversion loses no information.
    pub(super) fn rest(&self, now: &Moment) -> Option<Resting> {
        if self.handles > 0 || !self.jobs.is_empty() {
            return None;
        }
        let resting = Resting {
            pages: self.pages.rest(),
            size: self.size.rest(),
            history: self.history.clone(),
        };
        (resting.clone().wake(now) == *self).then_some(resting)
    }

    pub(super) fn find(&self, id: u64) -> Result<usize, usize> {
        self.jobs.binary_search_by_key(&id, |job| job.id)
    }

    pub(super) fn add(&mut self, job: Job) {
        let at = self.find(job.id).expect_err("each job has its own id");
        self.jobs.insert(at, job);
    }

    pub(super) fn job(&mut self, id: u64) -> &mut Job {
        let at = self.find(id).expect("the job has not ended");
        &mut self.jobs[at]
    }

    pub(super) fn remove(&mut self, id: u64) -> Job {
        let job = self.find(id).ok().and_then(|at| self.jobs.remove(at));
        job.expect("a job ends once")
    }

    pub(super) fn may_be_dirty(&self) -> bool {
        self.mappers > 0 && self.pages.loan() == State::Ex
    }

    /// Returns whether the file is open, and no handle can write or is about to.
    pub(super) fn takes_placeholder(&self) -> bool {
        let opens = |job: &Job| matches!(job.request, Request::Open(_));
        self.handles > 0 && !self.pages.has_writers() && !self.jobs.iter().any(opens)
    }

    /// Returns whether another node may change a file that takes a placeholder, and the kernel has no pages.
    pub(super) fn needs_placeholder(&self) -> bool {
        self.takes_placeholder() && !self.size.is_current() && self.pages.loan() == State::Un
    }

    /// Returns whether cached pages lack a write's data, and are unreadable only because they lie past the kernel's
    /// cached size.
    pub(super) const fn hides_pages(&self) -> bool {
        matches!(self.append, Append::Writing(_) | Append::Between)
            || self.undropped_write.is_some()
    }

    /// Records an increase of the kernel's cached size. The arguments are the bounds of the previous size.
    pub(super) fn note_raise(&mut self, (least, most): (u64, u64)) {
        if self.pages.has_writers() {
            let raises = self.raises.get_or_insert(Raises {
                least,
                most,
                has_read: false,
            });
            (raises.least, raises.most) = (raises.least.min(least), raises.most.max(most));
            raises.has_read |= self.history.has_read;
        }
    }

    pub(super) const fn note_read(&mut self) {
        self.history.has_read = true;
        if let Some(raises) = &mut self.raises {
            raises.has_read = true;
        }
    }

    /// Notes that the kernel has no page that lacks the bytes of this job.
    pub(super) fn note_dropped(&mut self, id: u64) {
        self.undropped_write.take_if(|write| *write == id);
    }

    /// Ends the append, unless a later job has continued it.
    pub(super) fn end_append(&mut self, id: u64) {
        if self.append == Append::Writing(id) {
            self.append = Append::None;
        }
    }

    pub(super) fn check(&self) {
        let is_write = |id| {
            self.find(id)
                .is_ok_and(|at| self.jobs[at].write().is_some())
        };
        assert!(
            self.undropped_write.is_none_or(is_write)
                && !matches!(self.append, Append::Writing(id) if !is_write(id)),
            "a write that has ended keeps no size from being raised"
        );
        assert!(
            self.mappers <= self.handles && (self.mappers == 0 || self.pages.has_writers()),
            "a writable mapping needs a handle that can write"
        );
        assert!(
            !self.history.has_read || self.pages.loan() != State::Un,
            "a read needs a loan"
        );
        assert!(
            self.jobs.is_empty()
                || !self.pages.is_idle()
                || !self.size.is_idle()
                || (self.jobs.iter()).all(|job| matches!(job.stage, Stage::Written(_))),
            "a job waits for pages, for the size, or for the thread that watched its repair"
        );
    }
}
