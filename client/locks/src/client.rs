//! `Client`, a program's session with the lock servers: joining the cluster, naming tasks, and closing the session.

use std::sync::Arc;
use std::time::Duration;

use dlm_core::cluster::{Attest, Endpoint, Name, Timing, Versions};
use dlm_core::link::BulkOperation;
use dlm_core::{Owner, SessionId, Tick};
use glock_core::session::{Config, SavedSession, SessionMachine};
use glockwork_proto::VersionRange;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use crate::alone::{LocalLock, LocalTable};
use crate::channels::{Channels, Joiner};
use crate::clock::{self, Alarm, micros};
use crate::cluster_id::survey;
use crate::command::{Command, ReplyTo, Report};
use crate::driver::{Driver, DriverParts};
use crate::endpoints::Servers;
use crate::error::{ConnectError, LockError, SessionLost};
use crate::eviction;
use crate::joining::{Joining, draw};
use crate::limits::{CLOSE_MAX, CONNECT_MAX, JOIN_TURN_MAX, JOINS_AT_ONCE_MAX, TASK_NAMES_MAX};
use crate::session::{Counters, Lease, Session};
use crate::session_cluster::SessionCluster;

/// The arguments of [`Client::connect`].
#[derive(Clone, Debug)]
pub struct ConnectOptions {
    /// The cluster's servers, or some of them.
    pub servers: Servers,
    /// The client's name in listings and logs, usually the node's name: 1 to 64 bytes.
    pub name: String,
}

/// How a session begins.
#[derive(Clone, Debug)]
pub enum Beginning {
    /// Joins as a new session. An `Attest` is the proof that an earlier session cannot have written anything.
    Join(Option<Attest>),
    /// Continues a session whose state an earlier process has stored.
    Resume(Box<SavedSession>),
}

impl Beginning {
    /// Returns the session's nonce and its state machine.
    fn start(self, now: Tick, config: Config) -> (u128, SessionMachine<ReplyTo>) {
        match self {
            Self::Join(attests) => (
                config.nonce,
                SessionMachine::new(now, Config { attests, ..config }),
            ),
            Self::Resume(saved) => (
                saved.identity.nonce,
                SessionMachine::resume(now, config, *saved),
            ),
        }
    }
}

/// Optional settings of a session. The defaults are those of [`Client::connect`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Terms {
    /// How long the session waits after its lease expires for a leader to renew the lease. Meanwhile all its calls work
    /// or wait, and [`Lease::left`] is zero. **The session's owner must check the lease before it acts on a lock.**
    pub pause_max: Duration,
    /// The lease to ask for if the servers' default is shorter. A lease above the servers' limit fails with
    /// [`ConnectError::Tls`].
    pub lease: Option<Duration>,
}

/// A session with a cluster of lock servers. Clones share the session.
///
/// The session ends with [`Client::close`], when the last clone and everything created from it is dropped, or when its
/// lease expires. It survives servers that fail or restart. The client measures the lease with its own clock, and ends
/// the session before the cluster grants its locks to other sessions. It never rejoins automatically: connect again.
#[derive(Clone)]
pub struct Client {
    pub(crate) session: Arc<Session>,
    servers: Arc<Servers>,
    id: SessionId,
    nonce: u128,
    cluster: Option<u128>,
    /// The local lock table that replaces the servers if the session has none.
    table: Option<LocalTable>,
}

/// Starts a session without servers or a lease on the current runtime. Its locks exclude only each other, and it
/// ignores [`crate::LockspaceOptions::breaks_deadlocks`]. `seed` keys the lock table's hashes.
#[must_use]
pub fn alone(id: SessionId, seed: u64) -> Client {
    let (session, mailbox) = Session::new("this process".to_owned());
    let table = LocalTable::start(id, seed, Arc::clone(&session.shared), mailbox);
    Client {
        session: Arc::new(session),
        servers: Arc::new(Servers::NONE),
        id,
        nonce: 0,
        cluster: None,
        table: Some(table),
    }
}

/// Joins like [`Client::connect`], but with the given [`Terms`], and may attest for an earlier session.
///
/// # Errors
/// [`ConnectError`].
pub async fn connect(
    options: ConnectOptions,
    terms: Terms,
    attests: Option<Attest>,
) -> Result<Client, ConnectError> {
    Client::begin(options, terms, Beginning::Join(attests), None).await
}

/// Returns whether the session is over because its lease has run out or the cluster has declared it dead, and not
/// because its owner has ended it.
#[must_use]
pub fn is_expired(client: &Client) -> bool {
    client.session.shared.is_expired()
}

