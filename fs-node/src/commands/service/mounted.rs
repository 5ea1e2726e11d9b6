//! Runs the FUSE mount of a node's daemon: starts it, reports its state, makes it fail with the node, and unmounts it.

use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use dlm_admin::nodes::announce_mount;
use dlm_locks::Guard;
use dlm_locks::internal::Terms;
use fs_node::Node;
use fs_node::mount::{Mount, MountOptions};
use fs_node::node::Sharing;
use fs_node_laboratory::service::NodeMount;
use glockwork_common::systemd::notify;
use glockwork_common::terminal::Stderr;
use glockwork_volume::mkfs::Uuid;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::requests;
use crate::commands::host::background::Caller;
use crate::commands::host::daemons::{Record, vacate};
use crate::commands::host::{directory, hazards, sentinel, sync_process};

/// How long a failed node may take to unmount. Its threads may hang in the volume.
const DETACHING_MAX: Duration = Duration::from_secs(10);

pub(crate) struct MountConfig {
    pub(crate) directory: PathBuf,
    pub(crate) options: MountOptions,
    pub(crate) sharing: Sharing,
    /// The only volume to accept on the device.
    pub(crate) uuid: Option<Uuid>,
    /// Set if the disk must match the cluster's record of the volume. Has the directory as it was given to `fs-node
    /// add`, and the claim from `fs-node add --replace` or 0.
    pub(crate) recorded: Option<(PathBuf, u64)>,
    /// The lease to ask for, and how long programs wait after it has run out. Applies only if `is_dedicated`.
    pub(crate) terms: Terms,
    /// Whether the node exists only for the mount. It then runs no workloads, and its process outlives a failure.
    pub(crate) is_dedicated: bool,
    /// How long the node waits for the lock servers, a journal, or its predecessor's fence.
    pub(crate) patience: Duration,
    /// The process that waits until the mount is ready. `None` in the foreground.
    pub(crate) caller: Option<Caller>,
    /// For `--alone`: a guard that keeps the cluster's nodes from mounting. It is dropped once this node has claimed a
    /// journal, because from then on the journal's header keeps them out.
    pub(crate) reservation: Option<Box<dyn Send>>,
    /// Publishes the mount's state to other commands on this host, such as `fs-node umount`.
    pub(crate) record: Record,
    pub(crate) sentinel: Mutex<Option<Child>>,
}

impl MountConfig {
    /// Prepares the directory, and returns the settings of `run --mount`.
    pub(crate) fn new(volume: &Path, at: &Path, mut options: MountOptions) -> anyhow::Result<Self> {
        let directory = directory::resolve(at)?;
        vacate(&directory)?;
        let resolved = volume.canonicalize();
        let volume = resolved
            .map_err(|error| anyhow!("cannot open the volume {}: {error}", volume.display()))?;
        options.source = volume.display().to_string();
        options.sync_process = Some(sync_process::command);
        Ok(Self {
            record: Record::new(&volume, &directory)?,
            directory,
            options,
            sharing: Sharing::Cluster,
            uuid: None,
            recorded: None,
            terms: Terms::default(),
            is_dedicated: false,
            patience: Duration::ZERO,
            caller: None,
            reservation: None,
            sentinel: Mutex::default(),
        })
    }

    /// Tells other commands and a new sentinel which mount this daemon serves. Call it on the main thread.
    pub(super) fn publish(&self, mount: &Mount) {
        let identity = directory::mounted_on(&self.directory).unwrap_or_default();
        self.record.mounted(&identity);
        let new = (mount.sentinel_files()).and_then(|files| sentinel::start(&identity, files));
        let new = new.inspect_err(|error| {
            tracing::warn!(%error, "cannot start glockwork-abort, so programs may hang or read old data if this daemon is killed; mount the volume again");
        });
        let mut sentinel = self.sentinel.lock();
        if let Some(mut old) = std::mem::replace(&mut *sentinel, new.ok()) {
            let _ = old.kill().and_then(|()| old.wait());
        }
    }

    /// Tells other commands, the caller, the log and systemd that the mount is usable. Call it on the main thread.
    pub(super) fn report_ready(&mut self, mount: &Mount) -> anyhow::Result<()> {
        let (volume, at) = (&self.options.source, self.directory.display());
        // Do this first, so that the sentinel (which aborts a dead daemon's mount) inherits the OOM protection.
        let mut warnings = hazards::guard(self.caller.is_some());
        warnings.extend(mount.sync_warning().map(with_sync_advice));
        for warning in warnings {
            Stderr::line(format_args!("fs-node: warning: {warning}"));
        }
        self.publish(mount);
        if let Err(error) = self
            .record
            .listen()
            .and_then(|it| requests::start(it, mount.clone()))
        {
            tracing::warn!(%error, "fs-node requests will not work on this mount");
        }
        match self.caller.take() {
            Some(caller) => caller.release().map_err(|error| {
                anyhow!("cannot move to the background: {error}; try --foreground")
            })?,
            None => notify("READY=1"),
        }
        Stderr::line(format_args!("fs-node: {volume} is mounted on {at}"));
        // This warning goes only to the log. No setting can disable it, so the user would otherwise see it at every
        // mount.
        if mount.kernel_zeroes_appends() {
            Stderr::line(
                "fs-node: warning: Linux 6.17 and later can zero the appends of a program that also changes the file \
                 through a mapping; with io_uring, AIO or splice, such an append then fails with EINTR; see \
                 docs/mount-semantics.md#extending-a-mapped-file",
            );
        }
        Ok(())
    }
}

