//! Limits on concurrent inspection requests, such as lock listings. A `Room` is a semaphore with a bounded queue, and a
//! *place* is one of its permits.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;
use tonic::Status;

use crate::error::LookError;
use crate::limits::{GRAPHS_MAX, LONG_LISTINGS_MAX, LOOKS_MAX, WATCHES_MAX};

/// How long a request waits for a place before it is refused.
const PLACE_WAIT_MAX: Duration = Duration::from_secs(3);

/// How many requests may queue per place.
const QUEUED_PER_PLACE: usize = 16;

/// A listing whose client reads nothing for this long loses its place to a waiting request.
const STALLED_AFTER: Duration = Duration::from_secs(1);

/// The limits for one kind of caller. Expensive requests have their own, so that they do not delay cheap ones.
#[derive(Debug)]
pub(super) struct Rooms {
    /// For cheap requests.
    pub(super) short: Room,
    /// For requests that query every session.
    pub(super) graphs: Room,
    /// For listings of many locks.
    pub(super) long: Room,
    /// For streams of live events.
    pub(super) watches: Arc<Semaphore>,
}

impl Rooms {
    pub(super) fn new(factor: usize) -> Self {
        Self {
            short: Room::new(factor * LOOKS_MAX),
            graphs: Room::new(factor * GRAPHS_MAX),
            long: Room::new(factor * LONG_LISTINGS_MAX),
            watches: Arc::new(Semaphore::new(WATCHES_MAX)),
        }
    }
}

/// A fixed number of places for running requests, with a bounded queue.
#[derive(Clone, Debug)]
pub(super) struct Room {
    places: Arc<Semaphore>,
    queue: Arc<Semaphore>,
    queue_max: usize,
}

impl Room {
    pub(super) fn new(places: usize) -> Self {
        let queue_max = places * QUEUED_PER_PLACE;
        Self {
            places: Arc::new(Semaphore::new(places)),
            queue: Arc::new(Semaphore::new(queue_max)),
            queue_max,
        }
    }

    /// Waits for a place, in the order of arrival.
    pub(super) async fn enter(&self) -> Result<OwnedSemaphorePermit, LookError> {
        let _queued = self.queue.try_acquire().map_err(|_| LookError::Looks)?;
        let place = timeout(PLACE_WAIT_MAX, Arc::clone(&self.places).acquire_owned()).await;
        place.ok().and_then(Result::ok).ok_or(LookError::Looks)
    }

    /// Returns whether all places are taken and a request waits for one.
    fn is_wanted(&self) -> bool {
        self.places.available_permits() == 0 && self.queue.available_permits() < self.queue_max
    }
}

/// The channel to a listing's client, and the listing's place.
pub(super) struct Reader<T> {
    to: mpsc::Sender<Result<T, Status>>,
    room: Room,
    place: Option<OwnedSemaphorePermit>,
}

impl<T> Reader<T> {
    pub(super) async fn enter(
        room: &Room,
        to: mpsc::Sender<Result<T, Status>>,
    ) -> Result<Self, LookError> {
        let (place, room) = (Some(room.enter().await?), room.clone());
        Ok(Self { to, room, place })
    }

    /// Releases the current place, and waits for one in another room.
    pub(super) async fn move_to(&mut self, room: Room) -> Result<(), LookError> {
        (self.place, self.room) = (None, room);
        self.place = Some(self.room.enter().await?);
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
            if self.room.is_wanted() {
                return Err(Status::resource_exhausted(
                    "the listing was not read while other queries waited; try again, and write it to a file",
                ));
            }
        }
    }

    /// Frees the place, and tells the reader of a failure.
    pub(super) async fn end(self, outcome: Result<(), Status>) {
        drop(self.place);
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
    async fn a_stalled_reader_loses_its_place_but_a_running_request_does_not() {
        let room = Room::new(1);
        let (to, mut pages) = mpsc::channel(1);
        let reader = Reader::enter(&room, to).await.unwrap();
        reader.send(1).await.unwrap();
        tokio::spawn(async move {
            let outcome = reader.send(2).await;
            reader.end(outcome).await;
        });
        let _place = room.enter().await.unwrap();
        assert_eq!(pages.recv().await.unwrap().unwrap(), 1);
        let why = pages.recv().await.unwrap().unwrap_err();
        assert!(why.message().contains("was not read"), "{why}");
        assert_eq!(room.enter().await.unwrap_err(), LookError::Looks);
    }
}
