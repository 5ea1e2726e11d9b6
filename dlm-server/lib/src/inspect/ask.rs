//! Sends an inspection query to all other lock servers or all client sessions, and collects the replies. `Look` gives
//! access to this server's state and event loop. A `Coverage` records which servers a merged reply includes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dlm_core::{Owner, ServerId, SessionId};
use glockwork_proto::coverage::{Coverage, Unreachable};
use glockwork_proto::holders::HoldersReport;
use glockwork_proto::{convert, wire};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tonic::{Response, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use super::{Look, OTHERS_WAIT_MAX};
use crate::error::LookError;
use crate::limits::REPORT_WAIT_MAX;
use crate::view;

/// How long a server may work on a reply, provided that it responds to probes. A client's timeout covers two such
/// replies.
const WORK_WAIT_MAX: Duration = Duration::from_secs(4);

/// The interval between health probes.
const PROBE_EVERY: Duration = Duration::from_millis(250);

/// How many sessions are queried between pauses. Each query and each reply is work for the event loop's thread.
const SESSIONS_AT_ONCE: usize = 32;
const SESSIONS_PAUSE: Duration = Duration::from_millis(1);

/// Queries each session, and returns the replies that arrive in time.
pub(super) async fn sessions<L: Look, R: Send + 'static, F>(
    look: &L,
    all: &[SessionId],
    ask: impl Fn(L, SessionId) -> F,
) -> Result<BTreeMap<SessionId, R>, LookError>
where
    F: Future<Output = Result<Option<R>, LookError>> + Send + 'static,
{
    let mut asked = JoinSet::new();
    for some in all.chunks(SESSIONS_AT_ONCE) {
        if !asked.is_empty() {
            sleep(SESSIONS_PAUSE).await;
            // Wait until the loop has taken the previous queries.
            look.look(|_, _| ()).await?;
        }
        for &session in some {
            let asking = timeout(REPORT_WAIT_MAX, ask(look.clone(), session));
            asked.spawn(async move { (session, asking.await.unwrap_or(Ok(None))) });
        }
    }
    let mut answers = BTreeMap::new();
    while let Some(Ok((session, answer))) = asked.join_next().await {
        answers.extend(answer?.map(|answer| (session, answer)));
    }
    Ok(answers)
}

/// Asks the live sessions that are `wanted` which tasks use their locks. Returns the reports, and the sessions
/// that did not reply.
pub(super) async fn holders<L: Look>(
    look: &L,
    wanted: impl Fn(&SessionId) -> bool + Send + 'static,
) -> Result<(BTreeMap<SessionId, HoldersReport>, Vec<SessionId>), LookError> {
    let live = look.look(move |machine, _| -> Vec<SessionId> {
        let sessions = machine.state().sessions().iter();
        let live = sessions.filter(|(session, one)| one.is_live() && wanted(session));
        live.map(|(&session, _)| session).collect()
    });
    let mut silent = live.await?;
    let ask = |look: L, session| async move { look.holders(session).await };
    let reports = sessions(look, &silent, ask).await?;
    silent.retain(|session| !reports.contains_key(session));
    Ok((reports, silent))
}

/// Lists the programs that use the `wanted` sessions. Only an agent has such programs, because it shares one session
/// among a host's programs. An agent is recognized by its report, which names the agent itself as owner 0.
pub(super) async fn programs<L: Look>(
    look: &L,
    wanted: Vec<u64>,
) -> Result<wire::ProgramsReply, LookError> {
    let wanted = BTreeSet::from_iter(wanted);
    let (reports, _) = holders(look, move |session| wanted.contains(&session.0)).await?;
    let mut programs = Vec::new();
    for (session, report) in reports {
        let (agent, tasks): (Vec<_>, Vec<_>) =
            (report.tasks.into_iter()).partition(|(owner, _)| *owner == Owner(0));
        if !agent.is_empty() {
            programs.extend(tasks.into_iter().map(|(owner, name)| wire::Program {
                session: session.0,
                owner: owner.0,
                name: name.into(),
            }));
        }
    }
    Ok(wire::ProgramsReply { programs })
}

/// Another server, and the channel to it.
#[derive(Clone, Debug)]
pub(super) struct Other {
    pub(super) server: ServerId,
    pub(super) endpoint: String,
    pub(super) channel: Channel,
}

/// The other servers that can be queried, and a record of the unreachable ones.
#[derive(Debug, Default)]
pub(super) struct Others {
    pub(super) all: Vec<Other>,
    pub(super) coverage: Coverage,
}

