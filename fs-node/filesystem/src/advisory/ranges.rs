//! Implements a node's fcntl(2) byte-range locks with cluster locks in a lockspace of their own.
//!
//! The lock manager knows only names, not ranges. So a file's bytes are divided into a tree of nested intervals, called
//! *blocks*, and a range is locked as a set of blocks. Under a *delegation*, a node has a lock on the whole file and
//! grants ranges itself (`member.rs`).
//!
//! Each block has a lock of its own. A *cover* is the set of blocks that an owner's ranges need ([`fs_core::ranges`]).
//! A file's *serialization lock* keeps owners from seeing each other's unfinished attempts (`serialization.rs`).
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

use std::future::poll_fn;
use std::mem::take;
use std::sync::Arc;
use std::task::Poll;

use dlm_locks::{Client, ClusterOptions, Guard, LockError, Lockspace, Mode, Owner, RequestFlags};
use fs_core::ranges::{Access, Block};
use tokio::runtime::Handle;
use tokio::sync::{OnceCell, Semaphore, watch};

use super::IfHeld;
use super::blocks::Blocks;
use super::caller::{Caller, GRACE};
use super::delegations::{Delegations, Family, File};
use super::flock::glock_of;
use crate::error::IoError;

/// A trylock that ignores waiters.
pub(super) const TRY: RequestFlags = RequestFlags::NOQUEUE.union(RequestFlags::NOORDER);

/// A waiting request, which may overtake other waiters. The lock manager's deadlock check assumes that conversions are
/// granted in queue order, so it would report false deadlocks. `NODLCKWT` turns it off; `listing.rs` checks instead.
pub(super) const WAIT: RequestFlags = RequestFlags::NOORDER.union(RequestFlags::NODLCKWT);

/// The limit on concurrent trylocks and unlocks. Further operations wait, so that they never fill the session's queue,
/// which the glocks need too.
const RANGE_OPERATIONS_MAX: usize = 4096;

/// Ends the resource name of a file's serialization lock ([`Asker::serialize`]). Nodes of all versions must use the
/// same name.
pub(super) const SERIALIZATION_SUFFIX: &str = " door";

/// The node's side of all locks on ranges, and of a mount's flock(2) locks.
pub struct RangeLocks {
    pub(super) client: Client,
    /// The volume's lockspace, which has the flock(2) locks.
    volume: Lockspace,
    /// The name of the lockspace for ranges.
    pub(super) name: String,
    options: ClusterOptions,
    opened: OnceCell<Lockspace>,
    interrupted: watch::Sender<bool>,
    operations: Semaphore,
    /// Lets one waiter at a time look for a deadlock, because the servers allow few listings at once.
    pub(super) searching: tokio::sync::Mutex<()>,
    pub(super) delegations: Delegations,
    pub runtime: Handle,
}

/// Sends the requests of one owner for one file.
pub(super) struct Asker<'a> {
    pub(super) locks: &'a Arc<RangeLocks>,
    pub(super) lockspace: &'a Lockspace,
    pub(super) file: File,
    pub(super) caller: Caller<'a>,
    /// Whether its waits can be interrupted.
    pub(super) interruptible: bool,
}

impl RangeLocks {
    /// Derives the lockspace from the name and the `fenced` option of the volume's lockspace.
    pub(crate) fn new(volume: &Lockspace, fenced: bool, runtime: &Handle) -> Self {
        Self {
            client: volume.client().clone(),
            volume: volume.clone(),
            name: format!("{}.ranges", volume.name()),
            // These locks need not wait for a journal's replay, because the glocks that protect the data already wait
            // for it.
            options: ClusterOptions {
                fenced,
                ..ClusterOptions::default()
            },
            opened: OnceCell::new(),
            interrupted: watch::channel(false).0,
            operations: Semaphore::new(RANGE_OPERATIONS_MAX),
            searching: tokio::sync::Mutex::default(),
            delegations: Delegations::default(),
            runtime: runtime.clone(),
        }
    }

    /// Makes waits end with [`IoError::Interrupted`] while `on`.
    pub(crate) fn interrupt(&self, on: bool) {
        self.interrupted.send_replace(on);
    }

    /// Returns the caller for a task of the library, which has one thread.
    pub(super) fn task(&self, owner: Owner) -> Caller<'_> {
        Caller {
            owner,
            interrupted: &self.interrupted,
            displaced: None,
            may_hold: &|| true,
            // The end of a task releases its locks, so a task must never own a lock of a delegation.
            has_glock: &|| false,
            is_patient: false,
        }
    }

    /// Prepares requests of `caller` for locks in `file`. Opens the lockspace on first use.
    pub(super) async fn asker<'a>(
        self: &'a Arc<Self>,
        file: File,
        caller: Caller<'a>,
        interruptible: bool,
    ) -> Result<Asker<'a>, IoError> {
        let open = || self.client.lockspace_with(&self.name, self.options);
        let opening = self.opened.get_or_try_init(open);
        let lockspace = match interruptible {
            true => caller.unless_interrupted(GRACE, opening).await?,
            false => opening.await?,
        };
        Ok(Asker {
            locks: self,
            lockspace,
            file,
            caller,
            interruptible,
        })
    }

    /// Asks for a new flock(2) lock.
    pub(super) async fn request_flock(
        &self,
        inode: u64,
        mode: Mode,
        flags: RequestFlags,
        owner: Owner,
    ) -> Result<Guard, LockError> {
        let name = glock_of(inode).resource();
        let asking = self.volume.request(name.as_bytes(), mode, flags, owner);
        asking.await
    }

    pub fn is_delegated(&self, inode: u64) -> bool {
        self.delegations.is_held(inode)
    }
}

