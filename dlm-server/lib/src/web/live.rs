//! Keeps the lock server's status page current: sends each changed part to the browsers as a server-sent event.
//!
//! The server polls its cluster only while there are listeners, and once for all of them. It disconnects a listener
//! that stops reading, rather than buffer for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use glockwork_proto::{convert, wire};
use glockwork_views::graph::GraphSnapshot;
use glockwork_views::graph::part::LeftOut;
use hyper::body::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tokio_stream::StreamExt;

use super::data::{PageData, Watched};
use super::history::Recent;
use super::page;
use crate::inspect::Look;
use crate::metrics::HttpMetrics;

/// The limit on browsers that have one server's page open.
pub(super) const LISTENERS_MAX: usize = 32;

/// The limit on events queued for one listener. A listener that falls this far behind has stopped reading.
const EVENTS_QUEUED_MAX: usize = 16;

/// The shortest pause between two polls of the cluster.
const POLL_PAUSE_MIN: Duration = Duration::from_millis(500);

/// The pause is at least this multiple of a poll's duration. A slow poll means many locks, or a session that does not
/// report which of its tasks hold locks.
const PAUSE_FACTOR: u32 = 4;

/// How often an unchanged graph is resent to refresh its waiting times.
const RESEND_AFTER: Duration = Duration::from_secs(5);

/// How often the server sends a heartbeat event, which also detects closed connections. `page.js` depends on this
/// interval.
const HEARTBEAT_EVERY: Duration = Duration::from_secs(1);

/// Sets how soon a browser reconnects, in milliseconds.
const RETRY: &str = "retry: 2000\n\n";

/// Lets a request's handler control the lifetime of its connection.
#[derive(Debug, Default)]
pub(super) struct Connection {
    listens: AtomicBool,
    dropped: Notify,
}

impl Connection {
    /// Exempts the connection from the time limit.
    fn listens(&self) {
        self.listens.store(true, Ordering::Relaxed);
    }

    /// Closes the connection and discards its unsent data.
    fn close(&self) {
        self.dropped.notify_one();
    }

    /// Waits until the connection must be closed.
    pub(super) async fn closed(&self, time_limit: Duration) {
        let dropped = timeout(time_limit, self.dropped.notified()).await;
        if dropped.is_err() && self.listens.load(Ordering::Relaxed) {
            self.dropped.notified().await;
        }
    }
}

/// A part of the page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    Status,
    Graph,
    Recent,
}

impl Part {
    /// Returns the event's name, which is also the name of the element that it replaces.
    const fn name(self) -> &'static str {
        match self {
            Self::Status => "status",
            Self::Graph => "graph",
            Self::Recent => "recent",
        }
    }
}

/// The listeners of `/events`.
#[derive(Debug)]
pub(super) struct Live {
    audience: Mutex<Audience>,
    listener_added: Notify,
    metrics: HttpMetrics,
}

#[derive(Debug, Default)]
struct Audience {
    listeners: Vec<Listener>,
    /// The latest event for each part, which a new listener receives first.
    latest: BTreeMap<Part, Bytes>,
}

#[derive(Debug)]
struct Listener {
    queue: mpsc::Sender<Bytes>,
    connection: Arc<Connection>,
}

impl Live {
    pub(super) fn new(metrics: HttpMetrics) -> Self {
        Self {
            audience: Mutex::default(),
            listener_added: Notify::new(),
            metrics,
        }
    }

    /// Adds a listener. Returns `None` if there are too many.
    pub(super) fn listen(&self, connection: &Arc<Connection>) -> Option<mpsc::Receiver<Bytes>> {
        let mut audience = self.audience.lock();
        audience.listeners.retain(|one| !one.queue.is_closed());
        if audience.listeners.len() == LISTENERS_MAX {
            return None;
        }
        let (queue, events) = mpsc::channel(EVENTS_QUEUED_MAX);
        connection.listens();
        let listener = Listener {
            queue,
            connection: Arc::clone(connection),
        };
        let retry = Bytes::from_static(RETRY.as_bytes());
        for event in [&retry].into_iter().chain(audience.latest.values()) {
            self.enqueue(&listener, event);
        }
        audience.listeners.push(listener);
        self.metrics.listeners.set(audience.listeners.len() as i64);
        self.listener_added.notify_one();
        Some(events)
    }

    /// Sends a part to all listeners if it has changed.
    fn publish(&self, part: Part, html: &str) {
        let event = event(part.name(), html);
        let mut audience = self.audience.lock();
        if audience.latest.get(&part) == Some(&event) {
            return;
        }
        self.broadcast(&mut audience, &event);
        audience.latest.insert(part, event);
    }

    fn heartbeat(&self) {
        self.broadcast(&mut self.audience.lock(), &event("alive", "yes"));
    }

    fn broadcast(&self, audience: &mut Audience, event: &Bytes) {
        audience.listeners.retain(|one| self.enqueue(one, event));
        self.metrics.listeners.set(audience.listeners.len() as i64);
    }

    /// Queues an event. Returns whether to keep the listener.
    fn enqueue(&self, listener: &Listener, event: &Bytes) -> bool {
        match listener.queue.try_send(event.clone()) {
            Ok(()) => true,
            Err(mpsc::error::TrySendError::Closed(_)) => false,
            Err(mpsc::error::TrySendError::Full(_)) => {
                listener.connection.close();
                self.metrics.dropped.inc();
                false
            }
        }
    }

