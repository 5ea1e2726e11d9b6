//! Runs one *pass* of a direct I/O. A pass locks the *target* (the file that is read or written), transfers a part of
//! the buffer, and releases all its locks.
//!
//! The buffer may be mapped from other files, and the pass then needs their glocks too. Taking those glocks carelessly
//! could deadlock with another node. A [`LockSet`] is the state machine that decides how to take them, according to the
//! task's policy. This file executes the state machine's actions.
//!
//! The buffer is divided into *pieces*, each of which lies in one kind of memory. A *bounced* piece is copied through a
//! bounce buffer that belongs to the node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use dlm_admin::nodes::IoEvent;
use dlm_locks::glocks::{GlockError, Holder, HolderRequest, Release};
use dlm_locks::{GlockName, HolderFlags, Role, State};
use fs_core::direct_io::{Action, Direction, Event, InodeLock, LockSet, Policy, Stats, Trial, Why};
use fs_core::gfs2::disk::Dinode;
use fs_core::limits::PAGE_BYTES;
use fs_core::order::Key;

use super::fault_in;
use super::steps::note;
use crate::cache::{CachedInode, page_of, zero_user};
use crate::io::bounce::Bounce;
use crate::io::pieces::{self, Piece};
use crate::io::retries::LivelockWatch;
use crate::io::why_buffered::WhyBuffered;
use crate::io::{IoContext, IoError};
use crate::store::RawBuf;
use crate::trylock::Trylock;
use crate::volume::is_plain;

/// The volume number in every key, since a node mounts only one.
const VOLUME: u32 = 1;

/// Bytes pinned and submitted at once.
const CHUNK_BYTES: usize = 1 << 20;
/// Pages pinned at once.
const CHUNK_PINS: usize = 256;

/// How a pass ended, other than by an error.
pub(super) enum Exit {
    /// The pass reached its end, or the kernel stopped at unmapped plain memory.
    Done,
    /// The policy continues the I/O through bounce memory or the page cache.
    FallBack(Why),
    /// The buffer's next page is unavailable.
    Stopped,
}

/// The next step of the scan over the buffer.
enum Flow {
    /// Continue with the next piece.
    Go,
    /// Pin the current page, then continue.
    Pin,
    /// The pins were dropped: restart at the first byte that is not transferred.
    Rewalk,
    Exit(Exit),
}

struct Pinned {
    inode: Arc<CachedInode>,
    key: Key,
    index: usize,
}

impl Pinned {
    fn is_before(&self, inode: &CachedInode, index: usize) -> bool {
        self.index + 1 == index && self.inode.number() == inode.number()
    }
}

pub(super) struct Pass<'a> {
    task: &'a IoContext<'a>,
    direction: Direction,
    inode: &'a CachedInode,
    /// The file offset of the I/O's first byte.
    offset: usize,
    pieces: &'a [Piece],
    end: usize,
    /// Bytes from `offset` to the end of the file, which may have been truncated since the I/O began.
    available: usize,
    lock_set: LockSet,
    held: BTreeMap<Key, Holder>,
    pinned: Vec<Pinned>,
    /// The buffers for the next submission. `pending` is their total length.
    iov: Vec<RawBuf>,
    pending: usize,
    /// Bytes of the I/O that were transferred.
    done: usize,
    /// The kernel transferred less than was submitted.
    short: bool,
    /// The target's inode, reread each time its lock is taken.
    dinode: Option<Dinode>,
    bounce: Option<Bounce>,
    actions: Vec<Action>,
    /// Set if the pass has no limit on its retries.
    livelock_watch: Option<LivelockWatch>,
}

