//! The state that the lock server's gRPC services share, including the progress of its startup. To found or join a
//! cluster, new servers exchange *introductions* (identity and known members), from which a `Founder` decides.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dlm_core::cluster::Endpoint;
use dlm_core::{ServerId, SessionId};
use glockwork_proto::fault_injection::Member;
use glockwork_proto::{Name, WireError, wire};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::access::owners::Owners;
use crate::access::{Caller, Policy};
use crate::fence::Fencer;
use crate::fence::reboots::Reboots;
use crate::founding::{Decision, Founder, FoundingError, Introduction, introduce_member};
use crate::gate;
use crate::members::{Members, ServerIdentity};
use crate::metrics::Metrics;
use crate::runtime::{Channels, Handle, Others, Stopping};
use crate::storage::Identity;

/// The unsent frames of a link to another server.
pub(super) type LinkQueue = mpsc::Sender<Result<wire::BackupFrame, Status>>;

/// The server behind the services.
#[derive(Debug)]
pub(crate) struct ServiceContext {
    pub(crate) server: ServerId,
    pub(crate) channels: Channels,
    pub(crate) metrics: Metrics,
    /// The cluster's other servers and their addresses.
    pub(crate) others: watch::Sender<Others>,
    pub(super) access: Arc<Policy>,
    pub(crate) fencer: Option<Arc<Fencer>>,
    pub(super) reboots: Reboots,
    /// The servers that had a fence configured when they last replied.
    pub(super) fencing_servers: watch::Sender<BTreeSet<u64>>,
    /// Why the last check of each host's fence failed, by host name.
    pub(super) failed_fences: watch::Sender<BTreeMap<String, String>>,
    /// The servers whose links from this server drop large packets.
    pub(super) narrow_links: watch::Sender<BTreeSet<ServerId>>,
    /// For each other server, the queue of the newest link that it has opened (`backups.rs`).
    pub(super) reply_queues: Mutex<BTreeMap<ServerId, LinkQueue>>,
    shared_channels: Mutex<BTreeMap<(ServerId, Endpoint), Channel>>,
    pub(super) owners: Mutex<Owners>,
    stage: Mutex<Stage>,
    /// Notified when another server introduces itself.
    introductions: Notify,
}

/// The progress of the server's startup.
#[derive(Debug)]
enum Stage {
    /// The server opens its storage.
    Starting,
    /// It looks for its cluster.
    Founding(Box<Founder>),
    /// It cannot join a cluster.
    Failed,
    /// The server belongs to a cluster, which has these members as far as it knows. Its event loop is about to start.
    Founded(Identity, Members),
    /// It belongs to a cluster and runs.
    Running(Running),
}

/// A server that belongs to a cluster and runs.
#[derive(Clone, Debug)]
pub(crate) struct Running {
    pub(crate) identity: Identity,
    /// Whether the server would still know after a restart which sessions it must fence.
    pub(crate) keeps_fences: bool,
    /// The longest lease that a session may ask for.
    pub(crate) lease_us_max: u64,
    pub(crate) handle: Handle,
}

impl Running {
    /// Builds this server's introduction to another server, from its current members.
    pub(super) async fn introduction(
        &self,
        to: (ServerId, ServerIdentity),
    ) -> Result<Introduction, Status> {
        let handle = &self.handle;
        let members = handle.look(|machine, _| machine.replica().members().clone());
        Ok(introduce_member(self.identity, &members.await?, to))
    }
}

impl ServiceContext {
    pub(crate) fn new(
        server: ServerId,
        channels: Channels,
        access: Arc<Policy>,
        fencer: Option<Arc<Fencer>>,
    ) -> Self {
        Self {
            server,
            metrics: Metrics::with_tls(channels.tls.clone()),
            channels,
            others: watch::Sender::default(),
            access,
            reboots: Reboots::default(),
            fencing_servers: watch::Sender::new(fencer.iter().map(|_| server.0).collect()),
            fencer,
            narrow_links: watch::Sender::default(),
            failed_fences: watch::Sender::default(),
            reply_queues: Mutex::default(),
            shared_channels: Mutex::default(),
            owners: Mutex::default(),
            stage: Mutex::new(Stage::Starting),
            introductions: Notify::const_new(),
        }
    }

    /// Returns the one channel to another server that relayed requests and inquiries share.
    pub(super) fn shared_channel(&self, to: ServerId) -> Result<Channel, Status> {
        let others = self.others.borrow();
        let key = others.iter().find(|(server, _)| *server == to);
        let key = key.ok_or_else(|| Status::unavailable("the cluster has no such server"))?;
        let mut channels = self.shared_channels.lock();
        channels.retain(|known, _| others.contains(known));
        if !channels.contains_key(key) {
            channels.insert(
                key.clone(),
                self.channels
                    .lazy(to, &key.1)
                    .map_err(Status::unavailable)?,
            );
        }
        Ok(channels[key].clone())
    }

