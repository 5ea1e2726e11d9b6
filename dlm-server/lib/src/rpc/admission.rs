//! Checks a session's calls before the server executes them: its certificate's permissions, its name, and the limit on
//! sessions per certificate. A session's *owner* is the name in its certificate, and its *nonce* is a random number
//! from its client. Owners are not in the Raft log, so servers ask each other for them.

use std::path::PathBuf;
use std::sync::{Arc, Once};
use std::time::Duration;

use dlm_core::call::{Call, CallAnswer};
use dlm_core::cluster::{ClusterOptions, CommandRefusal, Name};
use glockwork_proto::internal::carriers::denial;
use glockwork_proto::wire;
use glockwork_proto::wire::rights_client::RightsClient;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tracing::warn;

use super::context::{Running, ServiceContext};
use crate::access::Caller;
use crate::access::local_user::LocalUser;
use crate::access::owners::Reservation;
use crate::fence::check_argument;
use crate::fence::servers::own_host;
use crate::machine::JoinTerms;

/// How often a server looks for sessions whose owners it does not know, and how long the other servers have to reply.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// How long a join waits before it retries, if its certificate's session count is in doubt.
const DOUBT_PAUSE: Duration = Duration::from_millis(200);

/// Refuses to open a `fenced` lockspace, in which a dead session's locks stay until it is fenced. This is for servers
/// without storage. The reply is the same as if the lockspace existed without that option.
fn refuse_fenced(asked: &Call) -> Option<CallAnswer> {
    static WARNED: Once = Once::new();
    let Call::OpenLockspace { options, .. } = asked else {
        return None;
    };
    let wanted = options.filter(|options| options.fenced)?;
    WARNED.call_once(|| {
        warn!(
            "this server refuses fenced lockspaces, because it would forget them at a restart; give it --data, or a \
             directory in XDG_STATE_HOME"
        );
    });
    let possible = ClusterOptions {
        fenced: false,
        ..wanted
    };
    Some(CallAnswer::Refused(CommandRefusal::Options(possible)))
}

fn cannot_fence(why: &str) -> Status {
    warn!("a session cannot be fenced: {why}");
    denial::status(format!("the lock servers cannot fence this session: {why}"))
}

/// Builds the error for a lease that is too long.
fn too_long(lease_us_max: u64, keeps_leases: bool) -> Status {
    let remedy = match keeps_leases {
        true => "raise session-lease-ms-max in their settings files",
        false => "give the server --data, without which it would forget the lease at a restart",
    };
    let limit = Duration::from_micros(lease_us_max).as_secs_f64();
    denial::status(format!(
        "the lock servers allow a lease of at most {limit} s; ask for less, or {remedy}"
    ))
}

impl ServiceContext {
    /// Checks a call, and makes it on the caller's behalf.
    pub(super) async fn call_as(
        self: &Arc<Self>,
        caller: &Caller,
        asked: Call,
        terms: JoinTerms,
    ) -> Result<CallAnswer, Status> {
        let Running {
            handle,
            keeps_fences,
            lease_us_max,
            ..
        } = self.running()?;
        if terms.lease_us > lease_us_max {
            return Err(too_long(lease_us_max, keeps_fences));
        }
        if !keeps_fences && let Some(refusal) = refuse_fenced(&asked) {
            return Ok(refusal);
        }
        if let Some(local) = &caller.local_user {
            return self.call_as_local_user(caller, local, asked, terms).await;
        }
        self.check_fence(caller, &asked).await?;
        let Some(owner) = caller.name() else {
            return Ok(handle.call(asked, terms).await?);
        };
        let attested_nonce = match asked {
            Call::Join {
                attests: Some(attest),
                ..
            } => self.attested_nonce(caller, attest).await?,
            _ => None,
        };
        let mut asked = caller.of_its_own(asked);
        let mut presented_nonce = None;
        match &mut asked {
            Call::Join {
                nonce,
                name,
                attests,
                ..
            } => {
                if let (Some(attest), Some(stored)) = (attests, attested_nonce) {
                    attest.nonce = stored;
                }
                let has_command = handle
                    .look(|machine, _| machine.has_fence_command())
                    .await?;
                *name = self.access.session_name(caller, name, has_command)?;
                self.reserve(caller, *nonce).await?;
                presented_nonce = Some(*nonce);
            }
            Call::KeepAlive { nonce, .. } => presented_nonce = Some(*nonce),
            _ => {}
        }
        let is_join = matches!(asked, Call::Join { .. });
        let answer = handle.call(asked, terms).await?;
        if let Some(nonce) = presented_nonce {
            let mut owners = self.owners.lock();
            if matches!(answer, CallAnswer::Joined { .. } | CallAnswer::Alive { .. }) {
                owners.learn(nonce, owner);
            }
            if is_join {
                owners.answered(nonce);
            }
        }
        Ok(answer)
    }

