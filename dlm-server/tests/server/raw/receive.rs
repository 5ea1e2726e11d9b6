//! The methods with which `Raw`, a minimal client for tests of the lock server, reads replies, callbacks and queries.

use dlm_core::link::{Done, Event, FromServer, SlotMap};
use dlm_core::{Mode, Status};
use glockwork_proto::glocks::GlocksQuery;
use glockwork_proto::holders::HoldersReport;
use glockwork_proto::link::ToServerFrame;
use glockwork_proto::render;

use super::{Raw, Received};

impl Raw {
    /// Waits for the next event.
    pub(crate) async fn event(&mut self) -> Event {
        loop {
            if let Some(event) = self.events.pop_front() {
                return event;
            }
            self.read_frame().await;
        }
    }

    async fn read_frame(&mut self) {
        let frame = self.link.next().await.unwrap();
        let frame = frame.expect("the stream goes on");
        self.queries.extend(frame.holders_query);
        self.glocks_queries.extend(frame.glocks_query);
        for message in frame.messages {
            match message {
                // Drop events that were already received.
                FromServer::Event { sequence, .. } if sequence <= self.seen => {}
                FromServer::Event {
                    sequence, event, ..
                } => {
                    assert_eq!(sequence, self.seen + 1, "no event is left out");
                    self.seen = sequence;
                    self.events.push_back(event);
                }
                FromServer::Map(map) => self.learn(map),
                other => panic!("unexpected {other:?}"),
            }
        }
    }

    /// Records the epoch of each slot (a partition of the resources), which operations must carry.
    pub(super) fn learn(&mut self, map: SlotMap) {
        let places = map.slots.into_iter();
        self.epochs.extend(places.map(|it| (it.slot, it.epoch)));
    }

    /// Returns the next completion or blocking callback, and skips `Queued` events.
    pub(crate) async fn received(&mut self) -> Received {
        loop {
            match self.event().await {
                Event::Queued { .. } => {}
                Event::Done(done) => {
                    self.tokens.push(done.token);
                    return Received::Done(done.lock.0, done.status, done.mode);
                }
                Event::Blocking { lock, mode } => return Received::Blocking(lock.0, mode),
                other => panic!("unexpected {other:?}"),
            }
        }
    }

    /// Returns the next event, which must be a completion.
    pub(crate) async fn done(&mut self) -> Done {
        match self.event().await {
            Event::Done(done) => done,
            other => panic!("unexpected {other:?}"),
        }
    }

    /// Returns the number of locks in the next event, which must be `Purged`.
    pub(crate) async fn purged(&mut self) -> u32 {
        match self.event().await {
            Event::Purged { locks, .. } => locks,
            other => panic!("unexpected {other:?}"),
        }
    }

    /// Asserts that the next event reports the lock as queued.
    pub(crate) async fn queued(&mut self, lock: u64) {
        let event = self.event().await;
        assert!(
            matches!(&event, Event::Queued { lock: id, .. } if id.0 == lock),
            "{event:?}"
        );
    }

    /// Asserts that the next reply grants the lock in this mode.
    pub(crate) async fn granted(&mut self, lock: u64, mode: Mode) {
        let granted = Received::Done(lock, Status::Granted, Some(mode));
        assert_eq!(self.received().await, granted);
    }

    /// Requests a lock that is free.
    pub(crate) async fn hold(&mut self, lock: u64, name: &str, mode: Mode) {
        self.request(lock, name, mode).await;
        self.granted(lock, mode).await;
    }

    /// Unlocks, and asserts that the next reply confirms it.
    pub(crate) async fn release(&mut self, lock: u64) {
        self.unlock(lock).await;
        assert_eq!(
            self.received().await,
            Received::Done(lock, Status::Unlocked, None)
        );
    }

    /// Waits until the server asks for the session's glocks (the locks that a client caches).
    pub(crate) async fn glocks_query(&mut self) -> GlocksQuery {
        while self.glocks_queries.is_empty() {
            self.read_frame().await;
        }
        self.glocks_queries.pop_front().unwrap()
    }

    /// Waits until the server asks which tasks hold the session's locks, and answers with an empty report.
    pub(crate) async fn answer_query(&mut self) {
        while self.queries.is_empty() {
            self.read_frame().await;
        }
        let query = self.queries.pop_front().unwrap();
        let holders = Some(HoldersReport {
            query,
            tasks: Vec::new(),
            glocks: Vec::new(),
        });
        let answer = render::to_server_frame(ToServerFrame {
            holders,
            ..ToServerFrame::default()
        });
        self.link.send(answer).await;
    }
}
