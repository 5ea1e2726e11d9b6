//! Ensures that a mount from `fs-node add` uses the disk that the cluster has recorded, and not another volume or an
//! old copy.
//!
//! The disk is checked against the cluster's record before the node starts. The volume's *generation*, a counter that
//! reveals an old copy, is raised when the node has joined, while it writes, and when it leaves. If the generation on the
//! disk falls behind the record while the volume is mounted, the storage has lost writes, and the node withdraws.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use dlm_locks::Servers;
use fs_node::gfs2::generation::Marks;
use fs_node::node::{generation, old_copy};
use fs_node::{Node, NodeConfig};
use glockwork_hosts::volumes::{Candidate, Generations, RecordError};
use glockwork_volume::mkfs::Uuid;
use glockwork_volume::{Access, Device};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

/// The minimum interval at which writes raise the generation. Each increase costs two entries in the servers' log, and
/// a flush. An idle node only compares the disk with the record, at the same interval.
const RAISE_EVERY: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// The timeout for the final increase, because a node must be able to leave even if its lock servers are unreachable.
const LAST_RAISE_MAX: Duration = Duration::from_secs(2);

pub(crate) fn generation_on(path: &Path, id: u64) -> io::Result<u64> {
    let device = Device::find(path, Access::Read).map_err(io::Error::other)?;
    let marks = Marks::find(&device, device.superblock().master.address);
    marks
        .and_then(|it| it.generation(id))
        .map_err(io::Error::other)
}

/// Checks a node's disk, and configures the node with the volume's fencing method.
pub(super) async fn check(
    config: &mut NodeConfig,
    directory: &Path,
    claim: u64,
) -> Result<Candidate, RecordError> {
    let (path, again) = (config.volume.clone(), config.volume.clone());
    let reading =
        spawn_blocking(move || Device::find(&path, Access::Read).map(|it| it.superblock().clone()));
    let superblock = reading
        .await
        .map_err(io::Error::other)?
        .map_err(io::Error::other)?;
    let mut candidate = Candidate {
        uuid: Uuid(superblock.uuid).to_string(),
        lockspace: config.lockspace_of(&superblock),
        device: config.volume.display().to_string(),
        directory: directory.display().to_string(),
        is_fenced: config.fenced,
        claim: (claim != 0).then_some(claim),
    };
    candidate
        .check(&config.servers, move |id| generation_on(&again, id))
        .await?;
    config.fenced = candidate.is_fenced;
    Ok(candidate)
}

/// A node with the volume for which it was checked.
pub(super) struct Recorded {
    pub(super) node: Node,
    pub(super) servers: Servers,
    pub(super) candidate: Candidate,
}

impl Generations for Recorded {
    fn read(&self, id: u64) -> io::Result<u64> {
        generation::read(&self.node, id)
    }

    fn write(&self, id: u64, generation: u64) -> io::Result<()> {
        generation::write(&self.node, id, generation)
    }
}

impl Recorded {
    async fn raise(self: &Arc<Self>) -> Result<(), RecordError> {
        self.candidate
            .raise(&self.servers, Arc::<Self>::clone(self))
            .await
    }

    /// Returns whether the disk's generation is lower than the record's.
    async fn is_old_copy(&self) -> bool {
        // A refusal that comes before the disk is read has another cause: the directory belongs to another volume.
        let has_read = Arc::new(AtomicBool::new(false));
        let (node, is_reading) = (self.node.clone(), Arc::clone(&has_read));
        let read = move |id| {
            is_reading.store(true, Ordering::SeqCst);
            generation::read(&node, id)
        };
        let checked = self.candidate.clone().check(&self.servers, read).await;
        matches!(checked, Err(RecordError::Refused(_))) && has_read.load(Ordering::SeqCst)
    }

    /// Raises the generation after changes, and immediately after a freeze, because copies are made during a freeze.
    /// Withdraws the node if its disk has become an old copy.
    async fn follow(self: Arc<Self>) {
        let mut is_raised = true;
        let counts = || {
            (
                generation::changes(&self.node),
                generation::thaws(&self.node),
            )
        };
        let (mut seen, mut since, mut checked) = (counts(), Instant::now(), Instant::now());
        while self.node.lease().is_ok() {
            sleep(LOOK_EVERY).await;
            let now = counts();
            let (has_thawed, is_due) = (now.1 != seen.1, since.elapsed() >= RAISE_EVERY);
            let raises = has_thawed || is_due && (now != seen || !is_raised);
            let raised = match raises {
                true => Some(self.raise().await),
                false => None,
            };
            let needs_check = match &raised {
                Some(raised) => matches!(raised, Err(RecordError::Refused(_))),
                None => checked.elapsed() >= RAISE_EVERY,
            };
            if needs_check && self.is_old_copy().await {
                let node = self.node.clone();
                return drop(spawn_blocking(move || old_copy::withdraw(&node)).await);
            }
            if needs_check || raises {
                checked = Instant::now();
            }
            if let Some(raised) = raised {
                if let (Err(error), true) = (&raised, is_raised) {
                    tracing::warn!(%error, "cannot increment the volume's generation number; the mount will retry");
                }
                (seen, since, is_raised) = (now, Instant::now(), raised.is_ok());
            }
        }
    }
}

/// Raises a volume's generation until it is dropped.
pub(super) struct Raiser {
    recorded: Arc<Recorded>,
    task: JoinSet<()>,
}

impl Raiser {
    /// Raises the generation for the first time. This must happen before the mount serves a program, because another
    /// disk may have been mounted since the check.
    pub(super) async fn start(recorded: &Arc<Recorded>) -> Result<Self, RecordError> {
        recorded.raise().await?;
        let (recorded, mut task) = (Arc::clone(recorded), JoinSet::new());
        task.spawn(Arc::clone(&recorded).follow());
        Ok(Self { recorded, task })
    }

    pub(super) async fn finish(mut self) {
        self.task.shutdown().await;
        let node = &self.recorded.node;
        if node.lease().is_ok() && !node.is_paused() {
            let _ = timeout(LAST_RAISE_MAX, self.recorded.raise()).await;
        }
    }
}
