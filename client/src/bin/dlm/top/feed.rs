//! Fetches the data that `dlm top` shows: one task follows the servers' lock events, and another polls the wait-for
//! graph, the cache counters and the status every second.

use std::time::Duration;

use dlm_admin::inspect::{self, InspectError, WatchFilter};
use dlm_locks::Servers;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::model::{Paths, Polled, Update};
use crate::files::volumes;

/// The pause between polls, and before a retry.
const PAUSE: Duration = Duration::from_secs(1);

/// The maximum number of queued updates. A slow display receives updates less often, with a notice of the events that
/// it missed.
const QUEUED_MAX: usize = 16;

/// The updates from both tasks. Dropping it stops them.
pub(super) struct Updates {
    updates: mpsc::Receiver<Update>,
    tasks: JoinSet<()>,
}

impl Updates {
    pub(super) fn begin(servers: &Servers) -> Self {
        let (to, updates) = mpsc::channel(QUEUED_MAX);
        let mut tasks = JoinSet::new();
        tasks.spawn(follow_events(servers.clone(), to.clone()));
        tasks.spawn(poll_periodically(servers.clone(), to));
        Self { updates, tasks }
    }

    /// Waits for the next update.
    pub(super) async fn next(&mut self) -> Update {
        tokio::select! {
            Some(update) = self.updates.recv() => update,
            // The tasks end by themselves only because of a bug.
            Some(ended) = self.tasks.join_next() => match ended {
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                _ => std::future::pending().await,
            },
            else => std::future::pending().await,
        }
    }

    /// Returns a queued update without waiting.
    pub(super) fn try_next(&mut self) -> Option<Update> {
        self.updates.try_recv().ok()
    }
}

async fn follow_events(servers: Servers, to: mpsc::Sender<Update>) {
    loop {
        let failed = match inspect::watch(&servers, &WatchFilter::default()).await {
            Ok(mut watch) => loop {
                let update = match watch.next().await {
                    Ok(news) => Update::News(news),
                    // The next call retries.
                    Err(error) => Update::WatchFailed(error.to_string()),
                };
                if to.send(update).await.is_err() {
                    return;
                }
            },
            Err(error) => error.to_string(),
        };
        if to.send(Update::WatchFailed(failed)).await.is_err() {
            return;
        }
        sleep(PAUSE).await;
    }
}

async fn poll_periodically(servers: Servers, to: mpsc::Sender<Update>) {
    loop {
        let update = match poll(&servers).await {
            Ok(polled) => Update::Polled(Box::new(polled)),
            Err(error) => Update::PollFailed(error.to_string()),
        };
        if to.send(update).await.is_err() {
            return;
        }
        sleep(PAUSE).await;
    }
}

async fn poll(servers: &Servers) -> Result<Polled, InspectError> {
    let mut query = inspect::GraphQuery::default();
    query.summary = true;
    let (graph, status) = (
        inspect::graph_part(servers, &query),
        inspect::status(servers),
    );
    let (caches, cluster) = (inspect::caches(servers), inspect::cluster(servers));
    let ((graph, left_out), caches, status, cluster) =
        tokio::try_join!(graph, caches, status, cluster)?;
    let mut paths = Paths::new();
    for volume in volumes(&status) {
        // The caller may lack the permission to inspect a volume.
        for (inode, path) in inspect::paths(servers, volume).await.unwrap_or_default() {
            paths.entry((volume.into(), inode)).or_default().push(path);
        }
    }
    Ok(Polled {
        paths,
        graph,
        left_out,
        caches,
        status,
        servers: cluster.servers.len(),
    })
}
