//! The coherence checker's model of a file that programs on two mounts use, but only one at a time changes. Each change
//! makes a new *version*. The model keeps the last versions, and decides what a concurrent call may see. Its state is
//! on the *board*, an array of counters that all programs share. A *side* is the number of a mount, 0 or 1.
//!
//! A call that overlaps no change in time must see exactly the newest version. Otherwise each byte may come from any
//! version that was current or being made during the call, as on ext4.
//!
//! The size is an exception. A mount's kernel caches it, and only a lock, read, `stat`, `open` or page fault refreshes
//! it. Other calls, such as `sendfile`, may use the size of an older version. So the model tracks for each mount the
//! oldest version whose size its kernel may still have: the *known* version.

use std::fs::File;
use std::ops::{Range, RangeInclusive};
use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering::SeqCst;

use super::program::{Board, Checked, require};
use super::ways::Get;
use crate::page::PAGE_BYTES;
use crate::stage::open_or_create;

pub(super) const FILE_BYTES_MAX: usize = 160 << 10;
/// The number of versions kept. A call that overlaps more changes goes unchecked.
const KEPT: usize = 256;

// Indexes into the board. The first two hold the newest version whose change has begun, and whose change is done.
const BEGUN: usize = 0;
const DONE: usize = 1;
/// The first of two counters, with the known version of each mount.
const KNOWN: usize = 2;
/// This and the next four each begin an array of `KEPT` counters, one for each version. This one has the sizes.
const SIZES: usize = 4;
/// The other arrays have the mount that made the version, that mount's known version at the time, and the two fields of
/// [`Written`].
const SIDES: usize = SIZES + KEPT;
const KNOWN_BEFORE: usize = SIDES + KEPT;
const WRITTEN_AT: usize = KNOWN_BEFORE + KEPT;
const APPENDED: usize = WRITTEN_AT + KEPT;
pub(super) const COUNTERS: usize = APPENDED + KEPT;

pub(super) struct Versions<'a> {
    board: &'a Board,
    /// The contents of the kept versions, each at the offset that `offset_of` returns.
    bytes: File,
}

/// The state before a call: `done` is the newest version, and `known` the oldest whose size the mount may have cached.
#[derive(Clone, Copy)]
pub(super) struct Before {
    done: usize,
    known: usize,
    side: usize,
}

/// The write that makes a version. Both fields are 0 if the change is not a write.
#[derive(Default)]
pub(super) struct Written {
    pub(super) at: usize,
    /// The length of the write if it is an append. The kernel adds it to its cached size, which may be stale.
    pub(super) appended: usize,
}

/// The extra zeros that a read may see, a limit that `docs/mount-semantics.md` describes.
///
/// A kernel begins a change with its cached size, which is stale if the other mount has just resized the file. A read
/// on the same mount that overlaps this change may then see zeros around the stale end.
#[derive(Default)]
struct Leeway {
    /// If the other mount had truncated the file: the size up to which zeros may follow the real end. Otherwise 0.
    size: usize,
    /// If the other mount had extended the file: the numbers of the pages that may have zeros.
    pages: Vec<usize>,
}

impl<'a> Versions<'a> {
    pub(super) fn open(board: &'a Board) -> Self {
        let bytes = open_or_create(board.dir.join("versions")).expect("a file");
        Self { board, bytes }
    }

    pub(super) fn newest(&self) -> Vec<u8> {
        self.part(self.board.get(DONE), &(0..FILE_BYTES_MAX))
    }

    pub(super) fn size(&self) -> usize {
        self.size_of(self.board.get(DONE))
    }

