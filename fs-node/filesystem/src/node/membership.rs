//! Checks that a starting node's device and its lockspace belong together, and then keeps writing its disk heartbeats.
//!
//! Locks protect a volume only if all of its nodes use one lockspace, and if all nodes of that lockspace see the same
//! device. Comparing UUIDs is not enough, because a copy of a volume has the same UUID, journals and owner sector as
//! the original. So the check uses the owner sector together with the disk heartbeat ([`fs_core::tenure`]).
//!
//! Every node holds the *ownership lock* in PR. The lock's value block contains the id of the cluster's current
//! ownership of the volume, and says whether the nodes use SCSI or NVMe persistent reservations. A new node proceeds as
//! follows:
//!
//! 1. It trylocks the ownership lock in EX. If that succeeds, it is the first node, and it *bids* for the volume: it
//!    tries to make its cluster the owner.
//! 2. If the trylock fails, the holders get a blocking callback, and respond by writing a heartbeat.
//! 3. The new node joins once it has seen that heartbeat on its own device. The heartbeat never appears on a copy, so a
//!    copy is rejected.
//!
//! The ownership lock is in a separate lockspace ([`nodes_lockspace`]). If the node had to open the volume's lockspace
//! for this check, the cluster could assign it a journal replay before it has proved that it has the right device.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{io, mem};

use dlm_admin::inspect::{self, ClusterSession};
use dlm_admin::internal::{OLD_COPY, OLD_COPY_REMEDY};
use dlm_admin::nodes::nodes_lockspace;
use dlm_locks::{Client, Guard, LockError, Lockspace, Mode, RequestFlags, internal};
use fs_core::tenure::{Bid, Owner};
use tokio::runtime::{Handle, Runtime};
use tokio::sync::Notify;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::{Cancel, NodeConfig, NodeError, device_size, recover};
use crate::error::IoError;
use crate::store::ownership::{self, VolumeOwnership};
use crate::store::reservations::{Registration, SharedDisk};
use crate::store::takeover::{ASKING, RESOURCE, Silence};
use crate::store::{GuardedDevice, Store, VolumeError};
use crate::vfs::Retirement;
use crate::volume::Volume;

/// A joining node's first pause between two checks for a heartbeat. Each further pause grows by this much.
const PROOF_PAUSE: Duration = Duration::from_millis(2);
/// After this many checks, the node requests a heartbeat again.
const CHECKS_PER_REQUEST: u32 = 16;
/// One node's heartbeat is enough. So a joining node gets unresponsive nodes declared dead only after this long.
const UNRESPONSIVE_SPARED_FOR: Duration = Duration::from_secs(1);

/// How long a leaving node waits for the servers to say whether it is the last.
const LEAVING_MAX: Duration = Duration::from_secs(2);

/// The task that writes this node's heartbeats.
pub(super) struct Membership {
    task: Mutex<Option<JoinHandle<()>>>,
    stopping: Arc<Notify>,
}

impl Membership {
    /// Enables writes, once the node has proved that its device and its lockspace belong together.
    pub(super) fn enter(
        config: &NodeConfig,
        volume: &Arc<Volume>,
        disk: Option<SharedDisk>,
        retirement: &Arc<Retirement>,
        cancel: &Cancel,
    ) -> Result<Self, NodeError> {
        let (client, device) = (&retirement.client, volume.device());
        device
            .start_lease(client)
            .map_err(|source| NodeError::System {
                what: "starting the lease timer",
                source,
            })?;
        let newcomer = Newcomer {
            config,
            volume,
            disk,
            client,
            cancel,
            lockspace: config.lockspace_of(volume.superblock()),
        };
        let nodes = newcomer.wait(client.lockspace(&nodes_lockspace(&newcomer.lockspace)))?;
        let nodes = nodes.map_err(|error| NodeError::opening(client, error))?;
        let shown = newcomer.wait(device_size::publish(nodes.clone(), Arc::clone(volume)))?;
        shown.map_err(NodeError::Lockspace)?;
        let (guard, ownership) = newcomer.prove(&nodes)?;
        device.set_ownership(Arc::clone(&ownership));
        let stopping = Arc::new(Notify::new());
        let member = Member {
            nodes,
            ownership,
            volume: Arc::clone(volume),
            retirement: Arc::clone(retirement),
        };
        let task = tokio::spawn(member.run(guard, Arc::clone(&stopping)));
        Ok(Self {
            task: Mutex::new(Some(task)),
            stopping,
        })
    }

