//! The lock server's open streams to client sessions. Each stream has a queue of unsent messages, its *outbox*. This
//! module also tracks the inspection queries that ask a session for its lock holders or its glocks (cached locks).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use dlm_core::SessionId;
use dlm_core::link::{FromServer, StreamRefusal};
use glockwork_net::outbox::{Outbox, Queue};
use glockwork_proto::glocks::{GlocksQuery, GlocksReport};
use glockwork_proto::holders::{HoldersReport, QueryId};
use glockwork_proto::link::FromServerFrame;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::oneshot;
use tonic::Status;

use crate::error::Stopping;
use crate::limits::{LOOKS_MAX, OUTPUTS_QUEUED_MAX};
use crate::machine::StreamId;

/// The unsent messages of one stream.
#[derive(Debug, Default)]
pub(crate) struct SessionQueue {
    messages: VecDeque<FromServer>,
    holders_queries: VecDeque<QueryId>,
    glocks_queries: VecDeque<GlocksQuery>,
    /// Whether a frame was taken since the last [`SessionQueue::has_waited`].
    has_progressed: bool,
    /// The status that ends the stream after all messages.
    last: Option<Status>,
    /// Counts the frames sent.
    sent: Counter,
}

impl Queue for SessionQueue {
    type Item = Result<FromServerFrame, Status>;

    fn take(&mut self) -> Option<Self::Item> {
        let mut frame = FromServerFrame::of_queue(&mut self.messages);
        frame.holders_query = self.holders_queries.pop_front();
        frame.glocks_query = self.glocks_queries.pop_front();
        if frame == FromServerFrame::default() {
            return self.last.take().map(Err);
        }
        self.sent.inc();
        self.has_progressed = true;
        Some(Ok(frame))
    }
}

impl SessionQueue {
    /// Returns whether messages are queued and no frame was taken since the last call.
    fn has_waited(&mut self) -> bool {
        !std::mem::take(&mut self.has_progressed) && !self.messages.is_empty()
    }

    /// Drops all queued messages and ends the stream with this status.
    pub(crate) fn fail(&mut self, status: Status) {
        *self = Self {
            last: Some(status),
            ..Self::new(self.sent.clone())
        };
    }

    pub(crate) fn new(sent: Counter) -> Self {
        Self {
            sent,
            ..Self::default()
        }
    }
}

pub(crate) type SessionOutbox = Outbox<SessionQueue>;

#[derive(Debug)]
struct Connected {
    session: SessionId,
    outbox: Arc<SessionOutbox>,
    /// Whether the outbox has *lazy* messages, which wait to be sent with a later one (`Flush::Piggyback`).
    lazy: bool,
}

/// When a message must be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flush {
    /// As soon as the transport takes it.
    Now,
    /// With the next message, or at the second call of [`Sessions::flush_lazy`] at the latest. No client waits for such
    /// a message, and a separate frame would cost both ends as much as an urgent frame does.
    Piggyback,
}

/// All open streams, and the queries that have no reply yet.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    streams: BTreeMap<StreamId, Connected>,
    by_session: BTreeSet<(SessionId, StreamId)>,
    /// The streams that have [`Connected::lazy`] set.
    lazy: Vec<StreamId>,
    last_query: u64,
    holders: BTreeMap<QueryId, oneshot::Sender<HoldersReport>>,
    glocks: BTreeMap<QueryId, oneshot::Sender<GlocksReport>>,
}

impl Sessions {
    pub(super) fn opened(
        &mut self,
        stream: StreamId,
        session: SessionId,
        outbox: Arc<SessionOutbox>,
    ) {
        let connected = Connected {
            session,
            outbox,
            lazy: false,
        };
        self.streams.insert(stream, connected);
        self.by_session.insert((session, stream));
    }

    fn remove(&mut self, stream: StreamId) -> Option<Connected> {
        let connected = self.streams.remove(&stream)?;
        self.by_session.remove(&(connected.session, stream));
        Some(connected)
    }

    pub(super) fn session_of(&self, stream: StreamId) -> Option<SessionId> {
        Some(self.streams.get(&stream)?.session)
    }

    pub(super) fn len(&self) -> usize {
        self.streams.len()
    }

