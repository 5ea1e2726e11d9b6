//! The programs in the model checker for page cache coherence under FUSE mounts: their system calls and accesses to one
//! mapped file, and the steps that the kernel takes for each. A *cell* is half a page, the unit of the file's contents.

use std::ops::Range;

use fs_core::kernel_cache::Kind;
use glock_core::State;

use super::file::{CELLS, File, PAGES};
use super::kernel::{FuseRequest, Kernel, only_if};

const DIRECT_WRITE: Kind = Kind::Write {
    cached: false,
    append: false,
};

/// One operation of a program. Offsets and lengths count cells. A load or store beyond the end does nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Op {
    /// Opens the file for writing.
    Open,
    Close,
    Load(usize),
    /// Loads a cell, and on a fault also reads the next page.
    LoadAhead(usize),
    Store(usize, u8),
    /// Increments a cell atomically.
    Add(usize),
    /// Fills the cells from the first offset up to the second.
    Write(usize, usize, u8),
    /// Works like `Write` with `O_DIRECT`, within the file's size. Each page is a request.
    WriteThrough(usize, usize, u8),
    /// Works like `WriteThrough` with the mount option `--async-direct-io`, in one request. The daemon takes the file's
    /// cluster lock in the given state: DF (shared among direct I/Os), or EX to change the inode as well.
    WriteDirect(usize, usize, u8, State),
    /// Reads a cell with `--async-direct-io`, through a handle that can write.
    ReadDirect(usize),
    /// Appends this many cells with this value, which no other operation may use.
    Append(usize, u8),
    Truncate(usize),
    Stat,
    /// Evicts the inode. No other program of the node may be running.
    Evict,
}

/// The request that a step sends to the daemon.
pub(super) enum ToDaemon {
    Nothing,
    Request(FuseRequest),
    Direct(FuseRequest),
    Size,
    Release,
    Forget,
}

/// How far the kernel has got with the current operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Stage {
    #[default]
    Begins,
    /// A write copies its next page. A synchronous direct write drops the cached pages instead.
    Copies,
    /// The request is ready to be sent.
    Sends,
    /// The program waits for the daemon's answer.
    Waits,
    /// A truncation has its answer, and has yet to drop the cached data beyond the size.
    Truncates,
    /// A direct write has its last answer, and has yet to drop the cached pages.
    Completes,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Program {
    /// The remaining operations, as a stack: the current one is at the end.
    ops: Vec<Op>,
    stage: Stage,
    /// The cells that a write has yet to copy, and the page that it keeps locked.
    rest: Range<usize>,
    locked: Option<usize>,
}

impl Program {
    pub(super) fn new(ops: &[Op]) -> Self {
        Self {
            ops: ops.iter().rev().copied().collect(),
            ..Self::default()
        }
    }

    pub(super) fn op(&self) -> Option<Op> {
        self.ops.last().copied()
    }

    pub(super) fn is_runnable(&self) -> bool {
        !self.ops.is_empty() && self.stage != Stage::Waits
    }

    pub(super) fn is_in_call(&self) -> bool {
        self.stage != Stage::Begins
    }

    /// Returns whether the running call changes the size, which the kernel believes to be `size`.
    pub(super) fn resizes(&self, size: usize) -> bool {
        self.is_in_call() && matches!(self.op(), Some(Op::Append(..) | Op::Truncate(_)))
            || self.writing().end > size
    }

    /// Returns the cells of the running write. The range is empty for an append, whose offset is not fixed.
    pub(super) fn writing(&self) -> Range<usize> {
        match self.op() {
            Some(
                Op::Write(from, to, _)
                | Op::WriteThrough(from, to, _)
                | Op::WriteDirect(from, to, ..),
            ) if self.stage != Stage::Begins => from..to,
            _ => 0..0,
        }
    }

