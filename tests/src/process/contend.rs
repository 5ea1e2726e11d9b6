//! The contender: a client process that takes locks, records that it holds them, and releases them, until SIGTERM.
//! `failover contend` runs it.
//!
//! Holders write to a shared *witness* file, which tests check for conflicts. A contender may also have *kept* locks,
//! which it takes once and holds throughout, to show whether a server failure loses locks. It prints a line for each
//! event of its session; see [`Reports`](super::Reports). If it loses its session, it joins again.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use dlm_locks::{Client, ConnectOptions, Guard, LockError, Lockspace, Mode, Servers};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{PulseFile, Witness};

/// The lockspace of all contenders.
pub const LOCKSPACE: &str = "contended";

/// How many kept locks are requested at once.
const KEPT_AT_ONCE: usize = 512;

/// The pause after a failed attempt to join, and between checks of the kept locks.
const PAUSE: Duration = Duration::from_millis(50);

/// The options of a contender.
#[derive(Args, Clone, Debug)]
pub struct ContendOptions {
    /// The servers.
    #[arg(long)]
    pub endpoints: String,
    /// The contender's name.
    #[arg(long)]
    pub name: String,
    /// The file in which holders record their actions.
    #[arg(long)]
    pub witness: Option<PathBuf>,
    /// The file that records the time of each grant.
    #[arg(long)]
    pub pulse: Option<PathBuf>,
    /// The locks that it takes again and again.
    #[arg(long, value_delimiter = ',')]
    pub locks: Vec<String>,
    /// How long it holds each time, in milliseconds.
    #[arg(long, default_value_t = 5)]
    pub hold_ms: u64,
    /// How many tasks take each of the locks.
    #[arg(long, default_value_t = 1)]
    pub tasks: usize,
    /// How many locks of its own it takes at first, in EX, and keeps.
    #[arg(long, default_value_t = 0)]
    pub keep: usize,
}

/// Returns the name of one of a contender's kept locks.
#[must_use]
pub fn kept_name(contender: &str, number: usize) -> String {
    format!("kept-{contender}-{number}")
}

/// Contends until SIGTERM.
///
/// # Errors
/// If the setup fails, or a lock operation fails for any reason other than a lost session.
pub async fn contend(options: ContendOptions) -> Result<(), String> {
    let mut term = signal(SignalKind::terminate()).map_err(|error| error.to_string())?;
    let (stop, stopped) = watch::channel(false);
    tokio::spawn(async move {
        term.recv().await;
        stop.send_replace(true);
    });
    let options = Arc::new(options);
    while !*stopped.borrow() {
        let servers = Servers::parse(&options.endpoints).map_err(|error| error.to_string())?;
        let name = options.name.clone();
        let mut stops = stopped.clone();
        let connecting = Client::connect(ConnectOptions { servers, name });
        let connected = tokio::select! {
            connected = connecting => connected,
            _ = stops.wait_for(|stop| *stop) => break,
        };
        match connected {
            Ok(client) => {
                println!("joined {}", client.id().0);
                run_session(&options, client, stopped.clone()).await?;
            }
            Err(error) => {
                println!("outside {error}");
                sleep(PAUSE).await;
            }
        }
    }
    Ok(())
}

/// Runs one session until it ends.
async fn run_session(
    options: &Arc<ContendOptions>,
    client: Client,
    stopped: watch::Receiver<bool>,
) -> Result<(), String> {
    let contending = async {
        let lockspace = client.lockspace(LOCKSPACE).await?;
        let kept = keep(options, &lockspace).await?;
        println!("keeps {}", kept.len());
        let mut tasks = JoinSet::new();
        for lock in &options.locks {
            for _ in 0..options.tasks {
                let contender = Contender {
                    options: Arc::clone(options),
                    lockspace: lockspace.clone(),
                    lock: lock.clone(),
                    stopped: stopped.clone(),
                };
                tasks.spawn(contender.run());
            }
        }
        // Wait for all tasks even if one has failed, because a holder must still record the loss of its lock.
        let mut ended = Ok(());
        while let Some(task) = tasks.join_next().await {
            ended = ended.and(task.map_err(|_| LockError::Gone)?);
        }
        ended?;
        // A contender without tasks waits here for SIGTERM or the loss of its session.
        while !*stopped.borrow() && !kept.iter().any(Guard::is_lost) {
            sleep(PAUSE).await;
        }
        let lost = kept.iter().filter(|guard| guard.is_lost()).count();
        println!("kept {} lost {lost}", kept.len() - lost);
        Ok(())
    };
    let ended: Result<(), LockError> = tokio::select! {
        ended = contending => ended,
        // After SIGTERM, do not keep waiting for a lock that a suspended client holds.
        () = grace_period(stopped.clone()) => Ok(()),
    };
    match ended {
        Ok(()) if *stopped.borrow() => {
            client.close().await;
            println!("closed");
        }
        Ok(()) => println!("lost the session"),
        Err(LockError::SessionLost(why)) => println!("lost {why}"),
        Err(error) => {
            println!("broken {error}");
            return Err(error.to_string());
        }
    }
    Ok(())
}

