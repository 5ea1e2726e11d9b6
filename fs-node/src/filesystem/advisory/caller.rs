//! The owner behind a request for an advisory file lock, and the events that cut its waits for the lock servers short.

use std::time::Duration;

use dlm_locks::{LockError, Owner};
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use crate::filesystem::error::IoError;

#[derive(Clone, Copy)]
pub(crate) struct Caller<'a> {
    pub(crate) owner: Owner,
    /// Ends every wait while it is true.
    pub(crate) interrupted: &'a watch::Sender<bool>,
    /// Only one request at a time may change an owner's locks in a file. If another thread of the owner has a request,
    /// this ends the current request's wait for a conflicting lock. The displaced request is repeated later.
    pub(crate) displaced: Option<&'a Notify>,
    /// Tells whether the owner may hold a byte-range lock in any file. If not, it cannot be part of a deadlock.
    pub(crate) may_hold: &'a (dyn Fn() -> bool + Sync),
}

impl Caller<'_> {
    /// Waits for the lock servers' answer to `asking`. An interrupt ends the wait, but not before `grace` has passed.
    pub(super) async fn unless_interrupted<T>(
        &self,
        grace: Duration,
        asking: impl Future<Output = Result<T, LockError>>,
    ) -> Result<T, IoError> {
        let interrupted = async {
            sleep(grace).await;
            // This cannot fail, since `self` borrows the sender.
            let _ = self.interrupted.subscribe().wait_for(|&on| on).await;
        };
        tokio::select! {
            biased;
            answer = asking => Ok(answer?),
            () = interrupted => Err(IoError::Interrupted),
        }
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
