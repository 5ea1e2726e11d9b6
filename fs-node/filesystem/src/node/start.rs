//! Starts a node: opens the volume, joins the cluster, takes a journal and starts the background threads. A failed or
//! cancelled start closes its session, so that the cluster does not fence the node.
//!
//! In a cluster, four steps precede the mount. The node *attests* for its host's earlier sessions: it reports that they
//! have stopped writing. It checks that no command is writing the unmounted volume. It gains *membership*, by showing
//! that it has the same disk as the other nodes. And it takes the *step locks*, which make a freeze wait for it.

use std::path::Path;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dlm_locks::internal::{self, Terms};
use dlm_locks::{Client, ConnectOptions, SessionId};
use glockwork_volume::Usage;
use tokio::runtime::{Builder, Handle, Runtime};

use super::attestation::{self, Attestation};
use super::fence::{self, Fence};
use super::freeze::{Freezing, StepLocks};
use super::membership::Membership;
use super::recover::{Recovery, check_before_replay, replay_owed};
use super::{
    Cancel, Inner, Node, NodeConfig, NodeError, Sharing, Writers, counting, mount, old_copy,
    periodic, rescue,
};
use crate::advisory::RangeLocks;
use crate::cache::{Cache, Userfaultfd};
use crate::io::retries::Retries;
use crate::io::why_buffered::BufferedCounts;
use crate::io::{PageFaultHandler, ReadAhead};
use crate::stop_points::stop_point;
use crate::store::{
    DeviceFile, Duties, FaultyStore, GuardedDevice, Store, exclusion, lone_session, reservations,
};
use crate::vfs::{Filesystem, Orphans, Retirement};
use crate::volume::Volume;

/// How long a cancelled start still waits for the servers' reply. Only the reply identifies the session to close, and
/// the journals to replay first.
const ANSWER_WAIT_MAX: Duration = Duration::from_millis(500);

/// Why a start has failed.
#[derive(Debug)]
pub struct FailedStart {
    pub error: NodeError,
    /// Whether the node has lost its session in an outage, so that another start may succeed.
    pub is_expired: bool,
}

impl<E: Into<NodeError>> From<E> for FailedStart {
    fn from(error: E) -> Self {
        let (error, is_expired) = (error.into(), false);
        Self { error, is_expired }
    }
}

impl Node {
    /// Opens the volume, joins the cluster, mounts, and starts serving page faults.
    ///
    /// # Errors
    /// [`NodeError`] gives the cause and remedy in one line. The node has then left the cluster.
    pub fn start(config: NodeConfig) -> Result<Self, NodeError> {
        Self::start_unless(config, &Cancel::default())
    }

    /// Starts as [`Self::start`] does, but stops waiting for servers, locks and a journal on a cancel. It finishes a
    /// replay that is under way.
    ///
    /// # Errors
    /// As [`Self::start`]; [`crate::IoError::Interrupted`] if a wait was cancelled.
    pub fn start_unless(config: NodeConfig, cancel: &Cancel) -> Result<Self, NodeError> {
        Self::start_with_fence(config, Fence::default(), cancel)
    }

    /// Works like [`Self::start_unless`], but can waive the fence, as `--fence lease` does.
    ///
    /// # Errors
    /// As [`Self::start_unless`].
    pub fn start_with_fence(
        config: NodeConfig,
        fence: Fence,
        cancel: &Cancel,
    ) -> Result<Self, NodeError> {
        Userfaultfd::open()?;
        Self::try_start(config, fence, None, None, cancel).map_err(|failed| failed.error)
    }

    /// Starts a node whose files the kernel maps, so that it needs no userfaultfd. If it gets none, [`Self::map`]
    /// fails. Only [`Sharing::Cluster`] uses the configured servers.
    ///
    /// # Errors
    /// As [`Self::start_unless`].
    pub fn start_for_mount(
        config: NodeConfig,
        sharing: Sharing,
        cancel: &Cancel,
    ) -> Result<Self, NodeError> {
        Self::try_start(
            config,
            Fence::default(),
            Some((sharing, Terms::default())),
            None,
            cancel,
        )
        .map_err(|failed| failed.error)
    }