    /// Takes the next step, or returns `None` if it is blocked. `checker` checks the loaded values and records the
    /// stored ones; without it, the step does neither.
    pub(super) fn step(
        &mut self,
        kernel: &mut Kernel,
        checker: Option<&mut File>,
    ) -> Option<ToDaemon> {
        match self.op()? {
            Op::Open => Some(self.wait_for(ToDaemon::Request(FuseRequest::new(Kind::Open, 0..0)))),
            Op::Stat => Some(self.wait_for(ToDaemon::Size)),
            Op::Close => {
                let mut pages = kernel.pages.iter();
                only_if(pages.all(|page| !page.is_dirty && !page.is_saving))?;
                Some(self.finish(ToDaemon::Release))
            }
            Op::Evict => {
                only_if(kernel.pages.iter().all(|page| !page.is_locked))?;
                (0..PAGES).for_each(|page| kernel.drop_page(page));
                Some(self.finish(ToDaemon::Forget))
            }
            Op::Load(cell) | Op::LoadAhead(cell) | Op::Store(cell, _) | Op::Add(cell) => {
                self.touch(cell, kernel, checker)
            }
            Op::Write(from, to, value) => self.write(from..to, value, kernel, checker),
            Op::WriteThrough(from, to, value) => {
                self.write_through(from..to, value, kernel, checker)
            }
            Op::WriteDirect(from, to, value, _) => {
                self.write_direct(from..to, value, kernel, checker)
            }
            Op::ReadDirect(cell) => self.read_direct(cell, kernel, checker),
            Op::Append(len, value) => {
                self.write(kernel.size..kernel.size + len, value, kernel, None)
            }
            Op::Truncate(size) => self.truncate(size, kernel),
        }
    }

    /// Loads or stores through the mapping. If the page is missing, only starts its read; a later step tries again.
    fn touch(
        &mut self,
        cell: usize,
        kernel: &mut Kernel,
        checker: Option<&mut File>,
    ) -> Option<ToDaemon> {
        let (op, page, old) = (self.op()?, kernel.pages[cell / 2], kernel.cells[cell]);
        if cell >= kernel.size {
            return Some(self.finish(ToDaemon::Nothing));
        }
        if !page.is_valid {
            kernel.read(cell / 2, usize::from(op == Op::LoadAhead(cell)))?;
            return Some(ToDaemon::Nothing);
        }
        let new = match op {
            Op::Store(_, value) => Some(value),
            Op::Add(_) => Some((old + 1) % 64),
            _ => None,
        };
        only_if(!page.is_locked && (new.is_none() || !page.is_saving))?;
        if let Some(new) = new {
            kernel.store(cell, new);
        }
        if let Some(file) = checker.filter(|file| cell < file.size) {
            if !matches!(op, Op::Store(..)) {
                file.loaded(cell, old);
            }
            if let Some(new) = new {
                file.stored(cell, new);
            }
        }
        Some(self.finish(ToDaemon::Nothing))
    }

    /// Takes a step of a buffered write: copies one page, or sends the pages copied so far.
    fn write(
        &mut self,
        cells: Range<usize>,
        value: u8,
        kernel: &mut Kernel,
        checker: Option<&mut File>,
    ) -> Option<ToDaemon> {
        let rest = match self.stage {
            Stage::Sends => return Some(self.wait_for(ToDaemon::Request(kernel.send_write()?))),
            Stage::Begins if kernel.is_inode_locked => return None,
            Stage::Begins => cells.clone(),
            _ => self.rest.clone(),
        };
        let (cached, append) = (true, matches!(self.op()?, Op::Append(..)));
        let page = rest.start / 2;
        let end = rest.end.min(2 * page + 2);
        let is_locked = kernel.copy(Kind::Write { cached, append }, rest.start..end, value)?;
        if let (Stage::Begins, Some(file)) = (self.stage, checker) {
            cells.for_each(|cell| file.begin_write(cell, value));
        }
        kernel.is_inode_locked = true;
        (self.rest, self.locked) = (end..rest.end, is_locked.then_some(page));
        self.stage = match is_locked || self.rest.is_empty() {
            true => Stage::Sends,
            false => Stage::Copies,
        };
        Some(ToDaemon::Nothing)
    }

    /// Takes a step of a synchronous direct write. The kernel drops the pages before and after the requests, and keeps
    /// the file locked throughout.
    fn write_through(
        &mut self,
        cells: Range<usize>,
        value: u8,
        kernel: &mut Kernel,
        checker: Option<&mut File>,
    ) -> Option<ToDaemon> {
        match self.stage {
            Stage::Begins => {
                only_if(!kernel.is_inode_locked)?;
                (kernel.is_inode_locked, self.stage) = (true, Stage::Copies);
                if let Some(file) = checker {
                    cells.for_each(|cell| file.begin_write(cell, value));
                }
            }
            Stage::Sends => {
                let part = self.rest.start..self.rest.end.min(self.rest.start / 2 * 2 + 2);
                let mut sent = FuseRequest::new(DIRECT_WRITE, part.clone());
                self.rest.start = part.end;
                sent.data[part].fill(value);
                return Some(self.wait_for(ToDaemon::Request(sent)));
            }
            _ if !kernel.launder(&cells)? => {}
            Stage::Copies => (self.rest, self.stage) = (cells, Stage::Sends),
            _ => {
                kernel.is_inode_locked = false;
                if let Some(file) = checker {
                    cells.for_each(|cell| file.end_write(cell));
                }
                return Some(self.finish(ToDaemon::Nothing));
            }
        }
        Some(ToDaemon::Nothing)
    }

