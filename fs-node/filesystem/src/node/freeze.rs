//! A node's part in a freeze, which stops all writes to the volume and leaves every journal clean, like fsfreeze(8) for
//! the whole cluster.
//!
//! The nodes cannot simply stop independently, because one node may still need a glock that a stopped node can no
//! longer release. So a freeze has several steps ([`Step`]), and each step begins only after all nodes have finished
//! the previous step:
//!
//! 1. Every node holds one lock in PR for each step, in the nodes' lockspace ([`nodes_lockspace`]).
//! 2. The *freezer* (the command `fs-node freeze`) requests the first step's lock in EX.
//! 3. Each node gets a blocking callback, performs the step, and releases its lock.
//! 4. When the freezer is granted the lock, it requests the next step's lock.
//!
//! Meanwhile each node requests the first lock again. The node thaws when that request is granted, or when the
//! freezer's time limit expires. A node that is about to mount waits for the same lock.
//!
//! Holding all the locks does not prove that the volume is frozen, because a dead node or a node of an older version
//! holds none of them. So the freezer also checks the journals. A mounted node's journal is clean only while the node
//! is frozen. A node that thaws writes a new journal header before anything else, so the freezer can detect a thaw.

use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::time::Duration;

use dlm_admin::nodes::nodes_lockspace;
use dlm_locks::{Client, Guard, LockError, Lockspace, Mode, Owner};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::{Cancel, NodeError};
use crate::error::IoError;
use crate::vfs::{Filesystem, VitalThread};

/// The resource whose value is the freezer's time limit in seconds, as four big-endian bytes.
pub const LIMIT: &str = dlm_admin::nodes::FREEZE_LIMIT;

/// How long a step waits before the node checks whether the freeze is over.
const PATIENCE: Duration = Duration::from_millis(250);
/// How long a node waits for removals that are in progress. A removal may need a directory that is locked by a blocked
/// call on another node.
const REMOVALS_WAIT_MAX: Duration = Duration::from_secs(2);

/// The steps that all nodes take in a freeze, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Does no work. This step waits for nodes that are mounting or unmounting, and blocks further mounts.
    Gather,
    /// Frees the files that were removed before the freeze, and writes back the programs' stores into mappings.
    Save,
    /// Blocks removals, and frees the removed files.
    Free,
    /// Blocks allocations, and publishes the statfs counts.
    Count,
    /// Blocks all changes, and marks the journal clean.
    Stop,
}

impl Step {
    pub const ALL: [Self; 5] = [
        Self::Gather,
        Self::Save,
        Self::Free,
        Self::Count,
        Self::Stop,
    ];

    /// Returns the name of the step's lock.
    #[must_use]
    pub const fn resource(self) -> &'static str {
        match self {
            Self::Gather => "freeze",
            Self::Save => "freeze save",
            Self::Free => "freeze free",
            Self::Count => "freeze count",
            Self::Stop => "freeze stop",
        }
    }
}

/// The locks that make a freezer wait for this node.
pub(super) struct StepLocks {
    nodes: Lockspace,
    /// The locks of the steps that the node has yet to perform, in reverse order.
    guards: Vec<Guard>,
}

impl StepLocks {
    /// Takes the locks, for a node that has not written to the volume yet. Waits while the volume is frozen.
    pub(super) fn take(
        client: &Client,
        lockspace: &str,
        cancel: &Cancel,
    ) -> Result<Self, NodeError> {
        let taking = async {
            let nodes = client.lockspace(&nodes_lockspace(lockspace)).await?;
            let guards = Vec::new();
            let mut step_locks = Self { nodes, guards };
            let (nodes, gather) = (&step_locks.nodes, Step::Gather.resource());
            let first = match nodes.try_lock(gather, Mode::Pr).await {
                Err(LockError::TryFailed) => {
                    // A trylock also fails while the lock servers recover.
                    if !step_locks.limit().await?.is_zero() {
                        tracing::warn!("the volume is frozen; waiting until it thaws");
                    }
                    nodes.lock(gather, Mode::Pr).await?
                }
                tried => tried?,
            };
            step_locks.renew(first).await.map(|()| step_locks)
        };
        let taken = Handle::current().block_on(cancel.or(taking))?;
        taken.map_err(NodeError::Lockspace)
    }

