//! The benchmark's client interface for the systems that Glockwork is compared with (other lock services, and echo
//! servers as a baseline), and the lock-and-unlock loops that drive it.

use std::future::ready;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use dlm_locks::Mode;
use tokio::task::JoinSet;

use crate::scenario::Scenario;
use crate::tally::Tally;

/// The name of the contended lock. It differs from every client's number.
const CONTENDED: u32 = u32::MAX - 1;

/// A client with its own connection. Locks are named by numbers.
pub trait LockClient: Send + 'static {
    /// Identifies a held lock to the service.
    type Handle: Send;

    /// Creates the lock, if the service requires that before locking.
    fn prepare(&mut self, _name: u32) -> impl Future<Output = io::Result<()>> + Send {
        ready(Ok(()))
    }

    /// Acquires the lock in EX or PR.
    fn lock(
        &mut self,
        name: u32,
        mode: Mode,
    ) -> impl Future<Output = io::Result<Self::Handle>> + Send;

    /// Releases the lock and waits for the confirmation.
    fn unlock(&mut self, held: Self::Handle) -> impl Future<Output = io::Result<()>> + Send;

    /// Releases the lock and acquires it again, in one round trip if the service allows it. Waiting clients get the
    /// lock in between.
    fn relock(
        &mut self,
        held: Self::Handle,
        name: u32,
        mode: Mode,
    ) -> impl Future<Output = io::Result<Self::Handle>> + Send {
        async move {
            self.unlock(held).await?;
            self.lock(name, mode).await
        }
    }
}

/// Runs the scenario on as many clients as it needs. Leaves nothing held or in flight.
pub async fn run<C: LockClient>(
    clients: &mut Vec<C>,
    scenario: Scenario,
    duration: Duration,
) -> io::Result<Tally> {
    let until = Instant::now() + duration;
    let last = Arc::new(AtomicU32::new(CONTENDED));
    let working = scenario.clients(clients.len());
    let work = |number, client| pairs(client, scenario, number, last.clone(), until);
    run_concurrently(clients, working, work).await
}

/// Runs `work` concurrently on the first `working` clients, and sums their tallies.
pub async fn run_concurrently<C, Work>(
    clients: &mut Vec<C>,
    working: usize,
    work: impl Fn(u32, C) -> Work,
) -> io::Result<Tally>
where
    C: Send + 'static,
    Work: Future<Output = io::Result<(C, Tally)>> + Send + 'static,
{
    let mut tasks = JoinSet::new();
    for (number, client) in (0..).zip(clients.drain(..working)) {
        tasks.spawn(work(number, client));
    }
    let mut all = Tally::default();
    while let Some(done) = tasks.join_next().await {
        let (client, tally) = done.expect("a client does not panic")?;
        clients.push(client);
        all.add(tally);
    }
    Ok(all)
}

/// Locks and unlocks in a loop. A handoff counts only if the previous holder was another client.
async fn pairs<C: LockClient>(
    mut client: C,
    scenario: Scenario,
    number: u32,
    last: Arc<AtomicU32>,
    until: Instant,
) -> io::Result<(C, Tally)> {
    let is_handoff = scenario == Scenario::Handoff;
    let is_shared = scenario == Scenario::Shared;
    let name = if is_handoff || is_shared {
        CONTENDED
    } else {
        number
    };
    let mut modes = (number..).map(|turn| {
        if is_shared && turn % 10 != 0 {
            Mode::Pr
        } else {
            Mode::Ex
        }
    });
    let mut mode = || modes.next().expect("the cycle is endless");
    client.prepare(name).await?;
    let mut tally = Tally::default();
    let mut held = None;
    loop {
        let began = Instant::now();
        let lock = match held.take() {
            Some(lock) => client.relock(lock, name, mode()).await?,
            None => client.lock(name, mode()).await?,
        };
        if scenario.waits() {
            client.unlock(lock).await?;
        } else {
            held = Some(lock);
        }
        if !is_handoff || last.swap(number, Ordering::Relaxed) != number {
            tally.record(began);
        }
        if Instant::now() >= until {
            break;
        }
    }
    if let Some(lock) = held {
        client.unlock(lock).await?;
    }
    Ok((client, tally))
}