/// Asks the leader whether an operator has evicted this session, which may have ended long ago. Waits until a leader
/// replies. Returns `None` if the leader denies the call.
pub async fn was_evicted(client: &Client) -> Option<bool> {
    match client.table {
        Some(_) => Some(false),
        None => eviction::ask(&client.servers, client.nonce).await,
    }
}

/// Returns the id of the session's cluster. Returns `None` if its servers deny the call, or if the CA file has the id.
#[must_use]
pub const fn cluster_of(client: &Client) -> Option<u128> {
    client.cluster
}

/// Returns the secret with which another session can attest for this one.
#[must_use]
pub const fn attestation(client: &Client) -> Attest {
    let (session, nonce) = (client.id, client.nonce);
    Attest { session, nonce }
}

/// Lists a lockspace's locks, or returns `None` if the session has servers to ask.
#[must_use]
pub fn local_locks(client: &Client, lockspace: &str) -> Option<Vec<LocalLock>> {
    Some(client.table.as_ref()?.list(lockspace))
}

/// Names owner 0 in the lock graph (the servers' view of who waits for whom), for a session that takes all its locks as
/// that owner and caches none.
pub fn name_only_task(client: &Client, name: &str) {
    let name = glockwork_proto::Name::lossy(name);
    client.session.shared.tasks().insert(Owner(0), name);
}

/// Returns the cluster to join, and the endpoints in the order in which to try them.
async fn find_cluster(
    servers: &Servers,
) -> Result<(Arc<SessionCluster>, Vec<Endpoint>), ConnectError> {
    let replies = survey(servers).await?;
    let mut endpoints = servers.endpoints().to_vec();
    endpoints.sort_by_key(|endpoint| replies.iter().all(|(replied, _)| replied != endpoint));
    let id = servers
        .cluster()
        .or_else(|| replies.first().map(|&(_, id)| id));
    Ok((Arc::new(SessionCluster::new(id)), endpoints))
}

impl Client {
    /// Joins the cluster. The session's driver runs on the tokio runtime that this is called in, and stops with it:
    /// call [`Client::close`] before the runtime ends, or the cluster declares the session dead. If this future is
    /// dropped, a session that the cluster has admitted meanwhile is closed.
    ///
    /// # Errors
    /// [`ConnectError`].
    ///
    /// # Panics
    /// Outside of a tokio runtime, or in one without I/O and time.
    pub async fn connect(options: ConnectOptions) -> Result<Self, ConnectError> {
        connect(options, Terms::default(), None).await
    }

    pub(crate) async fn begin(
        options: ConnectOptions,
        terms: Terms,
        beginning: Beginning,
        reports: Option<mpsc::UnboundedSender<Report>>,
    ) -> Result<Self, ConnectError> {
        let name = Name::new(options.name).map_err(ConnectError::Name)?;
        let servers = options.servers;
        let system = |error: std::io::Error| ConnectError::System {
            why: error.to_string(),
        };
        let (cluster, endpoints) = Box::pin(find_cluster(&servers)).await?;
        static JOINS: Semaphore = Semaphore::const_new(JOINS_AT_ONCE_MAX);
        let permit = JOINS.acquire().await;
        let drawn = draw().map_err(system)?;
        let alarm = Alarm::new().map_err(system)?;

        let timing = Timing::DEFAULT;
        let VersionRange { min, max } = VersionRange::OURS;
        let config = Config {
            name,
            nonce: drawn.nonce,
            versions: Versions { min, max },
            attests: None,
            endpoints,
            timing,
            seed: drawn.seed,
        };
        let now = clock::now();
        let (session, mailbox) = Session::new(servers.to_string());
        let (caller, mut joined) = oneshot::channel();
        let joiner = Joiner {
            name: config.name.to_string(),
            lease_us: terms.lease.map_or(0, micros),
            pauses: !terms.pause_max.is_zero(),
            cluster: Arc::clone(&cluster),
        };
        let channels = Channels::new(servers.tls().cloned(), joiner);
        let (nonce, mut machine) = beginning.start(now, config);
        machine.allow_pause(micros(terms.pause_max));
        let driver = Driver::new(DriverParts {
            shared: Arc::clone(&session.shared),
            machine,
            reports,
            timing,
            alarm,
            channels,
            mailbox,
            joining: Joining::new(servers.clone(), now.plus(micros(CONNECT_MAX)), caller),
        });
        tokio::spawn(driver.run());
        // The driver always sends a result, unless its runtime stops.
        let why = "its runtime has stopped".to_owned();
        let stopped = ConnectError::System { why };
        let early_result = timeout(JOIN_TURN_MAX, &mut joined).await;
        drop(permit);
        let joined = match early_result {
            Ok(joined) => joined,
            Err(_) => joined.await,
        };
        let id = joined.map_err(|_| stopped)??;
        tokio::spawn(Arc::clone(&session.shared).watch_driver());
        Ok(Self {
            session: Arc::new(session),
            servers: Arc::new(servers),
            id,
            nonce,
            cluster: cluster.id(),
            table: None,
        })
    }

