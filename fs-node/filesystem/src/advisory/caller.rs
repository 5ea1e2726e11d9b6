//! The owner that requests an advisory file lock, and the events that interrupt its waits for the lock servers.

use std::time::Duration;

use dlm_locks::{LockError, Owner, RequestFlags};
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use crate::error::IoError;

/// How long a request ignores interrupts if it is not waiting for a lock's holder. Such a request takes this long only
/// during a recovery. If interrupts ended it earlier, frequent signals could keep a program from locking a free range.
pub(super) const GRACE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy)]
pub struct Caller<'a> {
    pub owner: Owner,
    /// Ends every wait while it is true.
    pub interrupted: &'a watch::Sender<bool>,
    /// Only one request at a time may change an owner's locks in a file. If another thread of the owner has a request,
    /// this ends the current request's wait for a conflicting lock. The displaced request is repeated later.
    pub displaced: Option<&'a Notify>,
    /// Tells whether the owner may hold a byte-range lock in any file. If not, it cannot be part of a deadlock.
    pub may_hold: &'a (dyn Fn() -> bool + Sync),
    /// Tells whether the node has the file's glock in EX, so that it may ask for an exclusive delegation.
    pub has_glock: &'a (dyn Fn() -> bool + Sync),
    /// Whether a trylock waits until an unresponsive holder has reconnected or has been fenced.
    pub is_patient: bool,
}

impl Caller<'_> {
    /// Returns the flag to add to the final trylock, whose failure is reported to the caller.
    pub(super) const fn patience(&self) -> RequestFlags {
        match self.is_patient {
            true => RequestFlags::PATIENT,
            false => RequestFlags::empty(),
        }
    }

    /// Waits for the lock servers' reply to `asking`. An interrupt ends the wait, but not before `grace` has passed.
    pub(super) async fn unless_interrupted<T>(
        &self,
        grace: Duration,
        asking: impl Future<Output = Result<T, LockError>>,
    ) -> Result<T, IoError> {
        tokio::select! {
            biased;
            answer = asking => Ok(answer?),
            () = self.interrupt_after(grace) => Err(IoError::Interrupted),
        }
    }

    /// Waits for something that is normally quick, but that may be queued behind another request's long wait.
    pub async fn after_others<T>(&self, work: impl Future<Output = T>) -> Result<T, IoError> {
        self.unless_interrupted(GRACE, async { Ok(work.await) })
            .await
    }

    /// Returns once `grace` has passed and the caller is interrupted.
    async fn interrupt_after(&self, grace: Duration) {
        sleep(grace).await;
        // This cannot fail, since `self` borrows the sender.
        let _ = self.interrupted.subscribe().wait_for(|&on| on).await;
    }

    /// Waits for a lock that another owner holds. Fails with [`IoError::Interrupted`] if interrupted or displaced.
    pub(super) async fn wait<T>(
        &self,
        asking: impl Future<Output = Result<T, LockError>>,
    ) -> Result<T, IoError> {
        let waiting = self.unless_interrupted(Duration::ZERO, asking);
        let Some(displaced) = self.displaced else {
            return waiting.await;
        };
        tokio::select! {
            biased;
            answer = waiting => answer,
            () = displaced.notified() => Err(IoError::Interrupted),
        }
    }
}
