//! Takes and releases the cluster locks that implement one owner's fcntl(2) range locks in one file.
//!
//! A *block* is a node in the tree of byte ranges, and has a lock of its own. A *cover* is the set of blocks that an
//! owner's ranges need ([`fs_core::ranges`]). A file's *serialization lock* keeps owners from seeing each other's
//! unfinished attempts. Under a *delegation*, the node holds a shared lock on the whole file, and grants shared ranges
//! without their block locks.
//!
//! A change acquires its new locks before it releases the old locks, so the owner never loses a range that it keeps.
//! The change sends trylocks for all missing locks at once, and releases those locks again if any trylock fails.
//!
//! **An owner never waits while it holds provisional locks** (the locks of an unfinished change), because they would
//! block other owners needlessly and cause false deadlocks. Instead, the owner waits for one of the refused locks,
//! releases it, and repeats all trylocks. If the owner kept that lock, two owners could make each other fail forever.
//! There is one exception: the provisional locks are kept while a trylock waits for an unresponsive holder to reconnect
//! or be fenced. That wait has a time limit.
//!
//! Requests overtake waiters (`NOORDER`), as in the kernel: only a granted lock blocks them.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::mem::take;
use std::task::Poll;

use dlm_locks::{Guard, LockError, Mode, RequestFlags};
use fs_core::ranges::{Access, Block};

use super::IfHeld;
use super::caller::GRACE;
use super::ranges::{Asker, TRY, WAIT, mode};
use crate::filesystem::error::IoError;

#[derive(Default)]
pub(super) struct Blocks {
    /// The block locks that the owner's ranges need.
    pub(super) cover: BTreeMap<Block, Access>,
    /// The block locks that are held. During a change, this includes provisional locks. Under a delegation, some are
    /// missing.
    pub(super) guards: BTreeMap<Block, Guard>,
}

/// A block, and the access to lock it for.
pub(super) type Want = (Block, Access);

/// A request, the lock held after it, and its result.
type Answered = (Want, Option<Guard>, Result<(), LockError>);

impl Blocks {
    /// Acquires the block locks that a delegation let this owner skip. The node still holds the delegation, which keeps
    /// exclusive owners out, so this waits only for locks that are about to be released.
    pub(super) async fn acquire_skipped(&mut self, asker: &Asker<'_>) -> Result<(), LockError> {
        let wants = Vec::from_iter(self.cover.iter().map(|(&block, &access)| (block, access)));
        self.request_all(asker, &wants, WAIT).await.map(drop)
    }

    /// Acquires all of `wants`, or fails.
    pub(super) async fn take(
        &mut self,
        asker: &Asker<'_>,
        wants: &[Want],
        if_held: IfHeld,
    ) -> Result<(), IoError> {
        // A single request is atomic, so it needs no serialization lock (see `Asker::serialize`).
        let mut must_serialize = wants.len() > 1;
        let serialization_mode = match wants.iter().all(|&(_, access)| is_shared(access)) {
            true => Mode::Pr,
            false => Mode::Ex,
        };
        while wants.iter().any(|want| !self.has(want)) {
            let serialization = match must_serialize {
                true => Some(asker.serialize(serialization_mode).await?),
                false => None,
            };
            let refused = match if_held {
                IfHeld::Fail if must_serialize => self.try_finally(asker, wants).await?,
                _ => self.request_all(asker, wants, TRY).await?,
            };
            let Some(refused) = refused else {
                return Ok(());
            };
            // Release the provisional locks first, or the serialization lock's next holder would conflict with them.
            self.trim(asker).await?;
            // Release the serialization lock before waiting: a waiter that holds it would look like a deadlock.
            if let Some(serialization) = serialization {
                serialization.unlock().await?;
            }
            match if_held {
                IfHeld::Wait => {
                    self.wait(asker, refused).await?;
                    if must_serialize {
                        self.trim(asker).await?;
                    }
                }
                IfHeld::Fail if must_serialize => return Err(IoError::WouldBlock),
                // The conflict may be with a provisional lock or a delegation. The serialization lock excludes both.
                IfHeld::Fail => must_serialize = true,
            }
        }
        Ok(())
    }

