//! The benchmark's failover scenario for etcd and ZooKeeper: clients keep locking and unlocking while the caller kills
//! the leader, and record how long each lock takes.

use std::io;
use std::time::{Duration, Instant};

use dlm_locks::Mode;
use glockwork_bench::Tally;
use glockwork_bench::clients::{LockClient, run_concurrently};
use tokio::time::{sleep, timeout};

/// How long a client waits before it tries the next server. This is shorter than in the services' own clients, because
/// the contacted server may itself be waiting for the dead leader.
const PATIENCE: Duration = Duration::from_millis(500);
/// The pause after a failed reconnect.
const PAUSE: Duration = Duration::from_millis(10);

/// A client of a replicated service.
pub(super) trait FailoverClient: LockClient {
    /// Connects to the next server and makes sure that the lock can be requested again. The outcome of the last request
    /// is unknown.
    fn reconnect(&mut self, name: u32) -> impl Future<Output = io::Result<()>> + Send;
}

/// Has each client lock and unlock its own lock for `duration`, and reconnect after every failure.
pub(super) async fn run<C: FailoverClient>(
    clients: &mut Vec<C>,
    duration: Duration,
) -> io::Result<Tally> {
    let until = Instant::now() + duration;
    let working = clients.len();
    run_concurrently(clients, working, |name, client| pairs(client, name, until)).await
}

async fn pairs<C: FailoverClient>(
    mut client: C,
    name: u32,
    until: Instant,
) -> io::Result<(C, Tally)> {
    client.prepare(name).await?;
    let mut tally = Tally::default();
    while Instant::now() < until {
        let began = Instant::now();
        while !in_time(pair(&mut client, name)).await {
            while !in_time(client.reconnect(name)).await {
                sleep(PAUSE).await;
            }
        }
        tally.record(began);
    }
    Ok((client, tally))
}

async fn pair<C: LockClient>(client: &mut C, name: u32) -> io::Result<()> {
    let held = client.lock(name, Mode::Ex).await?;
    client.unlock(held).await
}

async fn in_time(work: impl Future<Output = io::Result<()>>) -> bool {
    matches!(timeout(PATIENCE, work).await, Ok(Ok(())))
}
