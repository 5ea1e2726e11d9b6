//! Asks the lock servers whether an operator has evicted a session. The session is identified by its secret nonce, so
//! the query also works after the session has ended.

use std::time::Duration;

use dlm_core::cluster::Endpoint;
use glockwork_proto::internal::relay;
use glockwork_proto::wire::eviction_client::EvictionClient;
use glockwork_proto::wire::{CheckEvictionReply, CheckEvictionRequest};
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::transport::Uri;

use crate::cluster_id::check_server;
use crate::endpoints::{Servers, transport};
use crate::error::denial;
use crate::limits::LATE_ANSWER_MAX;

/// The pause before the next round, if no server has returned a result.
const ASK_AGAIN: Duration = Duration::from_millis(500);

/// Asks one server after the other until the leader replies. Returns `None` if the call is denied.
/// See [`crate::internal::was_evicted`].
pub(crate) async fn ask(servers: &Servers, nonce: u128) -> Option<bool> {
    loop {
        for endpoint in servers.endpoints() {
            let mut reply = check(servers, endpoint, Uri::default(), nonce).await;
            // A server sets `head` in its reply if it cannot serve the call itself.
            let head = reply.as_ref().ok().and_then(|reply| reply.head.as_ref());
            let leader = head.and_then(|head| Endpoint::new(head.leader.clone()?).ok());
            if let Some(leader) = &leader {
                reply = check(servers, leader, Uri::default(), nonce).await;
                if reply.is_err() {
                    let relayed = check(servers, endpoint, relay::origin(leader, ""), nonce);
                    reply = relayed.await.or(reply);
                }
            }
            match reply {
                Ok(reply) if reply.head.is_none() => return Some(reply.evicted),
                Err(status) if denial(&status).is_some() => return None,
                Ok(_) | Err(_) => {}
            }
        }
        sleep(ASK_AGAIN).await;
    }
}

async fn check(
    servers: &Servers,
    at: &Endpoint,
    origin: Uri,
    nonce: u128,
) -> Result<CheckEvictionReply, Status> {
    let dialer = transport(at, servers.tls());
    let dialer = dialer.map_err(|error| Status::unavailable(error.to_string()))?;
    let channel = dialer.connect_lazy();
    let nonce = nonce.to_be_bytes().to_vec().into();
    let reply = timeout(LATE_ANSWER_MAX, async {
        check_server(&channel, servers).await?;
        let mut client = EvictionClient::with_origin(channel, origin);
        client.check(CheckEvictionRequest { nonce }).await
    })
    .await;
    let reply = reply.map_err(|_| Status::deadline_exceeded("it does not respond"))?;
    Ok(reply?.into_inner())
}
