//! The commands in the lock servers' Raft log, and their replies.
//!
//! Only the leader proposes commands, but a leader may have been deposed without knowing it. Each command therefore
//! names the state that it was based on, so that a stale command is refused and changes nothing. That state is a
//! session, an incarnation (one run of a server's process), or the epoch of a slot. A slot is a shard of the lock
//! table, and its epoch increases whenever it gets a new master server.
//!
//! If a master is lost, the new master rebuilds the slot's table from claims, which are the clients' reports of their
//! locks.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use super::records::{ClusterOptions, Death, FenceOutcome, Role, Versions};
use super::text::{Endpoint, Name};
use crate::ids::{Epoch, Incarnation, LockspaceId, LogIndex, ServerId, SessionId};
use crate::slot::SlotId;

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Adds a server to the Raft group, or changes a member's role. [`Role::Leaving`] starts the server's removal. That
    /// cannot be undone, and is refused with [`CommandRefusal::LastServer`] if no other voter remains.
    ServerAdded {
        server: ServerId,
        /// The address for other servers.
        peer_endpoint: Endpoint,
        role: Role,
    },
    /// Removes a member. If its process is still running, the process is declared lost.
    ServerRemoved { server: ServerId },
    /// A server's process has started, with no lock tables. The reply is [`Reply::Started`]. A repeated command with
    /// the same nonce refers to the same process. Any earlier process of the server is declared lost, because two
    /// processes cannot have one server's storage open.
    ServerStarted(ServerStarted),
    /// A server process's lease has certainly expired, so its slots move.
    ServerLost { incarnation: Incarnation },
    /// A client joins. The reply is [`Reply::Joined`]. Idempotent for the same nonce.
    Join(Join),
    /// Ends a session that has released all its locks.
    Goodbye { session: SessionId },
    /// Declares a session dead: its lease has certainly expired, or it was evicted.
    Expire { session: SessionId, why: Death },
    /// Records the result of fencing a dead session.
    FenceResult {
        session: SessionId,
        outcome: FenceOutcome,
    },
    /// A dead session's journal has been replayed.
    Replayed(NamedReplay),
    /// A replay failed or timed out. The assigned session is declared dead, and is fenced before the replay is
    /// reassigned.
    ReplayerFailed(NamedReplay),
    /// Opens a lockspace for a session, creating it if necessary. The reply is [`Reply::LockspaceOpened`]. Idempotent.
    OpenLockspace {
        session: SessionId,
        name: Name,
        /// The command is refused if the lockspace exists with other options. `None` accepts an existing lockspace's
        /// options, and creates a new one with the defaults.
        options: Option<ClusterOptions>,
    },
    /// A session leaves a lockspace in which it has released all its locks.
    LeaveLockspace {
        session: SessionId,
        lockspace: LockspaceId,
    },
    /// A slot's table moves to another server.
    MoveSlot {
        slot: SlotId,
        /// The slot's epoch when the move was decided.
        epoch: Epoch,
        to: ServerId,
    },
    /// A master has received the claims or tables for these slots, and serves them. Stale pairs are ignored.
    Serving {
        /// The master's process.
        by: Incarnation,
        slots: Vec<(SlotId, Epoch)>,
    },
    /// Rebuilds a slot from the clients' claims, because its master is unreachable or its table did not arrive. This is
    /// safe even if the old master is still running: a client that has sent its claims in the new epoch ignores the old
    /// master.
    RecoverSlot {
        slot: SlotId,
        /// The slot's epoch when the recovery was decided.
        epoch: Epoch,
        /// The new master; `None` keeps the current one.
        to: Option<ServerId>,
    },
    /// A slot is running out of fencing tokens in this epoch. Its master keeps the table and continues in the next
    /// epoch.
    SlotEpochExhausted { slot: SlotId, epoch: Epoch },
    /// Recovers from the permanent loss of a majority of the servers, which may have committed entries that this log
    /// never received. Every server process is declared lost, every session is declared dead, and all ids and epochs
    /// jump far beyond any that may have been used. The operator must ensure that all other servers have been stopped
    /// for at least the longest lease of any session.
    ForceNewEpochs,
    /// Records whether the fence agent of a host refers to the wrong machine; see
    /// [`ClusterState::distrusted`](super::ClusterState::distrusted).
    SetDistrusted {
        machine: String,
        is_distrusted: bool,
    },
}

/// A server process's announcement at startup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerStarted {
    pub server: ServerId,
    /// Chosen by the process to identify itself. It includes its [`LeaseSettings`](super::LeaseSettings).
    pub nonce: u128,
    /// The address for clients.
    pub endpoint: Endpoint,
    /// The address for other servers.
    pub peer_endpoint: Endpoint,
    /// The protocol versions that it supports. The command is refused if they are incompatible with the cluster's.
    pub versions: Versions,
}

/// A client's request for a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Join {
    /// Chosen by the client for this session.
    pub nonce: u128,
    /// A display name.
    pub name: Name,
    /// The protocol versions that the client supports.
    pub versions: Versions,
    /// The client's previous session, if the client ended it and has written out or dropped all I/O in flight, which is
    /// what a fence would ensure. Valid only for a session of the same boot. Ignored if that session is gone.
    pub attests: Option<Attest>,
}

