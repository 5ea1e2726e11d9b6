//! Lets a node grant a file's shared range locks locally, as long as no owner in the cluster needs an exclusive lock.
//! The idea resembles a read delegation in NFS.
//!
//! Normally each range lock costs requests to the lock manager. A file's bytes form a tree of ranges (*blocks*), and an
//! owner locks the blocks that its ranges need (its *cover*, see [`fs_core::ranges`]). A *delegation* avoids those
//! requests. It consists of two ordinary locks in PR:
//!
//! - The root of the tree, which conflicts with every exclusive lock.
//! - The file's serialization lock ([`Asker::serialize`]). A non-blocking request may fail only while it holds this
//!   lock, so even a non-blocking request waits for the delegation to end.
//!
//! A delegation ends like this:
//!
//! 1. A program on another node requests an exclusive lock, and this node gets a blocking callback.
//! 2. This node *publishes* its owners' locks: it takes the block locks that they have skipped.
//! 3. Only then does this node release the delegation's two locks.
//!
//! So a request fails only if it conflicts with a real lock, and other nodes need not know about delegations.
//!
//! This file, `blocks.rs` and `ranges.rs` import each other, because the node's `RangeLocks` contains all delegations.

use std::collections::{BTreeMap, HashMap};
use std::mem::take;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use dlm_locks::{Guard, LockError, Mode, Owner, RequestFlags};
use fs_core::ranges::{Access, Block};
use tokio::time::sleep;

use super::blocks::Blocks;
use super::caller::Caller;
use super::ranges::{Asker, RangeLocks};
use crate::filesystem::error::IoError;
use crate::filesystem::locked;

/// The owner of a delegation's own locks. No task or program has this number.
pub(super) const DELEGATE: Owner = Owner(0);

/// The number of consecutive shared locks after which a node requests a delegation. Ending a delegation costs a writer
/// three round trips.
const STREAK_MIN: u32 = 16;

/// The lifetime of a delegation. It is limited so that the lock graph shows long-term holders and idle nodes hold none.
const DELEGATION_TIME_MAX: Duration = Duration::from_secs(1);

/// The maximum number of files that have a delegation, or whose shared locks are being counted towards a delegation.
const DELEGATIONS_MAX: usize = 1024;

/// The pause before a retry if publishing has hit a limit of the lock manager.
const PUBLISH_PAUSE: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct Delegations(Mutex<HashMap<u64, Delegation>>);

enum Delegation {
    Earning { streak: u32 },
    Asking,
    Held(Vec<Weak<tokio::sync::Mutex<Delegated>>>),
}

/// An owner whose locks a delegation covers. Dropping it unlocks them.
pub(super) struct Member(Arc<tokio::sync::Mutex<Delegated>>);

/// A member's locks. No task waits for the serialization lock while it holds the mutex around them, because ending a
/// delegation needs that mutex.
struct Delegated {
    owner: Owner,
    blocks: Blocks,
    is_published: bool,
}

impl RangeLocks {
    pub(crate) fn is_delegated(&self, inode: u64) -> bool {
        let files = locked(&self.delegations.0);
        matches!(files.get(&inode), Some(Delegation::Held(_)))
    }
}

impl Delegations {
    pub(super) fn note_writer(&self, inode: u64) {
        if let Some(Delegation::Earning { streak }) = locked(&self.0).get_mut(&inode) {
            *streak = 0;
        }
    }

    /// Counts a shared lock, and returns whether the caller should ask for a delegation.
    fn earn(&self, inode: u64) -> bool {
        let mut files = locked(&self.0);
        if files.len() >= DELEGATIONS_MAX && !files.contains_key(&inode) {
            files.retain(|_, file| !matches!(file, Delegation::Earning { .. }));
            return false;
        }
        let file = files
            .entry(inode)
            .or_insert(Delegation::Earning { streak: 0 });
        let Delegation::Earning { streak } = file else {
            return false;
        };
        *streak += 1;
        let has_earned = *streak >= STREAK_MIN;
        if has_earned {
            *file = Delegation::Asking;
        }
        has_earned
    }
}

impl Member {
    /// Moves an owner's guards into the file's delegation, if the node has one or gets it now. The owner has only
    /// shared locks, and asks for another.
    pub(super) async fn join(asker: &Asker<'_>, blocks: &mut Blocks) -> Option<Self> {
        let (locks, inode) = (asker.locks, asker.inode);
        if locks.delegations.earn(inode) {
            // An error can be ignored here, because the owner's own request will get it too.
            let Ok(guards) = acquire(asker).await else {
                locked(&locks.delegations.0).remove(&inode);
                return None;
            };
            locked(&locks.delegations.0).insert(inode, Delegation::Held(Vec::new()));
            locks.runtime.spawn(hold(Arc::clone(locks), inode, guards));
        }
        let mut files = locked(&locks.delegations.0);
        let Some(Delegation::Held(members)) = files.get_mut(&inode) else {
            return None;
        };
        if members.len() == members.capacity() {
            members.retain(|member| member.strong_count() > 0);
        }
        let member = Arc::new(tokio::sync::Mutex::new(Delegated {
            owner: asker.caller.owner,
            blocks: Blocks {
                cover: blocks.cover.clone(),
                guards: take(&mut blocks.guards),
            },
            is_published: false,
        }));
        members.push(Arc::downgrade(&member));
        Some(Self(member))
    }

