//! Follows the lock events of all servers while the page has listeners.

use glockwork_proto::{convert, wire};
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_stream::StreamExt;

use super::data::{PageData, Watched};
use super::history::Recent;
use crate::inspect::Look;

pub(super) struct EventFeed<L: Look> {
    watched: Option<Watched<L>>,
    recent: Recent,
}

impl<L: Look> EventFeed<L> {
    pub(super) fn new() -> Self {
        Self {
            watched: None,
            recent: Recent::default(),
        }
    }

    /// Collects events until the deadline.
    pub(super) async fn follow(&mut self, data: &PageData<L>, until: Instant) {
        if self.watched.is_none() {
            // If this fails, the next call tries again.
            self.watched = data.watch().await.ok();
            let before = data.recent().await.unwrap_or_default();
            self.recent.catch_up(before);
        }
        while let Some(watched) = &mut self.watched {
            match timeout_at(until, watched.next()).await {
                Ok(Some(Ok(reply))) => self.on_reply(reply),
                Ok(Some(Err(_)) | None) => self.watched = None,
                Err(_) => return,
            }
        }
        sleep_until(until).await;
    }

    /// Renders the latest events.
    pub(super) fn html(&self) -> String {
        self.recent.html()
    }

    fn on_reply(&mut self, reply: wire::WatchReply) {
        // Skip events from a newer server that this one cannot decode.
        let events = convert::events(reply.events).unwrap_or_default();
        events.into_iter().for_each(|event| self.recent.push(event));
        let missed = reply.missed.iter().map(|one| one.events);
        self.recent.miss(missed.sum());
    }
}
