//! The effects of applying a command from the lock servers' Raft log. Every server gets all effects in order and does
//! its part: the leader runs fences, a master handles its slots (shards of the lock table), and all servers handle
//! session changes.

use super::records::{Death, FenceNeed, Master, Origin, Replay};
use crate::ids::{Epoch, Incarnation, LockspaceId, ServerId, SessionId};
use crate::slot::SlotId;

/// A change in the cluster's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// A server was added or removed, or its role or its addresses changed.
    MemberChanged {
        server: ServerId,
    },
    /// A server's process started.
    IncarnationStarted {
        server: ServerId,
        incarnation: Incarnation,
    },
    /// A server's process is declared lost. If it is in fact running, it drops every table and announces itself again
    /// with a new nonce.
    IncarnationLost {
        server: ServerId,
        incarnation: Incarnation,
    },
    /// A slot has a new master or epoch. The old master stops, and the new one starts from `origin`.
    SlotMoved {
        slot: SlotId,
        /// The new epoch.
        epoch: Epoch,
        /// The old master.
        before: Option<Master>,
        /// The new master.
        master: Option<Master>,
        /// The source of the new master's table.
        origin: Origin,
    },
    /// A slot's master serves it.
    SlotServes {
        slot: SlotId,
        epoch: Epoch,
    },
    SessionJoined {
        session: SessionId,
    },
    /// A session is dead: its messages are refused from now on, but its locks stay held.
    SessionDied {
        session: SessionId,
        why: Death,
    },
    /// The leader fences a dead session and proposes the result.
    FenceWanted {
        session: SessionId,
        need: FenceNeed,
    },
    /// A fence failed. The session stays as it is until a fence succeeds.
    FenceFailed {
        session: SessionId,
        /// The number of failures so far.
        failures: u32,
    },
    /// A fenced session's journal must be replayed by the assigned session or, if there is none, by the next session
    /// that opens the lockspace.
    ReplayWanted(Replay),
    /// A session opened a lockspace that it did not have open.
    LockspaceOpened {
        session: SessionId,
        lockspace: LockspaceId,
    },
    /// A session's locks in a lockspace must be removed.
    LockspaceLeft {
        session: SessionId,
        lockspace: LockspaceId,
        /// Whether the session is dead, so that values it may have been writing become invalid.
        dirty: bool,
    },
    /// A session is gone. Its remaining locks in all lockspaces must be removed.
    SessionPurged {
        session: SessionId,
        /// Whether values that it may have been writing become invalid.
        dirty: bool,
    },
    /// The last session has left the lockspace, so it is deleted. Its id is never reused.
    LockspaceEnded {
        lockspace: LockspaceId,
    },
}
