//! Grants a file's advisory locks on this node, without asking the lock manager, as under a delegation in NFS.
//!
//! Normally each lock and unlock costs up to three round trips. A *delegation* avoids them. It consists of two ordinary
//! cluster locks, so other nodes need not know about delegations:
//!
//! - The lock on the whole file, which is the root of the tree of blocks (`ranges.rs`).
//! - The file's serialization lock ([`Asker::serialize`]). A non-blocking request may fail only while it holds this
//!   lock, so even a non-blocking request waits for the delegation to end, and fails only because of a real lock.
//!
//! A *shared* delegation has both locks in PR, and grants shared ranges to any number of owners, its *members*. An
//! *exclusive* delegation has both in EX, and grants any lock, but to one member at a time. A second owner on this node
//! asks the lock manager like an owner on another node, so the node needs no rules of its own for conflicts.
//!
//! An exclusive delegation keeps all other nodes from locking the file if its node dies. So a node asks for one only
//! while it has the file's glock in EX, which would keep them from the file anyway.
//!
//! A delegation ends like this:
//!
//! 1. An owner requests a conflicting lock, and this node gets a blocking callback.
//! 2. This node *publishes* its members' locks: it takes the block locks that they have skipped. The member of an
//!    exclusive delegation cannot lock the root beside the delegation, so the delegation's lock is converted for it.
//! 3. Only then does this node release the delegation's locks.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dlm_locks::internal::hand_over;
use dlm_locks::{Guard, LockError, Mode, RequestFlags};
use fs_core::ranges::{Access, Block, LockKind};
use tokio::time::sleep;

use super::blocks::Blocks;
use super::caller::Caller;
use super::delegations::{DELEGATION_TIME_MAX, Delegated, Entry, File};
use super::ranges::{Asker, DELEGATE, RangeLocks, mode};
use crate::error::IoError;

/// The pause before a retry if publishing has hit a limit of the lock manager.
const PUBLISH_PAUSE: Duration = Duration::from_millis(50);

/// An owner whose locks a delegation covers. Dropping it unlocks them.
pub(super) struct Member {
    delegation: LockKind,
    entry: Entry,
}

impl Member {
    /// Moves an owner's guards into the file's delegation, if the node has one or gets it now. The owner asks for a
    /// lock, and `kind` is the strongest kind among that lock and its others.
    pub(super) async fn join(
        locks: &Arc<RangeLocks>,
        file: File,
        caller: Caller<'_>,
        blocks: &mut Blocks,
        kind: LockKind,
    ) -> Option<Self> {
        let delegations = &locks.delegations;
        if !delegations.earn(file, kind, Instant::now()) {
            return Self::join_present(locks, file, caller, blocks, kind);
        }
        // An error can be ignored here, because the owner's own request will get it too.
        let Some(guards) = acquire(locks, file, caller, blocks, kind).await else {
            delegations.end(file);
            return None;
        };
        let entry = entry(caller, blocks);
        delegations.begin(file, kind, &entry);
        let holding = hold(Arc::clone(locks), file, kind, guards);
        locks.runtime.spawn(holding);
        Some(Self {
            delegation: kind,
            entry,
        })
    }

    /// Works like [`Self::join`], but does not count the lock towards a new delegation.
    pub(super) fn join_present(
        locks: &RangeLocks,
        file: File,
        caller: Caller<'_>,
        blocks: &mut Blocks,
        kind: LockKind,
    ) -> Option<Self> {
        let admitted = (locks.delegations).admit(file, kind, || entry(caller, blocks));
        admitted.map(|(delegation, entry)| Self { delegation, entry })
    }

    /// Gives the owner a new cover, whose strongest lock has `kind`. Returns false, and does nothing, if the delegation
    /// has ended or does not cover that kind.
    pub(super) async fn change(
        &self,
        asker: &Asker<'_>,
        cover: &BTreeMap<Block, Access>,
        kind: LockKind,
    ) -> Result<bool, LockError> {
        let mut delegated = self.entry.lock().await;
        if delegated.is_published || kind > self.delegation {
            return Ok(false);
        }
        asker.locks.client.lease()?;
        delegated.blocks.cover.clone_from(cover);
        delegated.blocks.trim(asker).await.map(|()| true)
    }

    /// Returns whether no other owner in the cluster can have a lock in the file.
    pub(super) async fn is_alone(&self) -> bool {
        self.delegation == LockKind::Exclusive && !self.entry.lock().await.is_published
    }

