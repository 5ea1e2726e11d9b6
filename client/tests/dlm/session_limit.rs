//! Tests what `dlm lock` says when the cluster has no room for its session.

use dlm_core::cluster::limits::SESSIONS_MAX;
use glockwork_proto::wire::cluster_client::ClusterClient;
use glockwork_proto::{render, wire};
use glockwork_testing::servers::Leases;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use super::fixture::{run, serve_allowing_faults};
use crate::within;

const JOINS_AT_ONCE: usize = 64;

#[tokio::test]
async fn a_lock_that_gives_up_names_the_limit_of_sessions() {
    let (_server, endpoint) = serve_allowing_faults(Leases::Of(600_000)).await;
    let channel = Channel::from_shared(format!("http://{endpoint}")).unwrap();
    let client = ClusterClient::new(channel.connect().await.unwrap());
    let mut joining = JoinSet::new();
    for first in 0..JOINS_AT_ONCE {
        let mut client = client.clone();
        joining.spawn(async move {
            for number in (first..SESSIONS_MAX).step_by(JOINS_AT_ONCE) {
                let request = wire::JoinRequest {
                    nonce: render::identity(number as u128 + 1),
                    name: "idle".into(),
                    version_min: 1,
                    version_max: 1,
                    ..wire::JoinRequest::default()
                };
                client.join(request).await.unwrap();
            }
        });
    }
    joining.join_all().await;
    for flag in ["--try", "--timeout=1s"] {
        // On a busy host, the server's reply may come too late for the message.
        within(async {
            loop {
                let output = run(&endpoint, &["lock", flag, "x", "--", "true"]).await;
                assert_eq!(output.status.code(), Some(75));
                if String::from_utf8_lossy(&output.stderr).contains("limit of 4096 sessions") {
                    return;
                }
            }
        })
        .await;
    }
}
