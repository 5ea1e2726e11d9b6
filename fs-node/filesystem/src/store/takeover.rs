//! Decides whether a volume that looks unused may be taken over, by asking the lock servers about its nodes.
//!
//! Every node that uses a volume keeps writing a disk heartbeat to it ([`fs_core::tenure`]). A heartbeat that has
//! stopped has three possible causes. The nodes may be dead. They may be alive, with writes that are stuck in flight
//! and will arrive later. Or this device may be a copy, while the nodes write their heartbeats to the original. To tell
//! these cases apart, the check *challenges* the live nodes to write a heartbeat now.
//!
//! | the lock servers know of | this device is |
//! |---|---|
//! | no node that is live or waiting to be fenced | free |
//! | a node that writes a heartbeat when challenged, while this device's heartbeat is unchanged | a copy, and free |
//! | nodes that are live or waiting to be fenced, none of which writes a heartbeat | in use |

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use dlm_admin::inspect::{self, ClusterSession, InspectError, Resource};
use dlm_admin::nodes::nodes_lockspace;
use dlm_admin::rights::{self, Right};
use dlm_locks::internal::{only, survey};
use dlm_locks::{Client, ConnectOptions, LockError, Lockspace, Mode, RequestFlags, Servers, Tls};
use fs_core::tenure::Owner;
use tokio::time::sleep;

use crate::stop_points::stop_point;

/// The lock that every node holds in PR, in the lockspace that a volume's nodes use to signal each other. A node
/// responds to a blocking callback for it by writing a heartbeat and then converting the lock.
pub(crate) const RESOURCE: &str = "tenure";
/// The flags of a trylock that triggers the blocking callback on `RESOURCE`.
pub(crate) const ASKING: RequestFlags = RequestFlags::NOQUEUE.union(RequestFlags::NOQUEUEBAST);

/// How many conversions prove a new heartbeat. A node's first conversion may follow a heartbeat from before the
/// request.
const RESPONSES_NEEDED: u32 = 2;
/// The interval between two queries to the servers.
const PAUSE: Duration = Duration::from_millis(100);

/// The settings of the check whether a volume without a heartbeat may be taken over. Besides the caller's servers, the
/// check asks those named in the volume's *owner sector*, which records the cluster that last used the volume.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct Silence {
    /// The caller's own servers.
    pub servers: Option<Servers>,
    /// Whether the caller needs those servers anyway, so that the check fails if they do not respond.
    pub must_answer: bool,
    pub tls: Option<Tls>,
    /// Whether the operator attests that dead nodes have stopped. Then only a live node without a heartbeat fails the
    /// check.
    pub is_vouched_for: bool,
}

impl Silence {
    /// Fails with `ResourceBusy` if a node of `owner` may still write. The result holds only if the device shows the
    /// same heartbeat before and after the call.
    pub(crate) async fn check(&self, owner: &Owner) -> io::Result<()> {
        let own = self.servers.as_ref();
        let recorded = self.recorded(owner);
        let recorded = recorded.filter(|one| Some(one.endpoints()) != own.map(Servers::endpoints));
        let recorded = match recorded {
            // The addresses belong to different clusters by now, and any of them may be the owner's.
            Some(all) if survey(&all).await.is_err() => {
                Vec::from_iter(all.endpoints().iter().map(|one| only(&all, one)))
            }
            recorded => Vec::from_iter(recorded),
        };
        let recorded = recorded.iter().map(|servers| (servers, false));
        let own = own.map(|servers| (servers, self.must_answer));
        for (servers, must_answer) in own.into_iter().chain(recorded) {
            let mut challenge = Challenge::new(servers, &owner.lockspace);
            let objection = self
                .find_objection(&mut challenge, owner, must_answer)
                .await;
            challenge.end().await;
            if let Some(why) = objection {
                return Err(io::Error::new(io::ErrorKind::ResourceBusy, why));
            }
        }
        Ok(())
    }

    fn recorded(&self, owner: &Owner) -> Option<Servers> {
        let list = &owner.servers;
        // The owner sector may truncate a long list in the middle of an address.
        let servers = Servers::parse(list).ok();
        let servers = servers.or_else(|| Servers::parse(list.rsplit_once(',')?.0).ok())?;
        Some(
            self.tls
                .clone()
                .into_iter()
                .fold(servers, Servers::with_tls),
        )
    }

    /// Returns why the volume must not be taken over, if this cluster knows a reason.
    async fn find_objection(
        &self,
        challenge: &mut Challenge<'_>,
        owner: &Owner,
        mut must_answer: bool,
    ) -> Option<String> {
        let (servers, lockspace) = (challenge.servers, challenge.lockspace);
        // The session of a crashed node outlasts its last heartbeat, and a new leader starts its lease again.
        let until = Instant::now() + 2 * Duration::from_micros(owner.lease_us);
        loop {
            let why = match nodes(servers, lockspace).await {
                Err(error) if must_answer => {
                    format!("the lock servers cannot say whether its nodes are fenced: {error}")
                }
                Err(_) => return None,
                Ok(nodes) => {
                    // Once the servers have listed a node, a later failure to respond must not free the volume.
                    must_answer = true;
                    self.why_in_use(challenge, &nodes).await?
                }
            };
            if Instant::now() >= until {
                return Some(why);
            }
            sleep(PAUSE).await;
        }
    }

