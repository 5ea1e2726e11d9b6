//! Implements `Inspect.Caches`: collects each session's statistics on its glocks, the locks that a filesystem node
//! caches. This server queries the sessions that have a stream to it, then asks the other servers for the rest.

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::{LockspaceId, SessionId};
use glockwork_proto::caches::{Cache, Caches, SessionCache};
use glockwork_proto::glocks::GlocksQuery;
use glockwork_proto::holders::QueryId;
use glockwork_proto::{convert, wire};

use super::Look;
use super::ask::{others, sessions};
use crate::error::LookError;
use crate::machine::ServerMachine;
use crate::view::names;

/// Returns the cache counters of the requested sessions, or of all if the request names none.
pub(super) async fn collect<L: Look>(
    look: &L,
    request: wire::CachesRequest,
) -> Result<Caches, LookError> {
    let wanted: BTreeSet<SessionId> = request.sessions.into_iter().map(SessionId).collect();
    let known = look.look(move |machine, _| (live(machine, &wanted), names(machine)));
    let (live, names) = known.await?;
    let all: Vec<SessionId> = live.keys().copied().collect();
    let mut answers = sessions(look, &all, fetch).await?;
    let mut caches = Vec::new();
    let mut silent = BTreeMap::new();
    for (session, name) in live {
        let Some(counted) = answers.remove(&session) else {
            silent.insert(session, name);
            continue;
        };
        let named = |one: Cache| SessionCache {
            session,
            session_name: name.clone(),
            lockspace: names.lockspace(one.lockspace),
            counters: one.counters,
        };
        caches.extend(counted.into_iter().map(named));
    }
    if !request.local && !silent.is_empty() {
        caches.extend(query_through_others(look, &mut silent).await?);
    }
    caches.sort_by(|a, b| (a.session, &a.lockspace).cmp(&(b.session, &b.lockspace)));
    Ok(Caches {
        caches,
        silent: silent.into_iter().collect(),
    })
}

/// Returns the names of the live sessions in `wanted`, or of all live sessions if it is empty.
fn live(machine: &ServerMachine, wanted: &BTreeSet<SessionId>) -> BTreeMap<SessionId, String> {
    let sessions = machine.state().sessions().iter();
    sessions
        .filter(|(session, one)| one.is_live() && (wanted.is_empty() || wanted.contains(session)))
        .map(|(&session, one)| (session, one.name.as_str().to_owned()))
        .collect()
}

async fn fetch<L: Look>(look: L, session: SessionId) -> Result<Option<Vec<Cache>>, LookError> {
    let query = GlocksQuery {
        query: QueryId(0),
        lockspace: LockspaceId(0),
        after: None,
        caches: true,
    };
    let report = look.glocks(session, query).await?;
    Ok(report.map(|report| report.caches))
}

/// Queries the sessions that have not replied (`silent`) through the other servers, and removes each session that
/// replies from `silent`.
async fn query_through_others<L: Look>(
    look: &L,
    silent: &mut BTreeMap<SessionId, String>,
) -> Result<Vec<SessionCache>, LookError> {
    let request = wire::CachesRequest {
        sessions: silent.keys().map(|session| session.0).collect(),
        local: true,
    };
    let mut others = others(look, false).await?;
    let asked = others.ask(|channel| {
        let mut client = wire::inspect_client::InspectClient::new(channel);
        let request = request.clone();
        async move { client.caches(request).await }
    });
    let mut caches = Vec::new();
    for reply in asked.await {
        let reply = convert::caches_reply(reply);
        let unreached = BTreeMap::from_iter(reply.silent);
        // If several servers reach a session, use only the first reply.
        let is_first = |cache: &SessionCache| {
            silent.contains_key(&cache.session) && !unreached.contains_key(&cache.session)
        };
        caches.extend(reply.caches.into_iter().filter(is_first));
        silent.retain(|session, _| unreached.contains_key(session));
    }
    Ok(caches)
}