fn with_sync_advice(reason: String) -> String {
    format!(
        "this mount flushes each change before it replies, which is slow, because {reason}; if your programs use \
         fsync instead of sync and syncfs, add the option nosyncfs; see docs/mount-semantics.md#sync-and-syncfs"
    )
}

/// Tells the log, systemd and `dlm status` why the node waits or has failed. `None` clears that state.
pub(super) fn report_state(mount: Option<&MountConfig>, line: Option<&str>) {
    if let Some(line) = line {
        Stderr::line(format_args!("fs-node: {line}"));
    }
    notify(&format!(
        "STATUS={}",
        line.unwrap_or_default().replace('\n', " ")
    ));
    if let Some(mount) = mount {
        mount.record.state(line);
    }
}

pub(super) struct Mounted {
    pub(super) mount: Mount,
    directory: PathBuf,
    /// The result of [`Mount::wait`], once there is one.
    drained: watch::Receiver<Option<Result<(), String>>>,
    announced: Mutex<Vec<Guard>>,
}

impl Mounted {
    pub(super) async fn start(node: &Node, config: &mut MountConfig) -> anyhow::Result<Self> {
        let announced = announce(node, &config.directory).await?;
        let (node, reservation) = (node.clone(), config.reservation.take());
        let (directory, options) = (config.directory.clone(), config.options.clone());
        spawn_blocking(move || {
            drop(reservation);
            // Joining may have taken so long that another mount is now on the directory.
            vacate(&directory)?;
            let mount = Mount::start(&node, &directory, &options).map_err(|error| {
                let error = error.to_string().trim().replace('\n', "; ");
                anyhow!(
                    "cannot mount on {}: {error}; see docs/mount.md for what a mount needs",
                    directory.display()
                )
            })?;
            let (sender, drained) = watch::channel(None);
            let waiting = mount.clone();
            spawn_blocking(move || {
                sender.send(Some(waiting.wait().map_err(|error| error.to_string())))
            });
            Ok(Self {
                mount,
                directory,
                drained,
                announced: announced.into(),
            })
        })
        .await?
    }

    pub(super) fn for_commands(&self) -> Arc<dyn NodeMount> {
        Arc::new(CommandedMount(self.mount.clone()))
    }

    /// Lets a new node serve the failed mount. If the failed mount had to be replaced by a new mount, returns the
    /// reason.
    pub(super) async fn hand_over(&self, node: &Node) -> anyhow::Result<Option<&'static str>> {
        let announced = announce(node, &self.directory).await?;
        let (mount, node) = (self.mount.clone(), node.clone());
        let loss = spawn_blocking(move || mount.rejoin(&node)).await??;
        if let Some(warning) = loss.and_then(|_| self.mount.sync_warning()) {
            let warning = with_sync_advice(warning);
            Stderr::line(format_args!("fs-node: warning: {warning}"));
        }
        *self.announced.lock() = announced;
        Ok(loss)
    }

    /// Waits until the mount is gone and its last request has a reply.
    pub(super) async fn unmounted(&self) -> anyhow::Result<()> {
        let mut drained = self.drained.clone();
        let result = drained.wait_for(Option::is_some).await?.clone();
        result
            .transpose()
            .map(drop)
            .map_err(|why| anyhow!("the mount failed: {why}; mount it again"))
    }

    pub(super) async fn unmount(&self) -> anyhow::Result<()> {
        if self.drained.borrow().is_none() {
            let mount = self.mount.clone();
            spawn_blocking(move || mount.unmount()).await?;
        }
        self.unmounted().await
    }

    /// Makes the mount fail requests with EIO, because its node has ended.
    pub(super) async fn fail(&self, why: &str) {
        let (mount, why) = (self.mount.clone(), why.to_owned());
        let _ = timeout(DETACHING_MAX, spawn_blocking(move || mount.lose(&why))).await;
    }

    /// Unmounts a mount that has failed.
    pub(super) async fn detach(&self) {
        let _ = timeout(DETACHING_MAX, self.unmount()).await;
    }
}

struct CommandedMount(Mount);

impl NodeMount for CommandedMount {
    fn refresh(&self) {
        self.0.refresh();
    }

    fn is_paused(&self) -> bool {
        self.0.paused_for().is_some()
    }

    fn fail(&self, why: &str) {
        self.0.fail(why);
    }
}

/// Shows a mount in `dlm node list`, until the guards are dropped.
async fn announce(node: &Node, directory: &Path) -> anyhow::Result<Vec<Guard>> {
    if node.sharing() != Sharing::Cluster {
        return Ok(Vec::new());
    }
    let directory = directory.to_string_lossy();
    Ok(announce_mount(node.client(), node.lockspace(), &directory, None).await?)
}