    /// Works like [`Self::start_for_mount`] if `for_mount` is given, and otherwise like [`Self::start_unless`]. In the
    /// second case, if no userfaultfd is available, the node's mappings must not be used through their raw addresses.
    ///
    /// The [`Terms`] may let the node *pause*: outlive its lease, and wait for a renewal. Such a node must serve only its
    /// mount, because tasks that call the node directly would use its cache without a lease.
    ///
    /// For a rejoin, `predecessor` is the mount's stopped node. The start fails if the disk lacks writes that it has seen.
    ///
    /// # Errors
    /// The errors of those two functions, together with whether the session has expired.
    #[doc(hidden)]
    pub fn try_start(
        mut config: NodeConfig,
        fence: Fence,
        for_mount: Option<(Sharing, Terms)>,
        predecessor: Option<&Self>,
        cancel: &Cancel,
    ) -> Result<Self, FailedStart> {
        let (sharing, terms) = for_mount.unwrap_or_else(|| (Sharing::Cluster, Terms::default()));
        let (device, usage) = open_device(&config.volume, sharing, terms)?;
        let (volume, store) = open_volume(device, sharing, config.allow_faults)?;
        predecessor.inspect(|it| old_copy::inherit_counters(&volume, it));
        let uffd = Arc::new(Userfaultfd::open_if_possible()?);
        let pages_max = config.cache_pages_max.max(1);
        let cache = Arc::new(Cache::new(Arc::clone(&volume), uffd, pages_max));
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("locks")
            .enable_all()
            .build()
            .map_err(system("starting the runtime"))?;
        let client = runtime.block_on(connect(&config, sharing, terms, cancel))?;
        let retirement = Arc::new(Retirement {
            client: client.clone(),
            on_withdraw: config.on_withdraw.clone(),
            duties: Duties::default(),
            kernel: OnceLock::new(),
        });
        let attestation = (sharing == Sharing::Cluster)
            .then(|| Attestation::begin(&config, fence, &volume, &client, &runtime, cancel));
        let say_goodbye = |error: NodeError| {
            volume.stop_writes();
            let patience = client.lease().map_or(Duration::ZERO, |_| ANSWER_WAIT_MAX);
            attestation::end(attestation.as_ref(), &client, &runtime, patience);
            let is_expired = internal::is_expired(&client);
            FailedStart { error, is_expired }
        };
        let membership = (sharing == Sharing::Cluster).then(|| {
            let _entered = runtime.enter();
            // `join` repeats this check, and only that second check is free of races. But by then the cluster may have
            // assigned the node a journal replay, so that the node cannot leave cleanly. This early check usually
            // avoids that.
            check_no_offline_writer(&config, &volume, &client, cancel)?;
            volume.device().check_inherited_counters()?;
            let disk = exclusion::disk_with_reservations(&config.volume, volume.device(), &usage)?;
            config.fenced |= fence.is_required(&volume, disk.is_some());
            Membership::enter(&config, &volume, disk, &retirement, cancel)
        });
        let membership = membership.transpose().map_err(say_goodbye)?;
        if sharing == Sharing::Cluster
            && let Err(error) = reservations::repair(&config.volume, volume.device())
        {
            tracing::warn!(%error, "cannot restore the persistent reservation setting on the volume");
        }
        if sharing == Sharing::Cluster && fence == Fence::Lease && volume.registration().is_none() {
            // The next wait reports a cancel.
            let _ = runtime.block_on(cancel.or(fence::warn_if_unfenced(&config)));
        }
        let mut inner = join(
            (config, fence),
            sharing,
            usage,
            cache,
            retirement,
            &runtime,
            cancel,
        )
        .inspect_err(|_| membership.iter().for_each(|one| one.leave(&runtime)))
        .map_err(say_goodbye)?;
        if for_mount.is_none() {
            inner.faults.allow_page_protection();
        }
        (inner.membership, inner.attestation) = (membership, attestation);
        (inner.store, inner.runtime) = (store, Some(runtime));
        inner
            .messages_before
            .store(inner.messages(), Ordering::Relaxed);
        Ok(Self {
            inner: Arc::new(inner),
        })
    }
}

fn open_device(
    path: &Path,
    sharing: Sharing,
    terms: Terms,
) -> Result<(DeviceFile, Usage), NodeError> {
    let open = match sharing {
        Sharing::Cluster => {
            let mut device = DeviceFile::open(path)?;
            if !terms.pause_max.is_zero() {
                device = device.with_bar().map_err(system("opening the volume"))?;
            }
            return Ok((device, exclusion::mark_mounted(path)?));
        }
        Sharing::Alone => DeviceFile::open_alone,
        Sharing::ReadOnly => DeviceFile::open_read_only,
    };
    // Mark the volume first: that waits for a predecessor that is exiting, and reports one that keeps running.
    let usage = exclusion::mark_exclusive(path, sharing == Sharing::Alone)?;
    Ok((open(path)?, usage))
}

fn open_volume(
    device: DeviceFile,
    sharing: Sharing,
    allow_faults: bool,
) -> Result<(Arc<Volume>, Option<Arc<FaultyStore>>), NodeError> {
    let (mut device, guarded): (Arc<dyn Store>, _) = if sharing == Sharing::ReadOnly {
        (Arc::new(device), None)
    } else {
        let guarded = GuardedDevice::new(device, sharing == Sharing::Cluster);
        (Arc::<GuardedDevice>::clone(&guarded), Some(guarded))
    };
    let mut store = None;
    if allow_faults {
        let faulty = Arc::new(FaultyStore::new(device).in_front_of(guarded.clone()));
        store = Some(Arc::clone(&faulty));
        device = faulty;
    }
    let volume = match sharing {
        Sharing::Cluster | Sharing::Alone => Volume::open(device, guarded)?,
        Sharing::ReadOnly => rescue::open(device)?,
    };
    Ok((Arc::new(volume), store))
}

