//! Lets one command at a time change the cluster, and lets it see what the commands before it have done.
//!
//! A command's *turn* is a cluster lock. In its turn, it exchanges the member list with most hosts that run a lock
//! server, both before it decides and before it acts. Two such majorities share a host.

use std::pin::pin;
use std::process;
use std::time::Duration;

use anyhow::{Result, ensure};
use dlm_admin::inspect;
use dlm_locks::{Client, ConnectOptions, Guard, Mode, Servers};
use tokio::time::{Instant, sleep, timeout};

use crate::calls::{PORT, exchange_with_all};
use crate::store::Store;

/// The lock's names are those that `fs-node add` of 0.1.1 uses.
pub(crate) const LOCKSPACE: &str = "glockwork.setup";
const LOCK: &str = "add";

/// How long a command waits for its turn without saying so.
const QUIET_MAX: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(300);

pub(crate) struct ClusterLock<'a> {
    pub(crate) store: &'a Store,
    pub(crate) servers: &'a Servers,
    pub(crate) client: Client,
    guard: Guard,
}

/// Waits for the command's turn, and does the work in it.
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
    /// Exchanges the member list with a majority, and checks that the turn has lasted until then. Returns the names of
    /// the hosts that did not answer.
    pub(crate) async fn share(&self) -> Result<Vec<String>> {
        let silent = retry(self.store, async || {
            let silent = exchange_with_all(self.store).await?;
            let all = self.store.membership()?;
            if silent.is_empty() || all.is_removed() {
                return Ok(silent);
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
                .filter(|(_, host)| silent.contains(&host.name));
            ensure!(
                2 * missing.count() < voters.len().max(1),
                "too few hosts respond; check glockwork-host.service and port {PORT} on {}, and run this again",
                silent.join(", ")
            );
            Ok(silent)
        });
        let silent = silent.await?;
        self.store.member()?;
        self.check()?;
        Ok(silent)
    }

    pub(crate) fn check(&self) -> Result<()> {
        ensure!(
            !self.guard.is_lost() && self.client.lease().is_ok(),
            "this command has lost contact with the lock servers; see dlm status, and run it again"
        );
        Ok(())
    }
}

/// Repeats an attempt until it succeeds, or returns its last error once the patience has run out.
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