    /// Stops writing heartbeats, and frees the volume if no other node is left. The node must have made its last write.
    pub(super) fn leave(&self, runtime: &Runtime) {
        self.stopping.notify_one();
        let task = self.task.lock();
        if let Some(task) = task.unwrap_or_else(PoisonError::into_inner).take() {
            // A panic of the task has already been printed.
            let _ = runtime.block_on(task);
        }
    }
}

/// A node that has yet to prove which volume it sees.
struct Newcomer<'a> {
    config: &'a NodeConfig,
    volume: &'a Volume,
    /// `None` unless the volume uses reservations.
    disk: Option<SharedDisk>,
    client: &'a Client,
    cancel: &'a Cancel,
    lockspace: String,
}

impl Newcomer<'_> {
    /// Acquires ownership of the volume, or joins the nodes that already own it. Waits while the lockspace has only
    /// dead nodes that are not fenced.
    fn prove(&self, nodes: &Lockspace) -> Result<(Guard, Arc<VolumeOwnership>), NodeError> {
        let bid = ownership::begin_bid(self.device()).map_err(|error| self.failed(error))?;
        let mut suspect: Option<(u64, Instant)> = None;
        let began = Instant::now();
        loop {
            let mut last =
                ownership::read_heartbeat(self.device()).map_err(|error| self.failed(error))?;
            let asker = match began.elapsed() < UNRESPONSIVE_SPARED_FOR {
                true => dlm_locks::Owner::HOUSEKEEPING,
                false => dlm_locks::Owner(0),
            };
            let asked = self.wait(nodes.request(RESOURCE, Mode::Ex, ASKING, asker))?;
            if self
                .owner()?
                .as_ref()
                .is_some_and(ownership::is_old_copy_mark)
            {
                return Err(self.refused(format!("{OLD_COPY}; {OLD_COPY_REMEDY}")));
            }
            match asked {
                Ok(guard) => return self.begin(nodes, guard, bid),
                Err(LockError::TryFailed) => {}
                Err(error) => return Err(NodeError::Lockspace(error)),
            }
            for look in 1..=CHECKS_PER_REQUEST {
                let heartbeat =
                    ownership::read_heartbeat(self.device()).map_err(|error| self.failed(error))?;
                if mem::replace(&mut last, heartbeat) != heartbeat
                    && let Some(joined) = self.join(nodes, heartbeat.tenure)?
                {
                    return Ok(joined);
                }
                self.wait(sleep(PROOF_PAUSE * look))?;
            }
            self.refuse_if_ignored(&mut suspect)?;
        }
    }

    /// Joins the lockspace's other nodes, if their ownership id is `ownership_id`, the id in the heartbeat that has
    /// just appeared on the device.
    fn join(
        &self,
        nodes: &Lockspace,
        ownership_id: u64,
    ) -> Result<Option<(Guard, Arc<VolumeOwnership>)>, NodeError> {
        let guard = self.wait(nodes.lock_with_value(RESOURCE, Mode::Pr))?;
        let guard = guard.map_err(NodeError::Lockspace)?;
        let number = ownership_id.to_be_bytes();
        let value = guard.value().map(|value| value.whatever_it_is().to_vec());
        let value = value.filter(|value| value.starts_with(&number));
        let owner = self.owner()?.filter(|one| one.tenure == ownership_id);
        let Some((value, owner)) = value.zip(owner) else {
            return Ok(None);
        };
        if !value.starts_with(&self.value(ownership_id)) {
            return Err(self.refused(
                "its other nodes do not follow its persistent reservation setting; unmount it everywhere, and upgrade \
                 all nodes"
                    .into(),
            ));
        }
        if let Some(own) = self.lock_key(nodes, ownership_id)? {
            self.wait(own.join())?.map_err(|error| self.failed(error))?;
        }
        Ok(Some((
            guard,
            Arc::new(VolumeOwnership::new(&owner, self.client.id())),
        )))
    }

    /// Returns the value of the ownership lock.
    fn value(&self, ownership: u64) -> Vec<u8> {
        [&ownership.to_be_bytes()[..], &[self.disk.is_some().into()]].concat()
    }

    /// Creates this node's key and takes the key's cluster lock, if the volume uses reservations. The caller then
    /// registers the key with the disk.
    fn lock_key(
        &self,
        nodes: &Lockspace,
        ownership: u64,
    ) -> Result<Option<&Registration>, NodeError> {
        let Some(disk) = self.disk.clone() else {
            return Ok(None);
        };
        let own = self.wait(Registration::new(disk, ownership, nodes))?;
        let own = own.map_err(|error| self.failed(error))?;
        Ok(Some(self.device().set_registration(own)))
    }

    /// Refuses the volume if no heartbeat has arrived for a whole lease, although a node of the lockspace keeps
    /// renewing its session. `suspect` holds that node's session, and when this function first saw it.
    fn refuse_if_ignored(&self, suspect: &mut Option<(u64, Instant)>) -> Result<(), NodeError> {
        let whole = self.client.lease()?.whole;
        let mut live = self.sessions()?;
        live.retain(|one| one.is_live());
        let Some(node) = live.first() else {
            return Ok(());
        };
        let known = suspect.filter(|&(session, _)| session == node.session);
        let (_, since) = *suspect.insert(known.unwrap_or_else(|| (node.session, Instant::now())));
        let left = Duration::from_micros(node.lease_left_us.unwrap_or_default());
        if since.elapsed() < whole || left < whole / 2 {
            return Ok(());
        }
        Err(self.refused(format!(
            "{} has another volume mounted in the lockspace {}, or its device hangs; if this volume is a copy or has \
             the same name as that volume (and only then), give it its own lockspace with --lockspace NAME, or use \
             --read-only",
            node.name, self.lockspace
        )))
    }

    /// Bids for the volume as the lockspace's first node, which holds the ownership lock in EX.
    fn begin(
        &self,
        nodes: &Lockspace,
        mut guard: Guard,
        bid: Bid,
    ) -> Result<(Guard, Arc<VolumeOwnership>), NodeError> {
        let drawn = internal::draw().map_err(|error| self.failed(error))?;
        let lease_us = self.client.lease()?.whole.as_micros();
        let owner = Owner {
            tenure: drawn.seed.max(1),
            lease_us: lease_us.try_into().unwrap_or(u64::MAX),
            fenced: self.config.fenced,
            servers: self.config.servers.to_string(),
            lockspace: self.lockspace.clone(),
            lock_table: self.volume.superblock().lock_table.clone(),
            node: self.config.name.clone(),
        };
        self.refuse_if_unfenced(&owner)?;
        let is_free = self.bid(bid, &owner, self.lock_key(nodes, owner.tenure)?);
        if !is_free.map_err(|error| self.failed(error))? {
            let other = self.owner()?.filter(|other| other.tenure != owner.tenure);
            let who = other.map_or_else(|| "another cluster".into(), |one| one.to_string());
            return Err(self.refused(format!(
                "{who} has it mounted; give that cluster's --endpoints and --lockspace, or unmount it there first"
            )));
        }
        let ownership = VolumeOwnership::new(&owner, self.client.id());
        ownership
            .heartbeat(self.device())
            .map_err(|error| self.failed(error))?;
        // Do not cancel this wait, so that the node can still free the volume afterwards.
        let storing = guard.convert_storing(Mode::Pr, self.value(owner.tenure));
        Handle::current()
            .block_on(storing)
            .map_err(NodeError::Lockspace)?;
        Ok((guard, Arc::new(ownership)))
    }

    /// Runs the bid, and returns whether the node has won it. With a key, the node has then fenced all former nodes.
    fn bid(&self, bid: Bid, owner: &Owner, key: Option<&Registration>) -> io::Result<bool> {
        let pause = |length| self.wait(sleep(length)).map_err(io::Error::other);
        let silence = Silence {
            servers: Some(self.config.servers.clone()),
            must_answer: true,
            tls: self.config.servers.tls().cloned(),
            is_vouched_for: false,
        };
        let ask = |former: &Owner| {
            // Former nodes of the same lockspace need no check, because their locks block this node until they are
            // fenced.
            if (&former.servers, &former.lockspace) == (&owner.servers, &owner.lockspace) {
                return Ok(());
            }
            self.wait(silence.check(former)).map_err(io::Error::other)?
        };
        let run = |record| ownership::run_bid(self.device(), bid, record, pause, ask);
        let owner: &dyn Fn(&mut [u8]) = &|sector| owner.encode(sector);
        let Some(key) = key else {
            return run(Some(owner));
        };
        // The bid can write only with a registered key, but registering would disturb a volume that is in use. So run
        // the bid once without writing, and register only if the volume is free.
        if !run(None)? {
            return Ok(false);
        }
        self.wait(key.enter()).map_err(io::Error::other)??;
        let is_won = run(Some(owner))?;
        if is_won {
            self.wait(key.take()).map_err(io::Error::other)??;
        }
        Ok(is_won)
    }

    /// Refuses a volume whose nodes in another cluster still need a fence. Missing heartbeats prove nothing, since
    /// their hosts may only be suspended.
    fn refuse_if_unfenced(&self, own: &Owner) -> Result<(), NodeError> {
        let other = self.owner()?;
        let Some(other) = other.filter(|other| other.fenced && other.servers != own.servers) else {
            return Ok(());
        };
        if !self.sessions()?.is_empty() || !recover::has_dirty_journal(self.volume)? {
            return Ok(());
        }
        Err(self.refused(format!(
            "{other} has it mounted and requires a fence, or crashed while it had it mounted; give that cluster's \
             --endpoints, or run fs-node replay if you know that all its hosts are powered off"
        )))
    }

    /// Lists the sessions that have the volume's lockspace open, or none if the servers do not respond.
    fn sessions(&self) -> Result<Vec<ClusterSession>, NodeError> {
        let status = self.wait(inspect::cluster(self.client.servers()))?;
        let mut sessions = status.map(|status| status.sessions).unwrap_or_default();
        sessions.retain(|one| one.lockspaces.contains(&self.lockspace));
        Ok(sessions)
    }

    fn device(&self) -> &GuardedDevice {
        self.volume.device()
    }

    fn owner(&self) -> Result<Option<Owner>, NodeError> {
        ownership::read_owner(self.device()).map_err(|error| self.failed(error))
    }

    fn wait<T>(&self, work: impl Future<Output = T>) -> Result<T, IoError> {
        Handle::current().block_on(self.cancel.or(work))
    }

    fn refused(&self, why: String) -> NodeError {
        self.failed(io::Error::new(io::ErrorKind::ResourceBusy, why))
    }

    fn failed(&self, error: io::Error) -> NodeError {
        let path = self.config.volume.clone();
        match error.downcast::<IoError>() {
            Ok(cancelled) => cancelled.into(),
            Err(source) => VolumeError::Open { path, source }.into(),
        }
    }
}

