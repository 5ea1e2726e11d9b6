//! flock(2) for files that programs have open in a FUSE mount.
//!
//! `flock.rs` implements flock(2) with a glock, a cluster lock that the node caches after an unlock. But programs
//! expect Linux's rules: the lock is free on all nodes when an unlock returns, a waiter blocks no other request, and a
//! downgrade is atomic. So a mount takes a plain, uncached lock from the lock manager instead. That lock has the same
//! resource name as the glock, so the two kinds exclude each other.

use std::time::Duration;

use dlm_locks::{Guard, LockError, Lockspace, RequestFlags};
use fs_core::ranges::Access;
use tokio::time::sleep;

use super::caller::{Caller, GRACE};
use super::flock::{TRIES_AFTER_MS, glock_of};
use super::ranges::{TRY, WAIT, mode};
use super::{IfHeld, LockKind};
use crate::error::IoError;

/// The flock(2) lock of one open file, if it has one. Dropping it unlocks.
#[derive(Default)]
pub struct HeldFile(Option<Guard>);

impl HeldFile {
    pub const fn is_held(&self) -> bool {
        self.0.is_some()
    }

    /// Takes or converts the lock. As in Linux, a conversion that conflicts releases the old lock.
    pub async fn lock(
        &mut self,
        volume: &Lockspace,
        inode: u64,
        caller: Caller<'_>,
        kind: LockKind,
        if_held: IfHeld,
    ) -> Result<(), IoError> {
        let mode = mode(Access::whole(kind));
        if let Some(guard) = &mut self.0 {
            match guard.convert_with(mode, TRY).await {
                Err(LockError::TryFailed) => self.unlock().await?,
                converted => return Ok(converted?),
            }
        }
        let name = glock_of(inode).resource();
        let ask = |flags| volume.request(name.as_bytes(), mode, flags, caller.owner);
        // Even a blocking request starts with a trylock, so that a signal cannot keep it from taking a free lock.
        let mut tried = ask(TRY | RequestFlags::NOQUEUEBAST).await;
        if if_held == IfHeld::Wait && matches!(tried, Err(LockError::TryFailed)) {
            self.0 = Some(caller.wait(ask(WAIT)).await?);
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
        self.0 = Some(match tried {
            Err(LockError::TryFailed) => {
                caller
                    .unless_interrupted(GRACE, ask(TRY | caller.patience()))
                    .await?
            }
            tried => tried?,
        });
        Ok(())
    }

    pub async fn unlock(&mut self) -> Result<(), IoError> {
        if let Some(guard) = self.0.take() {
            guard.unlock().await?;
        }
        Ok(())
    }
}
