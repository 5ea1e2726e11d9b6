//! Implements `Elections.Leader`, which tells an observer who leads an election among clients.
//!
//! An election's leader is the live session that holds the election's lock in PW, and its value is the lock's value
//! block. The value alone proves nothing, because the waiting candidates keep it alive after its leader has left. So the
//! lock's master reads the holder, the token and the value in one step, while its own lease is valid.
//!
//! An observer follows an election with long polls, and not with a stream, whose buffers would show former leaders to
//! an observer that was stopped. All calls that wait for one election share a task, the *poller*, which wakes them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dlm_core::cluster::Name;
use dlm_core::detail::ResourceDetail;
use dlm_core::{Mode, ResourceName, ServerId, Tick};
use glockwork_proto::convert;
use glockwork_proto::wire::elections_client::ElectionsClient;
use glockwork_proto::wire::elections_server::Elections;
use glockwork_proto::wire::{LeaderReply, LeaderRequest};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::{Request, Response, Status};

use super::Look;
use super::ask::ask_master;
use super::limiter::Limiter;
use crate::error::LookError;
use crate::limits::WATCH_EVERY;
use crate::machine::ServerMachine;
use crate::view::history::place;

/// How long a call waits for a change. The reply then shows the observer that the server still responds.
const CHANGE_WAIT_MAX: Duration = Duration::from_millis(500);

/// How many elections have a poller. A change in any other election is noticed after [`CHANGE_WAIT_MAX`].
const POLLERS_MAX: usize = 128;

/// How many calls read a leader at the same time. All observers of an election wake together, so many have to queue.
const LEADER_READS_MAX: usize = 64;

/// How many locks of a resource are searched for the leader. Holders come first, and an election has only one holder.
const LOCKS_SEARCHED_MAX: usize = 64;

/// An election's lockspace and name.
type Election = (String, ResourceName);

/// For each election with a poller, the leader's token at the last poll. It is 0 without a leader, and `None` if the
/// poll has failed.
type Pollers = Mutex<HashMap<Election, watch::Sender<Option<u64>>>>;

/// Implements `glockwork.v1.Elections`. `L` gives access to the server's state.
pub(crate) struct ElectionsService<L> {
    look: L,
    pollers: Arc<Pollers>,
    reads: Limiter,
    /// Forwarded calls have their own permits, or two busy servers would wait for each other.
    forwarded_reads: Limiter,
}

impl<L: Look> ElectionsService<L> {
    pub(crate) fn new(look: L) -> Self {
        Self {
            look,
            pollers: Arc::default(),
            reads: Limiter::new(LEADER_READS_MAX),
            forwarded_reads: Limiter::new(LEADER_READS_MAX),
        }
    }

    /// Waits until a poll finds another token than `known`. Never returns if there are too many pollers.
    async fn until_changed(&self, election: &Election, known: u64) {
        let Some(mut tokens) = self.subscribe(election) else {
            return std::future::pending().await;
        };
        while tokens.changed().await.is_ok() && *tokens.borrow() == Some(known) {}
    }

    fn subscribe(&self, election: &Election) -> Option<watch::Receiver<Option<u64>>> {
        let mut pollers = self.pollers.lock();
        if let Some(tokens) = pollers.get(election) {
            return Some(tokens.subscribe());
        }
        if pollers.len() >= POLLERS_MAX {
            return None;
        }
        let (sender, receiver) = watch::channel(None);
        pollers.insert(election.clone(), sender.clone());
        let (look, pollers) = (self.look.clone(), Arc::clone(&self.pollers));
        tokio::spawn(poll(look, pollers, election.clone(), sender));
        Some(receiver)
    }
}

/// Publishes the leader's token until no call waits for it.
async fn poll<L: Look>(
    look: L,
    pollers: Arc<Pollers>,
    election: Election,
    tokens: watch::Sender<Option<u64>>,
) {
    loop {
        let leader = leader(&look, election.clone(), false).await;
        tokens.send_replace(leader.ok().map(|leader| leader.token));
        sleep(WATCH_EVERY).await;
        let mut pollers = pollers.lock();
        if tokens.is_closed() {
            pollers.remove(&election);
            return;
        }
    }
}

