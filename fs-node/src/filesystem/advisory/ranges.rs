//! The lockspace for a node's fcntl(2) byte-range locks, and the names and modes of the locks in it.
//!
//! The lock manager knows only names, not ranges. So a file's bytes are divided into a tree of nested intervals, called
//! *blocks*, and a range is locked as a set of blocks. Under a *delegation*, a node has a shared lock on the whole file
//! and grants shared ranges itself.

use std::sync::Arc;

use dlm_locks::{Client, ClusterOptions, Guard, LockError, Lockspace, Mode, Owner, RequestFlags};
use fs_core::ranges::{Access, Block};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, OnceCell, Semaphore, watch};

use super::caller::{Caller, GRACE};
use super::delegation::Delegations;
use crate::filesystem::error::IoError;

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

/// The node's side of all locks on ranges.
pub(crate) struct RangeLocks {
    pub(super) client: Client,
    /// The lockspace's name.
    pub(super) name: String,
    options: ClusterOptions,
    opened: OnceCell<Lockspace>,
    interrupted: watch::Sender<bool>,
    operations: Semaphore,
    /// Lets one waiter at a time look for a deadlock, because the servers allow few listings at once.
    pub(super) searching: Mutex<()>,
    pub(super) delegations: Delegations,
    pub(crate) runtime: Handle,
}

/// Sends the requests of one owner for one file.
pub(super) struct Asker<'a> {
    pub(super) locks: &'a Arc<RangeLocks>,
    pub(super) lockspace: &'a Lockspace,
    pub(super) inode: u64,
    pub(super) caller: Caller<'a>,
    /// Whether its waits can be interrupted.
    pub(super) interruptible: bool,
}

impl RangeLocks {
    /// Derives the lockspace from the name and the `fenced` option of the volume's lockspace.
    pub(crate) fn new(client: &Client, volume: &str, fenced: bool, runtime: &Handle) -> Self {
        Self {
            client: client.clone(),
            name: format!("{volume}.ranges"),
            // These locks need not wait for a journal's replay, because the glocks that protect the data already wait
            // for it.
            options: ClusterOptions {
                fenced,
                ..ClusterOptions::default()
            },
            opened: OnceCell::new(),
            interrupted: watch::channel(false).0,
            operations: Semaphore::new(RANGE_OPERATIONS_MAX),
            searching: Mutex::default(),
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
            is_patient: false,
        }
    }

    /// Prepares requests of `caller` for locks in `inode`. Opens the lockspace on first use.
    pub(super) async fn asker<'a>(
        self: &'a Arc<Self>,
        inode: u64,
        caller: Caller<'a>,
        interruptible: bool,
    ) -> Result<Asker<'a>, IoError> {
        let open = || self.client.lockspace_with(&self.name, self.options);
        Ok(Asker {
            locks: self,
            lockspace: self.opened.get_or_try_init(open).await?,
            inode,
            caller,
            interruptible,
        })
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
        let name = block_name(self.inode, block);
        self.lockspace
            .request(name, mode, flags, self.caller.owner)
            .await
    }

    /// Takes the file's *serialization lock*, which makes a request for several blocks atomic. Requests for shared
    /// locks take it in PR, since they cannot refuse each other. EX also ends all delegations.
    ///
    /// Without it, two owners could each get some of the blocks and both fail. An owner never waits for a range while
    /// it holds this lock, so the lock is free again after a few round trips.
    pub(super) async fn serialize(&self, mode: Mode) -> Result<Guard, IoError> {
        let name = format!("{:x}{SERIALIZATION_SUFFIX}", self.inode);
        // If other threads of the owners wait for ranges, the lock manager may see a wait-for cycle that is not a
        // deadlock, because it resolves by itself.
        let flags = RequestFlags::NODLCKWT;
        let asking = self.lockspace.request(name, mode, flags, self.caller.owner);
        match self.interruptible {
            true => self.caller.unless_interrupted(GRACE, asking).await,
            false => Ok(asking.await?),
        }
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