/// Returns two seconds after the contender was told to stop.
async fn grace_period(mut stopped: watch::Receiver<bool>) {
    // An error means that the sender is gone, so there is nothing left to wait for.
    let _ = stopped.wait_for(|stop| *stop).await;
    sleep(Duration::from_secs(2)).await;
}

/// Takes the locks that are kept.
async fn keep(options: &ContendOptions, lockspace: &Lockspace) -> Result<Vec<Guard>, LockError> {
    let mut kept = Vec::with_capacity(options.keep);
    let mut asked = JoinSet::new();
    for number in 0..options.keep {
        if asked.len() >= KEPT_AT_ONCE
            && let Some(guard) = asked.join_next().await
        {
            kept.push(guard.map_err(|_| LockError::Gone)??);
        }
        let (lockspace, name) = (lockspace.clone(), kept_name(&options.name, number));
        asked.spawn(async move { lockspace.lock(name, Mode::Ex).await });
    }
    while let Some(guard) = asked.join_next().await {
        kept.push(guard.map_err(|_| LockError::Gone)??);
    }
    Ok(kept)
}

/// A task that takes one lock again and again.
struct Contender {
    options: Arc<ContendOptions>,
    lockspace: Lockspace,
    lock: String,
    stopped: watch::Receiver<bool>,
}

impl Contender {
    async fn run(mut self) -> Result<(), LockError> {
        let witness = self.options.witness.as_ref().map(Witness::new);
        let pulse = self.options.pulse.as_deref().map(PulseFile::open);
        let mut pulse = pulse.transpose().expect("a file for grants' times");
        for round in 0_u64.. {
            // Every fourth request is shared, so that readers sometimes overlap.
            let mode = if round % 4 == 3 { Mode::Pr } else { Mode::Ex };
            let asking = self.lockspace.lock(&self.lock, mode);
            let guard = tokio::select! {
                guard = asking => guard?,
                _ = self.stopped.wait_for(|stop| *stop) => return Ok(()),
            };
            if let Some(pulse) = &mut pulse {
                pulse.granted(&self.lock).expect("a grant's time");
            }
            if let Some(witness) = &witness {
                self.hold(witness, &guard).await;
            }
            if !guard.is_lost() {
                guard.unlock().await?;
            }
            if *self.stopped.borrow() {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Holds the lock for a while and records each action in the witness. Records a loss instead if the lock is lost.
    async fn hold(&self, witness: &Witness, guard: &Guard) {
        let (me, lock) = (&self.options.name, &self.lock);
        let (token, mode) = (guard.token(), guard.mode());
        let record = |act: &dyn Fn() -> std::io::Result<()>| {
            let done = witness.moment(|| (!guard.is_lost()).then(act).transpose());
            done.and_then(|done| done)
                .expect("a line for the witness")
                .is_some()
        };
        if !record(&|| witness.grant(token, me, lock, mode)) {
            return;
        }
        sleep(Duration::from_millis(self.options.hold_ms)).await;
        if !record(&|| {
            witness.write(token, me, lock)?;
            witness.release(token, me, lock)
        }) {
            let recorded = witness.moment(|| witness.lost(token, me, lock));
            recorded
                .and_then(|recorded| recorded)
                .expect("a line for the witness");
        }
    }
}
