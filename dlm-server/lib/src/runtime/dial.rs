//! Opens and keeps the connection to another server, and reconnects if it fails.
//!
//! Messages go one way. The other server sends over a connection of its own.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use dlm_core::ServerId;
use dlm_core::cluster::{Endpoint, Timing};
use dlm_core::peer::PeerMessage;
use glockwork_net::outbox::{Outbox, OutboxStream, Queue};
use glockwork_proto::peer::{PeerFrame, PeerHello};
use glockwork_proto::wire::peer_client::PeerClient;
use glockwork_proto::{PEER_MESSAGE_BYTES_MAX, convert, render, wire};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tracing::{debug, info, warn};

use super::channel::{self, Channels};

/// The maximum number of messages queued for one server. The oldest are dropped: servers repeat every message that
/// matters. The leader may reply to the forwarded keepalives of all sessions at once, so these replies must fit.
const MESSAGES_QUEUED_MAX: usize = 4096 + dlm_core::cluster::limits::SESSIONS_MAX;

/// The unsent messages for one server.
#[derive(Debug, Default)]
pub(super) struct PeerQueue {
    /// The stream's first frame.
    hello: Option<PeerHello>,
    messages: VecDeque<PeerMessage>,
}

impl PeerQueue {
    pub(super) fn push(&mut self, message: PeerMessage) {
        if self.messages.len() >= MESSAGES_QUEUED_MAX {
            self.messages.pop_front();
        }
        self.messages.push_back(message);
    }

    fn new(hello: PeerHello) -> Self {
        Self {
            hello: Some(hello),
            ..Self::default()
        }
    }
}

impl Queue for PeerQueue {
    type Item = wire::PeerFrame;

    fn take(&mut self) -> Option<wire::PeerFrame> {
        if let Some(hello) = self.hello.take() {
            return Some(render::peer_frame(hello.into()));
        }
        while !self.messages.is_empty() {
            match PeerFrame::of_queue(&mut self.messages) {
                Ok(frame) => return Some(render::peer_frame(frame)),
                Err(error) => warn!(target: "dlm_server::runtime::peers", "{error}"),
            }
        }
        None
    }
}

/// The settings of all connections to other servers.
#[derive(Clone, Debug)]
pub(super) struct Dial {
    /// This server's identity.
    pub(super) ours: PeerHello,
    pub(super) channels: Channels,
    /// Determines the pause between two attempts.
    pub(super) timing: Timing,
}

/// Keeps a connection to `server`, and tries its addresses in turn. `newest` receives each connection's queue.
pub(super) async fn keep_connected(
    dial: Dial,
    server: ServerId,
    mut at: watch::Receiver<Vec<Endpoint>>,
    newest: watch::Sender<Arc<Outbox<PeerQueue>>>,
) {
    let mut pause_us = dial.timing.reconnect_us_min;
    let mut logged: BTreeMap<Endpoint, String> = BTreeMap::new();
    let (mut addresses, mut attempt) = (Vec::new(), 0);
    loop {
        if addresses != *at.borrow() {
            (addresses, attempt) = (at.borrow().clone(), 0);
            logged.retain(|endpoint, _| addresses.contains(endpoint));
        }
        let endpoint = addresses[attempt % addresses.len()].clone();
        attempt += 1;
        let moved = |now: &Vec<Endpoint>| now[0] != addresses[0] && now[0] != endpoint;
        // New messages go to this connection's queue, even while it is still connecting.
        let (outbox, frames) = Outbox::new(PeerQueue::new(dial.ours.clone()));
        newest.send_replace(Arc::clone(&outbox));
        let _end_on_drop = EndOnDrop(outbox);
        let connected = tokio::select! {
            connected = connect(&dial, server, &endpoint, frames) => connected,
            Ok(_) = at.wait_for(moved) => continue,
        };
        let why = match connected {
            Ok(mut replies) => {
                info!(server = server.0, %endpoint, "connected to server");
                logged.clear();
                attempt = 0;
                pause_us = dial.timing.reconnect_us_min;
                tokio::select! {
                    ended = replies.message() => match ended {
                        Ok(_) => "it ended the stream".to_owned(),
                        Err(status) => channel::reason(&status),
                    },
                    Ok(_) = at.wait_for(moved) => "it moved".to_owned(),
                }
            }
            Err(why) => why,
        };
        // Report each reason only once, because the attempts continue for as long as a server is down.
        if logged.get(&endpoint) == Some(&why) {
            debug!(server = server.0, %endpoint, "no connection to server: {why}");
        } else {
            warn!(server = server.0, %endpoint, "no connection to server: {why}");
            logged.insert(endpoint, why);
        }
        sleep(Duration::from_micros(pause_us)).await;
        pause_us = (2 * pause_us).min(RETRY_US_MAX);
    }
}

/// Ends an abandoned connection's outgoing stream on drop. Otherwise the transport would keep the connection open.
struct EndOnDrop(Arc<Outbox<PeerQueue>>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.end();
    }
}

/// The longest pause between two attempts: a server that comes back has to be reached within an election.
const RETRY_US_MAX: u64 = 200_000;

type Replies = tonic::Streaming<wire::PeerWelcome>;

async fn connect(
    dial: &Dial,
    server: ServerId,
    endpoint: &Endpoint,
    frames: OutboxStream<PeerQueue>,
) -> Result<Replies, String> {
    let open = async {
        let channel: Channel = dial.channels.connect(server, endpoint).await?;
        let mut client = PeerClient::new(channel)
            .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX);
        let reason = |status: tonic::Status| status.message().to_owned();
        let mut replies = client.stream(frames).await.map_err(reason)?.into_inner();
        let first = replies.message().await.map_err(reason)?;
        let welcome = first.ok_or_else(|| "it ended the stream at once".to_owned())?;
        let welcome = convert::peer_welcome(&welcome).map_err(|error| error.to_string())?;
        if welcome.server != server {
            let is = welcome.server.0;
            return Err(format!(
                "that address belongs to server {is}; correct the address"
            ));
        }
        Ok(replies)
    };
    let late = || "it does not respond".to_owned();
    timeout(channel::CONNECT_WAIT_MAX, open)
        .await
        .unwrap_or_else(|_| Err(late()))
}