    /// Retakes all locks, because a lock gets only one callback. Holding `first`, the first step's lock, keeps freezers
    /// from asking for the other locks meanwhile.
    async fn renew(&mut self, first: Guard) -> Result<(), LockError> {
        self.guards = vec![first];
        for step in &Step::ALL[1..] {
            let guard = self.nodes.lock(step.resource(), Mode::Pr).await?;
            self.guards.insert(0, guard);
        }
        Ok(())
    }

    /// Waits until a freezer asks for the next step.
    async fn asked(&mut self) -> Result<(), LockError> {
        match self.guards.last_mut() {
            Some(next) => next.blocked().await.map(drop).ok_or(LockError::Gone),
            None => pending().await,
        }
    }

    /// Reads the time limit, which is zero if the freezer has left.
    async fn limit(&self) -> Result<Duration, LockError> {
        let guard = self.nodes.lock_with_value(LIMIT, Mode::Pr).await?;
        let value = guard.value();
        let seconds = value.and_then(|value| value.whatever_it_is().first_chunk().copied());
        Ok(Duration::from_secs(
            seconds.map_or(0, u32::from_be_bytes).into(),
        ))
    }
}

/// The thread that freezes and thaws this node.
pub(super) struct Freezing {
    thread: VitalThread<watch::Sender<()>>,
    /// Keeps the locks after the thread has ended, so that a freezer waits until the node has closed its journal.
    _step_locks: Arc<Mutex<StepLocks>>,
}

impl Freezing {
    /// Starts the thread, for the owner of `journal`.
    pub(super) fn start(
        step_locks: StepLocks,
        filesystem: &Arc<Filesystem>,
        journal: usize,
    ) -> std::io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_time().build()?;
        let (stop, stopped) = watch::channel(());
        let step_locks = Arc::new(Mutex::new(step_locks));
        let kept = Arc::clone(&step_locks);
        let thread = VitalThread::start("freeze", filesystem, stop, move |filesystem| {
            let mut member = Member {
                filesystem,
                journal,
                step_locks: &mut step_locks.lock().unwrap_or_else(PoisonError::into_inner),
                stopped,
            };
            // The end of the session is reported elsewhere.
            while let Ok(true) = member.take_part(&runtime) {}
        })?;
        Ok(Self {
            thread,
            _step_locks: kept,
        })
    }

    /// Ends the thread. Waits for the thaw if the node is frozen.
    pub(super) fn stop(&self) {
        self.thread.stop();
    }
}

/// A node's request for the first step's lock, which it gets back when the freeze is over.
struct ThawRequest<'a> {
    request: Pin<&'a mut dyn Future<Output = Result<Guard, LockError>>>,
    granted: Option<Result<Guard, LockError>>,
}

impl ThawRequest<'_> {
    /// Runs `work`, unless the freeze ends or reaches its time limit first.
    async fn or<T>(&mut self, until: Instant, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            granted = &mut self.request => self.granted = Some(granted),
            () = sleep_until(until) => {}
            done = work => return Some(done),
        }
        None
    }
}

struct Member<'a> {
    filesystem: &'a Filesystem,
    journal: usize,
    step_locks: &'a mut StepLocks,
    stopped: watch::Receiver<()>,
}