    /// Queues messages for a stream. Returns false if the queue is full. It has room for all unacknowledged
    /// events plus slot maps, so a full queue means that the client does not read.
    pub(super) fn send(
        &mut self,
        stream: StreamId,
        messages: impl Iterator<Item = (FromServer, Flush)>,
    ) -> bool {
        let Some(connected) = self.streams.get_mut(&stream) else {
            return true;
        };
        let lazy = &mut connected.lazy;
        connected.outbox.put_along(|queue| {
            let mut wakes = false;
            for (message, flush) in messages {
                if queue.messages.len() >= OUTPUTS_QUEUED_MAX {
                    queue.fail(Status::resource_exhausted(format!(
                        "{OUTPUTS_QUEUED_MAX} messages are waiting to be read; open a new stream, and keep reading \
                         it while sending"
                    )));
                    return (false, true);
                }
                queue.messages.push_back(message);
                wakes |= flush == Flush::Now;
            }
            if !wakes && !std::mem::replace(lazy, true) { self.lazy.push(stream); }
            (true, wakes)
        })
    }

    pub(super) const fn has_lazy(&self) -> bool {
        !self.lazy.is_empty()
    }

    /// Sends the lazy messages that have not been piggybacked on a later message.
    pub(super) fn flush_lazy(&mut self) {
        self.lazy.retain(|stream| {
            let Some(connected) = self.streams.get_mut(stream) else {
                return false;
            };
            connected.outbox.wake_for(|queue| {
                connected.lazy = !queue.messages.is_empty();
                queue.has_waited()
            });
            connected.lazy
        });
    }

    /// Ends a stream with a reason.
    pub(super) fn end(&mut self, stream: StreamId, why: StreamRefusal) {
        if let Some(connected) = self.remove(stream) {
            connected
                .outbox
                .put(|queue| queue.messages.push_back(FromServer::Refused { why }));
            connected.outbox.end();
        }
    }

    /// Ends all streams, because the server stops.
    pub(super) fn stop(&mut self) {
        for connected in std::mem::take(&mut self.streams).into_values() {
            connected
                .outbox
                .put(|queue| queue.last = Some(Stopping.into()));
            connected.outbox.end();
        }
    }

    pub(super) fn closed(&mut self, stream: StreamId) {
        if let Some(connected) = self.remove(stream) {
            connected.outbox.end();
        }
    }

    /// Asks a session for its local holders. There is no reply if it has no stream to this server.
    pub(super) fn ask_holders(
        &mut self,
        session: SessionId,
        answer: oneshot::Sender<HoldersReport>,
    ) {
        forget_abandoned(&mut self.holders);
        let query = self.next_question();
        if self.ask(session, |queue| limited(&mut queue.holders_queries, query))
            && self.holders.len() < LOOKS_MAX * self.streams.len()
        {
            self.holders.insert(query, answer);
        }
    }

    /// Asks a session for a page of its glocks.
    pub(super) fn ask_glocks(
        &mut self,
        session: SessionId,
        after: GlocksQuery,
        answer: oneshot::Sender<GlocksReport>,
    ) {
        forget_abandoned(&mut self.glocks);
        let query = self.next_question();
        let asked = GlocksQuery { query, ..after };
        if self.ask(session, |queue| limited(&mut queue.glocks_queries, asked))
            && self.glocks.len() < LOOKS_MAX * self.streams.len()
        {
            self.glocks.insert(query, answer);
        }
    }

    pub(super) fn reported(
        &mut self,
        holders: Option<HoldersReport>,
        glocks: Option<GlocksReport>,
    ) {
        if let Some(report) = holders
            && let Some(asked) = self.holders.remove(&report.query)
        {
            // The caller may have gone.
            let _ = asked.send(report);
        }
        if let Some(report) = glocks
            && let Some(asked) = self.glocks.remove(&report.query)
        {
            let _ = asked.send(report);
        }
    }

    fn next_question(&mut self) -> QueryId {
        self.last_query += 1;
        QueryId(self.last_query)
    }

    /// Sends a query over the session's newest stream. Returns whether the session has a stream.
    fn ask(&self, session: SessionId, put: impl FnOnce(&mut SessionQueue)) -> bool {
        let all = (session, StreamId(0))..=(session, StreamId(u64::MAX));
        let newest = self.by_session.range(all).next_back();
        let newest = newest.and_then(|(_, stream)| self.streams.get(stream));
        newest.map(|connected| connected.outbox.put(put)).is_some()
    }
}

/// Forgets the oldest abandoned queries. All queries have the same timeout, so any other abandoned queries are
/// forgotten soon afterwards.
fn forget_abandoned<T>(asked: &mut BTreeMap<QueryId, oneshot::Sender<T>>) {
    while let Some(oldest) = asked.first_entry().filter(|one| one.get().is_closed()) {
        oldest.remove();
    }
}

/// Appends a query. At most `LOOKS_MAX` can be in progress, so beyond that the oldest is abandoned: drop it.
fn limited<T>(queries: &mut VecDeque<T>, query: T) {
    if queries.len() >= LOOKS_MAX {
        queries.pop_front();
    }
    queries.push_back(query);
}
