//! Polls the lock servers to learn whether other requests wait for a lock. A client of the agent (this host's lock
//! daemon) can hold one lock through a `Hold` stream, which tells the client whether others currently want that lock.
//!
//! Blocking callbacks cannot keep this information current: servers do not report that a waiter has left, and a holder
//! gets no second callback for the same mode. Converting the lock would trigger the callbacks again, but would count as
//! a new grant, which resets the lock's age and adds an entry to its history. So the agent reads the lock graph
//! instead.

use std::time::Duration;

use dlm_admin::graph::part::{ONE_RESOURCE_KEY, RESOURCE_KEY};
use dlm_core::{Mode, ResourceName};
use dlm_locks::Client;
use dlm_locks::internal::{check_server, transport};
use glockwork_proto::wire::inspect_client::InspectClient;
use glockwork_proto::{convert, limits, wire};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use tonic::Request;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;

const ANSWER_WAIT_MAX: Duration = Duration::from_secs(2);

/// The minimum pause between two queries for one lock.
pub(crate) const PAUSE_MIN: Duration = Duration::from_millis(500);

/// After a slow query, the pause is this many times the query's duration.
const PAUSE_FACTOR: u32 = 4;

/// Identifies a stream's lock.
#[derive(Clone)]
pub(crate) struct HeldLock {
    pub(crate) session: Client,
    pub(crate) lockspace: String,
    pub(crate) name: ResourceName,
    pub(crate) owner: u64,
    /// `None` until the lock is granted.
    pub(crate) mode: Option<Mode>,
    /// The size of the lockspace's value blocks.
    pub(crate) value_bytes: u32,
}

/// Sends one query at a time for all streams, so that the servers keep capacity for other clients.
#[derive(Default)]
pub(crate) struct Waiters(Mutex<Server>);

#[derive(Default)]
struct Server {
    failures: usize,
    channel: Option<Channel>,
}

impl Waiters {
    /// Returns the strongest requested mode that the lock blocks (0 for none, `None` if that is unknown), and the pause
    /// before the next query.
    pub(crate) async fn query(&self, lock: &HeldLock) -> (Option<i32>, Duration) {
        let mut server = self.0.lock().await;
        let began = Instant::now();
        let reply = timeout(ANSWER_WAIT_MAX, server.query(lock)).await;
        let Ok(Some(reply)) = reply else {
            (server.failures, server.channel) = (server.failures.wrapping_add(1), None);
            return (None, PAUSE_MIN);
        };
        let pause = PAUSE_MIN.max(began.elapsed() * PAUSE_FACTOR);
        (strongest(&reply, lock), pause)
    }
}

impl Server {
    async fn query(&mut self, lock: &HeldLock) -> Option<wire::GraphReply> {
        if self.channel.is_none() {
            let servers = lock.session.servers();
            let all = servers.endpoints();
            let endpoint = &all[self.failures.checked_rem(all.len())?];
            let channel = transport(endpoint, servers.tls()).ok()?.connect_lazy();
            check_server(&channel, servers).await.ok()?;
            self.channel = Some(channel);
        }
        let mut request = Request::new(wire::GraphRequest {
            lockspace: lock.lockspace.clone(),
            ..wire::GraphRequest::default()
        });
        let (name, pattern) = (lock.name.as_bytes(), lock.name.to_string());
        for (key, value) in [(ONE_RESOURCE_KEY, name), (RESOURCE_KEY, pattern.as_bytes())] {
            let value = MetadataValue::from_bytes(value);
            request.metadata_mut().insert_bin(key, value);
        }
        let mut client = InspectClient::new(self.channel.clone()?)
            .max_decoding_message_size(limits::GRAPH_REPLY_BYTES_MAX);
        Some(client.graph(request).await.ok()?.into_inner())
    }
}

fn strongest(reply: &wire::GraphReply, lock: &HeldLock) -> Option<i32> {
    let mut resources = reply.resources.iter();
    let locks = &resources.find(|it| it.name == lock.name.as_bytes())?.locks;
    let ours = (lock.session.id().0, lock.owner);
    let ours = locks.iter().find(|it| (it.session, it.owner) == ours)?;
    let held = convert::mode(ours.granted).ok()?;
    let wanted = locks.iter().map(|it| it.requested);
    let blocked = wanted.filter(|&mode| convert::mode(mode).is_ok_and(|it| !it.compatible(held)));
    Some(blocked.max().unwrap_or(0))
}