async fn connect(
    config: &NodeConfig,
    sharing: Sharing,
    terms: Terms,
    cancel: &Cancel,
) -> Result<Client, NodeError> {
    if sharing != Sharing::Cluster {
        let drawn = internal::draw().map_err(system("getting a random number"))?;
        return Ok(internal::alone(SessionId(lone_session::here()), drawn.seed));
    }
    stop_point("before-connecting");
    let options = ConnectOptions {
        servers: config.servers.clone(),
        name: config.name.clone(),
    };
    let connecting = internal::connect(options, terms, None);
    Ok(cancel.or_within(ANSWER_WAIT_MAX, connecting).await??)
}

/// Checks that no command on another host is writing to the volume.
fn check_no_offline_writer(
    config: &NodeConfig,
    volume: &Volume,
    client: &Client,
    cancel: &Cancel,
) -> Result<(), NodeError> {
    let checking = exclusion::check_no_offline_writer(&config.volume, volume.superblock(), client);
    Ok(Handle::current().block_on(cancel.or_within(ANSWER_WAIT_MAX, checking))??)
}

/// Opens the volume's lockspace, replays the journals that the cluster assigns to this node, and mounts the volume.
/// After an error nothing writes to the volume any more.
fn join(
    (config, fence): (NodeConfig, Fence),
    sharing: Sharing,
    usage: Usage,
    cache: Arc<Cache>,
    retirement: Arc<Retirement>,
    runtime: &Runtime,
    cancel: &Cancel,
) -> Result<Inner, NodeError> {
    let _entered = runtime.enter();
    let volume = &cache.volume;
    let client = retirement.client.clone();
    let name = config.lockspace_of(volume.superblock());
    let step_locks = (sharing == Sharing::Cluster).then(|| StepLocks::take(&client, &name, cancel));
    let step_locks = step_locks.transpose()?;
    let opening = fence::open_lockspace(&client, &config, fence, volume);
    let (lockspace, is_fenced) = runtime.block_on(cancel.or_within(ANSWER_WAIT_MAX, opening))??;
    if sharing == Sharing::Cluster {
        check_no_offline_writer(&config, volume, &client, cancel)?;
    }
    if sharing != Sharing::ReadOnly {
        volume.device().check_inherited_counters()?;
        check_before_replay(volume)?;
    }
    let replayed = replay_owed(volume, &lockspace, cancel)?;
    let recovery = Recovery::start(replayed, volume, &retirement, &lockspace);
    let (filesystem, mounted) = mount::mount(&config, cache, retirement, &lockspace, cancel)
        .inspect_err(|_| recovery.stop(runtime))?;
    let (writers, read_ahead, faults, freezing) =
        begin_work(&filesystem, mounted.journal(), step_locks).inspect_err(|_| {
            // Report the first error. If the volume fails here, the node withdraws without closing its session.
            let _ = mounted.leave(&filesystem);
            recovery.stop(runtime);
        })?;
    recovery.mounted(&filesystem, mounted.found_unfinished());
    Ok(Inner {
        ranges: RangeLocks::new(&lockspace, is_fenced, runtime.handle()).into(),
        filesystem,
        client,
        lockspace,
        is_fenced,
        path: config.volume,
        store: None,
        usage,
        faults,
        mounted,
        has_journal: true.into(),
        membership: None,
        freezing,
        attestation: None,
        recovery,
        writers,
        sharing,
        read_ahead,
        retries: Retries::default(),
        buffered: BufferedCounts::default(),
        policy: AtomicU8::new(config.policy as u8),
        messages_before: AtomicU64::new(0),
        runtime: None,
    })
}

/// Starts the background threads of a mounted node.
fn begin_work(
    filesystem: &Arc<Filesystem>,
    journal: usize,
    step_locks: Option<StepLocks>,
) -> Result<
    (
        Option<Writers>,
        ReadAhead,
        PageFaultHandler,
        Option<Freezing>,
    ),
    NodeError,
> {
    let no_thread = system("starting a thread");
    let mut writers = None;
    if !filesystem.volume.store().is_read_only() {
        filesystem.repair_quota_changes(journal)?;
        Orphans::start(filesystem).map_err(no_thread)?;
        writers = Some((
            periodic::start_committer(filesystem).map_err(no_thread)?,
            periodic::start_publisher(filesystem, journal).map_err(no_thread)?,
            counting::start(filesystem).map_err(no_thread)?,
        ));
    }
    Ok((
        writers,
        ReadAhead::start(filesystem).map_err(no_thread)?,
        PageFaultHandler::start(Arc::clone(filesystem))
            .map_err(system("starting the fault handler"))?,
        step_locks
            .map(|step_locks| Freezing::start(step_locks, filesystem, journal).map_err(no_thread))
            .transpose()?,
    ))
}

fn system(what: &'static str) -> impl Fn(std::io::Error) -> NodeError + Copy {
    move |source| NodeError::System { what, source }
}