    /// Applies the table at the top of this file to `nodes`. Returns why the device is in use, or `None` if it is free.
    async fn why_in_use(
        &self,
        challenge: &mut Challenge<'_>,
        nodes: &[ClusterSession],
    ) -> Option<String> {
        let place = format!(
            "the lockspace {} at {}",
            challenge.lockspace, challenge.servers
        );
        let Some(live) = nodes.iter().find(|one| one.is_live()) else {
            let dead = &nodes.first().filter(|_| !self.is_vouched_for)?.name;
            return Some(format!(
                "{dead} had it mounted in {place}, and may write until it is fenced; dlm status shows why the fence \
                 is pending"
            ));
        };
        let name = &live.name;
        match challenge.is_met().await {
            Ok(true) => None,
            Ok(false) => Some(format!(
                "{name} has it mounted in {place} and is alive, but its device does not respond; its writes may still \
                 arrive, so repair its path to the disk, or power its host off"
            )),
            // Without the permission to request a heartbeat, trust the operator. Any other failure may be temporary.
            Err(_) if self.is_vouched_for && challenge.is_denied().await => None,
            Err(error) => Some(format!(
                "{name} is alive in {place}, but cannot be asked whether it uses this device: {error}"
            )),
        }
    }
}

/// Returns whether a node of `lockspace` completes a heartbeat, on whatever device, during this call and within
/// `patience`.
pub(crate) async fn any_node_writes_heartbeats(
    servers: &Servers,
    lockspace: &str,
    patience: Duration,
) -> bool {
    let (mut challenge, until) = (
        Challenge::new(servers, lockspace),
        Instant::now() + patience,
    );
    let is_met = loop {
        match challenge.is_met().await {
            Ok(false) if Instant::now() < until => sleep(PAUSE).await,
            is_met => break is_met.unwrap_or(false),
        }
    };
    challenge.end().await;
    is_met
}

/// Lists the nodes of `lockspace` that are live or await their fence.
async fn nodes(servers: &Servers, lockspace: &str) -> Result<Vec<ClusterSession>, InspectError> {
    let mut sessions = inspect::cluster(servers).await?.sessions;
    let beside = nodes_lockspace(lockspace);
    sessions.retain(|one| {
        let has_open = |name: &str| one.lockspaces.iter().any(|open| open == name);
        // A live session without the nodes' lockspace is not a node. For a dead session, a server may remember only the
        // volume's lockspace.
        has_open(lockspace) && (one.awaits_fence() || one.is_live() && has_open(&beside))
    });
    Ok(sessions)
}

/// Returns `HOST:PID`, a session name that is unique and that the servers' access rules allow.
#[doc(hidden)]
#[must_use]
pub fn process_name() -> String {
    let system = rustix::system::uname();
    let host = system.nodename().to_string_lossy();
    // A name has at most 64 bytes, and a process id at most seven digits.
    format!("{host:.56}:{}", std::process::id())
}

/// Asks the nodes of a lockspace for heartbeats, and counts their responses.
struct Challenge<'a> {
    servers: &'a Servers,
    lockspace: &'a str,
    nodes: Option<Lockspace>,
    /// The number of responses by master's epoch, session and lock. A new master forgets which locks had callbacks,
    /// which would look like a response. So each epoch counts from zero.
    responses: BTreeMap<(u32, u64, u64), u32>,
}

impl<'a> Challenge<'a> {
    const fn new(servers: &'a Servers, lockspace: &'a str) -> Self {
        Self {
            servers,
            lockspace,
            nodes: None,
            responses: BTreeMap::new(),
        }
    }

    /// Returns whether a node has completed a heartbeat since the first call. If not, sends the callback (again).
    ///
    /// The server marks a lock that has had a callback (`told`), and only a conversion clears the mark. So if the
    /// previous call's trylock marked a lock, and the listing now shows no mark, that lock's node has responded.
    async fn is_met(&mut self) -> anyhow::Result<bool> {
        // The counts are stored again only if the trylock below fails, because only then has it marked the locks.
        let before = std::mem::take(&mut self.responses);
        let beside = nodes_lockspace(self.lockspace);
        let is_wanted = |one: &Resource| one.object.name.as_bytes() == RESOURCE.as_bytes();
        let mut responses = BTreeMap::new();
        for resource in inspect::search(self.servers, &beside, is_wanted).await? {
            for lock in resource
                .locks
                .iter()
                .filter(|one| one.granted == Some(Mode::Pr))
            {
                let key = (resource.epoch, lock.session, lock.lock);
                let has_responded = u32::from(lock.told.is_none());
                responses.insert(
                    key,
                    before.get(&key).map_or(0, |count| count + has_responded),
                );
            }
        }
        if responses.values().any(|&count| count >= RESPONSES_NEEDED) {
            return Ok(true);
        }
        let nodes = self.open(&beside).await?;
        match nodes
            .request(RESOURCE, Mode::Ex, ASKING, dlm_locks::Owner(0))
            .await
        {
            Err(LockError::TryFailed) => self.responses = responses,
            granted => drop(granted?),
        }
        stop_point("after-challenge");
        Ok(false)
    }

    async fn is_denied(&self) -> bool {
        let beside = nodes_lockspace(self.lockspace);
        let asking = rights::require(self.servers, Right::Lock, &beside);
        asking.await.is_err()
    }

    async fn open(&mut self, name: &str) -> anyhow::Result<&Lockspace> {
        if let Some(nodes) = self.nodes.take() {
            return Ok(self.nodes.insert(nodes));
        }
        let options = ConnectOptions {
            servers: self.servers.clone(),
            name: process_name(),
        };
        let client = Client::connect(options).await?;
        match client.lockspace(name).await {
            Ok(nodes) => Ok(self.nodes.insert(nodes)),
            Err(error) => {
                client.close().await;
                Err(error.into())
            }
        }
    }

    async fn end(self) {
        if let Some(nodes) = self.nodes {
            nodes.client().clone().close().await;
        }
    }
}