    /// Submits an asynchronous direct write without keeping the file locked, or completes it.
    fn write_direct(
        &mut self,
        cells: Range<usize>,
        value: u8,
        kernel: &mut Kernel,
        checker: Option<&mut File>,
    ) -> Option<ToDaemon> {
        if self.stage == Stage::Completes {
            kernel.end_direct_write(&cells);
            if let Some(file) = checker {
                cells.for_each(|cell| file.end_write(cell));
            }
            return Some(self.finish(ToDaemon::Nothing));
        }
        only_if(!kernel.is_inode_locked)?;
        let mut sent = FuseRequest::new(DIRECT_WRITE, cells.clone());
        sent.data[cells.clone()].fill(value);
        if let Some(file) = checker {
            cells.for_each(|cell| file.begin_write(cell, value));
        }
        Some(self.wait_for(ToDaemon::Direct(sent)))
    }

    fn read_direct(
        &mut self,
        cell: usize,
        kernel: &mut Kernel,
        checker: Option<&mut File>,
    ) -> Option<ToDaemon> {
        if !kernel.prepare_direct_read(cell / 2)? {
            return Some(ToDaemon::Nothing);
        }
        let Some(file) = checker else {
            return Some(self.finish(ToDaemon::Nothing));
        };
        file.begin_read(cell);
        Some(self.wait_for(ToDaemon::Direct(FuseRequest::new(
            Kind::Read,
            cell..cell + 1,
        ))))
    }

    /// Takes a step of a truncation. The kernel holds new write-backs back (`held`), waits for the running ones, and
    /// sends the request. After the answer it sends the held write-backs, and then drops the data beyond the size.
    fn truncate(&mut self, size: usize, kernel: &mut Kernel) -> Option<ToDaemon> {
        match (self.stage, &kernel.held) {
            (Stage::Begins, _) => {
                only_if(!kernel.is_inode_locked)?;
                (kernel.is_inode_locked, kernel.held) = (true, Some(Vec::new()));
                self.stage = Stage::Sends;
            }
            (Stage::Sends, Some(held)) => {
                only_if(kernel.pages.iter().filter(|page| page.is_saving).count() == held.len())?;
                return Some(self.wait_for(ToDaemon::Request(FuseRequest::new(
                    Kind::Resize,
                    size..CELLS,
                ))));
            }
            (_, Some(_)) => {
                for sent in kernel.held.take()? {
                    kernel.write_back(sent);
                }
            }
            (_, None) => {
                kernel.cut(kernel.size)?;
                kernel.is_inode_locked = false;
                return Some(self.finish(ToDaemon::Nothing));
            }
        }
        Some(ToDaemon::Nothing)
    }

    /// Continues after the daemon's answer.
    pub(super) fn answered(
        &mut self,
        is_ok: bool,
        kernel: &mut Kernel,
        checker: Option<&mut File>,
    ) {
        match self.op() {
            Some(Op::Truncate(size)) => {
                kernel.size = if is_ok { size } else { kernel.size };
                self.stage = Stage::Truncates;
                return;
            }
            Some(Op::WriteThrough(..)) => {
                self.stage = match is_ok && !self.rest.is_empty() {
                    true => Stage::Sends,
                    false => Stage::Completes,
                };
                return;
            }
            Some(Op::WriteDirect(..)) if is_ok => {
                self.stage = Stage::Completes;
                return;
            }
            Some(Op::Write(..) | Op::Append(..)) => {
                kernel.end_write(self.locked.take(), is_ok);
                if is_ok && !self.rest.is_empty() {
                    self.stage = Stage::Copies;
                    return;
                }
                kernel.is_inode_locked = false;
                if let Some(file) = checker {
                    kernel.size = kernel.size.max(self.rest.end);
                    self.writing().for_each(|cell| file.end_write(cell));
                }
            }
            _ => {}
        }
        self.finish(ToDaemon::Nothing);
        if !is_ok {
            self.kill();
        }
    }

    /// Ends the program unless it is in a system call.
    pub(super) fn kill(&mut self) {
        if self.stage == Stage::Begins {
            self.ops.clear();
        }
    }

    const fn wait_for(&mut self, request: ToDaemon) -> ToDaemon {
        self.stage = Stage::Waits;
        request
    }

    fn finish(&mut self, request: ToDaemon) -> ToDaemon {
        self.ops.pop();
        (self.stage, self.rest) = (Stage::Begins, 0..0);
        request
    }
}
