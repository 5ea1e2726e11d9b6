//! A mount's life in the daemon: it starts, may fail, and is unmounted.

use std::future::pending;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{anyhow, ensure};
use dlm_admin::inspect;
use dlm_admin::nodes::announce_mount;
use dlm_admin::terminal::Stderr;
use dlm_locks::{Client, ConnectOptions, Guard};
use fs_node::mount::{Mount, MountOptions};
use fs_node::node::Sharing;
use fs_node::{Node, NodeConfig};
use glockwork_net::systemd::notify;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::commands::host::background::Caller;
use crate::commands::host::daemons::{Record, vacate};
use crate::commands::host::{directory, hazards, sentinel};

/// How long a failed node may take to unmount. Its threads may hang in the volume.
const DETACHING_MAX: Duration = Duration::from_secs(10);
/// How often a failed mount tries to tell the cluster.
const REPORT_EVERY: Duration = Duration::from_secs(1);

pub(crate) struct MountConfig {
    pub(crate) directory: PathBuf,
    pub(crate) options: MountOptions,
    pub(crate) sharing: Sharing,
    /// Whether the node exists only for the mount. It then runs no workloads, and stays after a failure.
    pub(crate) is_dedicated: bool,
    /// How long the node waits for the lock servers, a journal, or its predecessor's fence.
    pub(crate) patience: Duration,
    /// `None` in the foreground.
    pub(crate) caller: Option<Caller>,
    /// Keeps the cluster's nodes out until the journal of a lone node does.
    pub(crate) reservation: Option<Box<dyn Send>>,
    pub(crate) record: Record,
}

impl MountConfig {
    /// Readies the directory, and returns the settings of `run --mount`.
    pub(crate) fn new(volume: &Path, at: &Path, mut options: MountOptions) -> anyhow::Result<Self> {
        let directory = directory::resolve(at)?;
        vacate(&directory)?;
        let resolved = volume.canonicalize();
        let volume = resolved
            .map_err(|error| anyhow!("cannot open the volume {}: {error}", volume.display()))?;
        options.source = volume.display().to_string();
        Ok(Self {
            record: Record::new(&volume, &directory)?,
            directory,
            options,
            sharing: Sharing::Cluster,
            is_dedicated: false,
            patience: Duration::ZERO,
            caller: None,
            reservation: None,
        })
    }
}

pub(super) struct Mounted {
    pub(super) mount: Mount,
    pub(super) config: MountConfig,
    node: Node,
    /// The result of [`Mount::wait`], once there is one.
    drained: watch::Receiver<Option<Result<(), String>>>,
    _announced: Vec<Guard>,
}

impl Mounted {
    pub(super) async fn start(node: &Node, mut config: MountConfig) -> anyhow::Result<Self> {
        let mut announced = Vec::new();
        if config.sharing == Sharing::Cluster {
            let directory = config.directory.to_string_lossy();
            announced = announce_mount(node.client(), node.lockspace(), &directory, None).await?;
        }
        let node = node.clone();
        spawn_blocking(move || {
            config.reservation = None;
            let at = &config.directory;
            // Joining may have taken long enough for another mount to get there.
            vacate(at)?;
            let mount = Mount::start(&node, at, &config.options).map_err(|error| {
                let error = error.to_string().trim().replace('\n', "; ");
                anyhow!(
                    "cannot mount on {}: {error}; see docs/mount.md for what a mount needs",
                    at.display()
                )
            })?;
            let (tell, drained) = watch::channel(None);
            let waiting = mount.clone();
            spawn_blocking(move || {
                tell.send(Some(waiting.wait().map_err(|error| error.to_string())))
            });
            Ok(Self {
                mount,
                config,
                node,
                drained,
                _announced: announced,
            })
        })
        .await?
    }

    /// Tells other commands, the caller, the log and systemd that the mount is usable. Call it on the main thread.
    pub(super) fn report_ready(&mut self) -> anyhow::Result<()> {
        let (volume, at) = (&self.config.options.source, self.config.directory.display());
        let identity = directory::mounted_on(&self.config.directory).unwrap_or_default();
        self.config.record.mounted(&identity);
        // The sentinel inherits the protection.
        for warning in hazards::guard(self.config.caller.is_some()) {
            Stderr::line(format_args!("fs-node: warning: {warning}"));
        }
        if let Err(error) = sentinel::start(&identity) {
            tracing::warn!(%error, "the mount may hang if its daemon is killed; mount fusectl on /sys/fs/fuse/connections");
        }
        match self.config.caller.take() {
            Some(caller) => caller.release().map_err(|error| {
                anyhow!("cannot move to the background: {error}; try --foreground")
            })?,
            None => notify("READY=1"),
        }
        Stderr::line(format_args!("fs-node: {volume} is mounted on {at}"));
        Ok(())
    }

    /// Waits until the mount is gone and its last request is answered.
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

    /// Fails the mount and detaches it. A dedicated one first stays until it is unmounted or `told_to_end`, so that
    /// programs get errors and do not write into the directory beneath.
    pub(super) async fn fail(&self, why: &str, node: &NodeConfig, told_to_end: impl Future) {
        let (mount, reason) = (self.mount.clone(), why.to_owned());
        let failing = spawn_blocking(move || mount.fail(&reason));
        let _ = timeout(DETACHING_MAX, failing).await;
        let mut reporter = None;
        if self.config.is_dedicated {
            let (lockspace, at) = (self.node.lockspace(), self.config.directory.display());
            let line = format!(
                "fsid={lockspace}: withdrawn: {why}; {at} answers EIO until you unmount it and mount it again"
            );
            Stderr::line(format_args!("fs-node: {line}"));
            notify(&format!("STATUS={}", line.replace('\n', " ")));
            let reporting = async {
                loop {
                    if let Err(error) = self.report_failure(why, node, &mut reporter).await {
                        tracing::debug!(%error, "cannot report the mount's failure yet");
                    }
                    sleep(REPORT_EVERY).await;
                }
            };
            tokio::select! {
                _ = self.unmounted() => {}
                _ = told_to_end => {}
                () = reporting, if self.config.sharing == Sharing::Cluster => {}
            }
        }
        let _ = timeout(DETACHING_MAX, self.unmount()).await;
        if let Some(reporter) = reporter {
            reporter.close().await;
        }
    }

    /// Shows the failure in `dlm node list`, through a session that has no lock on the volume. Returns only if that
    /// fails. It does not join again if it loses this session, too, because the cluster fences each one.
    async fn report_failure(
        &self,
        why: &str,
        node: &NodeConfig,
        reporter: &mut Option<Client>,
    ) -> anyhow::Result<()> {
        let (servers, name) = (node.servers.clone(), node.name.clone());
        // Until the fence is over, operators and fence agents must find only the old session under the name.
        let mut sessions = inspect::cluster(&servers).await?.sessions.into_iter();
        let old = sessions.find(|one| one.name == name && one.session == self.node.session().0);
        ensure!(
            old.is_none_or(|old| old.state == "fenced"),
            "the node is not fenced"
        );
        let client = reporter.insert(Client::connect(ConnectOptions { servers, name }).await?);
        let directory = self.config.directory.to_string_lossy();
        let _announced = announce_mount(client, self.node.lockspace(), &directory, Some(why)).await;
        pending().await
    }
}
