//! Serializes the commands that change the cluster, such as `dlm cluster join` and `fs-node add`.
//!
//! Concurrent commands on different hosts could make conflicting decisions, such as giving two lock servers the same
//! number. Each command therefore holds a cluster-wide exclusive lock while it works.
//!
//! The lock alone is not enough, because each host has its own copy of the member list, and that copy may be out of
//! date. So while a command holds the lock, it exchanges the member list with a majority of the hosts that run a lock
//! server: once before it decides, and again before it acts. Any two majorities have a host in common, so the command
//! sees the changes of all earlier commands.
//!
//! Only commands take the lock. The service that runs permanently on each host would need a session for it, and a
//! session that expires can get its host fenced.

use std::pin::pin;
use std::process;
use std::time::Duration;

use anyhow::{Result, ensure};
use dlm_admin::inspect;
use dlm_locks::{Client, ConnectOptions, Guard, Mode, Servers};
use tokio::time::{Instant, sleep, timeout};

use crate::calls::{PORT, exchange_with_all};
use crate::store::Store;

/// The lockspace and resource names are the same as in `fs-node add` of version 0.1.1.
pub(crate) const LOCKSPACE: &str = "glockwork.setup";
const LOCK: &str = "add";

/// How long a command waits for the lock before it prints a message.
const QUIET_MAX: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(300);

pub(crate) struct ClusterLock<'a> {
    pub(crate) store: &'a Store,
    pub(crate) servers: &'a Servers,
    pub(crate) client: Client,
    guard: Guard,
}

/// Waits for the cluster lock, and calls `work` while holding it.
pub(crate) async fn take<T>(
    store: &Store,
    servers: &Servers,
    work: impl AsyncFnOnce(&ClusterLock<'_>) -> Result<T>,
) -> Result<T> {
    // A name has at most 64 bytes, and a process id at most seven digits.
    let name = format!("{:.56}:{}", store.system.machine().hostname, process::id());
    let client = Client::connect(ConnectOptions {
        servers: servers.clone(),
        name,
    })
    .await?;
    let done = async {
        store.system.close_on_signal(&client)?;
        let lockspace = client.lockspace(LOCKSPACE).await?;
        let mut request = pin!(lockspace.lock(LOCK, Mode::Ex).into_future());
        let guard = match timeout(QUIET_MAX, &mut request).await {
            Ok(guard) => guard?,
            Err(_) => {
                store.system.say(
                    "waiting for another fs-node add or dlm cluster; dlm graph shows where it runs",
                );
                request.await?
            }
        };
        work(&ClusterLock {
            store,
            servers,
            client: client.clone(),
            guard,
        })
        .await
    };
    let done = done.await;
    client.close().await;
    done
}

impl ClusterLock<'_> {
    /// Exchanges the member list with a majority, and checks that the lock is still held. Returns the names of the
    /// hosts that did not respond.
    pub(crate) async fn share(&self) -> Result<Vec<String>> {
        let unreachable = retry(self.store, async || {
            let unreachable = exchange_with_all(self.store).await?;
            let all = self.store.membership()?;
            if unreachable.is_empty() || all.is_removed() {
                return Ok(unreachable);
            }
            let cluster = inspect::cluster(self.servers).await?;
            let is_voter = |number| {
                cluster
                    .servers
                    .iter()
                    .any(|one| one.server == number && one.is_voter())
            };
            let mut voters = all.member_list.servers();
            voters.retain(|(number, _)| is_voter(*number));
            let missing = voters
                .iter()
                .filter(|(_, host)| unreachable.contains(&host.name));
            ensure!(
                2 * missing.count() < voters.len().max(1),
                "too few hosts respond; check glockwork-host.service and port {PORT} on {}, and run this again",
                unreachable.join(", ")
            );
            Ok(unreachable)
        });
        let unreachable = unreachable.await?;
        self.store.member()?;
        self.check()?;
        Ok(unreachable)
    }

    pub(crate) fn check(&self) -> Result<()> {
        ensure!(
            !self.guard.is_lost() && self.client.lease().is_ok(),
            "this command has lost contact with the lock servers; see dlm status, and run it again"
        );
        Ok(())
    }
}

/// Repeats an attempt until it succeeds, or returns its last error after the timeout.
pub(crate) async fn retry<T>(
    store: &Store,
    mut attempt: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    let end = Instant::now() + store.system.patience();
    loop {
        match attempt().await {
            Err(_) if Instant::now() < end => sleep(RETRY).await,
            result => return result,
        }
    }
}
