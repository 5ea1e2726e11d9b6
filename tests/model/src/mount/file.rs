//! The stored file in the model checker for page cache coherence under the FUSE mounts of several nodes, and the checks
//! on the values that programs see in it. A page has two *cells*, each with one value. A program must see a cell's
//! latest value. If operations overlap in time, several values are possible, so the checker keeps a set for each cell.
//!
//! While a kernel may cache pages, its FUSE daemon keeps the file's cluster lock (*glock*): that is the *loan*. A
//! *recall* ends the loan for another node. A node is *paused* while it has no lease, and *lost* once its session ends.

use std::ops::Range;

pub(super) const PAGES: usize = 3;
pub const CELLS: usize = 2 * PAGES;

/// The contents of a whole file. Values are below 64.
pub(super) type Cells = [u8; CELLS];

pub(super) const fn cells_of(page: usize) -> Range<usize> {
    2 * page..2 * page + 2
}

pub(super) const fn pages_of(cells: &Range<usize>) -> Range<usize> {
    cells.start / 2..cells.end.div_ceil(2)
}

/// A violated property.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Broken {
    /// A program or a recall waits, and no step is possible.
    Deadlock,
    /// Steps remain possible, but none leads to an end.
    Livelock,
    /// The kernel has a valid page although its node has no loan.
    PageWithoutLoan,
    /// The kernel has a dirty page although the loan is not exclusive.
    DirtyWithoutEx,
    /// The glock has given up the state that it lent to the kernel.
    LoanWithoutLock,
    /// A program or the stored file has a value that a finished store or write had replaced.
    StaleValue,
    /// The daemon has served a `stat` or a page fault, and the kernel has a wrong size.
    StaleSize,
    /// An append has overwritten another program's data, or that lies between its parts.
    TornAppend,
    /// Two nodes have loans in incompatible modes.
    ConflictingLoans,
    /// A paused node's daemon has nothing left to do, and its kernel can still answer from a page.
    PageInPause,
    /// A paused node has served a request that arrived during that pause.
    ServedInPause,
    /// A paused node has changed the file after its lock went to the other node.
    WriteInPause,
    /// A request has failed without need, such as a truncation in a pause although the kernel has no page to drop.
    NeedlessError,
    /// The glock has broken this invariant.
    Glock(&'static str),
}

/// The values that a program may see in a cell. In each set, bit `n` stands for the value `n`.
///
/// A store through a mapping takes effect at once, but a `write` call does so at some time before it returns. So while
/// writes are running, their values and those of any stores meanwhile may take effect in any order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Allowed {
    /// The values that are allowed regardless of running writes.
    settled: u64,
    /// The values of the running writes, and of the stores that overlap them.
    racing: u64,
    /// How many writes of the cell are running.
    writes: u8,
    /// The cell's values since the first of the running direct reads began. `reads` counts those reads.
    recent: u64,
    reads: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct File {
    pub(super) cells: Cells,
    pub(super) size: usize,
    allowed: [Allowed; CELLS],
    /// The first violation.
    pub broken: Option<Broken>,
}

impl File {
    /// Creates a file of `size` cells with zeros.
    #[must_use]
    pub const fn new(size: usize) -> Self {
        let zero = Allowed {
            settled: 1,
            racing: 0,
            writes: 0,
            recent: 0,
            reads: 0,
        };
        Self {
            cells: [0; CELLS],
            size,
            allowed: [zero; CELLS],
            broken: None,
        }
    }

    /// Checks the stored values. Call it once all pages are clean.
    pub fn check_stored(&mut self) {
        for cell in 0..CELLS {
            self.loaded(cell, self.cells[cell]);
        }
    }

    pub(super) fn resize(&mut self, size: usize) {
        self.size = size;
        self.cells[size..].fill(0);
        (size..CELLS).for_each(|cell| self.stored(cell, 0));
    }

    pub(super) fn require(&mut self, holds: bool, otherwise: Broken) {
        if !holds {
            self.broken.get_or_insert(otherwise);
        }
    }

    /// Checks a loaded value. Once racing writes have ended, any of their values may have won. The first load shows
    /// which one did, and later loads must agree with it.
    pub(super) fn loaded(&mut self, cell: usize, value: u8) {
        let allowed = self.allowed[cell];
        let is_allowed = (allowed.settled | allowed.racing) & (1 << value) != 0;
        self.require(is_allowed, Broken::StaleValue);
        if allowed.writes == 0 {
            self.stored(cell, value);
        }
    }

    /// Records a new value. It replaces the allowed ones, or joins them if a write is running.
    pub(super) const fn stored(&mut self, cell: usize, value: u8) {
        let allowed = &mut self.allowed[cell];
        if allowed.reads > 0 {
            allowed.recent |= 1 << value;
        }
        match allowed.writes {
            0 => allowed.settled = 1 << value,
            _ => allowed.racing |= 1 << value,
        }
    }

    /// Begins a direct read, which may return any value that the cell is allowed to have before the read ends.
    pub(super) const fn begin_read(&mut self, cell: usize) {
        let allowed = &mut self.allowed[cell];
        allowed.recent |= allowed.settled | allowed.racing;
        allowed.reads += 1;
    }

    /// Ends a direct read, and checks the stored value unless the read has failed.
    pub(super) fn end_read(&mut self, cell: usize, is_ok: bool) {
        let Allowed { recent, reads, .. } = self.allowed[cell];
        let is_allowed = recent & (1 << self.cells[cell]) != 0;
        self.require(is_allowed || !is_ok, Broken::StaleValue);
        let allowed = &mut self.allowed[cell];
        (allowed.recent, allowed.reads) = (recent * u64::from(reads > 1), reads - 1);
    }

    pub(super) const fn begin_write(&mut self, cell: usize, value: u8) {
        self.allowed[cell].writes += 1;
        self.stored(cell, value);
    }

    pub(super) fn end_write(&mut self, cell: usize) {
        let allowed = &mut self.allowed[cell];
        allowed.writes -= 1;
        if allowed.writes == 0 {
            allowed.settled = std::mem::take(&mut allowed.racing);
        }
    }

    /// Allows the value on the volume again. A lost node never writes its dirty pages back, so its newer stores vanish.
    pub(super) const fn forgive(&mut self, cell: usize) {
        let allowed = &mut self.allowed[cell];
        allowed.settled |= 1 << self.cells[cell];
        if allowed.reads > 0 {
            allowed.recent |= allowed.settled;
        }
        if allowed.writes > 0 {
            allowed.racing |= allowed.settled;
        }
    }
}