#[tonic::async_trait]
impl<L: Look> Elections for ElectionsService<L> {
    async fn leader(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<LeaderReply>, Status> {
        let mut caller = self.look.caller(request.extensions())?;
        super::note_volumes(&self.look, &mut caller).await?;
        let request = request.into_inner();
        if !caller.sees_values(&request.lockspace) {
            caller.lockspace(&request.lockspace)?;
        }
        Name::new(&request.lockspace).map_err(|why| {
            Status::invalid_argument(format!("the lockspace's name is invalid: {why}"))
        })?;
        let name = convert::resource_name(&request.name).map_err(LookError::Wire)?;
        let election = (request.lockspace, name);
        if let Some(known) = request.known_token {
            // With or without a change, the reply comes from the new read below.
            let _ = timeout(CHANGE_WAIT_MAX, self.until_changed(&election, known)).await;
        }
        let limiter = match request.local && caller.server().is_ok() {
            true => &self.forwarded_reads,
            false => &self.reads,
        };
        let _permit = limiter.acquire().await?;
        let leader = leader(&self.look, election, request.local).await?;
        Ok(Response::new(leader))
    }
}

/// Reads the leader here or, unless the request is `local`, on the lock's master.
async fn leader<L: Look>(look: &L, election: Election, local: bool) -> Result<LeaderReply, Status> {
    let wanted = election.clone();
    let found = look.look(move |machine, now| find(machine, now, &wanted));
    let server = match found.await?? {
        Found::Here(leader) => return Ok(leader),
        Found::At(server) if !local => server,
        Found::At(_) => return Err(Status::unavailable(RECOVERING)),
    };
    let request = LeaderRequest {
        lockspace: election.0,
        name: election.1.as_bytes().to_vec().into(),
        known_token: None,
        local: true,
    };
    let ask = |channel| async move { ElectionsClient::new(channel).leader(request).await };
    Ok(ask_master(look, server, ask).await?)
}

const RECOVERING: &str =
    "the election's lock is moving to another server, or being recovered; try again in a moment";

const CUT_OFF: &str = "it has no contact with a majority of the servers; see dlm status";

enum Found {
    Here(LeaderReply),
    /// This other server is the lock's master.
    At(ServerId),
}

fn find(machine: &ServerMachine, now: Tick, (lockspace, name): &Election) -> Result<Found, Status> {
    // A lockspace that was never opened has no place, and no leader.
    let place = place(machine, lockspace, name).ok();
    let master = place.and_then(|place| place.master);
    if let Some(other) = master.filter(|&master| master != machine.server()) {
        return Ok(Found::At(other));
    }
    // Without a lease, this server may have missed that another master has granted the lock again.
    if machine.lease_left_us(now).is_none() {
        return Err(Status::unavailable(CUT_OFF));
    }
    let Some(place) = place else {
        return Ok(Found::Here(LeaderReply::default()));
    };
    let served = machine.served().find(|master| master.slot() == place.slot);
    let table = served
        .ok_or_else(|| Status::unavailable(RECOVERING))?
        .table();
    let part = table.detail_part((place.lockspace, name), None, LOCKS_SEARCHED_MAX);
    let leader = part.and_then(|part| leader_of(machine, &part.resource));
    Ok(Found::Here(leader.unwrap_or_default()))
}

fn leader_of(machine: &ServerMachine, resource: &ResourceDetail) -> Option<LeaderReply> {
    let mut locks = resource.locks.iter();
    let holder = locks.find(|lock| lock.granted == Some(Mode::Pw))?;
    // A dead session keeps its lock until it is fenced, but must not be given any more work.
    let session = machine.state().sessions().get(&holder.session);
    let session = session.filter(|session| session.is_live())?;
    let value = resource.value.as_ref().filter(|_| resource.value_valid)?;
    let last = value.as_bytes().iter().rposition(|&byte| byte != 0)?;
    Some(LeaderReply {
        token: holder.token.0,
        value: value.as_bytes()[..=last].to_vec().into(),
        session_name: session.name.as_str().to_owned(),
    })
}