impl<'a> Pass<'a> {
    pub(super) fn new(
        task: &'a IoContext<'a>,
        direction: Direction,
        inode: &'a CachedInode,
        offset: usize,
        pieces: &'a [Piece],
        end: usize,
    ) -> Self {
        let target = Key::new(VOLUME, inode.number());
        let mut lock_set = LockSet::new(task.policy, direction, target);
        let is_unlimited = retries_without_limit(task, direction, inode, pieces);
        if is_unlimited {
            lock_set = lock_set.with_rounds_max(None);
        }
        Self {
            task,
            direction,
            inode,
            offset,
            pieces,
            end,
            available: usize::MAX,
            lock_set,
            held: BTreeMap::new(),
            pinned: Vec::new(),
            iov: Vec::new(),
            pending: 0,
            done: 0,
            short: false,
            dinode: None,
            bounce: None,
            actions: Vec::new(),
            livelock_watch: is_unlimited.then(LivelockWatch::default),
        }
    }

    pub(super) const fn stats(&self) -> Stats {
        self.lock_set.stats()
    }

    pub(super) const fn done(&self) -> usize {
        self.done
    }

    pub(super) const fn available(&self) -> usize {
        self.available
    }

    /// Transfers the I/O's bytes starting at `from`. Releases all locks and pins before it returns.
    pub(super) fn run(&mut self, from: usize) -> Result<Exit, IoError> {
        self.done = from;
        let bounced = self.bounced_from(from);
        let bytes: usize = bounced.iter().map(|piece| piece.len).sum();
        if bytes > 0 {
            let bounce = Bounce::new(bytes)?;
            if self.direction == Direction::Write {
                let copied = bounce.copy_in(self.task, &bounced, 0)?;
                if let Some(piece) = first_incomplete(&bounced, copied) {
                    // The earlier pieces can still be written.
                    self.end = piece.at;
                }
            }
            self.bounce = Some(bounce);
        }
        let exit = if self.end > from {
            self.locked()
        } else {
            Ok(Exit::Stopped)
        };
        // This also releases the locks and pins that an error left behind.
        let released = self.drive(Event::End);
        debug_assert!(released.is_ok() && self.held.is_empty() && self.pinned.is_empty());
        if self.direction == Direction::Read {
            self.copy_out(from, &bounced)?;
        }
        exit
    }

    /// Lists the bounced pieces at or after `from`. They lie in the bounce memory in this order, without gaps.
    fn bounced_from(&self, from: usize) -> Vec<Piece> {
        let in_pass = |piece: &&Piece| piece.bounced && piece.at >= from && piece.at < self.end;
        self.pieces.iter().filter(in_pass).cloned().collect()
    }

    /// Copies the data of a read from the bounce memory to the bounced pieces that the read has reached.
    fn copy_out(&mut self, from: usize, bounced: &[Piece]) -> Result<(), IoError> {
        let Some(bounce) = &self.bounce else {
            return Ok(());
        };
        let reached = &bounced[..bounced.partition_point(|piece| piece.at < self.done)];
        let copied = bounce.copy_out(self.task, reached);
        if let Some(piece) = first_incomplete(reached, *copied.as_ref().unwrap_or(&0)) {
            // As if the transfer had ended before this piece.
            self.done = piece.at.max(from);
            self.short = true;
        }
        copied.map(drop)
    }

    /// Locks the target, then scans the buffer and submits it in chunks.
    fn locked(&mut self) -> Result<Exit, IoError> {
        let start = self.done;
        if let Flow::Exit(exit) = self.drive(Event::Begin)? {
            return Ok(exit);
        }
        let mut bounce_at = 0;
        let mut index = self.index_of(self.done);
        while let Some(piece) = self.pieces.get(index).filter(|piece| piece.at < self.end) {
            if self.pending >= CHUNK_BYTES || self.pinned.len() >= CHUNK_PINS {
                self.chunk()?;
                if self.short {
                    return Ok(Exit::Done);
                }
            }
            let piece = self.clip(piece);
            if piece.bounced {
                let base = self
                    .bounce
                    .as_ref()
                    .expect("there are bounced pieces")
                    .memory
                    .address(bounce_at, piece.len);
                self.push(base, piece.len);
                bounce_at += piece.len;
            } else if piece.shared().is_some() {
                match self.page(&piece)? {
                    Flow::Go | Flow::Pin => {}
                    Flow::Exit(exit) => return Ok(exit),
                    Flow::Rewalk => {
                        index = self.index_of(self.done);
                        bounce_at = self.bounced_before(start);
                        continue;
                    }
                }
                if self.short {
                    return Ok(Exit::Done);
                }
            } else {
                self.push(piece.addr, piece.len);
            }
            index += 1;
        }
        self.chunk()?;
        Ok(Exit::Done)
    }