impl Asker<'_> {
    /// Asks for a new lock on a block.
    pub(super) async fn request(
        &self,
        block: Block,
        mode: Mode,
        flags: RequestFlags,
    ) -> Result<Guard, LockError> {
        let ((inode, family), owner) = (self.file, self.caller.owner);
        if family == Family::Flock {
            return self.locks.request_flock(inode, mode, flags, owner).await;
        }
        let name = block_name(inode, block);
        self.lockspace.request(name, mode, flags, owner).await
    }

    /// Runs an operation that waits for no other owner, once fewer than `RANGE_OPERATIONS_MAX` are running.
    pub(super) async fn paced<T>(&self, operation: impl Future<Output = T>) -> T {
        let _room = self.locks.operations.acquire().await;
        operation.await
    }
}

/// Returns the resource name of a block.
fn block_name(inode: u64, block: Block) -> String {
    format!("{inode:x} {block}")
}

/// Parses a resource name. Returns `None` unless it names a block of this file.
pub(super) fn named_block(inode: u64, name: &[u8]) -> Option<Block> {
    let (file, block) = std::str::from_utf8(name).ok()?.split_once(' ')?;
    let is_it = u64::from_str_radix(file, 16) == Ok(inode);
    is_it.then(|| block.parse().ok()).flatten()
}

/// Returns the lock manager's mode for an access.
pub(super) const fn mode(access: Access) -> Mode {
    match access {
        Access::SharedWithin => Mode::Cr,
        Access::ExclusiveWithin => Mode::Cw,
        Access::Shared => Mode::Pr,
        Access::SharedExclusiveWithin => Mode::Pw,
        Access::Exclusive => Mode::Ex,
    }
}

impl From<LockError> for IoError {
    fn from(error: LockError) -> Self {
        match error {
            LockError::TryFailed => Self::WouldBlock,
            LockError::Deadlock => Self::Deadlock,
            LockError::SessionLost(why) => Self::SessionLost(why.to_string()),
            other => Self::Lock(other.to_string()),
        }
    }
}

/// A block, and the access to lock it for.
pub(super) type Want = (Block, Access);

/// A request, the lock held after it, and its result.
type Answered = (Want, Option<Guard>, Result<(), LockError>);

impl Blocks {
    /// Acquires the block locks that a delegation let this owner skip. The node still holds the delegation, which keeps
    /// conflicting owners out, so this waits only for locks that are about to be released.
    pub(super) async fn acquire_skipped(
        &mut self,
        asker: &Asker<'_>,
        is_wanted: impl Fn(Block) -> bool,
    ) -> Result<(), LockError> {
        let all = self.cover.iter().map(|(&block, &access)| (block, access));
        let wants = Vec::from_iter(all.filter(|&(block, _)| is_wanted(block)));
        self.request_all(asker, &wants, WAIT).await.map(drop)
    }

    /// Acquires all of `wants`, or fails.
    pub(super) async fn take(
        &mut self,
        asker: &Asker<'_>,
        wants: &[Want],
        if_held: IfHeld,
    ) -> Result<(), IoError> {
        // A single request is atomic, so it needs no serialization lock (see `serialization.rs`).
        let mut must_serialize = wants.len() > 1;
        let serialization_mode = match wants.iter().all(|&(_, access)| is_shared(access)) {
            true => Mode::Pr,
            false => Mode::Ex,
        };
        while wants.iter().any(|want| !self.has(want)) {
            let serialization = match must_serialize {
                true => Some(asker.serialize(serialization_mode, if_held).await?),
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

/// The owner of a delegation's own locks. No task or program has this number.
pub(super) const DELEGATE: Owner = Owner(0);

#[cfg(test)]
mod tests {
    use super::*;

    /// The proof in `fs_core::ranges` relies on this.
    #[test]
    fn the_modes_exclude_each_other_as_the_accesses_do() {
        for one in Access::ALL {
            assert_eq!(mode(one) as u8, one.number());
            for other in Access::ALL {
                let compatible = mode(one).compatible(mode(other));
                assert_eq!(one.excludes(other), !compatible, "{one:?} {other:?}");
            }
        }
    }

    #[test]
    fn a_block_is_found_by_its_name() {
        let block: Block = "4..".parse().expect("a block");
        let name = block_name(0x102ab, block);
        assert_eq!(name, "102ab 4..");
        assert_eq!(named_block(0x102ab, name.as_bytes()), Some(block));
        assert_eq!(named_block(0x102ac, name.as_bytes()), None);
        assert_eq!(named_block(0x102ab, b"102ab door"), None);
    }
}
