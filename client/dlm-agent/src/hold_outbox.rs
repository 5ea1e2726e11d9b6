//! The replies of a JSON connection, on which one client can have many `Hold` streams.
//!
//! The reply to a ping extends the lease of all locks that the client has from that session. The client must therefore
//! learn of a lost lock before it sees a later ping's reply. So all streams append to one buffer, and never wait.

use std::collections::HashMap;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use dlm_locks::{Client, Leader};
use glockwork_proto::wire::{HoldReply, HoldRequest};
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::json;
use tokio::sync::{Notify, mpsc};
use tonic::{Code, Status};

use crate::waiters::HeldLock;

/// Beyond this many unsent bytes, a stream skips updates. Its grant and its end are always added.
const UNSENT_BYTES_MAX: usize = 64 << 10;

pub(crate) const DEADLOCK: &str =
    "the request was chosen to break a deadlock; release other locks first";

/// Returns the boot time.
pub(crate) fn now() -> Duration {
    Duration::from_micros(glockwork_clock::boot_us())
}

/// Passes a stream its first message, and later its release. Dropping it ends the stream's requests.
pub(crate) type RequestSender = mpsc::UnboundedSender<Result<HoldRequest, Status>>;

#[derive(Default)]
pub(crate) struct Outbox {
    contents: Mutex<Contents>,
    changed: Notify,
}

#[derive(Default)]
struct Contents {
    unsent: Vec<u8>,
    /// The streams that have not ended. The sender is `None` once the client has nothing more to say.
    streams: HashMap<u64, Option<RequestSender>>,
    /// The session of the latest grant.
    session: Option<Client>,
    /// Whether the client has closed its side, and whether the connection's last line has been added.
    is_closing: bool,
    is_complete: bool,
}

/// The replies of one stream.
pub(crate) struct Lines {
    outbox: Arc<Outbox>,
    stream: u64,
    /// The client's clock before it sent the request.
    clock_ms: u64,
    has_sent_grant: bool,
}

#[derive(Serialize)]
struct StateLine<'a> {
    stream: u64,
    granted: bool,
    token: u64,
    session: u64,
    believe_ms: u64,
    wanted: i32,
    value: Option<&'a [u8]>,
    value_bytes: u32,
    ticket: &'a [u8],
}

#[derive(Serialize)]
struct EndLine<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    stream: Option<u64>,
    end: &'a str,
    why: &'a str,
}

impl<'a> EndLine<'a> {
    fn new(stream: Option<u64>, error: Option<&'a Status>) -> Self {
        let why = error.map_or("", Status::message);
        let end = match error.map(Status::code) {
            None => "released",
            Some(Code::AlreadyExists) => "busy",
            Some(Code::Unavailable) => "unavailable",
            Some(Code::InvalidArgument) => "invalid",
            Some(Code::Aborted) if why != DEADLOCK => "lost",
            Some(_) => "refused",
        };
        Self { stream, end, why }
    }
}

fn append(bytes: &mut Vec<u8>, line: &impl Serialize) {
    serde_json::to_writer(&mut *bytes, line).expect("a line has only plain values");
    bytes.push(b'\n');
}

/// Returns the line with which the agent refuses a whole connection.
pub(crate) fn last_line(error: &Status) -> Vec<u8> {
    let mut bytes = Vec::new();
    append(&mut bytes, &EndLine::new(None, Some(error)));
    bytes
}

impl Outbox {
    fn change<T>(&self, change: impl FnOnce(&mut Contents) -> T) -> T {
        let result = change(&mut self.contents.lock());
        self.changed.notify_one();
        result
    }

    /// Waits for bytes to write. Returns `None` when the connection is over. Dropping the future loses none.
    pub(crate) async fn next(&self) -> Option<Vec<u8>> {
        loop {
            {
                let mut it = self.contents.lock();
                if !it.unsent.is_empty() {
                    return Some(take(&mut it.unsent));
                }
                if it.is_complete || (it.is_closing && it.streams.is_empty()) {
                    return None;
                }
            }
            self.changed.notified().await;
        }
    }

