//! Limits on the lock servers' replicated state. A command that would exceed one is refused. A slot is one of the 256
//! shards of the lock table. Its epoch grows when it moves to another server, and is part of each fencing token.

use crate::ids::{BASES, Epoch};
use crate::slot::SLOTS;

/// The maximum number of servers, running or not ([`CommandRefusal::Servers`](super::CommandRefusal::Servers)). At this
/// limit each server has four slots. More than seven voters make Raft slower but no safer, so further servers are
/// learners.
pub const SERVERS_MAX: usize = 64;

/// The maximum number of sessions, including dead sessions until they are purged
/// ([`CommandRefusal::Sessions`](super::CommandRefusal::Sessions)). A node is one session, however many tasks it has.
/// Each slot's recovery waits for all sessions.
pub const SESSIONS_MAX: usize = 4096;

/// The maximum number of evicted sessions that are remembered. Beyond that, the oldest eviction is forgotten.
pub const EVICTIONS_MAX: usize = 1024;

/// The maximum number of lockspaces ([`CommandRefusal::Lockspaces`](super::CommandRefusal::Lockspaces)). Each
/// filesystem or service uses one lockspace.
pub const LOCKSPACES_MAX: usize = 1024;

/// The maximum number of deleted lockspaces whose names are remembered, so that their tokens keep growing if they are
/// reopened. Beyond that, the lockspace that was deleted first is forgotten.
pub const ENDED_LOCKSPACES_MAX: usize = LOCKSPACES_MAX;

/// The maximum number of lockspaces that a session has open
/// ([`CommandRefusal::LockspacesOfSession`](super::CommandRefusal::LockspacesOfSession)).
pub const LOCKSPACES_OF_SESSION_MAX: usize = 64;

/// The maximum number of concurrent planned slot moves ([`CommandRefusal::Moves`](super::CommandRefusal::Moves)). The
/// limit is small because a slot's requests wait while the slot moves. It is greater than 1 because each move takes two
/// rounds of log replication.
pub const MOVES_MAX: usize = 8;

/// The highest possible epoch, because a fencing token has 24 bits for the epoch. A slot that moves every second
/// reaches this limit after half a year. A slot that moves only on server failures never reaches it.
pub const EPOCH_MAX: Epoch = Epoch((1 << 24) - 1);

/// How much [`Command::ForceNewEpochs`](super::Command::ForceNewEpochs) adds to every epoch. That command recovers from
/// the loss of a Raft majority, so the step must exceed the moves of any slot in the lost log entries. 24 bits allow
/// four thousand such steps.
pub(crate) const FORCED_EPOCHS: u32 = 1 << 12;

/// How much `ForceNewEpochs` adds to the next session id, to skip any ids that the lost log entries issued.
pub(crate) const FORCED_SESSIONS: u64 = 1 << 32;

/// How much `ForceNewEpochs` adds to the next generation of every lockspace base, to skip any generations that the lost
/// log entries issued. (A lockspace id consists of a base, which stays with the name, and a generation.) 20 bits allow
/// 256 such steps.
pub(crate) const FORCED_GENERATIONS: u32 = 1 << 12;

// Every server can have a slot.
const _: () = assert!(SERVERS_MAX <= SLOTS as usize);
// One session cannot take all lockspaces.
const _: () = assert!(LOCKSPACES_OF_SESSION_MAX < LOCKSPACES_MAX);
// Every open or remembered lockspace has its own base, and at least as many bases stay free for new names.
const _: () = assert!(2 * (LOCKSPACES_MAX + ENDED_LOCKSPACES_MAX) <= BASES as usize);
// A snapshot lists each session of each lockspace, at eight bytes plus a tag. That is a few megabytes at most.
const _: () = assert!(SESSIONS_MAX * LOCKSPACES_OF_SESSION_MAX * 12 <= 4 << 20);