    /// Gives the owner a new cover of shared locks. Returns false, and does nothing, if the delegation has ended.
    pub(super) async fn change(
        &self,
        asker: &Asker<'_>,
        cover: &BTreeMap<Block, Access>,
    ) -> Result<bool, LockError> {
        let mut delegated = self.0.lock().await;
        if delegated.is_published {
            return Ok(false);
        }
        asker.locks.client.lease()?;
        delegated.blocks.cover.clone_from(cover);
        delegated.blocks.trim(asker).await.map(|()| true)
    }

    /// Publishes the owner's locks, and returns their guards.
    pub(super) async fn leave(
        &self,
        asker: &Asker<'_>,
    ) -> Result<BTreeMap<Block, Guard>, LockError> {
        let mut delegated = self.0.lock().await;
        delegated.publish(asker).await?;
        // If the session is lost, the owner may have no guard that would report that.
        asker.locks.client.lease()?;
        Ok(take(&mut delegated.blocks.guards))
    }
}

impl Delegated {
    async fn publish(&mut self, asker: &Asker<'_>) -> Result<(), LockError> {
        if !self.is_published {
            self.blocks.acquire_skipped(asker).await?;
            self.is_published = true;
        }
        Ok(())
    }
}

/// Takes the serialization lock and the whole file, unless an owner has an exclusive lock or waits for one.
async fn acquire(asker: &Asker<'_>) -> Result<[Guard; 2], IoError> {
    let caller = Caller {
        owner: DELEGATE,
        ..asker.caller
    };
    let asker = Asker { caller, ..*asker };
    let serialization = asker.serialize(Mode::Pr).await?;
    let whole = asker.request(Block::WHOLE, Mode::Pr, RequestFlags::NOQUEUE);
    Ok([serialization, whole.await?])
}

/// Keeps a delegation until it blocks a request or expires, and then ends it.
async fn hold(locks: Arc<RangeLocks>, inode: u64, [mut serialization, mut whole]: [Guard; 2]) {
    tokio::select! {
        _ = serialization.blocked() => {}
        _ = whole.blocked() => {}
        () = sleep(DELEGATION_TIME_MAX) => {}
    }
    let Some(Delegation::Held(members)) = locked(&locks.delegations.0).remove(&inode) else {
        unreachable!("only this task ends the delegation");
    };
    for member in members {
        // The owner can unlock between two attempts, which makes room.
        while publish(&locks, inode, &member, &whole).await.is_err() {
            sleep(PUBLISH_PAUSE).await;
        }
    }
    // Release the lock on the whole file first, so that the serialization lock's next holder does not conflict with it.
    let _ = whole.unlock().await;
    let _ = serialization.unlock().await;
}

async fn publish(
    locks: &Arc<RangeLocks>,
    inode: u64,
    member: &Weak<tokio::sync::Mutex<Delegated>>,
    whole: &Guard,
) -> Result<(), IoError> {
    let Some(member) = member.upgrade() else {
        return Ok(());
    };
    let mut delegated = member.lock().await;
    // If the delegation is lost, so are the owner's locks, and the node must not grant that owner further ones.
    if whole.is_lost() {
        delegated.is_published = true;
    }
    let asker = locks
        .asker(inode, locks.task(delegated.owner), false)
        .await?;
    Ok(delegated.publish(&asker).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_writer_resets_the_count_of_shared_locks_and_a_delegation_is_requested_once() {
        let delegations = Delegations::default();
        assert!((1..STREAK_MIN).all(|_| !delegations.earn(7)));
        delegations.note_writer(7);
        let asking = (1..=3 * STREAK_MIN).filter(|_| delegations.earn(7));
        assert_eq!(Vec::from_iter(asking), [STREAK_MIN]);
    }

    #[test]
    fn the_number_of_files_that_earn_a_delegation_is_limited() {
        let delegations = Delegations::default();
        let earns = |inode: &u64| (0..=STREAK_MIN).any(|_| delegations.earn(*inode));
        let files = 2 * DELEGATIONS_MAX as u64;
        (files..2 * files).for_each(|inode| assert!(!delegations.earn(inode)));
        assert_eq!((0..files).filter(earns).count(), DELEGATIONS_MAX);
    }
}
