//! The container fencer, which stops the containers of a dead session.
//!
//! **The fencer reports success only when the session's processes are certainly gone.** It spares a container that
//! started after the session joined, because that container runs a later session of the same name. Otherwise a node
//! that restarted by itself would be killed for its previous session, again and again.
//!
//! Fence requests (`FenceOrder`) are handled one at a time. Handling a request includes restarting the containers that
//! it stopped.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use dlm_core::SessionId;
use dlm_core::cluster::Timing;
use glockwork_proto::fence::{FENCE_CONTAINERS_MAX, FenceAnswer, FenceOrder, FenceOutcome};
use tokio::sync::{Mutex, OwnedMutexGuard, Semaphore};
use tokio::time::{Instant, sleep};

use super::engine::{Container, Engine, EngineError};
use super::{CLUSTER_LABEL, NODE_LABEL};

/// How long a killed process may take to exit. It must first finish any uninterruptible system call.
const EXIT_WAIT_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The limit on queued fence requests. It exceeds the number of nodes that can die at once.
const ORDERS_MAX: usize = 64;
/// The limit on nodes whose last fenced session is remembered. A forgotten node may be stopped once more than needed.
const REMEMBERED_MAX: usize = 4096;

/// How the fencer treats a dead node's container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Kill the container and restart it.
    Reboot,
    /// Kill the container and leave the restart to an operator.
    Off,
}

/// How the fencer treats sessions that have no container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Others {
    /// Trust the session to honour its lease, and wait until the lease has expired.
    Lease,
    /// Fail the fence. An operator must run `dlm fence confirm`.
    Refuse,
}

/// A container fencer's settings.
#[derive(Clone)]
pub struct AgentConfig {
    /// The treatment of containers.
    pub action: Action,
    /// The treatment of sessions without a container.
    pub others: Others,
    /// Restricts the fencer to containers with this value of [`CLUSTER_LABEL`].
    pub cluster: Option<String>,
    /// Receives one log line for each action.
    pub tell: fn(&str),
}

/// Why a fence failed. The session may still write.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FenceError {
    /// A request to the container engine failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// No container is labelled with the session's name.
    #[error(
        "no container has the label {NODE_LABEL}={name}; make sure that the node is down and run dlm fence confirm, \
         or rely on the lease with --others lease"
    )]
    NoContainer {
        /// The session's name.
        name: String,
    },
    /// Too many fence requests are queued.
    #[error("{ORDERS_MAX} sessions are already waiting to be fenced; try again later")]
    Busy,
    /// The fencer is shutting down.
    #[error("the container fencer is stopping; try again when it is back")]
    Stops,
    /// A killed process did not exit in time.
    #[error("container {container} was killed but still runs after {} s; check its host", EXIT_WAIT_MAX.as_secs())]
    RunsOn {
        /// The container's name.
        container: String,
    },
}

/// A container fencer. Clones share their state.
#[derive(Clone)]
pub struct Agent {
    engine: Engine,
    config: AgentConfig,
    fenced: Arc<Mutex<Fenced>>,
    orders: Arc<Semaphore>,
}

/// The last fenced session by cluster and node name. Earlier sessions of that name are fenced too, since they had
/// joined by then.
type Fenced = BTreeMap<(u128, String), SessionId>;

impl fmt::Debug for Agent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Agent")
            .field("engine", &self.engine)
            .finish_non_exhaustive()
    }
}

impl Agent {
    /// Creates a fencer that controls `engine`.
    #[must_use]
    pub fn new(engine: Engine, config: AgentConfig) -> Self {
        Self {
            engine,
            config,
            fenced: Arc::default(),
            orders: Arc::new(Semaphore::new(ORDERS_MAX)),
        }
    }

    /// Returns the fencer's container engine.
    #[must_use]
    pub const fn engine(&self) -> &Engine {
        &self.engine
    }

    /// Fences a session, and returns once it certainly cannot write. A caller that gives up waiting may retry.
    ///
    /// # Errors
    /// [`FenceError`] if the session may still write.
    pub async fn fence(&self, order: &FenceOrder) -> Result<FenceAnswer, FenceError> {
        let joined = SystemTime::now().checked_sub(Duration::from_micros(order.age_us));
        let outcome = self.execute(order, joined).await;
        let (session, name) = (order.session.0, order.name.as_str());
        let message = match &outcome {
            Ok(answer) => format!("session {session} of {name} is fenced: {answer}"),
            Err(error) => format!("session {session} of {name} is not fenced: {error}"),
        };
        (self.config.tell)(&message);
        outcome
    }

