//! Limits on concurrent inspection requests, such as lock listings. A `Limiter` is a semaphore with a bounded queue.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;
use tonic::Status;

use crate::error::LookError;
use crate::limits::{GRAPHS_MAX, LONG_LISTINGS_MAX, LOOKS_MAX, WATCHES_MAX};

/// How long a request waits for a permit before it is refused.
const PERMIT_WAIT_MAX: Duration = Duration::from_secs(3);

/// How many requests may queue per permit.
const QUEUED_PER_PERMIT: usize = 16;

/// A listing whose client reads nothing for this long loses its permit to a waiting request.
const STALLED_AFTER: Duration = Duration::from_secs(1);

/// The limits for one kind of caller. Expensive requests have their own, so that they do not delay cheap ones.
#[derive(Debug)]
pub(super) struct Limiters {
    /// For cheap requests.
    pub(super) short: Limiter,
    /// For requests that query every session.
    pub(super) graphs: Limiter,
    /// For listings of many locks.
    pub(super) long: Limiter,
    /// For streams of live events.
    pub(super) watches: Arc<Semaphore>,
}

impl Limiters {
    pub(super) fn new(factor: usize) -> Self {
        Self {
            short: Limiter::new(factor * LOOKS_MAX),
            graphs: Limiter::new(factor * GRAPHS_MAX),
            long: Limiter::new(factor * LONG_LISTINGS_MAX),
            watches: Arc::new(Semaphore::new(WATCHES_MAX)),
        }
    }
}

/// A fixed number of permits for running requests, with a bounded queue.
#[derive(Clone, Debug)]
pub(super) struct Limiter {
    permits: Arc<Semaphore>,
    queue: Arc<Semaphore>,
    queue_max: usize,
}

impl Limiter {
    pub(super) fn new(permits: usize) -> Self {
        let queue_max = permits * QUEUED_PER_PERMIT;
        Self {
            permits: Arc::new(Semaphore::new(permits)),
            queue: Arc::new(Semaphore::new(queue_max)),
            queue_max,
        }
    }

    /// Waits for a permit, in the order of arrival.
    pub(super) async fn acquire(&self) -> Result<OwnedSemaphorePermit, LookError> {
        let _queued = self.queue.try_acquire().map_err(|_| LookError::Looks)?;
        let permit = timeout(PERMIT_WAIT_MAX, Arc::clone(&self.permits).acquire_owned()).await;
        permit.ok().and_then(Result::ok).ok_or(LookError::Looks)
    }

    /// Returns whether all permits are taken and a request waits for one.
    fn has_waiters(&self) -> bool {
        self.permits.available_permits() == 0 && self.queue.available_permits() < self.queue_max
    }
}

/// The channel to a listing's client, and the listing's permit.
pub(super) struct PageSender<T> {
    to: mpsc::Sender<Result<T, Status>>,
    limiter: Limiter,
    permit: Option<OwnedSemaphorePermit>,
}

impl<T> PageSender<T> {
    pub(super) async fn acquire(
        limiter: &Limiter,
        to: mpsc::Sender<Result<T, Status>>,
    ) -> Result<Self, LookError> {
        let (permit, limiter) = (Some(limiter.acquire().await?), limiter.clone());
        Ok(Self {
            to,
            limiter,
            permit,
        })
    }

    /// Releases the current permit, and waits for one from another limiter.
    pub(super) async fn move_to(&mut self, limiter: Limiter) -> Result<(), LookError> {
        (self.permit, self.limiter) = (None, limiter);
        self.permit = Some(self.limiter.acquire().await?);
        Ok(())
    }

    /// Sends a page once the client has read the previous one. Fails if the client stalls while other requests wait.
    pub(super) async fn send(&self, page: T) -> Result<(), Status> {
        loop {
            if let Ok(free) = timeout(STALLED_AFTER, self.to.reserve()).await {
                free.map_err(|_| Status::cancelled("the reader has gone"))?
                    .send(Ok(page));
                return Ok(());
            }
            if self.limiter.has_waiters() {
                return Err(Status::resource_exhausted(
                    "the listing was not read while other queries waited; try again, and write it to a file",
                ));
            }
        }
    }

    /// Frees the permit, and tells the reader of a failure.
    pub(super) async fn end(self, outcome: Result<(), Status>) {
        drop(self.permit);
        if let Err(why) = outcome {
            // The reader may have gone.
            let _ = self.to.send(Err(why)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stalled_reader_loses_its_permit_but_a_running_request_does_not() {
        let limiter = Limiter::new(1);
        let (to, mut pages) = mpsc::channel(1);
        let sender = PageSender::acquire(&limiter, to).await.unwrap();
        sender.send(1).await.unwrap();
        tokio::spawn(async move {
            let outcome = sender.send(2).await;
            sender.end(outcome).await;
        });
        let _permit = limiter.acquire().await.unwrap();
        assert_eq!(pages.recv().await.unwrap().unwrap(), 1);
        let why = pages.recv().await.unwrap().unwrap_err();
        assert!(why.message().contains("was not read"), "{why}");
        assert_eq!(limiter.acquire().await.unwrap_err(), LookError::Looks);
    }
}
