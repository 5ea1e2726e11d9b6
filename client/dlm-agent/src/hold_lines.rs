//! Serves `Hold` streams, through each of which a client holds one lock, as lines of JSON.
//!
//! Python's gRPC library works neither after `fork` nor with green threads, so the Python package uses this protocol
//! instead of gRPC. Both protocols share a socket: a connection whose first byte is `{` uses JSON. Byte strings are
//! encoded as arrays of numbers.
//!
//! | the client sends | the agent replies |
//! |---|---|
//! | a request, which has a `name` | the lock's state whenever it changes |
//! | a release, which has at most a `value` | `{"end": KIND, "why": TEXT}`, with which a stream can also fail earlier |
//! | a request with `observes` | an election's `leader`, and the end once its token is not `known` |
//! | `{"ping": CLOCK_MS}` | `believe_ms` for all locks that have the reply's `session` |
//!
//! The client numbers its streams with the field `stream`, and renews all of them with one ping. Without that field,
//! the connection carries a single stream, and the agent repeats the lock's state after each renewal of the lease.
//!
//! A client that a signal has interrupted may not know whether it has sent a line, so any line may be repeated. If a
//! client closes the connection, the streams that it has not released count as [broken](crate::hold_client).

use std::sync::Arc;

use dlm_locks::{Election, ElectionError};
use glockwork_net::log::warn;
use glockwork_proto::wire::HoldRequest;
use serde::Deserialize;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Status};

use crate::hold::{Purpose, Service};
use crate::hold_client::{HoldClient, Peer, Replies};
use crate::hold_outbox::{Lines, Outbox};

const LINE_BYTES_MAX: u64 = 4096;

/// Any line from the client. The fields without a comment are those of [`HoldRequest`].
#[derive(Default, Deserialize)]
#[serde(default)]
struct Line {
    stream: u64,
    lockspace: String,
    name: Option<Vec<u8>>,
    mode: i32,
    limit_ms: Option<u64>,
    ticket: Vec<u8>,
    value: Option<Vec<u8>>,
    /// The client's clock before it sent the request. The agent adds it to the stream's `believe_ms`.
    clock_ms: u64,
    /// The client's clock before it sent the ping.
    ping: Option<u64>,
    /// See [`Purpose`].
    task: u64,
    candidate: Option<Vec<u8>>,
    /// Whether the client asks for an election's leader, instead of a lock.
    observes: bool,
    /// The token of the leader that the observer knows, or 0 if it knows that there is none.
    known: Option<u64>,
}

/// Serves a connection until the client has closed it and its streams have ended.
pub(crate) async fn serve(
    connection: std::os::unix::net::UnixStream,
    peer: Peer,
    service: Service,
) {
    let Ok(mut connection) = UnixStream::from_std(connection) else {
        return;
    };
    let (reader, mut writer) = connection.split();
    let (mut reader, mut partial) = (BufReader::new(reader), Vec::new());
    let (outbox, mut is_open) = (Arc::<Outbox>::default(), true);
    loop {
        // The agent does not read while it waits to write, which limits the replies to a client that does not read.
        let line = tokio::select! {
            biased;
            bytes = outbox.next() => {
                let Some(bytes) = bytes else {
                    return outbox.close(&Status::cancelled("the connection has ended"));
                };
                // If the client has disconnected, its last lines show whether it released its locks or died.
                let _ = writer.write_all(&bytes).await;
                continue;
            }
            line = read(&mut reader, &mut partial), if is_open => line,
        };
        match line {
            Ok(line) => handle(line, &outbox, &peer, &service),
            Err(status) => {
                if status.code() == Code::InvalidArgument {
                    let (name, why) = (peer.name(), status.message());
                    warn(&format!("dropped the connection of {name}: {why}"));
                } else {
                    peer.has_closed.send_replace(true);
                }
                outbox.close(&status);
                is_open = false;
            }
        }
        if !reader.buffer().is_empty() {
            // A busy client must not keep the session from renewing its lease.
            tokio::task::yield_now().await;
        }
    }
}

fn handle(line: Line, outbox: &Arc<Outbox>, peer: &Peer, service: &Service) {
    if let Some(clock_ms) = line.ping {
        return outbox.answer_ping(clock_ms);
    }
    let is_release = line.name.is_none();
    let request = HoldRequest {
        lockspace: line.lockspace,
        name: line.name.unwrap_or_default().into(),
        mode: line.mode,
        limit_ms: line.limit_ms,
        value: line.value.map(Into::into),
        ticket: line.ticket.into(),
    };
    if is_release {
        return outbox.release(line.stream, request);
    }
    let (sender, mut requests) = mpsc::unbounded_channel();
    let _ = sender.send(Ok(request));
    let Some(lines) = outbox.open(line.stream, line.clock_ms, sender) else {
        return;
    };
    let permit = match service.admit(peer) {
        Ok(permit) => permit,
        Err(status) => return lines.end(&Err(status)),
    };
    if line.observes {
        let (service, peer) = (service.clone(), peer.clone());
        tokio::spawn(async move {
            let request = requests
                .recv()
                .await
                .and_then(Result::ok)
                .unwrap_or_default();
            let ended = tokio::select! {
                ended = observe(&service, &peer, &request, line.known, &lines) => ended,
                _ = requests.recv() => Ok(()),
            };
            lines.end(&ended);
            drop(permit);
        });
        return;
    }
    let requests = Box::pin(UnboundedReceiverStream::new(requests));
    let client = HoldClient::new(peer.clone(), requests, Replies::Lines(lines), permit);
    let (task, candidate) = (line.task, line.candidate);
    service.start(client, Purpose { task, candidate });
}

/// Reports an election's leader, until its token differs from `known`.
async fn observe(
    service: &Service,
    peer: &Peer,
    request: &HoldRequest,
    known: Option<u64>,
    lines: &Lines,
) -> Result<(), Status> {
    let status = |error: ElectionError| match error {
        ElectionError::Denied { .. } => Status::permission_denied(error.to_string()),
        ElectionError::Name { .. } | ElectionError::LockspaceName(_) => {
            Status::invalid_argument(error.to_string())
        }
        _ => Status::unavailable(error.to_string()),
    };
    let election = Election::in_lockspace(&request.lockspace, &request.name).map_err(status)?;
    service.check_access(peer, &request.lockspace).await?;
    let _connection = service.descriptors.take(peer.account()).ok_or_else(|| {
        Status::resource_exhausted(
            "this user or all users have too many observers; see docs/limits.md",
        )
    })?;
    let mut observer = election.observe(&service.servers);
    loop {
        let leader = observer.next().await.map_err(status)?;
        lines.send_leader(leader.as_ref());
        if known != Some(leader.map_or(0, |leader| leader.token.0)) {
            return Ok(());
        }
    }
}

/// Reads a line. If the future is dropped, `partial` keeps what it has read.
async fn read(
    from: &mut (impl AsyncBufRead + Unpin),
    partial: &mut Vec<u8>,
) -> Result<Line, Status> {
    let room = LINE_BYTES_MAX - partial.len() as u64;
    let _ = from.take(room).read_until(b'\n', partial).await;
    let line = match partial.last() {
        Some(b'\n') => serde_json::from_slice(partial)
            .map_err(|error| Status::invalid_argument(format!("invalid request line: {error}"))),
        _ if partial.len() as u64 == LINE_BYTES_MAX => Err(Status::invalid_argument(
            "a name must have 1 to 64 bytes, and a value must fit the lockspace's value blocks",
        )),
        _ => Err(Status::cancelled("the client has disconnected")),
    };
    partial.clear();
    line
}