    fn has_listeners(&self) -> bool {
        let mut audience = self.audience.lock();
        audience.listeners.retain(|one| !one.queue.is_closed());
        self.metrics.listeners.set(audience.listeners.len() as i64);
        if audience.listeners.is_empty() {
            // These events will be stale when the next listener arrives.
            audience.latest.clear();
        }
        !audience.listeners.is_empty()
    }
}

/// Encodes an event once for all listeners. A carriage return would end a line, so it becomes a space.
fn event(name: &str, html: &str) -> Bytes {
    let mut text = format!("event: {name}\n");
    for line in html.lines() {
        text.push_str("data: ");
        text.push_str(&line.replace('\r', " "));
        text.push('\n');
    }
    text.push('\n');
    text.into()
}

/// The last graph sent, and when.
#[derive(Default)]
struct SentGraph(Option<((GraphSnapshot, LeftOut), Instant)>);

impl SentGraph {
    /// Returns whether the graph has changed or its waiting times are stale. If so, records it as sent.
    fn needs_sending(&mut self, graph: &GraphSnapshot, left_out: LeftOut) -> bool {
        let (timeless, now) = ((graph.without_times(), left_out), Instant::now());
        if let Some((before, when)) = &self.0 {
            let is_old = !graph.edges.is_empty() && now - *when >= RESEND_AFTER;
            if *before == timeless && !is_old {
                return false;
            }
        }
        self.0 = Some((timeless, now));
        true
    }
}

/// Follows the lock events of all servers while the page has listeners.
struct EventFeed<L: Look> {
    watched: Option<Watched<L>>,
    recent: Recent,
}

impl<L: Look> EventFeed<L> {
    fn new() -> Self {
        Self {
            watched: None,
            recent: Recent::default(),
        }
    }

    /// Collects events until the deadline.
    async fn follow(&mut self, data: &PageData<L>, until: Instant) {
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
    fn html(&self) -> String {
        self.recent.html()
    }

    fn on_reply(&mut self, reply: wire::WatchReply) {
        // Skip events from a newer server that this server cannot decode.
        let events = convert::events(reply.events).unwrap_or_default();
        events.into_iter().for_each(|event| self.recent.push(event));
        let missed = reply.missed.iter().map(|one| one.events);
        self.recent.miss(missed.sum());
    }
}

/// Serves the listeners, until the future is dropped.
pub(super) async fn update<L: Look>(data: &PageData<L>, live: &Live) {
    loop {
        live.listener_added.notified().await;
        // A poll can take a long time, so send heartbeats meanwhile. A frozen server keeps its connections open, and
        // the page can detect it only by the missing heartbeats.
        let heartbeats = async {
            while live.has_listeners() {
                if data.health().await.is_ok() {
                    live.heartbeat();
                }
                sleep(HEARTBEAT_EVERY).await;
            }
        };
        tokio::select! {
            biased;
            () = heartbeats => {}
            () = poll(data, live) => {}
        }
    }
}

async fn poll<L: Look>(data: &PageData<L>, live: &Live) {
    let mut sent = SentGraph::default();
    let mut feed = EventFeed::new();
    loop {
        let begun = Instant::now();
        live.publish(Part::Status, &page::cluster(data).await);
        match data.graph(String::new()).await {
            Ok((graph, left_out)) if !sent.needs_sending(&graph, left_out) => {}
            graph => live.publish(Part::Graph, &data.draw(|| page::graph(graph)).await),
        }
        let pause = POLL_PAUSE_MIN.max(begun.elapsed() * PAUSE_FACTOR);
        feed.follow(data, Instant::now() + pause).await;
        live.publish(Part::Recent, &feed.html());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn live() -> Live {
        Live::new(crate::metrics::Metrics::new().http)
    }

    #[test]
    fn a_new_listener_gets_the_latest_event() {
        let live = live();
        let connection = Arc::new(Connection::default());
        let mut first = live.listen(&connection).unwrap();
        live.publish(Part::Graph, "<p>\none</p>");
        live.publish(Part::Graph, "<p>two</p>");
        live.publish(Part::Graph, "<p>two</p>");
        let mut second = live.listen(&connection).unwrap();
        let all = |queue: &mut mpsc::Receiver<Bytes>| {
            let next = std::iter::from_fn(|| queue.try_recv().ok());
            next.map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
                .collect::<String>()
        };
        let two = "event: graph\ndata: <p>two</p>\n\n";
        let one = "event: graph\ndata: <p>\ndata: one</p>\n\n";
        assert_eq!(all(&mut first), format!("{RETRY}{one}{two}"));
        assert_eq!(all(&mut second), format!("{RETRY}{two}"));
    }

    #[test]
    fn listeners_are_limited_and_a_closed_one_frees_its_place() {
        let live = live();
        let connection = Arc::new(Connection::default());
        let mut there: Vec<_> = (0..LISTENERS_MAX)
            .map(|_| live.listen(&connection).unwrap())
            .collect();
        assert!(live.listen(&connection).is_none());
        there.pop();
        assert!(live.listen(&connection).is_some());
    }

    #[test]
    fn a_listener_that_does_not_read_is_dropped_and_counted() {
        let live = live();
        let connection = Arc::new(Connection::default());
        let slow = live.listen(&connection).unwrap();
        for number in 0..=EVENTS_QUEUED_MAX {
            live.publish(Part::Status, &number.to_string());
        }
        assert_eq!(live.audience.lock().listeners.len(), 0);
        assert_eq!(live.metrics.dropped.get(), 1);
        drop(slow);
    }
}
