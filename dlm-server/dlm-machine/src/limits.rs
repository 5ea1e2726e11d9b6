//! Limits on how much a client can make the lock server store, and on how long the server waits for a client.
//!
//! A *graph* is a wait-for graph of sessions and locks. A *slot* is a shard of the resources. A *watcher* is a client
//! that follows the lock events as they happen. The lock table's own limits are in [`dlm_core::Limits`].

use std::time::Duration;

/// The maximum number of open streams: one for each possible session, and briefly a second while it reconnects.
pub const STREAMS_MAX: usize = 2 * dlm_core::cluster::limits::SESSIONS_MAX;

/// The most frames that were read and not yet handled, over all sessions. It is small because a frame can be large.
/// Further frames stay in the sockets, and flow control slows their senders down.
pub const FRAMES_QUEUED_MAX: usize = 64;

/// The maximum number of messages queued for one client. Exceeding it ends the client's stream. No event is lost,
/// because events are kept until they are acknowledged. The server stops reading from the client long before this
/// limit.
pub const OUTPUTS_QUEUED_MAX: usize = 1 << 18;

/// The maximum number of concurrent small inspection requests ("looks"): lock counts, a resource's history, and short
/// listings. This limit and those for graphs and long listings apply separately to operators, other clients, other
/// servers, and the web page.
pub const LOOKS_MAX: usize = 16;

/// The maximum number of graphs that are built at once. The largest graph takes a few hundred megabytes.
pub const GRAPHS_MAX: usize = 4;

/// The most concurrent long listings and glock dumps. A listing keeps the names of its resources.
pub const LONG_LISTINGS_MAX: usize = 8;

/// A listing with more locks than this counts as long.
pub const SHORT_LISTING_LOCKS_MAX: usize = 4096;

/// A server with more locks than this puts only the resources that have waiters into a graph.
pub const GRAPH_IDLE_LOCKS_MAX: usize = 1 << 14;

/// The most locks on resources with waiters that one server puts into a graph.
pub const GRAPH_LOCKS_MAX: usize = 1 << 18;

/// The most granted locks of one mode on one resource in a graph, so that a resource with many holders leaves room for
/// the others.
pub const GRAPH_HOLDERS_MAX: usize = 2 * GRAPH_IDLE_LOCKS_MAX;

/// The most edges in a graph. A queue in which every session waits uses a quarter of this limit.
pub const GRAPH_EDGES_MAX: usize = 1 << 17;

/// The longest pattern for resource names: twice the length of a name with all its bytes escaped.
pub const PATTERN_BYTES_MAX: usize = 512;

/// How long a client may take to send its hello.
pub const HELLO_WAIT_MAX: Duration = Duration::from_secs(5);

/// How long a session may take to report its local holders. A node replies from memory, so a node that needs longer has
/// been stopped or partitioned.
pub const REPORT_WAIT_MAX: Duration = Duration::from_millis(500);

/// How long a lock waits before the leader searches for a deadlock, in lockspaces with deadlock breaking. Most waits
/// are shorter, and the delay costs a deadlocked task little.
pub const WAIT_SEARCHED_AFTER: Duration = Duration::from_millis(100);

/// A background deadlock search pauses for this multiple of its run time, so that it takes at most a twentieth of the
/// server's time. The pause is capped at 10 s.
pub const SEARCH_PAUSE_FACTOR: u32 = 20;

/// The time between the two snapshots that confirm a cycle. A real deadlock persists. A false positive, whose edges
/// were seen at different moments, disappears after a few round trips.
pub const SECOND_LOOK_AFTER: Duration = Duration::from_millis(50);

/// The maximum size of a reply that carries a graph.
pub const GRAPH_BYTES_MAX: usize = glockwork_proto::limits::GRAPH_REPLY_BYTES_MAX;

/// How often an idle connection is probed, and how long the reply may take. A client that vanished without closing its
/// connection is detected within the sum of both durations.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// See [`PROBE_INTERVAL`].
pub const PROBE_WAIT_MAX: Duration = Duration::from_secs(10);

/// How long the clients' connections may take to close when the server stops.
pub const STOP_WAIT_MAX: Duration = Duration::from_secs(2);

/// The maximum number of recent events that a server keeps, over all its resources. Watchers read them twenty times a
/// second, so this is enough for eighty thousand events a second.
pub const EVENTS_MAX: usize = 4096;

/// The number of recent events that the web page shows. A server keeps these even without a watcher.
pub const EVENTS_SHOWN_MAX: usize = 50;

/// The most events that a server keeps for one resource.
pub(crate) const EVENTS_PER_RESOURCE_MAX: usize = 16;

/// The most resources whose events are kept. They take about six megabytes, allocated on demand.
pub(crate) const RESOURCES_REMEMBERED_MAX: usize = 2048;

/// The most waits whose start time is recorded. Further waits end without a reported duration.
pub(crate) const WAITS_TIMED_MAX: usize = 1 << 16;

/// The most sessions, and the most lockspaces, whose names are kept so that their events can be shown after they end.
pub(crate) const NAMES_REMEMBERED_MAX: usize = 4096;

/// The most release events recorded when a session's locks in one slot are removed together. Further releases count as
/// missed.
pub(crate) const RELEASES_TOLD_MAX: usize = 256;

/// The most concurrent watchers of a server.
pub const WATCHES_MAX: usize = 64;

/// How often a watcher polls for events.
pub const WATCH_EVERY: Duration = Duration::from_millis(50);

/// The most events in one reply to a watcher, and in one read of the history, which takes about ten microseconds.
pub const EVENTS_PER_REPLY_MAX: usize = 512;

/// The most replies queued for one watcher.
pub const REPLIES_QUEUED_MAX: usize = 4;

/// How often a server sends a heartbeat to a watcher, and how long a server may send nothing before it counts as
/// unreachable.
pub const WATCH_PULSE: Duration = Duration::from_secs(1);
/// See [`WATCH_PULSE`].
pub const WATCH_SILENCE_MAX: Duration = Duration::from_secs(4);

/// How long a lock waits before a search for cycles reports its deadlock to watchers, and the interval of that search.
pub const CYCLES_EVERY: Duration = Duration::from_secs(1);

/// How many dead sessions a server remembers, with the times of their recovery. It forgets the oldest first.
pub const FAILURES_REMEMBERED_MAX: usize = 256;
