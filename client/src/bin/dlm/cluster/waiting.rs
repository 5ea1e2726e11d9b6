//! Helpers for the `dlm cluster` commands that add and remove hosts: waiting until the lock servers have applied a
//! change, and advice on the number of servers.

use std::time::Duration;

use anyhow::Result;
use dlm_admin::inspect::ClusterStatus;
use dlm_admin::machine;
use tokio::time::{Instant, sleep};

/// How long a command waits for the lock servers to apply its change.
const WAIT_MAX: Duration = Duration::from_secs(60);
const WAIT_STEP: Duration = Duration::from_millis(300);

/// Returns advice if the cluster has too few servers to survive the loss of one.
pub(super) const fn server_count_advice(cluster: &ClusterStatus) -> &'static str {
    match cluster.servers.len() {
        1 => "Add two more hosts with dlm cluster invite, so that one of them may fail.\n",
        2 => machine::TWO_SERVERS,
        _ => "",
    }
}

/// Repeats an attempt until it succeeds, or returns its last error after [`WAIT_MAX`].
pub(super) async fn retry_until_ok<T>(mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let end = Instant::now() + WAIT_MAX;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < end => sleep(WAIT_STEP).await,
            result => return result,
        }
    }
}