impl Member<'_> {
    /// Waits for a freeze, and performs its steps. Returns false if the node is leaving. The steps wait for glocks and
    /// the device, so they run outside the runtime.
    fn take_part(&mut self, runtime: &Runtime) -> Result<bool, LockError> {
        let nodes = self.step_locks.nodes.clone();
        let request = pin!(nodes.lock(Step::Gather.resource(), Mode::Pr));
        let mut thawing = ThawRequest {
            request,
            granted: None,
        };
        if !runtime.block_on(self.gather(&mut thawing))? {
            return Ok(false);
        }
        if thawing.granted.is_none() {
            let until = Instant::now() + runtime.block_on(self.step_locks.limit())?;
            self.take_steps(runtime, &mut thawing, until);
            self.thaw();
        }
        runtime.block_on(async {
            let first = match thawing.granted {
                Some(first) => first,
                None => tokio::select! {
                    granted = thawing.request => granted,
                    _ = self.stopped.changed() => return Ok(false),
                },
            };
            self.step_locks.renew(first?).await.map(|()| true)
        })
    }

    /// Performs the first step when a freezer asks for it, and then waits for the second step or for the end of the
    /// freeze. Returns false if the node is leaving.
    async fn gather(&mut self, thawing: &mut ThawRequest<'_>) -> Result<bool, LockError> {
        tokio::select! {
            biased;
            _ = self.stopped.changed() => return Ok(false),
            asked = self.step_locks.asked() => asked?,
        }
        // Request the first lock again before unlocking it, so that a second freezer queues behind this node. Otherwise
        // the second freezer could get the locks that the node released for the first freezer, and count those steps as
        // done.
        thawing.granted = poll_once(thawing.request.as_mut()).await;
        if thawing.granted.is_none() {
            self.step_locks.guards.pop();
            tokio::select! {
                biased;
                granted = &mut thawing.request => thawing.granted = Some(granted),
                _ = self.stopped.changed() => return Ok(false),
                asked = self.step_locks.asked() => asked?,
            }
        }
        Ok(true)
    }

    /// Performs each remaining step when the freezer asks for it. Returns when the freeze is over, or has failed.
    fn take_steps(
        &mut self,
        runtime: &Runtime,
        thawing: &mut ThawRequest<'_>,
        until: Instant,
    ) -> Option<()> {
        self.filesystem.orphans.awaited.mark();
        for &step in &Step::ALL[1..] {
            loop {
                match self.attempt(step) {
                    Ok(true) => break,
                    Ok(false) | Err(IoError::Interrupted) => {
                        let pause = async { sleep(Duration::from_millis(1)).await };
                        runtime.block_on(thawing.or(until, pause))?;
                    }
                    Err(error) => {
                        tracing::warn!(%error, "the node cannot freeze");
                        return None;
                    }
                }
            }
            let next = async {
                self.step_locks.guards.pop()?.unlock().await.ok()?;
                self.step_locks.asked().await.ok()
            };
            runtime.block_on(thawing.or(until, next))??;
        }
        Some(())
    }

    /// Works on a step, and returns whether it is done. A step closes a *barrier*, which blocks one kind of operation.
    /// A blocked operation may hold a glock that another node's step needs, so from then on every wait has a time
    /// limit.
    fn attempt(&self, step: Step) -> Result<bool, IoError> {
        let (filesystem, volume) = (self.filesystem, &self.filesystem.volume);
        let barriers = volume.barriers();
        let publish = || filesystem.publish_statfs(Owner(0), self.journal, PATIENCE);
        match step {
            Step::Gather => Ok(true),
            // Freeing a large file takes a long time, and no operation is blocked yet.
            Step::Save if filesystem.orphans.awaited.has_marked() => Ok(false),
            Step::Save => {
                if let Some(kernel) = filesystem.retirement.kernel() {
                    kernel.save();
                }
                filesystem.flush_times(Owner(0))?;
                filesystem.sync_all().map(|()| true)
            }
            Step::Free => {
                if !barriers.removals.is_closed() {
                    barriers.removals.close(REMOVALS_WAIT_MAX);
                    filesystem.orphans.awaited.mark();
                }
                Ok(!filesystem.orphans.awaited.has_marked())
            }
            Step::Count => Ok(barriers.counts.close(PATIENCE) && publish()?),
            Step::Stop => {
                let stop = || {
                    volume
                        .log()
                        .freeze(volume)
                        .map_err(|error| filesystem.withdraw(&error))
                };
                Ok(barriers.changes.close(PATIENCE) && publish()? && stop()?)
            }
        }
    }

    fn thaw(&self) {
        let (volume, barriers) = (&self.filesystem.volume, self.filesystem.volume.barriers());
        if let Err(error) = volume.log().thaw(volume) {
            self.filesystem.withdraw(&error);
        }
        for barrier in [
            &volume.device().barrier,
            &barriers.changes,
            &barriers.counts,
            &barriers.removals,
        ] {
            barrier.open();
        }
    }
}

/// Polls a future once, without waiting.
async fn poll_once<F: Future + ?Sized>(mut future: Pin<&mut F>) -> Option<F::Output> {
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => Poll::Ready(None),
    })
    .await
}