    async fn execute(
        &self,
        order: &FenceOrder,
        joined: Option<SystemTime>,
    ) -> Result<FenceAnswer, FenceError> {
        let permit = Arc::clone(&self.orders).try_acquire_owned();
        let permit = permit.map_err(|_| FenceError::Busy)?;
        let (agent, own_order) = (self.clone(), order.clone());
        // Use a task, so that a cancelled call cannot leave a container stopped without its restart.
        let stopping = tokio::spawn(async move {
            let _permit = permit;
            let fenced = Arc::clone(&agent.fenced).lock_owned().await;
            agent.stop(&own_order, joined, fenced).await
        });
        match stopping.await.map_err(|_| FenceError::Stops)?? {
            Some(answer) => Ok(answer),
            None => self.fence_without_container(order).await,
        }
    }

    /// Stops the session's containers. Returns `None` if it has none.
    async fn stop(
        &self,
        order: &FenceOrder,
        joined: Option<SystemTime>,
        mut fenced: OwnedMutexGuard<Fenced>,
    ) -> Result<Option<FenceAnswer>, FenceError> {
        let name = order.name.as_str().to_owned();
        let key = order.cluster.map(|cluster| (cluster, name));
        let last = key.as_ref().and_then(|key| fenced.get(key));
        if last.is_some_and(|&last| order.session <= last) {
            return Ok(Some(FenceAnswer {
                outcome: FenceOutcome::Earlier,
                containers: Vec::new(),
            }));
        }
        let containers = self.containers(order).await?;
        if containers.is_empty() {
            return Ok(None);
        }
        let now = SystemTime::now();
        let running = containers.iter().filter(|one| one.runs);
        let (later, to_kill): (Vec<_>, Vec<_>) =
            running.partition(|one| started_after_join(one, joined, now));
        for container in &to_kill {
            self.kill(container).await?;
        }
        if let Some(key) = key {
            remember(&mut fenced, key, order.session);
        }
        if self.config.action == Action::Reboot {
            let stopped = to_kill.iter().map(|&one| one.clone()).collect();
            let agent = self.clone();
            // The session is fenced whether or not its node restarts. Only the next fence request waits for the
            // restart.
            tokio::spawn(async move {
                let _fenced = fenced;
                agent.start(stopped).await;
            });
        }
        let outcome = match (to_kill.is_empty(), later.is_empty()) {
            (false, _) => FenceOutcome::Killed,
            (true, false) => FenceOutcome::Earlier,
            (true, true) => FenceOutcome::Down,
        };
        let names = containers.into_iter().map(|one| one.name);
        Ok(Some(FenceAnswer {
            outcome,
            containers: names.take(FENCE_CONTAINERS_MAX).collect(),
        }))
    }

    async fn containers(&self, order: &FenceOrder) -> Result<Vec<Container>, EngineError> {
        let mut labels = vec![(NODE_LABEL, order.name.as_str())];
        labels.extend(
            self.config
                .cluster
                .as_deref()
                .map(|cluster| (CLUSTER_LABEL, cluster)),
        );
        self.engine.containers(&labels).await
    }

    /// Handles a session that has no container in this engine.
    async fn fence_without_container(&self, order: &FenceOrder) -> Result<FenceAnswer, FenceError> {
        if self.config.others == Others::Refuse {
            return Err(FenceError::NoContainer {
                name: order.name.as_str().to_owned(),
            });
        }
        let whole_us = Timing::DEFAULT.session_lease_us;
        sleep(Duration::from_micros(
            order.lease_left_us.unwrap_or(whole_us),
        ))
        .await;
        Ok(FenceAnswer {
            outcome: FenceOutcome::Lease,
            containers: Vec::new(),
        })
    }

    /// Kills a container and waits until its process is gone.
    async fn kill(&self, container: &Container) -> Result<(), FenceError> {
        self.engine.kill(&container.id).await?;
        let until = Instant::now() + EXIT_WAIT_MAX;
        loop {
            match self.engine.container(&container.id).await? {
                // A different start time means a restart, so the killed process is gone.
                Some(now) if now.runs && now.started == container.started => {}
                _ => return Ok(()),
            }
            if Instant::now() >= until {
                let container = container.name.clone();
                return Err(FenceError::RunsOn { container });
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn start(&self, containers: Vec<Container>) {
        for Container { id, name, .. } in containers {
            let message = match self.engine.start(&id).await {
                Ok(()) => format!("container {name} was restarted"),
                Err(error) => format!("cannot restart container {name}: {error}"),
            };
            (self.config.tell)(&message);
        }
    }
}

/// Returns whether the container started after the session joined. A start time in the future proves nothing, because
/// the clock must have been set back since.
fn started_after_join(container: &Container, joined: Option<SystemTime>, now: SystemTime) -> bool {
    match (container.started, joined) {
        (Some(started), Some(joined)) => joined < started && started <= now,
        _ => false,
    }
}

fn remember(fenced: &mut Fenced, key: (u128, String), session: SessionId) {
    if fenced.len() >= REMEMBERED_MAX && !fenced.contains_key(&key) {
        fenced.pop_first();
    }
    fenced.insert(key, session);
}
