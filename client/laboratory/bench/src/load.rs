//! Runs the benchmark's scenarios (patterns of lock requests) against Glockwork's lock servers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use dlm_locks::{ConnectOptions, Guard, LockError, Lockspace, Mode, Servers};
use tokio::task::JoinSet;

use crate::error::BenchError;
use crate::pipelined;
use crate::scenario::Scenario;
use crate::tally::Tally;
use crate::threads;

/// The number of concurrent tasks in [`Load::hold`].
const HOLD_TASKS: usize = 1000;
/// Locks per client in the `spread` and `failover` scenarios: enough that every server masters some.
const NAMES: usize = 64;

/// Clients, each with a session of its own.
pub(crate) struct Load {
    spaces: Vec<Lockspace>,
}

impl Load {
    pub(crate) async fn connect<E>(
        servers: &Servers,
        clients: usize,
        open: impl AsyncFn(ConnectOptions, &str) -> Result<Lockspace, E>,
    ) -> Result<Self, E> {
        let mut spaces = Vec::with_capacity(clients);
        for number in 0..clients {
            let options = ConnectOptions {
                servers: servers.clone(),
                name: format!("bench{number}"),
            };
            spaces.push(open(options, "bench").await?);
        }
        Ok(Self { spaces })
    }

    /// Runs the scenario for `duration`. Leaves nothing held or in flight.
    pub(crate) async fn run(
        &self,
        scenario: Scenario,
        duration: Duration,
    ) -> Result<Tally, BenchError> {
        let until = Instant::now() + duration;
        let mut tasks = JoinSet::new();
        let last = Arc::new(AtomicUsize::new(usize::MAX));
        let clients = scenario.clients(self.spaces.len());
        for (number, space) in self.spaces.iter().take(clients).cloned().enumerate() {
            let own = format!("lock {number}");
            let many = || (0..NAMES).map(|name| format!("{own}, {name}")).collect();
            match scenario {
                Scenario::Seq | Scenario::Waited => {
                    tasks.spawn(lock_and_unlock(space, vec![own], until))
                }
                Scenario::Failover => tasks.spawn(lock_and_unlock(space, many(), until)),
                Scenario::Spread => tasks.spawn(lock_and_drop(space, many(), until)),
                Scenario::Pipelined => tasks.spawn(pipelined::run(space, until)),
                Scenario::Cached => tasks.spawn(threads::cached(space, 1, until)),
                Scenario::Threads => tasks.spawn(threads::cached(space, threads::count(), until)),
                Scenario::Handoff => tasks.spawn(handoffs(space, number, last.clone(), until)),
                Scenario::Shared => tasks.spawn(shared(space, number, until)),
                Scenario::Convert => tasks.spawn(converts(space, own, until)),
                _ => tasks.spawn(lock_and_drop(space, vec![own], until)),
            };
        }
        let mut all = Tally::default();
        while let Some(done) = tasks.join_next().await {
            all.add(done.expect("a client does not panic")?);
        }
        Ok(all)
    }

    /// Acquires `locks` locks on the last client. Later scenarios use the first clients, which this leaves unaffected.
    pub(crate) async fn hold(&self, locks: usize) -> Result<Vec<Guard>, BenchError> {
        let mut tasks = JoinSet::new();
        let each = locks.div_ceil(HOLD_TASKS);
        for part in 0..HOLD_TASKS {
            let space = self.spaces.last().expect("a client").clone();
            tasks.spawn(async move {
                let mut held = Vec::with_capacity(each);
                for number in part * each..(part + 1) * each {
                    // The name has the length of a glock's name.
                    let name = format!("{:8}{number:16x}", 2);
                    held.push(space.lock(name, Mode::Pr).await?);
                }
                Ok::<_, LockError>(held)
            });
        }
        let mut all = Vec::with_capacity(locks);
        while let Some(held) = tasks.join_next().await {
            all.extend(held.expect("a client does not panic")?);
        }
        Ok(all)
    }
}

/// Releases the locks and waits for every unlock, so that none overlaps the next measurement.
pub(crate) async fn release(held: Vec<Guard>) -> Result<(), BenchError> {
    let mut tasks = JoinSet::new();
    for guard in held {
        tasks.spawn(guard.unlock());
    }
    while let Some(done) = tasks.join_next().await {
        done.expect("a client does not panic")?;
    }
    Ok(())
}

/// Locks each name in turn and waits for each unlock: two round trips per pair.
async fn lock_and_unlock(
    space: Lockspace,
    names: Vec<String>,
    until: Instant,
) -> Result<Tally, LockError> {
    let mut tally = Tally::default();
    for name in names.iter().cycle() {
        if Instant::now() >= until {
            break;
        }
        let began = Instant::now();
        space.lock(name, Mode::Ex).await?.unlock().await?;
        tally.record(began);
    }
    Ok(tally)
}

/// Unlocks by dropping the guard, as programs do, so that the unlock travels with the next request. Waits only for the
/// last unlock, which confirms all earlier ones at that server.
async fn lock_and_drop(
    space: Lockspace,
    names: Vec<String>,
    until: Instant,
) -> Result<Tally, LockError> {
    let mut tally = Tally::default();
    for name in names.iter().cycle() {
        let began = Instant::now();
        let guard = space.lock(name, Mode::Ex).await?;
        tally.record(began);
        if Instant::now() >= until {
            guard.unlock().await?;
            break;
        }
    }
    Ok(tally)
}

async fn converts(space: Lockspace, name: String, until: Instant) -> Result<Tally, LockError> {
    let mut tally = Tally::default();
    let mut guard = space.lock(&name, Mode::Pr).await?;
    while Instant::now() < until {
        let began = Instant::now();
        guard.convert(Mode::Ex).await?;
        guard.convert(Mode::Pr).await?;
        tally.record(began);
    }
    guard.unlock().await?;
    Ok(tally)
}

/// Competes for one lock, with nine requests in PR for each one in EX.
async fn shared(space: Lockspace, number: usize, until: Instant) -> Result<Tally, LockError> {
    let mut tally = Tally::default();
    let modes = (number..).map(|turn| if turn % 10 == 0 { Mode::Ex } else { Mode::Pr });
    for mode in modes {
        let began = Instant::now();
        let guard = space.lock("shared", mode).await?;
        tally.record(began);
        if Instant::now() >= until {
            guard.unlock().await?;
            break;
        }
    }
    Ok(tally)
}

/// Counts a grant only if the previous holder was another client.
async fn handoffs(
    space: Lockspace,
    number: usize,
    last: Arc<AtomicUsize>,
    until: Instant,
) -> Result<Tally, LockError> {
    let mut tally = Tally::default();
    loop {
        let began = Instant::now();
        let guard = space.lock("handoff", Mode::Ex).await?;
        if last.swap(number, Ordering::Relaxed) != number {
            tally.record(began);
        }
        if Instant::now() >= until {
            guard.unlock().await?;
            return Ok(tally);
        }
    }
}