    /// Publishes the next version, and runs the call that makes it on the mount `side`.
    pub(super) fn change(
        &self,
        side: usize,
        to: &[u8],
        written: &Written,
        call: impl FnOnce() -> Checked,
    ) -> Checked {
        let (old, keeps_size) = (self.board.get(DONE), self.size() == to.len());
        let new = old + 1;
        self.bytes.write_all_at(to, offset_of(new)).expect("room");
        self.board.set(SIZES + new % KEPT, to.len());
        self.board.set(SIDES + new % KEPT, side);
        (self.board).set(KNOWN_BEFORE + new % KEPT, self.board.get(KNOWN + side));
        self.board.set(WRITTEN_AT + new % KEPT, written.at);
        self.board.set(APPENDED + new % KEPT, written.appended);
        self.board.set(BEGUN, new);
        call()?;
        self.board.set(DONE, new);
        // A kernel that knew the old size knows the new one too, if it made the change or the size is the same.
        for mount in (0..2).filter(|&mount| mount == side || keeps_size) {
            let known = self.board.counter(KNOWN + mount);
            let _ = known.compare_exchange(old as u64, new as u64, SeqCst, SeqCst);
        }
        Ok(())
    }

    pub(super) fn before(&self, side: usize) -> Before {
        // Read `known` first. Both counters only grow, so it cannot be newer than `done`.
        let known = self.board.get(KNOWN + side);
        let done = self.board.get(DONE);
        Before { done, known, side }
    }

    /// Notes that a lock, read, `stat`, `open` or page fault has ended, after which every call must know the size.
    pub(super) fn note_refresh(&self, side: usize, before: Before) {
        let known = self.board.counter(KNOWN + side);
        known.fetch_max(before.done as u64, SeqCst);
    }

    /// Notes a read, which refreshes the size unless the same mount runs a change that began with too large a size. The
    /// read may then find a page that this change has just filled, and send no request.
    pub(super) fn note_read(&self, before: Before) {
        if self.leeway(before, self.board.get(BEGUN)).size == 0 {
            self.note_refresh(before.side, before);
        }
    }

    /// Notes a successful load from a mapping, whose page fault normally refreshes the size. The exception is a fault
    /// while the same mount runs a change that began with too large a size. The kernel accepts no new size during a
    /// change, and the fault cannot wait for the change to end, because the change may be waiting for the page. Later
    /// loads find that page cached, and so refresh nothing either.
    pub(super) fn note_fault(&self, before: Before) {
        let since_known = Before {
            done: before.known,
            ..before
        };
        if self.leeway(since_known, self.board.get(BEGUN)).size == 0 {
            self.note_refresh(before.side, before);
        }
    }

    pub(super) fn knows_size(&self, side: usize) -> bool {
        self.board.get(KNOWN + side) == self.board.get(DONE)
    }

    pub(super) fn check_size(&self, before: Before, size: usize) -> Checked {
        let sizes = self.sizes(before.done..=self.board.get(BEGUN));
        let fits = bounds(&sizes).contains(&size) || self.has_forgotten(before.done);
        require(fits, || format!("the size is {size}, not of {sizes:?}"))
    }