/// Returns the other servers, or none if the request is `local`.
pub(super) async fn others<L: Look>(look: &L, local: bool) -> Result<Others, LookError> {
    let mut others = Others::default();
    if local {
        return Ok(others);
    }
    for (server, endpoint) in look.look(|machine, _| view::others(machine)).await? {
        let channel = match &endpoint {
            Some(endpoint) => look.channel(endpoint),
            None => Err("it is down".to_owned()),
        };
        let endpoint = endpoint.map(String::from);
        match (channel, endpoint) {
            (Ok(channel), Some(endpoint)) => others.all.push(Other {
                server,
                endpoint,
                channel,
            }),
            (Ok(_), None) => {}
            (Err(why), endpoint) => {
                let one = Unreachable { endpoint, why };
                others.coverage.unreachable.insert(server, one);
            }
        }
    }
    Ok(others)
}

/// Queries the server `master`, which keeps the locks of some resource.
pub(super) async fn ask_master<L: Look, R, F>(
    look: &L,
    master: ServerId,
    ask: impl FnOnce(Channel) -> F,
) -> Result<R, LookError>
where
    F: Future<Output = Result<Response<R>, Status>>,
{
    let mut others = others(look, false).await?;
    let reply = match others.all.into_iter().find(|other| other.server == master) {
        Some(other) => with_timeout(ask(other.channel)).await,
        None => {
            let unreachable = others.coverage.unreachable.remove(&master);
            Err(unreachable.map_or_else(|| "it is down".to_owned(), |one| one.why))
        }
    };
    let server = master.0;
    let reply = reply.map_err(|why| LookError::NotReached { server, why })?;
    Ok(reply.into_inner())
}

impl Other {
    /// Waits for a reply whose cost grows with the number of locks. Health probes distinguish a busy server from a
    /// stopped one.
    pub(super) async fn answer<T>(
        &self,
        asking: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, String> {
        let until_probe_fails = async {
            loop {
                sleep(PROBE_EVERY).await;
                let mut health = HealthClient::new(self.channel.clone());
                let probe = health.check(HealthCheckRequest::default());
                if timeout(OTHERS_WAIT_MAX - PROBE_EVERY, probe).await.is_err() {
                    return OTHERS_WAIT_MAX;
                }
            }
        };
        tokio::select! {
            biased;
            answer = asking => answer.map_err(|status| status_reason(&status)),
            waited = timeout(WORK_WAIT_MAX, until_probe_fails) => Err(timeout_reason(waited.unwrap_or(WORK_WAIT_MAX))),
        }
    }

    /// Returns the coverage entry that marks this server as unreachable.
    pub(super) fn unreachable(&self, why: String) -> (ServerId, Unreachable) {
        let endpoint = Some(self.endpoint.clone());
        (self.server, Unreachable { endpoint, why })
    }
}

/// Waits up to `OTHERS_WAIT_MAX` for another server's reply.
pub(super) async fn with_timeout<T>(
    asking: impl Future<Output = Result<T, Status>>,
) -> Result<T, String> {
    match timeout(OTHERS_WAIT_MAX, asking).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(status)) => Err(status_reason(&status)),
        Err(_) => Err(timeout_reason(OTHERS_WAIT_MAX)),
    }
}

pub(super) fn timeout_reason(waited: Duration) -> String {
    format!("it did not respond within {} s", waited.as_secs())
}

fn status_reason(status: &Status) -> String {
    match status.message() {
        "" => status.code().to_string(),
        message => message.to_owned(),
    }
}

impl Others {
    /// Queries all servers. A server that does not reply is marked unreachable and is not queried again.
    pub(super) async fn ask<R, F>(&mut self, ask: impl Fn(Channel) -> F) -> Vec<R>
    where
        R: Send + 'static,
        F: Future<Output = Result<Response<R>, Status>> + Send + 'static,
    {
        let mut asked = JoinSet::new();
        for (at, other) in self.all.iter().cloned().enumerate() {
            let asking = ask(other.channel.clone());
            asked.spawn(async move { (at, other.answer(asking).await) });
        }
        let mut answers: Vec<(usize, R)> = Vec::new();
        while let Some(ended) = asked.join_next().await {
            match ended {
                Ok((at, Ok(answer))) => answers.push((at, answer.into_inner())),
                Ok((at, Err(why))) => {
                    let (server, one) = self.all[at].unreachable(why);
                    self.coverage.unreachable.insert(server, one);
                }
                // The task was cancelled because this server is stopping.
                Err(_) => {}
            }
        }
        // Sort by server, so that the order of arrival does not matter.
        answers.sort_by_key(|(at, _)| *at);
        let unreachable = &self.coverage.unreachable;
        self.all
            .retain(|other| !unreachable.contains_key(&other.server));
        answers.into_iter().map(|(_, answer)| answer).collect()
    }

    /// Merges a reply's coverage into the total.
    pub(super) fn cover(&mut self, of: Option<wire::Coverage>) -> Result<(), LookError> {
        self.coverage.merge(convert::coverage(of)?);
        Ok(())
    }
}