    /// Finds the piece that contains byte `at` of the I/O.
    fn index_of(&self, at: usize) -> usize {
        self.pieces.partition_point(|piece| piece.end() <= at)
    }

    /// Counts the bounced bytes that the pass has transferred since `start`.
    fn bounced_before(&self, start: usize) -> usize {
        let between = |piece: &&Piece| piece.bounced && piece.at >= start && piece.at < self.done;
        self.pieces
            .iter()
            .filter(between)
            .map(|piece| piece.len)
            .sum()
    }

    /// Trims from `piece` the bytes that are transferred, pending or beyond the pass. Bounced pieces stay whole.
    fn clip(&self, piece: &Piece) -> Piece {
        if piece.bounced {
            return piece.clone();
        }
        let from = (self.done + self.pending).clamp(piece.at, piece.end());
        let to = piece.end().min(self.end);
        Piece {
            addr: piece.addr + (from - piece.at),
            len: to - from,
            at: from,
            ..piece.clone()
        }
    }

    /// Locks and pins one page of a shared mapping, as the lock set directs.
    fn page(&mut self, piece: &Piece) -> Result<Flow, IoError> {
        let vma = piece.shared().expect("a piece of a shared mapping").clone();
        let index = page_of(vma.offset_at(piece.addr));
        let mapping = Key::new(VOLUME, vma.inode());
        let access = self.direction.access();
        let resident = self.is_resident(mapping, index);
        if !self.held.contains_key(&mapping) {
            note("met a page", mapping.inode, access.state());
        }
        let flow = self.drive(Event::Page {
            mapping,
            access,
            resident,
        })?;
        if matches!(flow, Flow::Pin) && !self.short {
            let inode = Arc::clone(vma.cached());
            let filesystem = self.task.filesystem;
            let pages = match filesystem.prepare_page(self.task.owner, &inode, index, access) {
                // The mapped file ends here. Transfer the earlier pages and return a short count.
                Err(IoError::NoPage { .. }) => {
                    self.chunk()?;
                    return Ok(Flow::Exit(Exit::Stopped));
                }
                reached => reached?,
            };
            let last = self.pinned.last();
            let goes_on = last.is_some_and(|last| last.is_before(&inode, index));
            let ahead = if goes_on && resident {
                0
            } else {
                pieces::following(&self.pieces[self.index_of(piece.at)..], self.end)
            };
            let run = index..pages.min(index + 1 + ahead);
            if !goes_on {
                // Start the read-ahead first, so that it overlaps with reading this run.
                let read_ahead = self.task.read_ahead;
                read_ahead.follow(&inode, run.clone(), pages);
            }
            inode.pin(index, access, run.len() - 1)?;
            let addr = inode.memory().address(vma.offset_at(piece.addr), piece.len);
            let holder = &self.held[&mapping];
            holder.pins().fetch_add(1, Ordering::Relaxed);
            if mapping != self.target() {
                holder.set_role(Role::Pin);
            }
            self.pinned.push(Pinned {
                inode,
                key: mapping,
                index,
            });
            self.push(addr, piece.len);
        }
        Ok(flow)
    }