    /// Adds a stream, unless the client has only repeated its request.
    pub(crate) fn open(
        self: &Arc<Self>,
        stream: u64,
        clock_ms: u64,
        requests: RequestSender,
    ) -> Option<Lines> {
        let streams = &mut self.contents.lock().streams;
        if streams.contains_key(&stream) {
            return None;
        }
        streams.insert(stream, Some(requests));
        Some(Lines {
            outbox: Arc::clone(self),
            stream,
            clock_ms,
            has_sent_grant: false,
        })
    }

    /// Passes a stream its last message. A client that was interrupted may release a stream that it has not begun.
    pub(crate) fn release(&self, stream: u64, last: HoldRequest) {
        let sender = self.contents.lock().streams.get_mut(&stream).map(take);
        match sender {
            Some(Some(sender)) => _ = sender.send(Ok(last)),
            Some(None) => {}
            None => self.end(stream, Some(&Status::invalid_argument("no such request"))),
        }
    }

    /// Tells the client until when it may rely on its locks, by the clock that it has read before it sent the ping.
    pub(crate) fn answer_ping(&self, clock_ms: u64) {
        self.change(|it| {
            let session = it.session.as_ref();
            let lease = session.and_then(|session| session.lease().ok());
            let left_ms = lease.map_or(0, |lease| lease.left().as_millis() as u64);
            let line = json!({
                "ping": clock_ms,
                "session": session.map(|session| session.id().0),
                "believe_ms": if left_ms == 0 { 0 } else { clock_ms.saturating_add(left_ms) },
            });
            append(&mut it.unsent, &line);
        });
    }

    /// Breaks the streams that the client has not released. If it has sent an invalid line, also ends the connection.
    pub(crate) fn close(&self, why: &Status) {
        self.change(|it| {
            for sender in it.streams.values_mut().filter_map(take) {
                let _ = sender.send(Err(why.clone()));
            }
            it.is_closing = true;
            if why.code() == Code::InvalidArgument {
                it.unsent.extend(last_line(why));
                it.is_complete = true;
            }
        });
    }

    fn end(&self, stream: u64, error: Option<&Status>) {
        self.change(|it| {
            it.streams.remove(&stream);
            append(&mut it.unsent, &EndLine::new(Some(stream), error));
            it.is_complete |= stream == 0;
        });
    }
}

impl Lines {
    pub(crate) const fn is_multiplexed(&self) -> bool {
        self.stream != 0
    }

    /// Sends a lock's state. Returns false if the client has yet to read too many earlier replies.
    pub(crate) fn send_state(&mut self, state: &HoldReply, lock: Option<&HeldLock>) -> bool {
        let line = StateLine {
            stream: self.stream,
            granted: state.granted,
            token: state.token,
            session: lock.map_or(0, |lock| lock.session.id().0),
            believe_ms: self.clock_ms.saturating_add(state.believe_ms),
            wanted: state.wanted,
            value: state.value_valid.then_some(&state.value[..]),
            value_bytes: lock.map_or(0, |lock| lock.value_bytes),
            ticket: &state.ticket,
        };
        let is_update = std::mem::replace(&mut self.has_sent_grant, state.granted);
        self.outbox.change(|it| {
            if is_update && it.unsent.len() > UNSENT_BYTES_MAX {
                return false;
            }
            if state.granted && !is_update {
                it.session = lock.map(|lock| lock.session.clone());
            }
            append(&mut it.unsent, &line);
            true
        })
    }

    pub(crate) fn send_leader(&self, leader: Option<&Leader>) {
        let describe = |it: &Leader| json!({ "value": it.value, "token": it.token.0, "session_name": it.session_name });
        let line = json!({ "stream": self.stream, "leader": leader.map(describe) });
        self.outbox.change(|it| append(&mut it.unsent, &line));
    }

    pub(crate) fn end(self, result: &Result<(), Status>) {
        self.outbox.end(self.stream, result.as_ref().err());
    }
}