/// A journal replay and the session assigned to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NamedReplay {
    /// The journal's owner.
    pub dead: SessionId,
    pub lockspace: LockspaceId,
    /// The replaying session.
    pub by: SessionId,
}

/// A client's guarantee that its earlier session has stopped all activity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attest {
    pub session: SessionId,
    /// That session's nonce, so that a client can attest only its own sessions.
    pub nonce: u128,
}

impl Command {
    /// Returns the protocol version that introduced the command. The leader proposes it only if
    /// [`ClusterState::version`](super::ClusterState::version) is at least that.
    #[must_use]
    pub const fn version(&self) -> u32 {
        1
    }
}

/// The result of applying a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Done,
    /// The server's process is registered under this incarnation.
    Started {
        incarnation: Incarnation,
    },
    /// The client has this session.
    Joined {
        session: SessionId,
        /// The log entry that created the session. Older slot maps do not apply to it.
        joined: LogIndex,
        /// The negotiated protocol version.
        version: u32,
    },
    /// The session has the lockspace open.
    LockspaceOpened {
        lockspace: LockspaceId,
        options: ClusterOptions,
        /// The dead sessions whose journals the session has to replay before it takes any lock there.
        replays: Vec<SessionId>,
    },
    /// Nothing changed.
    Refused(CommandRefusal),
}

/// Why a command changed nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandRefusal {
    /// The entry was already applied.
    Applied,
    /// No member has this server id.
    NoSuchServer,
    /// The incarnation is not running, or no suitable server is.
    NotRunning,
    /// The limit on servers is reached.
    Servers,
    /// The session never existed, or was purged.
    NoSuchSession,
    SessionDead,
    /// The session is still alive, so it cannot be fenced.
    SessionLives,
    /// The session is fenced already.
    Fenced,
    /// The limit on sessions is reached.
    Sessions,
    /// The nonce does not match the attested or calling session.
    NotYours,
    /// The client supports none of the protocol versions that all servers support.
    Versions {
        /// The oldest version that all servers support.
        min: u32,
        /// The newest version that all servers support.
        max: u32,
    },
    /// The session has an unfinished journal replay.
    ReplayOwed,
    /// The replay is not assigned to this session.
    NoSuchReplay,
    /// The session has not opened the lockspace.
    LockspaceNotOpen,
    /// The limit on lockspaces is reached.
    Lockspaces,
    /// The limit on open lockspaces per session is reached.
    LockspacesOfSession,
    /// The lockspace exists with these other options.
    Options(ClusterOptions),
    /// The slot's epoch has changed.
    Epoch {
        now: Epoch,
    },
    /// The slot is recovering or moving.
    NotServing,
    /// The slot is already on the target server.
    SlotThere,
    /// The limit on concurrent slot moves is reached.
    Moves,
    /// The ids or epochs have run out.
    Exhausted,
    /// The member with this id has different storage.
    OtherStorage,
    /// No voter would remain.
    LastServer,
    /// The server is being removed.
    Leaving,
}

impl fmt::Display for CommandRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Applied => "the entry was applied before",
            Self::NoSuchServer => "no such server in the cluster; add it first",
            Self::NotRunning => "that server is not running, or may not take slots",
            Self::Servers => "the cluster has reached its limit of servers; remove one",
            Self::NoSuchSession => "no such session (any more); join again",
            Self::SessionDead => "the session is dead; join again with another nonce",
            Self::SessionLives => "the session is alive; power off its host, and try again once the session is dead",
            Self::Fenced => "the session is fenced already",
            Self::Sessions => "the cluster has reached its limit of sessions; end one or try later",
            Self::NotYours => "that session joined with another nonce, or with another identity; use your own session",
            Self::Versions { min, max } => {
                return write!(
                    f,
                    "no common protocol version: the servers speak {min} to {max}; \
                     upgrade the older side"
                );
            }
            Self::ReplayOwed => "the session was assigned to replay a journal; do that first",
            Self::NoSuchReplay => "the session was not assigned that replay",
            Self::LockspaceNotOpen => "the session has not opened that lockspace",
            Self::Lockspaces => "the cluster has reached its limit of lockspaces; leave one",
            Self::LockspacesOfSession => "the session has reached its limit of lockspaces; leave one",
            Self::Options(options) => {
                return write!(
                    f,
                    "the lockspace exists with other options (value blocks of {} bytes, deadlocks {}, {}, {}); \
                     open it with these, or without any",
                    options.locks.value_length.bytes(),
                    if options.locks.breaks_deadlocks { "broken" } else { "not broken" },
                    if options.fenced { "fenced by the command" } else { "fenced by the lease" },
                    if options.replayed { "journals replayed" } else { "no journals" },
                );
            }
            Self::Epoch { now } => return write!(f, "the slot has already moved to epoch {}", now.0),
            Self::NotServing => "the slot is recovering or moving; try again later",
            Self::SlotThere => "the slot is already on that server",
            Self::Moves => "too many slots are moving; try again later",
            Self::Exhausted => "the cluster has run out of ids of this kind; set up another cluster",
            Self::OtherStorage => {
                "the cluster has different storage on record for that server; remove the server first, or use \
                 another number"
            }
            Self::LastServer => "no other voting server would remain; add another one first",
            Self::Leaving => "the server is being removed; add it again once the removal has finished",
        })
    }
}

impl core::error::Error for CommandRefusal {}