    /// Publishes the owner's locks, and returns their guards. The owner must not be [alone](Self::is_alone).
    pub(super) async fn leave(
        &self,
        asker: &Asker<'_>,
    ) -> Result<BTreeMap<Block, Guard>, LockError> {
        let mut delegated = self.entry.lock().await;
        publish_shared(&mut delegated, asker).await?;
        // If the session is lost, the owner may have no guard that would report that.
        asker.locks.client.lease()?;
        Ok(take(&mut delegated.blocks.guards))
    }
}

fn entry(caller: Caller<'_>, blocks: &mut Blocks) -> Entry {
    Arc::new(tokio::sync::Mutex::new(Delegated {
        owner: caller.owner,
        blocks: Blocks {
            cover: blocks.cover.clone(),
            guards: take(&mut blocks.guards),
        },
        is_published: false,
    }))
}

/// Takes the serialization lock and the whole file, unless another owner has a conflicting lock or waits for one.
/// `blocks` has the locks of the owner that asks.
async fn acquire(
    locks: &Arc<RangeLocks>,
    file: File,
    caller: Caller<'_>,
    blocks: &mut Blocks,
    kind: LockKind,
) -> Option<[Guard; 2]> {
    let (owner, flags) = (DELEGATE, RequestFlags::NOQUEUE);
    if kind == LockKind::Exclusive && !(caller.has_glock)() {
        return None;
    }
    let asker = locks.asker(file, Caller { owner, ..caller }, true);
    let asker = asker.await.ok()?;
    let mode = mode(Access::whole(kind));
    let serialization = asker.request_serialization(mode, flags).await.ok()?;
    let whole = blocks.guards.get_mut(&Block::WHOLE);
    let Some(whole) = whole.filter(|_| kind == LockKind::Exclusive) else {
        let whole = asker.request(Block::WHOLE, mode, flags);
        return Some([serialization, whole.await.ok()?]);
    };
    whole.convert_with(Mode::Ex, flags).await.ok()?;
    // Listings must not show the owner with the whole file. If this fails, the lock stays in EX, which is all that
    // mutual exclusion needs.
    let _ = hand_over(whole, Mode::Ex, DELEGATE).await;
    let whole = take(&mut blocks.guards).remove(&Block::WHOLE)?;
    Some([serialization, whole])
}

/// Keeps a delegation until it blocks a request or expires, and then ends it.
async fn hold(locks: Arc<RangeLocks>, file: File, kind: LockKind, guards: [Guard; 2]) {
    let [mut serialization, mut whole] = guards;
    tokio::select! {
        _ = serialization.blocked() => {}
        _ = whole.blocked() => {}
        () = sleep(DELEGATION_TIME_MAX) => {}
    }
    let mut whole = Some(whole);
    for member in locks.delegations.end(file) {
        // The owner can unlock between two attempts, which makes room.
        while let Some(entry) = member.upgrade()
            && publish(&locks, file, kind, entry, &mut whole)
                .await
                .is_err()
        {
            sleep(PUBLISH_PAUSE).await;
        }
    }
    // Release the lock on the whole file first, so that the serialization lock's next holder does not conflict with it.
    if let Some(whole) = whole {
        let _ = whole.unlock().await;
    }
    let _ = serialization.unlock().await;
}

/// Publishes a member's locks. The member of an exclusive delegation gets `whole`, unless it has no lock.
async fn publish(
    locks: &Arc<RangeLocks>,
    file: File,
    kind: LockKind,
    entry: Entry,
    whole: &mut Option<Guard>,
) -> Result<(), IoError> {
    let mut delegated = entry.lock().await;
    let root = delegated.blocks.cover.get(&Block::WHOLE).copied();
    // If the delegation is lost, so are the owner's locks, and the node must not grant that owner further ones.
    let (Some(root), Some(guard)) = (root, whole.as_mut().filter(|it| !it.is_lost())) else {
        delegated.is_published = true;
        return Ok(());
    };
    let owner = delegated.owner;
    let asker = &locks.asker(file, locks.task(owner), false).await?;
    if kind == LockKind::Shared {
        return Ok(publish_shared(&mut delegated, asker).await?);
    }
    let is_part = |block| block != Block::WHOLE;
    delegated.blocks.acquire_skipped(asker, is_part).await?;
    hand_over(guard, mode(root), owner).await?;
    let guards = &mut delegated.blocks.guards;
    guards.extend(whole.take().map(|guard| (Block::WHOLE, guard)));
    delegated.is_published = true;
    Ok(())
}

async fn publish_shared(delegated: &mut Delegated, asker: &Asker<'_>) -> Result<(), LockError> {
    if !delegated.is_published {
        delegated.blocks.acquire_skipped(asker, |_| true).await?;
        delegated.is_published = true;
    }
    Ok(())
}