    /// Sends trylocks for all missing locks, when the result is final and goes to the program. Returns the first lock
    /// that was refused.
    pub(super) async fn try_finally(
        &mut self,
        asker: &Asker<'_>,
        wants: &[Want],
    ) -> Result<Option<Want>, IoError> {
        let mut refused = self.request_all(asker, wants, TRY).await?;
        while let Some(want) = refused.filter(|_| asker.caller.is_patient) {
            let asking = self.acquire(asker, want, TRY | asker.caller.patience());
            match asker.caller.unless_interrupted(GRACE, asking).await {
                Ok(()) => refused = self.request_all(asker, wants, TRY).await?,
                Err(IoError::WouldBlock) => break,
                Err(error) => {
                    self.abandon(want.0).await?;
                    self.trim(asker).await?;
                    return Err(error);
                }
            }
        }
        Ok(refused)
    }

    async fn acquire(
        &mut self,
        asker: &Asker<'_>,
        (block, access): Want,
        flags: RequestFlags,
    ) -> Result<(), LockError> {
        if let Some(guard) = self.guards.get_mut(&block) {
            return guard.convert_with(mode(access), flags).await;
        }
        let guard = asker.request(block, mode(access), flags).await?;
        self.guards.insert(block, guard);
        Ok(())
    }

    /// Restores a block's old mode after a cancelled wait, because the conversion may have been granted before the
    /// cancellation.
    async fn abandon(&mut self, block: Block) -> Result<(), LockError> {
        match (self.cover.get(&block), self.guards.get_mut(&block)) {
            (Some(&had), Some(guard)) => guard.convert(mode(had)).await,
            _ => Ok(()),
        }
    }

    fn has(&self, &(block, access): &Want) -> bool {
        let guard = self.guards.get(&block);
        guard.is_some_and(|guard| guard.mode() == mode(access))
    }

    /// Asks for all missing locks at once, and returns the first that was refused.
    async fn request_all(
        &mut self,
        asker: &Asker<'_>,
        wants: &[Want],
        flags: RequestFlags,
    ) -> Result<Option<Want>, LockError> {
        let mut asked = Vec::new();
        for &want in wants {
            if self.has(&want) {
                continue;
            }
            let guard = self.guards.remove(&want.0);
            asked.push(asker.paced(ask(asker, want, guard, flags)));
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
    async fn wait(&mut self, asker: &Asker<'_>, want: Want) -> Result<(), IoError> {
        let waiting = self.acquire(asker, want, WAIT);
        if !asker.interruptible {
            return Ok(waiting.await?);
        }
        let waited = tokio::select! {
            biased;
            waited = asker.caller.wait(waiting) => waited,
            () = asker.locks.deadlock(asker.caller) => Err(IoError::Deadlock),
        };
        if waited.is_err() {
            self.abandon(want.0).await?;
        }
        waited
    }

    /// Releases or downgrades the locks that the ranges do not need. This never waits for another owner.
    ///
    /// Only the end of the session is an error. A downgrade that fails otherwise is left to the next change.
    pub(super) async fn trim(&mut self, asker: &Asker<'_>) -> Result<(), LockError> {
        let mut asked = Vec::new();
        for (block, guard) in take(&mut self.guards) {
            let access = self.cover.get(&block).copied();
            // Keep a lock in CR even if the cover needs another mode, as can happen under a delegation. CR is the
            // weakest mode that a block uses, so there is nothing to downgrade.
            if access.is_some_and(|access| [mode(access), Mode::Cr].contains(&guard.mode())) {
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

async fn ask(asker: &Asker<'_>, want: Want, guard: Option<Guard>, flags: RequestFlags) -> Answered {
    let (block, access) = want;
    if let Some(mut guard) = guard {
        let answer = guard.convert_with(mode(access), flags).await;
        return (want, Some(guard), answer);
    }
    match asker.request(block, mode(access), flags).await {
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

pub(super) const fn is_shared(access: Access) -> bool {
    matches!(access, Access::Shared | Access::SharedWithin)
}