    /// Returns why a server last denied this session a lockspace. The error names the certificate and the missing
    /// permission.
    #[must_use]
    pub fn denial(&self) -> Option<ConnectError> {
        let why = self.session.shared.denial.borrow().clone()?;
        Some(ConnectError::Tls { why })
    }

    /// Ends the session without notifying the cluster, and releases nothing. Use it if the data under the locks cannot
    /// be left consistent. When the lease expires, the cluster fences the session, has its journals replayed, and only
    /// then releases its locks. Every holder gets `why` in its error.
    pub fn abandon(&self, why: &str) {
        let why = why.to_owned();
        self.session.send(Command::Abort { why });
    }

    /// Creates a task with a name for the lock graph.
    #[must_use]
    pub fn task(&self, name: &str) -> Task {
        let owner = self.session.new_owner();
        let mut tasks = self.session.shared.tasks();
        if tasks.len() < TASK_NAMES_MAX {
            tasks.insert(owner, glockwork_proto::Name::lossy(name));
        }
        drop(tasks);
        let client = self.clone();
        Task { client, owner }
    }

    /// Returns the session's id in the cluster.
    #[must_use]
    pub fn id(&self) -> SessionId {
        self.id
    }

    /// Returns the servers that were passed to [`Client::connect`].
    #[must_use]
    pub fn servers(&self) -> &Servers {
        &self.servers
    }

    /// Returns how long the session lives if it is not renewed. Use it to finish work before others get the locks.
    ///
    /// # Errors
    /// [`SessionLost`] if the session has ended.
    pub fn lease(&self) -> Result<Lease, SessionLost> {
        self.session.shared.lease()
    }

    /// Waits for the session to end and returns the reason.
    pub async fn ended(&self) -> SessionLost {
        self.session.ended().await;
        self.session.shared.lost_error()
    }

    /// Returns the session's message counts.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.session.shared.counters.read()
    }

    /// Ends the session for all clones. Sends queued commands and waits for unlocks, then has the cluster release the
    /// remaining locks. Waiting requests fail with [`LockError::SessionLost`].
    pub async fn close(self) {
        self.session.send(Command::Close);
        let mut sent = self.counters().operations_sent;
        while timeout(CLOSE_MAX, self.session.ended()).await.is_err() {
            // The request that closes the session may be queued behind a million unlocks. Wait for it, because a
            // program that exits without closing its session is fenced.
            let before = std::mem::replace(&mut sent, self.counters().operations_sent);
            if sent - before < crate::limits::STEPS_AT_ONCE_MAX as u64 {
                tracing::debug!(target: "dlm_client::connect", "the cluster did not confirm the session's end in time");
                break;
            }
        }
    }
}

/// A task of a session: a process or thread that locks are held for.
///
/// Pass [`Task::owner`] to [`crate::Lockspace::request`], and the lock graph shows the task's name. A glock table has
/// its own tasks ([`crate::glocks::Glocks::task`]) and keeps their locks when they end.
///
/// Dropping a task only forgets its name. Its locks stay until they are unlocked.
pub struct Task {
    client: Client,
    owner: Owner,
}

impl Task {
    /// Returns the task's id in the session.
    #[must_use]
    pub const fn owner(&self) -> Owner {
        self.owner
    }

    /// Ends the task. Releases, one by one, the locks that it was the last to request or convert, and ends its waits.
    /// Locks with [`crate::RequestFlags::PERSISTENT`] become orphans for [`crate::Lockspace::adopt`]. A lock in PW or
    /// EX leaves a value that is not valid.
    ///
    /// Returns the number of released locks. Their guards, and those of the orphans, become lost.
    ///
    /// # Errors
    /// [`LockError::QueueFull`], [`LockError::InFlight`] or [`LockError::SessionLost`].
    pub async fn end(self) -> Result<u32, LockError> {
        let owner = self.owner;
        let session = &self.client.session;
        session.purge(BulkOperation::OwnerEnded { owner }).await
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.client.session.shared.tasks().remove(&self.owner);
    }
}