    /// Makes a call for an untrusted local user, who must neither enter a volume's lockspace nor get a host fenced.
    async fn call_as_local_user(
        &self,
        caller: &Caller,
        local: &LocalUser,
        mut asked: Call,
        terms: JoinTerms,
    ) -> Result<CallAnswer, Status> {
        let (handle, has_fence) = (self.handle()?, self.fencer.is_some());
        if has_fence && let Call::Join { name, .. } = &mut asked {
            *name = Name::lossy(&local.session_name(name.as_str(), &own_host()));
        }
        let Call::OpenLockspace {
            session,
            nonce,
            name,
            options: wanted,
        } = asked
        else {
            return Ok(handle.call(asked, terms).await?);
        };
        // A call without options would accept those of a volume that is mounted at this very moment. So the call always
        // names options that were checked, and the refusal of a mismatch tells which options to check next.
        let mut options = wanted.unwrap_or_default();
        loop {
            if !LocalUser::may_open(options, has_fence) {
                caller
                    .check_trusted(&format!("open {name:?} as a fenced or replayed lockspace"))?;
            }
            let open = Call::OpenLockspace {
                session,
                nonce,
                name: name.clone(),
                options: Some(options),
            };
            match handle.call(open, terms).await? {
                CallAnswer::Refused(CommandRefusal::Options(its)) if wanted.is_none() => {
                    options = its
                }
                answer => return Ok(answer),
            }
        }
    }

    /// Refuses a session name that the fence command cannot take. Refuses to open a lockspace that guards storage if
    /// the fence could not find the session's host.
    async fn check_fence(&self, caller: &Caller, asked: &Call) -> Result<(), Status> {
        if let Call::Join { name, .. } = asked
            && self
                .fencer
                .as_ref()
                .is_some_and(|it| it.command().is_some())
        {
            return check_argument(name).map_err(|why| cannot_fence(&why));
        }
        let &Call::OpenLockspace {
            session,
            options: Some(options),
            ..
        } = asked
        else {
            return Ok(());
        };
        if !(options.fenced || options.replayed) || caller.name().is_none() && self.fencer.is_none()
        {
            return Ok(());
        }
        let handle = self.handle()?;
        let name = handle
            .look(move |machine, _| Some(machine.state().sessions().get(&session)?.name.clone()));
        let Some(name) = name.await? else {
            return Ok(());
        };
        caller.can_be_fenced(&name)?;
        match self
            .fencer
            .as_ref()
            .map(|fencer| fencer.machine_of(name.as_str()))
        {
            Some(Err(why)) => Err(cannot_fence(&why)),
            _ => Ok(()),
        }
    }

    /// Counts a joining session against its certificate's limit, or fails if the limit is reached.
    async fn reserve(self: &Arc<Self>, caller: &Caller, nonce: u128) -> Result<(), Status> {
        let (handle, max) = (self.handle()?, caller.sessions_max());
        loop {
            let (context, owner) = (
                Arc::clone(self),
                caller.name().unwrap_or_default().to_owned(),
            );
            let reservation = handle.look(move |machine, now| {
                // A follower's state may be stale, and it redirects the client to the leader anyway.
                if machine.leader() != Some(machine.server()) {
                    return Reservation::Reserved;
                }
                let time = (now, machine.state().longest_lease_us(machine.timing()));
                context.owners.lock().reserve(
                    (nonce, &owner, max),
                    machine.state().sessions(),
                    time,
                )
            });
            match reservation.await? {
                Reservation::Reserved => return Ok(()),
                Reservation::InDoubt => sleep(DOUBT_PAUSE).await,
                Reservation::Full => {
                    let what = format!("have more sessions than {max}, including dead sessions");
                    return Err(caller.denial(&what, "a higher sessions-max"));
                }
            }
        }
    }

    /// Tracks the owners of all sessions, in case this server becomes the leader. Never returns.
    pub(crate) async fn follow_owners(self: Arc<Self>, data: Option<PathBuf>) {
        loop {
            sleep(ASK_EVERY).await;
            let Ok(handle) = self.handle() else { continue };
            let context = Arc::clone(&self);
            let unknown = handle.look(move |machine, now| {
                context
                    .owners
                    .lock()
                    .reconcile(machine.state().sessions(), now)
            });
            let unknown = unknown.await.unwrap_or_default();
            if !unknown.is_empty() {
                // After a timeout, the next round asks again.
                let _ = timeout(ASK_EVERY, self.ask_for_owners(&unknown)).await;
            }
            if let Some(dir) = &data {
                self.save_owners(dir).await;
            }
        }
    }

    async fn ask_for_owners(&self, unknown: &[u128]) {
        let nonces = unknown
            .iter()
            .map(|nonce| nonce.to_be_bytes().to_vec().into())
            .collect();
        let request = wire::OwnersRequest { nonces };
        let others = self.others.borrow().clone();
        let mut asking = JoinSet::new();
        for (server, endpoint) in others {
            let (channel, request) = (self.channels.lazy(server, &endpoint), request.clone());
            asking
                .spawn(async move { RightsClient::new(channel.ok()?).owners(request).await.ok() });
        }
        while let Some(asked) = asking.join_next().await {
            let Ok(Some(reply)) = asked else { continue };
            let owners = unknown.iter().zip(reply.into_inner().owners);
            for (&nonce, owner) in owners.filter(|(_, owner)| !owner.is_empty()) {
                self.owners.lock().learn(nonce, &owner);
            }
        }
    }
}
