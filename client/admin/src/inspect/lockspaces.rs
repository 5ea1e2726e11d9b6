//! Asks the lock servers to list their lockspaces, or to purge orphans: persistent locks whose task is gone.

use dlm_locks::Servers;
use glockwork_proto::wire::lock_client::LockClient;
use glockwork_proto::{convert, wire};
use serde::Serialize;

use super::{Coverage, InspectError, answer, channel, connect, unreadable};

/// A lockspace's options and counters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LockspaceStatus {
    /// The lockspace's name.
    pub name: String,
    /// The lockspace's id, which is never reused.
    pub id: u32,
    /// The length of its value blocks in bytes.
    pub value_length: usize,
    /// Whether the servers break deadlocks in this lockspace.
    pub breaks_deadlocks: bool,
    /// The sessions that have it open.
    pub sessions: Vec<LockspaceSession>,
    /// The number of resources that have a lock.
    pub resources: u64,
    /// The number of locks, granted or not.
    pub locks: u64,
    /// The number of converting or waiting locks.
    pub waiting: u64,
    /// The number of locks whose task is gone.
    pub orphans: u64,
}

/// A session that has a lockspace open.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LockspaceSession {
    /// The session's id.
    pub session: u64,
    /// The session's name.
    pub name: String,
}

/// Lists the open lockspaces in order of creation.
///
/// # Errors
/// [`InspectError`].
pub async fn lockspaces(servers: &Servers) -> Result<Vec<LockspaceStatus>, InspectError> {
    Ok(lockspaces_seen(servers).await?.0)
}

/// Lists the lockspaces like [`lockspaces`], and also returns which parts of the cluster the counters lack.
///
/// # Errors
/// [`InspectError`].
pub async fn lockspaces_seen(
    servers: &Servers,
) -> Result<(Vec<LockspaceStatus>, Coverage), InspectError> {
    let (endpoint, mut client) = connect(servers).await?;
    let asking = client.lockspaces(wire::LockspacesRequest::default());
    let mut reply = answer(&endpoint, asking).await?;
    let coverage = Coverage::read(reply.coverage.take());
    let coverage = coverage.map_err(|why| unreadable(&endpoint, why))?;
    let reply = convert::lockspaces(reply);
    let listed = reply.map_err(|why| unreadable(&endpoint, why))?.into_iter();
    let session = |(session, name): (dlm_core::SessionId, String)| LockspaceSession {
        session: session.0,
        name,
    };
    let lockspaces = listed.map(|listed| LockspaceStatus {
        name: listed.name,
        id: listed.id.0,
        value_length: listed.options.value_length.bytes(),
        breaks_deadlocks: listed.options.breaks_deadlocks,
        sessions: listed.sessions.into_iter().map(session).collect(),
        resources: listed.resources,
        locks: listed.locks,
        waiting: listed.waiting,
        orphans: listed.orphans,
    });
    Ok((lockspaces.collect(), coverage))
}

/// The result of a purge.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Purged {
    /// The number of orphans removed.
    pub locks: u32,
    /// The parts of the cluster that could not be searched.
    pub coverage: Coverage,
}

/// Removes the orphans of a session, or of one of its tasks, and returns their number. This is an operator's action:
/// the session is not notified.
///
/// # Errors
/// [`InspectError`].
pub async fn purge(
    servers: &Servers,
    lockspace: &str,
    session: u64,
    owner: Option<u64>,
) -> Result<Purged, InspectError> {
    let (endpoint, channel) = channel(servers).await?;
    let mut client = LockClient::new(channel);
    let lockspace = lockspace.into();
    let asking = client.purge(wire::PurgeRequest {
        lockspace,
        session,
        owner,
        local: false,
    });
    let reply = answer(&endpoint, asking).await?;
    let coverage = Coverage::read(reply.coverage);
    let coverage = coverage.map_err(|why| unreadable(&endpoint, why))?;
    Ok(Purged {
        locks: reply.locks,
        coverage,
    })
}
