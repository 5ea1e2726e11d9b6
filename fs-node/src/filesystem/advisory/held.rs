//! The range locks of one owner in one file.
//!
//! A change acquires before it releases, so the owner never loses a range that it keeps. It tries all missing locks at
//! once, and releases them if any is refused. **An owner never waits while it holds provisional locks**, since these
//! would block others needlessly and cause false deadlocks. Instead it waits for one refused lock, releases it, and
//! tries them all again. If it kept that lock, two owners could refuse each other forever.
//!
//! Requests overtake waiters (`NOORDER`), as in the kernel: only a granted lock blocks them.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::mem::take;
use std::ops::Range;
use std::sync::Arc;
use std::task::Poll;

use dlm_locks::{Guard, LockError, Owner};
use fs_core::ranges::{Access, Block, LockKind, Ranges, cover};

use super::IfHeld;
use super::caller::Caller;
use super::ranges::{Asker, RangeLocks, TRY, WAIT, mode};
use crate::filesystem::cache::CachedInode;
use crate::filesystem::error::IoError;

/// An owner's locks in a file. Dropping it unlocks all of them.
#[derive(Default)]
pub(crate) struct HeldRanges {
    ranges: Ranges,
    /// The block locks that `ranges` needs.
    cover: BTreeMap<Block, Access>,
    /// The block locks that are held. During a change, this includes provisional locks.
    guards: BTreeMap<Block, Guard>,
    /// Keeps the file open, so that it is not freed while it has locks. A mount does that itself.
    _inode: Option<Arc<CachedInode>>,
}

/// A planned change of an owner's ranges. It is valid until they change.
pub(crate) struct Change {
    ranges: Ranges,
    cover: BTreeMap<Block, Access>,
    missing: Vec<Want>,
    /// The most block locks that the owner holds during the change.
    pub(crate) blocks: usize,
    /// Whether the change only unlocks or downgrades. If so, only provisional locks can block it.
    gives_up: bool,
}

/// A block, and the access to lock it for.
type Want = (Block, Access);

/// A request, the lock held after it, and its result.
type Answered = (Want, Option<Guard>, Result<(), LockError>);

impl RangeLocks {
    /// Locks a range, or unlocks it if `kind` is `None`. Blocks the calling thread, which must not be the runtime's.
    pub(crate) fn change(
        &self,
        held: &mut HeldRanges,
        inode: u64,
        owner: Owner,
        range: Range<u64>,
        kind: Option<LockKind>,
        if_held: IfHeld,
    ) -> Result<(), IoError> {
        let change = held.plan(range, kind)?;
        self.runtime
            .block_on(held.apply(self, inode, self.task(owner), change, if_held))
    }
}

