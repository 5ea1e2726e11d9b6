//! Fetches the statistics of the nodes' glock caches. A glock is a cluster lock that a node keeps after use, as in
//! gfs2.

use dlm_locks::Servers;
use glockwork_proto::{caches as proto, convert, wire};
use serde::Serialize;

use super::{InspectError, answer, connect};

/// The glock cache statistics of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Caches {
    /// One entry for each session and lockspace. A session that never requested a glock has none.
    pub caches: Vec<Cache>,
    /// Live sessions that did not reply in time.
    pub silent: Vec<SilentSession>,
}

/// The counters of one session's glock cache in one lockspace, since the cache was created.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Cache {
    /// The session's id.
    pub session: u64,
    /// The session's name.
    pub session_name: String,
    /// The lockspace's name.
    pub lockspace: String,
    /// The number of glocks currently cached.
    pub glocks: u64,
    /// Requests by tasks, including failed trylocks.
    pub requests: u64,
    /// Requests granted from the cache without a message.
    pub hits: u64,
    /// Down-conversions and unlocks sent.
    pub demotions: u64,
    /// Blocking callbacks received.
    pub callbacks: u64,
}

/// A session that did not reply to the request in time, and is therefore listed as "silent".
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct SilentSession {
    /// The session's id.
    pub session: u64,
    /// The session's name.
    pub name: String,
}

impl Cache {
    /// Returns the fraction of requests granted from the cache, or `None` if there were no requests.
    #[must_use]
    pub fn hit_rate(&self) -> Option<f64> {
        (self.requests > 0).then(|| self.hits as f64 / self.requests as f64)
    }
}

/// Fetches the counters of all sessions. It is cheap enough to call every second.
///
/// # Errors
/// [`InspectError`].
pub async fn caches(servers: &Servers) -> Result<Caches, InspectError> {
    let (endpoint, mut client) = connect(servers).await?;
    let reply = answer(&endpoint, client.caches(wire::CachesRequest::default())).await?;
    Ok(convert::caches_reply(reply).into())
}

impl From<proto::Caches> for Caches {
    fn from(all: proto::Caches) -> Self {
        let caches = all.caches.into_iter().map(|one| Cache {
            session: one.session.0,
            session_name: one.session_name,
            lockspace: one.lockspace,
            glocks: one.counters.glocks,
            requests: one.counters.requests,
            hits: one.counters.hits,
            demotions: one.counters.demotions,
            callbacks: one.counters.callbacks,
        });
        let silent = all.silent.into_iter();
        Self {
            caches: caches.collect(),
            silent: silent
                .map(|(session, name)| SilentSession {
                    session: session.0,
                    name,
                })
                .collect(),
        }
    }
}
