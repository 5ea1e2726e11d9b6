//! flock(2) for files that programs have open in a FUSE mount.
//!
//! `flock.rs` implements flock(2) with a glock, a cluster lock that the node caches after an unlock. But programs
//! expect Linux's rules: the lock is free on all nodes when an unlock returns, a waiter blocks no other request, and a
//! downgrade is atomic. So a mount takes a plain, uncached lock from the lock manager instead. That lock has the same
//! resource name as the glock, so the two kinds exclude each other. A file that is locked often gets an exclusive
//! *delegation* (`member.rs`), which keeps those rules.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dlm_locks::{Guard, LockError, Mode, RequestFlags};
use fs_core::ranges::{Access, Block};
use tokio::time::sleep;

use super::blocks::Blocks;
use super::caller::{Caller, GRACE};
use super::delegations::{Family, File};
use super::flock::TRIES_AFTER_MS;
use super::member::Member;
use super::ranges::{RangeLocks, TRY, WAIT, mode};
use super::{IfHeld, LockKind};
use crate::error::IoError;

/// The flock(2) lock of one open file, if it has one. Dropping it unlocks.
#[derive(Default)]
pub struct HeldFile {
    guard: Option<Guard>,
    /// The open file's entry in a delegation, which stands for the guard.
    member: Option<Member>,
}

impl HeldFile {
    pub const fn is_held(&self) -> bool {
        self.guard.is_some() || self.member.is_some()
    }

    /// Takes or converts the lock. As in Linux, a conversion that conflicts releases the old lock.
    pub async fn lock(
        &mut self,
        locks: &Arc<RangeLocks>,
        inode: u64,
        caller: Caller<'_>,
        kind: LockKind,
        if_held: IfHeld,
    ) -> Result<(), IoError> {
        let (file, none) = ((inode, Family::Flock), &mut Blocks::default());
        if !self.is_held() {
            self.member = match kind {
                LockKind::Exclusive => Member::join(locks, file, caller, none, kind).await,
                LockKind::Shared => Member::join_present(locks, file, caller, none, kind),
            };
        }
        if self.change_locally(locks, file, caller, Some(kind)).await? {
            return Ok(());
        }
        let mode = mode(Access::whole(kind));
        if let Some(guard) = &mut self.guard {
            match guard.convert_with(mode, TRY).await {
                Err(LockError::TryFailed) => self.unlock(locks, inode, caller).await?,
                converted => return Ok(converted?),
            }
        }
        let ask = |flags| locks.request_flock(inode, mode, flags, caller.owner);
        // Even a blocking request starts with a trylock, so that a signal cannot keep it from taking a free lock.
        let mut tried = ask(TRY | RequestFlags::NOQUEUEBAST).await;
        if if_held == IfHeld::Wait && matches!(tried, Err(LockError::TryFailed)) {
            self.guard = Some(caller.wait(ask(WAIT)).await?);
            return Ok(());
        }
        // The retries also give another mount time to learn of a close, which its kernel reports late.
        for pause in TRIES_AFTER_MS {
            if !matches!(tried, Err(LockError::TryFailed)) {
                break;
            }
            sleep(Duration::from_millis(pause)).await;
            tried = ask(TRY).await;
        }
        self.guard = Some(match tried {
            Err(LockError::TryFailed) => {
                // The conflict may be with a delegation, which the serialization lock ends.
                let asker = locks.asker(file, caller, true).await?;
                let _serialization = asker.serialize(Mode::Pr, IfHeld::Fail).await?;
                caller
                    .unless_interrupted(GRACE, ask(TRY | caller.patience()))
                    .await?
            }
            tried => tried?,
        });
        Ok(())
    }

    pub async fn unlock(
        &mut self,
        locks: &Arc<RangeLocks>,
        inode: u64,
        caller: Caller<'_>,
    ) -> Result<(), IoError> {
        let file = (inode, Family::Flock);
        self.change_locally(locks, file, caller, None).await?;
        if let Some(guard) = self.guard.take() {
            guard.unlock().await?;
        }
        Ok(())
    }

    /// Changes the lock under a delegation. Returns false if the open file has none, or if the delegation has ended.
    async fn change_locally(
        &mut self,
        locks: &Arc<RangeLocks>,
        file: File,
        caller: Caller<'_>,
        kind: Option<LockKind>,
    ) -> Result<bool, IoError> {
        let Some(member) = self.member.take() else {
            return Ok(false);
        };
        let asker = &locks.asker(file, caller, false).await?;
        let cover = BTreeMap::from_iter(kind.map(|kind| (Block::WHOLE, Access::whole(kind))));
        let is_changed = member.change(asker, &cover, LockKind::Exclusive).await?;
        if !is_changed {
            self.guard = member.leave(asker).await?.remove(&Block::WHOLE);
        } else if kind.is_some() {
            self.member = Some(member);
        }
        Ok(is_changed)
    }
}
