//! Cancelling a node's start from another thread.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use crate::error::IoError;

/// Cancels the waits of [`super::Node::start_unless`] and [`super::Node::announce_unless`]. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Cancel(watch::Sender<bool>);

impl Cancel {
    /// Cancels all current and future waits.
    pub fn cancel(&self) {
        self.0.send_replace(true);
    }

    /// Runs `work`, and drops it on a cancel.
    #[doc(hidden)]
    pub async fn or<T>(&self, work: impl Future<Output = T>) -> Result<T, IoError> {
        self.or_within(Duration::ZERO, work).await
    }

    /// Runs `work`, and drops it if it is not done `grace` after a cancel.
    pub(super) async fn or_within<T>(
        &self,
        grace: Duration,
        work: impl Future<Output = T>,
    ) -> Result<T, IoError> {
        let cancelled = async {
            // This cannot fail, because `self` keeps the sender.
            let _ = self.0.subscribe().wait_for(|&cancelled| cancelled).await;
            sleep(grace).await;
        };
        tokio::select! {
            done = work => Ok(done),
            () = cancelled => Err(IoError::Interrupted),
        }
    }
}
