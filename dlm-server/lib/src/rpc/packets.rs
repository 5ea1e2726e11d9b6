//! Warns about links to other servers that drop large packets, as happens with an MTU mismatch. Our own connections
//! send only small packets, but older clients and the storage may use the same link.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dlm_core::ServerId;
use dlm_core::cluster::Endpoint;
use tokio::time::{sleep, timeout};
use tonic::Code;
use tonic::transport::Channel;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;
use tracing::{info, warn};

use super::context::ServiceContext;

const CHECK_EVERY: Duration = Duration::from_secs(5);
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// The size of a large test request: more than a jumbo frame holds.
const LARGE_BYTES: usize = 10_000;

/// How many consecutive large requests must be lost, while the small requests between them succeed.
const LOSSES_MIN: usize = 3;

/// Sends a request of this size, to which servers of all versions reply. Returns `None` if it was lost.
async fn is_answered(channel: Channel, bytes: usize) -> Option<bool> {
    let (mut client, service) = (HealthClient::new(channel), "x".repeat(bytes));
    let answer = timeout(ANSWER_WITHIN, client.check(HealthCheckRequest { service })).await;
    Some(
        answer
            .ok()?
            .is_err_and(|status| status.code() == Code::NotFound),
    )
}

fn warning(server: ServerId) -> String {
    format!(
        "large packets to server {} get lost, but small packets arrive; give both hosts and their switch ports the \
         same MTU",
        server.0
    )
}

impl ServiceContext {
    pub(super) fn packet_warnings(&self) -> Vec<String> {
        self.narrow_links
            .borrow()
            .iter()
            .copied()
            .map(warning)
            .collect()
    }

    /// Checks the links one after another. Never returns.
    pub(crate) async fn check_packets(self: Arc<Self>) {
        let mut working = BTreeMap::new();
        loop {
            sleep(CHECK_EVERY).await;
            let others = self.others.borrow().clone();
            working.retain(|known, _| others.contains(known));
            self.narrow_links
                .send_modify(|all| all.retain(|known| others.iter().any(|it| it.0 == *known)));
            for other @ (server, at) in &others {
                let is_narrow = self
                    .is_narrow(at, working.entry(other.clone()).or_default())
                    .await;
                self.narrow_links.send_modify(|all| match is_narrow {
                    true if all.insert(*server) => warn!("{}", warning(*server)),
                    false if all.remove(server) => {
                        info!(
                            server = server.0,
                            "the link no longer drops only large packets"
                        )
                    }
                    _ => {}
                });
            }
        }
    }

    /// Tests whether a link drops large packets. `working` keeps a channel that has passed the test, so that the next
    /// test needs no handshake.
    async fn is_narrow(&self, at: &Endpoint, working: &mut Option<Channel>) -> bool {
        for _ in 0..LOSSES_MIN {
            let Some(channel) = working
                .take()
                .or_else(|| self.channels.with_full_packets(at).ok())
            else {
                return false;
            };
            if is_answered(channel.clone(), LARGE_BYTES).await.is_some() {
                *working = Some(channel);
                return false;
            }
            let Ok(usual) = self.channels.lazy_to_any(at) else {
                return false;
            };
            if is_answered(usual, 1).await != Some(true) {
                return false;
            }
        }
        true
    }
}