    /// Returns the caller and its permissions.
    pub(crate) fn caller<T>(&self, request: &Request<T>) -> Result<Caller, Status> {
        Ok(self.access.authorized(request.extensions())?)
    }

    /// Returns the caller, if it has permission to open a session.
    pub(super) fn session_caller<T>(&self, request: &Request<T>) -> Result<Caller, Status> {
        let caller = self.caller(request)?;
        caller.check_join()?;
        Ok(caller)
    }

    /// Ties a connection to the session that used it, so that the session's injected faults apply to the
    /// connection. Waits as long as those faults would have delayed the message.
    pub(crate) async fn tie_to_session(
        &self,
        sender: &gate::Caller,
        session: SessionId,
    ) -> Result<(), Status> {
        if !self.channels.gates.allowed() {
            return Ok(());
        }
        let handle = self.handle()?;
        let name = handle.look(move |machine, _| {
            let known = machine.state().sessions().get(&session);
            known.map(|known| known.name.clone())
        });
        let name = name.await?.and_then(|name| Name::new(name.as_str()).ok());
        if let Some(name) = name {
            sender.is(Member::Session(name)).await?;
        }
        Ok(())
    }

    /// Starts the search for the cluster.
    pub(crate) fn start_founding(&self, founder: Founder) {
        *self.stage.lock() = Stage::Founding(Box::new(founder));
    }

    /// Returns this server's introduction, if it is looking for its cluster.
    pub(crate) fn introduction(&self) -> Option<Introduction> {
        match &*self.stage.lock() {
            Stage::Founding(founder) => Some(founder.introduction()),
            _ => None,
        }
    }

    /// Records another server's reply to an introduction.
    pub(crate) fn record_reply(
        &self,
        asked: ServerId,
        theirs: Introduction,
    ) -> Result<(), FoundingError> {
        match &mut *self.stage.lock() {
            Stage::Founding(founder) => founder.hear(Some(asked), theirs),
            _ => Ok(()),
        }
    }

    /// Decides the next step of founding; `create` makes the storage. Introductions block meanwhile, because a server
    /// that has made its storage must reply as a member of its cluster.
    pub(crate) fn decide<E: From<FoundingError>>(
        &self,
        create: impl FnOnce(&Decision) -> Result<Option<(Identity, Members)>, E>,
    ) -> Result<Decision, E> {
        let mut stage = self.stage.lock();
        let Stage::Founding(founder) = &*stage else {
            // Not expected: the caller starts founding first, and stops after a `Create` or an error.
            return Err(FoundingError::SameNumber {
                server: self.server,
            }
            .into());
        };
        let decided = founder.decide().map_err(E::from).and_then(|decision| {
            let made = create(&decision)?;
            Ok((decision, made))
        });
        match decided {
            Ok((decision, made)) => {
                if let Some((identity, members)) = made {
                    *stage = Stage::Founded(identity, members);
                }
                Ok(decision)
            }
            Err(error) => {
                *stage = Stage::Failed;
                Err(error)
            }
        }
    }

    /// Waits until another server introduced itself.
    pub(crate) async fn introduced(&self) {
        self.introductions.notified().await;
    }

    pub(crate) fn set_running(&self, running: Running) {
        *self.stage.lock() = Stage::Running(running);
    }

    /// Handles another server's introduction, and returns the reply.
    pub(super) async fn greet(&self, theirs: Introduction) -> Result<Introduction, Status> {
        let to = (theirs.server, theirs.identity);
        let running = match &mut *self.stage.lock() {
            Stage::Starting | Stage::Failed => {
                return Err(Status::unavailable(
                    "the server is starting; try again in a moment",
                ));
            }
            Stage::Founding(founder) => {
                let recorded = founder.hear(None, theirs);
                self.introductions.notify_one();
                recorded.map_err(|error| Status::failed_precondition(error.to_string()))?;
                return Ok(founder.introduction());
            }
            Stage::Founded(identity, members) => {
                return Ok(introduce_member(*identity, members, to));
            }
            Stage::Running(running) => running.clone(),
        };
        running.introduction(to).await
    }

    pub(crate) fn running(&self) -> Result<Running, Status> {
        match &*self.stage.lock() {
            Stage::Running(running) => Ok(running.clone()),
            _ => Err(Status::unavailable(
                "the server has not found its cluster yet, and its log says what it waits for; try another one, or \
                 try again later",
            )),
        }
    }

    pub(crate) fn handle(&self) -> Result<Handle, Status> {
        Ok(self.running()?.handle)
    }
}

pub(super) fn invalid_argument(error: WireError) -> Status {
    Status::invalid_argument(error.to_string())
}

impl From<Stopping> for Status {
    fn from(stopping: Stopping) -> Self {
        Self::unavailable(stopping.to_string())
    }
}
