//! Lists the cluster's fcntl(2) byte-range locks, to find a conflicting lock (`F_GETLK`) or a deadlock.
//!
//! The lock manager sees each range as locks on *blocks*, the nodes of a tree over the file's bytes. It does not see
//! the ranges that a node grants itself under a *delegation*.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use dlm_admin::inspect::{self, InspectError};
use dlm_locks::internal::{LocalLock, local_locks};
use dlm_locks::{Mode, Owner};
use fs_core::ranges::{self, Access, Claim, LockKind, covered, gives_up};
use tokio::time::sleep;

use super::IfHeld;
use super::caller::Caller;
use super::delegations::Family;
use super::ranges::{DELEGATE, RangeLocks, SERIALIZATION_SUFFIX, mode, named_block};
use crate::error::IoError;

/// How long an owner waits before its first deadlock check. Few waits last that long. The interval then doubles,
/// because each check lists all locks.
const DEADLOCK_CHECK_FIRST: Duration = Duration::from_millis(250);
const DEADLOCK_CHECK_EVERY_MAX: Duration = Duration::from_secs(8);

/// The delay before a second listing confirms a deadlock. The lock manager's own search uses the same delay.
const CONFIRM_AFTER: Duration = Duration::from_millis(50);

/// A lock on a range, as the lock manager shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeLock {
    /// In bytes.
    pub range: Range<u64>,
    pub kind: LockKind,
    /// The name of the owner's node in the cluster; empty if the node has no lock server.
    pub node: String,
    /// That node's session.
    pub session: u64,
    /// The owner's number on the node.
    pub task: u64,
}

impl RangeLocks {
    /// Makes all nodes end their delegations of the file (`member.rs`), so that the lock manager sees all locks that
    /// conflict with a lock of `kind`.
    pub(crate) async fn end_delegations(
        self: &Arc<Self>,
        inode: u64,
        owner: Owner,
        kind: LockKind,
    ) -> Result<(), IoError> {
        let file = (inode, Family::Fcntl);
        let asker = self.asker(file, self.task(owner), false).await?;
        let mode = mode(Access::whole(kind));
        asker.serialize(mode, IfHeld::Wait).await.map(drop)
    }

    /// Finds the first lock of another owner that conflicts with the requested range. The search misses locks that a
    /// node has granted under a delegation since the last `HeldRanges::probe` or [`Self::end_delegations`].
    pub async fn in_the_way(
        &self,
        inode: u64,
        owner: Owner,
        range: &Range<u64>,
        kind: LockKind,
    ) -> Result<Option<RangeLock>, IoError> {
        let me = self.cluster_owner(owner);
        let mut owners: BTreeMap<ranges::Owner, (String, Vec<_>)> = BTreeMap::new();
        let note = |claim: Claim, node: String| {
            if let Some(held) = named_block(inode, &claim.name).zip(claim.held)
                && claim.owner != me
                && claim.owner.task != DELEGATE.0
            {
                let (_, blocks) = owners.entry(claim.owner).or_insert((node, Vec::new()));
                blocks.push(held);
            }
        };
        self.list_locks(note).await?;
        let mut found = owners.into_iter().filter_map(|(owner, (node, blocks))| {
            let (range, kind) = covered(blocks).in_the_way(range, kind)?;
            Some(RangeLock {
                range,
                kind,
                node,
                session: owner.session,
                task: owner.task,
            })
        });
        Ok(found.next())
    }

    fn cluster_owner(&self, owner: Owner) -> ranges::Owner {
        ranges::Owner {
            session: self.client.id().0,
            task: owner.0,
        }
    }

    /// Calls `note` for each lock of the lockspace, with its node's name. Fails if the listing is incomplete.
    async fn list_locks(&self, mut note: impl FnMut(Claim, String)) -> Result<(), IoError> {
        if let Some(locks) = local_locks(&self.client, &self.name) {
            for lock in locks {
                note(self.local_claim(&lock), String::new());
            }
            return Ok(());
        }
        let failure = |why: String| IoError::Lock(format!("cannot list the range locks: {why}"));
        let mut listed = match inspect::locks(self.client.servers(), Some(&self.name)).await {
            Ok(listed) => listed,
            // The first range lock opens the lockspace, so there are no locks.
            Err(InspectError::NotFound { .. }) => return Ok(()),
            Err(error) => return Err(failure(error.to_string())),
        };
        while let Some(resource) = listed
            .next_whole()
            .await
            .map_err(|error| failure(error.to_string()))?
        {
            for lock in resource.locks {
                let claim = Claim {
                    name: resource.object.name.as_bytes().to_vec(),
                    owner: ranges::Owner {
                        session: lock.session,
                        task: lock.owner,
                    },
                    lock: lock.lock,
                    token: lock.token,
                    held: lock.granted.and_then(access),
                    wanted: lock.requested.and_then(access),
                    waited_us: lock.age_us,
                };
                note(claim, lock.session_name);
            }
        }
        let coverage = listed.coverage();
        match coverage.is_whole() {
            true => Ok(()),
            false => Err(failure(coverage.complaints().join("; "))),
        }
    }

    fn local_claim(&self, lock: &LocalLock) -> Claim {
        Claim {
            name: lock.name.as_bytes().to_vec(),
            owner: self.cluster_owner(Owner(lock.owner)),
            lock: lock.lock,
            token: lock.token,
            held: lock.granted.and_then(access),
            wanted: lock.requested.and_then(access),
            waited_us: lock.age_us,
        }
    }

    async fn claims(&self) -> Result<Vec<Claim>, IoError> {
        let mut claims = Vec::new();
        let note = |claim: Claim, _| {
            // A serialization lock makes a request for several blocks atomic. Its holder waits for no other owner, so
            // it cannot be part of a deadlock.
            if !claim.name.ends_with(SERIALIZATION_SUFFIX.as_bytes()) {
                claims.push(claim);
            }
        };
        self.list_locks(note).await?;
        Ok(claims)
    }

    /// Returns once the waiting `caller` is the victim of a deadlock.
    pub(super) async fn deadlock(&self, caller: Caller<'_>) {
        let me = self.cluster_owner(caller.owner);
        let mut pause = DEADLOCK_CHECK_FIRST;
        loop {
            sleep(pause).await;
            pause = (2 * pause).min(DEADLOCK_CHECK_EVERY_MAX);
            if !(caller.may_hold)() {
                continue;
            }
            let _searching = self.searching.lock().await;
            // If the listing fails or is incomplete, try again later.
            let Ok(before) = self.claims().await else {
                continue;
            };
            if !gives_up(&before, &before, me) {
                continue;
            }
            sleep(CONFIRM_AFTER).await;
            let now = self.claims().await;
            if now.is_ok_and(|now| gives_up(&before, &now, me)) {
                return;
            }
        }
    }
}

fn access(mode: Mode) -> Option<Access> {
    Access::from_number(mode as u8)
}