    /// Checks whether the page is cached. A page of the target counts only if it is outside this I/O's range and the
    /// node has the target's glock in EX, which covers every access.
    fn is_resident(&self, mapping: Key, index: usize) -> bool {
        if mapping == self.target() {
            let exclusive = self
                .held
                .get(&mapping)
                .is_some_and(|h| h.cached_state() == State::Ex);
            if !exclusive || pages_of(self.offset, self.offset + self.end).contains(&index) {
                return false;
            }
        }
        let cache = &self.task.filesystem.cache;
        cache.is_resident(mapping.inode, index)
    }

    fn target(&self) -> Key {
        Key::new(VOLUME, self.inode.number())
    }

    fn push(&mut self, addr: usize, len: usize) {
        self.pending += len;
        match self.iov.last_mut() {
            Some(last) if last.addr + last.len == addr => last.len += len,
            _ => self.iov.push(RawBuf { addr, len }),
        }
    }

    fn chunk(&mut self) -> Result<(), IoError> {
        self.submit()?;
        match self.drive(Event::ChunkDone)? {
            Flow::Go => Ok(()),
            _ => unreachable!("the lock set answers a chunk only by starting the next"),
        }
    }

    /// Feeds `event` to the lock set and executes its actions, until no action produces a further event.
    fn drive(&mut self, event: Event) -> Result<Flow, IoError> {
        let mut next = Some(event);
        let mut flow = Flow::Go;
        while let Some(event) = next.take() {
            let mut actions = std::mem::take(&mut self.actions);
            let cycles_before = self.stats().lock_cycles;
            self.lock_set.step(event, &mut actions);
            let is_cycle = self.stats().lock_cycles > cycles_before;
            if is_cycle {
                let target = GlockName::inode(self.inode.number());
                (self.task.filesystem.glocks).trace_lock_cycle(self.task.owner, target);
            }
            for action in actions.drain(..) {
                match action {
                    Action::Lock(held) => {
                        if is_cycle {
                            self.task.retries.reach(IoEvent::LockCycle);
                        }
                        self.lock(held, HolderFlags::empty())?;
                        next = Some(Event::Granted);
                    }
                    Action::Try(held, trial) => next = Some(self.attempt(held, trial)?),
                    Action::Unlock { key, cycle } => self.unlock(key, cycle),
                    Action::UnpinAll => self.discard(),
                    Action::Revalidate => {
                        if !self.revalidate()? {
                            // Skip the remaining actions.
                            next = Some(Event::NeedsExclusive);
                            break;
                        }
                    }
                    Action::Submit => {
                        next = Some(Event::Submitted {
                            bytes: self.submit()?,
                        })
                    }
                    Action::Prefault { .. } if self.must_stop_retrying() => {
                        flow = Flow::Exit(Exit::FallBack(Why::OutOfRounds));
                    }
                    Action::Prefault { bytes } => {
                        self.discard();
                        next = Some(Event::Prefaulted {
                            bytes: self.prefault(bytes)?,
                        });
                    }
                    Action::Pin => flow = Flow::Pin,
                    Action::Rewalk => {
                        self.count_retry();
                        self.discard();
                        flow = Flow::Rewalk;
                    }
                    Action::Leave(why) => flow = Flow::Exit(Exit::FallBack(why)),
                    Action::Stop => flow = Flow::Exit(Exit::Stopped),
                }
            }
            self.actions = actions;
        }
        Ok(flow)
    }

    /// Returns whether the pass has no limit on its retries, but its run is ending.
    fn must_stop_retrying(&self) -> bool {
        self.livelock_watch.is_some() && self.task.retries.is_limited()
    }

    fn count_retry(&mut self) {
        note("retried", self.inode.number(), State::Df);
        self.task.retries.count_retry();
        if let Some(watch) = &mut self.livelock_watch {
            watch.retried(self.task.retries, self.inode.number());
        }
    }