impl HeldRanges {
    pub(crate) fn new(inode: Arc<CachedInode>) -> Self {
        Self {
            _inode: Some(inode),
            ..Self::default()
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    pub(crate) const fn ranges(&self) -> &Ranges {
        &self.ranges
    }

    pub(crate) fn blocks(&self) -> usize {
        self.guards.len()
    }

    /// Plans to lock a range, or to unlock it if `kind` is `None`.
    pub(crate) fn plan(
        &self,
        range: Range<u64>,
        kind: Option<LockKind>,
    ) -> Result<Change, IoError> {
        let overlap = |own: Range<u64>| {
            own.end
                .min(range.end)
                .saturating_sub(own.start.max(range.start))
        };
        let strong_enough = self.ranges.iter().filter(|&(_, own)| Some(own) >= kind);
        let bytes_held: u64 = strong_enough.map(|(own, _)| overlap(own)).sum();
        let gives_up = kind.is_none() || bytes_held == range.end - range.start;
        let mut ranges = self.ranges.clone();
        ranges.set(range, kind);
        let cover = cover(&ranges).map_err(|_| IoError::TooManyLocks)?;
        let missing = cover
            .iter()
            .filter_map(|(&block, &access)| {
                let had = self.cover.get(&block).copied();
                let both = had.map_or(access, |had| had.and(access));
                (had != Some(both)).then_some((block, both))
            })
            .collect();
        let new = cover
            .keys()
            .filter(|block| !self.guards.contains_key(block));
        Ok(Change {
            blocks: self.blocks() + new.count(),
            ranges,
            cover,
            missing,
            gives_up,
        })
    }

    /// Makes a change. An error leaves the locks unchanged, unless the session is lost and all locks with it.
    pub(crate) async fn apply(
        &mut self,
        locks: &RangeLocks,
        inode: u64,
        caller: Caller<'_>,
        change: Change,
        if_held: IfHeld,
    ) -> Result<(), IoError> {
        // An unlock or a downgrade must fail with neither EINTR nor EAGAIN.
        let asker = &locks.asker(inode, caller, !change.gives_up).await?;
        let if_held = if change.gives_up {
            IfHeld::Wait
        } else {
            if_held
        };
        if let Err(error) = self.take(asker, &change.missing, if_held).await {
            // `settle` fails only if the session has ended, and there is already an error to return.
            let _ = self.settle(asker).await;
            return Err(error);
        }
        self.ranges = change.ranges;
        self.cover = change.cover;
        Ok(self.settle(asker).await?)
    }

    /// Tries a change, undoes it, and returns whether it was granted. Holds the door (`Asker::door`) meanwhile, so that
    /// the attempt does not make other owners' requests fail.
    pub(crate) async fn probe(
        &mut self,
        locks: &RangeLocks,
        inode: u64,
        caller: Caller<'_>,
        change: &Change,
    ) -> Result<bool, IoError> {
        let asker = &locks.asker(inode, caller, false).await?;
        let _door = asker.door().await?;
        let refused = self.try_all(asker, &change.missing).await;
        self.settle(asker).await?;
        Ok(refused?.is_none())
    }

    /// Acquires all of `wants`, or fails.
    async fn take(
        &mut self,
        asker: &Asker<'_>,
        wants: &[Want],
        if_held: IfHeld,
    ) -> Result<(), IoError> {
        // A single request is atomic, so it needs no door (see `Asker::door`).
        let mut needs_door = wants.len() > 1;
        while wants.iter().any(|want| !self.has(want)) {
            let door = match needs_door {
                true => Some(asker.door().await?),
                false => None,
            };
            let Some(refused) = self.try_all(asker, wants).await? else {
                return Ok(());
            };
            // Release the provisional locks before the door, so that its next holder does not conflict with them.
            self.settle(asker).await?;
            // Release the door before waiting: a waiter that holds it would look like a deadlock.
            if let Some(door) = door {
                door.unlock().await?;
            }
            match if_held {
                IfHeld::Wait => {
                    self.wait(asker, refused).await?;
                    if needs_door {
                        self.settle(asker).await?;
                    }
                }
                IfHeld::Fail if needs_door => return Err(IoError::WouldBlock),
                // The conflict may be with another owner's provisional lock. Retry under the door, which excludes
                // those.
                IfHeld::Fail => needs_door = true,
            }
        }
        Ok(())
    }

    fn has(&self, &(block, access): &Want) -> bool {
        let guard = self.guards.get(&block);
        guard.is_some_and(|guard| guard.mode() == mode(access))
    }

    /// Tries all missing locks at once, and returns the first that was refused.
    async fn try_all(
        &mut self,
        asker: &Asker<'_>,
        wants: &[Want],
    ) -> Result<Option<Want>, LockError> {
        let mut asked = Vec::new();
        for &want in wants {
            if self.has(&want) {
                continue;
            }
            let guard = self.guards.remove(&want.0);
            asked.push(asker.paced(ask(asker, want, guard)));
        }
        let mut refused = None;
        let mut failed = Ok(());
        for ((block, access), guard, answer) in all(asked).await {
            self.guards.extend(guard.map(|guard| (block, guard)));
            match answer {
                Ok(()) => {}
                Err(LockError::TryFailed) => {
                    refused.get_or_insert((block, access));
                }
                Err(error) => failed = Err(error),
            }
        }
        failed.map(|()| refused)
    }

    /// Waits for one lock, with no provisional locks held.
    async fn wait(&mut self, asker: &Asker<'_>, (block, access): Want) -> Result<(), IoError> {
        let had = self.cover.get(&block).copied();
        let waiting = async {
            if let Some(guard) = self.guards.get_mut(&block) {
                return guard.convert_with(mode(access), WAIT).await;
            }
            let guard = asker.request(block, mode(access), WAIT).await?;
            self.guards.insert(block, guard);
            Ok(())
        };
        if !asker.interruptible {
            return Ok(waiting.await?);
        }
        let waited = tokio::select! {
            biased;
            waited = asker.caller.wait(waiting) => waited,
            () = asker.place.deadlock(asker.caller) => Err(IoError::Deadlock),
        };
        if waited.is_err()
            && let (Some(had), Some(guard)) = (had, self.guards.get_mut(&block))
        {
            // The conversion was cancelled, or granted before that.
            guard.convert(mode(had)).await?;
        }
        waited
    }

    /// Releases or downgrades the locks that the ranges do not need. This never waits for another owner.
    ///
    /// Only the end of the session is an error. A downgrade that fails otherwise is left to the next change.
    async fn settle(&mut self, asker: &Asker<'_>) -> Result<(), LockError> {
        let mut asked = Vec::new();
        for (block, guard) in take(&mut self.guards) {
            let access = self.cover.get(&block).copied();
            if access.is_some_and(|access| guard.mode() == mode(access)) {
                self.guards.insert(block, guard);
            } else {
                asked.push(asker.paced(weaken(block, access, guard)));
            }
        }
        let mut lost = Ok(());
        for (block, guard, answer) in all(asked).await {
            self.guards.extend(guard.map(|guard| (block, guard)));
            if let Err(error @ (LockError::SessionLost(_) | LockError::Gone)) = answer {
                lost = Err(error);
            }
        }
        lost
    }
}

async fn ask(asker: &Asker<'_>, want: Want, guard: Option<Guard>) -> Answered {
    let (block, access) = want;
    if let Some(mut guard) = guard {
        let answer = guard.convert_with(mode(access), TRY).await;
        return (want, Some(guard), answer);
    }
    match asker.request(block, mode(access), TRY).await {
        Ok(guard) => (want, Some(guard), Ok(())),
        Err(error) => (want, None, Err(error)),
    }
}

async fn weaken(
    block: Block,
    access: Option<Access>,
    mut guard: Guard,
) -> (Block, Option<Guard>, Result<(), LockError>) {
    match access {
        Some(access) => {
            let answer = guard.convert(mode(access)).await;
            (block, Some(guard), answer)
        }
        None => (block, None, guard.unlock().await),
    }
}

/// Runs the futures concurrently to completion, so that all requests are sent without waiting for a reply.
async fn all<F: Future>(futures: Vec<F>) -> Vec<F::Output> {
    let mut running: Vec<_> = futures.into_iter().map(Box::pin).map(Some).collect();
    let mut done: Vec<Option<F::Output>> = running.iter().map(|_| None).collect();
    poll_fn(|context| {
        let mut pending = false;
        for (future, done) in running.iter_mut().zip(&mut done) {
            let Some(polled) = future else { continue };
            match polled.as_mut().poll(context) {
                Poll::Ready(output) => {
                    *done = Some(output);
                    *future = None;
                }
                Poll::Pending => pending = true,
            }
        }
        match pending {
            true => Poll::Pending,
            false => Poll::Ready(()),
        }
    })
    .await;
    done.into_iter().flatten().collect()
}
