//! Keeps one glock from stopping the thread that frees inodes.
//!
//! A removed file may have blocks in a resource group that a dead node holds until it is fenced. If the only freeing
//! thread waited for that group, no other inode would be freed, and unlinks would soon wait too. So the thread waits
//! only briefly for a glock, and then puts the inode aside. Many inodes may need the same group, so the thread does not
//! wait for that glock again for a while, and only trylocks it.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use dlm_locks::glocks::{GlockError, Glocks, Holder, HolderRequest};
use dlm_locks::{GlockName, HolderFlags, Owner};

use crate::locked;
use crate::trylock::Trylock;

/// How long the thread waits for a glock. Unlinks may be waiting for the thread meanwhile.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// How long the thread only trylocks a glock for which it has waited in vain.
const TRIED_FOR: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Patience {
    /// The task whose waits are limited, or 0.
    task: AtomicU64,
    /// When each glock timed out.
    timed_out: Mutex<BTreeMap<GlockName, Instant>>,
}

impl Patience {
    /// Limits the waits of this task. `Owner(0)` limits none.
    pub(super) fn limit(&self, task: Owner) {
        self.task.store(task.0, Ordering::Relaxed);
    }

    pub(crate) fn limits(&self, task: Owner) -> bool {
        task != Owner(0) && task.0 == self.task.load(Ordering::Relaxed)
    }

    /// Takes a glock, or fails with [`GlockError::TimedOut`]. The request gets no unresponsive node declared dead.
    pub(crate) fn lock(
        &self,
        glocks: &Glocks,
        mut request: HolderRequest,
    ) -> Result<Holder, GlockError> {
        let has_timed_out = {
            let mut timed_out = locked(&self.timed_out);
            timed_out.retain(|_, at| at.elapsed() < TRIED_FOR);
            timed_out.contains_key(&request.name)
        };
        if has_timed_out {
            request.flags |= Trylock::Optional.asking();
            let holder = glocks.lock(request).map_err(|error| match error {
                GlockError::TryFailed => GlockError::TimedOut,
                error => error,
            })?;
            locked(&self.timed_out).remove(&request.name);
            return Ok(holder);
        }
        request.flags |= HolderFlags::OPTIONAL;
        let held = glocks.lock_within(request, WAIT_MAX);
        if matches!(held, Err(GlockError::TimedOut)) {
            locked(&self.timed_out).insert(request.name, Instant::now());
        }
        held
    }
}
