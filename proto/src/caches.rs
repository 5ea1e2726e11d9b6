//! Statistics that client sessions report about their glocks (cluster locks that a client caches after use).

use dlm_core::{LockspaceId, SessionId};

/// A session's glock statistics for one lockspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cache {
    pub lockspace: LockspaceId,
    pub counters: CacheCounters,
}

/// Counters since the session began to cache glocks in the lockspace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheCounters {
    /// Glocks in the cache now.
    pub glocks: u64,
    /// Glock requests by tasks.
    pub requests: u64,
    /// Requests granted immediately from the cache, without a message.
    pub hits: u64,
    /// Messages that demoted or released a lock.
    pub demotions: u64,
    /// Blocking callbacks received.
    pub callbacks: u64,
}

/// A `Cache` with the session's and the lockspace's names, for inspection tools.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionCache {
    pub session: SessionId,
    pub session_name: String,
    pub lockspace: String,
    pub counters: CacheCounters,
}

/// The caches of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Caches {
    /// By session and lockspace.
    pub caches: Vec<SessionCache>,
    /// Live sessions that did not reply in time, sorted by number, with their names.
    pub silent: Vec<(SessionId, String)>,
}