    /// Rereads the target's inode after locking it, checks that a write has blocks, and drops the cached pages of the
    /// range. Returns whether direct I/O can continue.
    fn revalidate(&mut self) -> Result<bool, IoError> {
        let filesystem = self.task.filesystem;
        let dinode = filesystem.regular(self.inode.number())?;
        if self.direction == Direction::Read {
            self.available = dinode.size.saturating_sub(self.offset as u64) as usize;
            let sectors = self
                .available
                .next_multiple_of(filesystem.volume.store().alignment());
            self.end = self.end.min(sectors).max(self.done);
        }
        let (from, to) = (self.offset + self.done, self.offset + self.end);
        let fits = match self.direction {
            Direction::Read => is_plain(&dinode),
            Direction::Write => {
                crate::vfs::check_writable(&dinode, from as u64)?;
                let range = from as u64..to as u64;
                let fits = filesystem.volume.is_writable_in_place(&dinode, range);
                fits.map_err(|error| filesystem.log_damage(error))?
            }
        };
        if fits {
            self.inode.clear(pages_of(from, to))?;
        } else {
            let extends = self.direction == Direction::Write && to as u64 > dinode.size;
            self.task.buffered.add(WhyBuffered::of(&dinode, extends));
        }
        self.dinode = Some(dinode);
        Ok(fits)
    }

    /// Takes a glock. The rules for holding a buffer's glock are here, so that they are the same for all policies. The
    /// glock gets the minimum hold time. If the task has released all its locks to wait for this glock, the node's time
    /// slice begins.
    fn take(&self, lock: InodeLock, flags: HolderFlags) -> Result<Holder, GlockError> {
        let role = match lock.state {
            State::Df => Role::Operation,
            _ => Role::Fault,
        };
        let glocks = &self.task.filesystem.glocks;
        let holder = glocks.lock(HolderRequest {
            name: GlockName::inode(lock.key.inode),
            state: lock.state,
            flags: flags | lock.flags(),
            owner: self.task.owner,
            role,
        })?;
        if self.held.is_empty() && lock.key != self.target() {
            glocks.keep_together(std::iter::once(&holder));
            if self.task.imitates_gfs2() {
                // In gfs2, the first holder after UN reads the inode before its lock call returns (`gfs2_instantiate`).
                // So even the lock cycle of `try-cycle`, which releases the glock at once, holds it for one disk read.
                // A callback during that read is delayed by the minimum hold time. The retry reports a failed read.
                let _ = self.task.filesystem.volume.inode(lock.key.inode);
            }
        }
        Ok(holder)
    }

    fn lock(&mut self, held: InodeLock, flags: HolderFlags) -> Result<(), GlockError> {
        let holder = self.take(held, flags)?;
        note("took", held.key.inode, held.state);
        self.held.insert(held.key, holder);
        Ok(())
    }

    fn attempt(&mut self, held: InodeLock, trial: Trial) -> Result<Event, IoError> {
        let (step, flags) = match trial {
            Trial::OneCallback => ("tried out of order", Trylock::Needed.asking()),
            Trial::Local => ("tried in the cache", HolderFlags::NOBLOCK),
        };
        note(step, held.key.inode, held.state);
        match self.lock(held, flags) {
            Ok(()) => Ok(Event::Granted),
            Err(GlockError::TryFailed) => {
                note("refused", held.key.inode, held.state);
                Ok(Event::Refused)
            }
            Err(error) => Err(error.into()),
        }
    }

    fn unlock(&mut self, key: Key, cycle: bool) {
        let holder = self
            .held
            .remove(&key)
            .expect("the lock set releases what it took");
        debug_assert!(
            !self.pinned.iter().any(|pinned| pinned.key == key),
            "a pin without a lock"
        );
        let (step, release) = match cycle {
            true => ("dropped for a cycle", Release::Yield),
            false => ("released", Release::Normal),
        };
        note(step, key.inode, holder.state());
        holder.release(release);
    }