    /// Checks what a call has just read. `None` stands for `SIGBUS`.
    pub(super) fn check_bytes(
        &self,
        before: Before,
        way: Get,
        range: &Range<usize>,
        got: Option<&[u8]>,
    ) -> Checked {
        let begun = self.board.get(BEGUN);
        let oldest = match way.asks_for_size() {
            true => before.done,
            false => before.known,
        };
        let mut sizes = self.sizes(oldest..=begun);
        let leeway = self.leeway(before, begun);
        let versions = (before.done..=begun).take(KEPT);
        let parts: Vec<_> = versions.map(|one| self.part(one, range)).collect();
        if self.has_forgotten(before.done) {
            return Ok(());
        } else if self.has_forgotten(oldest) {
            sizes = vec![FILE_BYTES_MAX, 0];
        }
        let what = || format!("{way:?} of {range:?}, with a size of {sizes:?},");
        let (least, most) = bounds(&sizes).into_inner();
        let most = most.max(leeway.size);
        let last_page = (range.end - 1) / PAGE_BYTES * PAGE_BYTES;
        let Some(got) = got else {
            return require(last_page >= least, || format!("{} raised SIGBUS", what()));
        };
        let [shortest, longest] = [least, most].map(|size| size.clamp(range.start, range.end));
        let fits = match way {
            Get::Load => last_page < most,
            _ => (shortest..=longest).contains(&(range.start + got.len())),
        };
        require(fits, || format!("{} gave {} bytes", what(), got.len()))?;
        if parts.iter().any(|part| part == got) {
            return Ok(());
        }
        // Zeros past the smallest size are allowed in two cases: a mapping shows zeros past the end of the file, and a
        // truncation clears the page under a reader. Other reads of a file that only grows must show none.
        let shows_zeros = way == Get::Load || !sizes.is_sorted() || leeway.size > 0;
        let is_wrong = |&index: &usize| {
            let (at, byte) = (range.start + index, got[index]);
            let may_be_zero =
                shows_zeros && at >= least || leeway.pages.contains(&(at / PAGE_BYTES));
            !(may_be_zero && byte == 0 || parts.iter().any(|part| part.get(index) == Some(&byte)))
        };
        let wrong: Vec<usize> = (0..got.len()).filter(is_wrong).collect();
        let (Some(&first), Some(last)) = (wrong.first(), wrong.last()) else {
            return Ok(());
        };
        let shown = &got[first..got.len().min(first + 8)];
        let (count, at, last) = (wrong.len(), range.start + first, range.start + last);
        let past = self.past(at..at + shown.len(), begun);
        Err(format!(
            "{} gave {count} wrong bytes in {at}..={last}, first {shown:02x?}; it began at version {}, and there{past}",
            what(),
            before.done
        ))
    }

    /// Finds the leeway of a call that has overlapped the changes up to `begun`.
    fn leeway(&self, before: Before, begun: usize) -> Leeway {
        let mut leeway = Leeway::default();
        for version in (before.done + 1..=begun).take(KEPT) {
            let [side, known, written_at, appended] = [SIDES, KNOWN_BEFORE, WRITTEN_AT, APPENDED]
                .map(|first| self.board.get(first + version % KEPT));
            if side != before.side {
                continue;
            }
            let size = self.size_of(version - 1);
            for believed in self.sizes(known..=version - 1) {
                if believed > size {
                    leeway.size = leeway.size.max(believed + appended);
                } else if believed < size && written_at > believed {
                    (leeway.pages).extend([believed, written_at].map(|at| at / PAGE_BYTES));
                }
            }
        }
        leeway
    }

    /// Describes what the last changes wrote to a range.
    fn past(&self, range: Range<usize>, newest: usize) -> String {
        let versions = newest.saturating_sub(KEPT / 2)..=newest;
        let mut parts: Vec<_> = versions.map(|one| (one, self.part(one, &range))).collect();
        parts.dedup_by(|later, earlier| later.1 == earlier.1);
        let tell = |(version, part): &(_, _)| format!("\n    version {version} has {part:02x?}");
        let lines: Vec<String> = parts.iter().rev().take(4).map(tell).collect();
        lines.concat()
    }

    /// Returns whether a version's slot may have been reused. A slot is written before its version counts as begun.
    fn has_forgotten(&self, version: usize) -> bool {
        self.board.get(BEGUN) + 1 >= version + KEPT
    }

    fn size_of(&self, version: usize) -> usize {
        self.board.get(SIZES + version % KEPT)
    }

    fn sizes(&self, versions: RangeInclusive<usize>) -> Vec<usize> {
        let mut sizes: Vec<_> = versions.take(KEPT).map(|one| self.size_of(one)).collect();
        sizes.dedup();
        sizes
    }

    /// Returns the bytes that a version has in `range`.
    fn part(&self, version: usize, range: &Range<usize>) -> Vec<u8> {
        let end = range.end.min(self.size_of(version));
        let mut part = vec![0; end.saturating_sub(range.start)];
        let at = offset_of(version) + range.start as u64;
        self.bytes.read_exact_at(&mut part, at).expect("a version");
        part
    }
}

fn offset_of(version: usize) -> u64 {
    (version % KEPT * FILE_BYTES_MAX) as u64
}

fn bounds(sizes: &[usize]) -> RangeInclusive<usize> {
    *sizes.iter().min().expect("a size")..=*sizes.iter().max().expect("a size")
}