/// A node of the cluster that owns the volume.
struct Member {
    nodes: Lockspace,
    ownership: Arc<VolumeOwnership>,
    volume: Arc<Volume>,
    retirement: Arc<Retirement>,
}

impl Member {
    /// Writes a heartbeat periodically, and whenever a new node asks for one. After `stopping`, frees the volume if
    /// this is the last node.
    async fn run(self, mut guard: Guard, stopping: Arc<Notify>) {
        let mut is_asked = false;
        loop {
            tokio::select! {
                () = stopping.notified() => break,
                () = sleep(self.ownership.period()) => {}
                asked = guard.blocked(), if !is_asked => {
                    if asked.is_none() {
                        // The session has ended, which is reported elsewhere.
                        return;
                    }
                    is_asked = true;
                }
            }
            let has_written_heartbeat = self.on_device(VolumeOwnership::heartbeat).await;
            let fenced = self.volume.registration().and_then(Registration::lost);
            if let Some(why) = self.ownership.lost().or(fenced) {
                return self.retirement.withdraw(&self.volume, why);
            }
            if is_asked && has_written_heartbeat {
                // The conversion tells the requester that the heartbeat is complete, and rearms the lock's callback. It
                // must not delay the next heartbeats.
                let converted = timeout(self.ownership.period(), guard.convert(Mode::Pr)).await;
                is_asked = !matches!(converted, Ok(Ok(_)));
            }
        }
        let is_last = async {
            guard.unlock().await?;
            // An unmount is no reason to have an unresponsive node fenced.
            self.nodes
                .request(
                    RESOURCE,
                    Mode::Ex,
                    RequestFlags::NOQUEUE,
                    dlm_locks::Owner::HOUSEKEEPING,
                )
                .await
        };
        if let Ok(Ok(_last)) = timeout(LEAVING_MAX, is_last).await {
            self.on_device(VolumeOwnership::end).await;
        }
    }

    /// Runs `work` on a thread that may block, and returns whether it succeeded. If a heartbeat fails here, and the
    /// last heartbeat is too old at the node's next write to the volume, the node writes a heartbeat before that write.
    async fn on_device(&self, work: fn(&VolumeOwnership, &dyn Store) -> io::Result<()>) -> bool {
        let (ownership, volume) = (Arc::clone(&self.ownership), Arc::clone(&self.volume));
        let done = spawn_blocking(move || work(&ownership, volume.device())).await;
        if let Ok(Err(error)) = &done {
            tracing::debug!(%error, "cannot write a disk heartbeat or release volume ownership");
        }
        matches!(done, Ok(Ok(())))
    }
}