    /// Submits the pending buffers and unpins them. Returns the bytes transferred.
    fn submit(&mut self) -> Result<usize, IoError> {
        if self.pending == 0 {
            return Ok(0);
        }
        if self.held.len() > 1 {
            self.task
                .filesystem
                .glocks
                .keep_together(self.held.values());
        }
        let at = (self.offset + self.done) as u64;
        let volume = &self.task.filesystem.volume;
        let dinode = self
            .dinode
            .as_ref()
            .expect("the pass has locked the target");
        let result = match self.direction {
            Direction::Read => volume.read_data(dinode, at, &self.iov, zero_user),
            Direction::Write => volume.write_data(dinode, at, &self.iov),
        };
        let wanted = self.pending;
        self.discard();
        let bytes = match result {
            Err(error) if error.raw_os_error() == Some(libc::EFAULT) => 0,
            other => other?,
        };
        self.done += bytes;
        self.short = bytes < wanted;
        if let Some(watch) = &mut self.livelock_watch {
            watch.progressed();
        }
        Ok(bytes)
    }

    /// Unpins all pages and clears the pending buffers.
    fn discard(&mut self) {
        let access = self.direction.access();
        for pinned in self.pinned.drain(..) {
            pinned.inode.unpin(pinned.index, access);
            if let Some(holder) = self.held.get(&pinned.key) {
                let left = holder.pins().fetch_sub(1, Ordering::Relaxed) - 1;
                if left == 0 && pinned.key.inode != self.inode.number() {
                    holder.set_role(Role::Fault);
                }
            }
        }
        self.iov.clear();
        self.pending = 0;
    }

    /// Faults in up to `bytes` of the buffer, and returns how many succeeded. The caller holds no lock.
    fn prefault(&self, bytes: usize) -> Result<usize, IoError> {
        let (target, access) = (self.inode.number(), self.direction.access());
        let until = self.end.min(self.done + bytes);
        let mut reached = self.done;
        for (index, piece) in self
            .pieces
            .iter()
            .enumerate()
            .skip(self.index_of(self.done))
        {
            if piece.at >= until {
                break;
            }
            if !piece.bounced
                && let Err(error) =
                    fault_in::first_page(self.task, target, &self.pieces[index..], self.end, access)
            {
                if reached == self.done {
                    return Err(error);
                }
                break;
            }
            reached = piece.end().min(until);
        }
        Ok(reached - self.done)
    }
}

/// Returns whether the I/O is a read that retries for ever, as `gfs2_file_direct_read` does. A read into a mapping of
/// its own file keeps its limit, because it could never succeed, even without another node.
fn retries_without_limit(
    task: &IoContext<'_>,
    direction: Direction,
    inode: &CachedInode,
    pieces: &[Piece],
) -> bool {
    let maps_target = |piece: &Piece| {
        piece
            .shared()
            .is_some_and(|vma| vma.inode() == inode.number())
    };
    let is_nofault_read = task.policy == Policy::Nofault && direction == Direction::Read;
    is_nofault_read && task.imitates_gfs2() && !pieces.iter().any(maps_target)
}

/// Returns the first piece that a copy of `bytes` from the start of `pieces` has not covered completely.
fn first_incomplete(pieces: &[Piece], bytes: usize) -> Option<&Piece> {
    let mut end = 0;
    pieces.iter().find(|piece| {
        end += piece.len;
        end > bytes
    })
}

/// Writes back and drops the cached pages for the inode's bytes `from..to`, under EX.
pub(super) fn clear_under_lock(
    task: &IoContext<'_>,
    inode: &CachedInode,
    from: usize,
    to: usize,
) -> Result<(), IoError> {
    let _holder = task
        .filesystem
        .hold(task.owner, inode.number(), State::Ex)?;
    inode.clear(pages_of(from, to))?;
    Ok(inode.volume.drain(GlockName::inode(inode.number()))?)
}

/// Returns the pages that the bytes `from..to` touch.
pub(super) const fn pages_of(from: usize, to: usize) -> std::ops::Range<usize> {
    from / PAGE_BYTES..to.div_ceil(PAGE_BYTES)
}
