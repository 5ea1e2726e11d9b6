//! The inputs and outputs of the state machine of one glock: a cluster lock that a node caches and grants to its local
//! *holders*, as in gfs2. *Hooks* are the caller's routines that sync, invalidate or read in the protected object.

use core::fmt;

use dlm_core::link::OperationKind;
use dlm_core::{LockId, LockspaceId, Mode, Owner, Refusal, RequestFlags, ResourceName};
use dlm_core::{Status, Token, ValueBlock};

use super::flags::HolderFlags;
use super::state::State;
use super::value::GlockValue;

/// Identifies a granted or waiting holder. The caller assigns ids and never reuses one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HolderId(pub u64);

/// How a holder releases the glock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Release {
    /// The holder has finished.
    Normal,
    /// The holder backs off because it failed to get another lock out of order. A demotion that is waiting for the
    /// minimum hold time runs at once.
    Yield,
}

/// An event for the glock to handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input {
    /// An operation that holds this glock has acquired all of its other glocks too.
    Keep {
        /// The earliest time at which one of these glocks may be demoted ([`super::Glock::useful_until`]).
        until: dlm_core::Tick,
    },
    /// A task requests the glock. Results in one [`Output::Granted`] or [`Output::Failed`].
    Enqueue {
        /// The new holder.
        holder: HolderId,
        /// The state it needs; UN is refused.
        state: State,
        flags: HolderFlags,
        /// The task, or 0 for none. A task other than 0 may be in the queue only once.
        owner: Owner,
    },
    /// Releases a holder. If it is still waiting, it is removed without an `Output::Granted` or `Output::Failed`.
    Dequeue { holder: HolderId, release: Release },
    /// Fails a waiting holder with [`Failure::Interrupted`]. Has no effect if it was already granted or failed.
    CancelWait { holder: HolderId },
    /// The lock manager's blocking callback: this lock blocks another request.
    Callback {
        /// The mode of the blocked request.
        wanted: Mode,
    },
    /// The lock manager's reply to the last [`Message`] other than [`Message::Cancel`]. The caller discards the reply
    /// to a cancel.
    Reply {
        status: Status,
        /// The mode now held, or `None` if the lock does not exist.
        mode: Option<Mode>,
        /// The grant's token.
        token: Token,
        /// The value that the grant read. `None` if it read none or no value has been set.
        value: Option<GlockValue>,
    },
    /// The running sync or invalidate hook has returned.
    HookDone,
    /// The instantiate hook has returned.
    Instantiated {
        /// Whether the object can be used.
        ok: bool,
    },
    /// The time of the last [`Output::ArmTimer`] has come. A late or spurious timer is harmless.
    Timer,
    /// The node is short of memory: demote to UN as soon as the glock has no holder.
    Demote,
    /// The node is done with the object: demote to UN, then unlock. The glock can be dropped once
    /// [`crate::Glock::is_free`] returns true. An [`Input::Enqueue`] revokes the request.
    Free,
    /// The session has ended, so the lock is lost.
    SessionLost,
}

/// An action for the caller, which must perform the actions in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// The holder now holds the glock.
    Granted {
        holder: HolderId,
        /// The fencing token of the underlying lock.
        token: Token,
    },
    /// The holder was not granted and is no longer queued.
    Failed { holder: HolderId, why: Failure },
    /// Write back everything dirty, then send [`Input::HookDone`].
    Sync,
    /// Drop what may not be cached in state `to` (UN: everything; DF: data), then send
    /// [`Input::HookDone`].
    Invalidate { to: State },
    /// Read in the object, then send [`Input::Instantiated`].
    Instantiate,
    /// Send this to the lock manager.
    Dlm(Message),
    /// Send [`Input::Timer`] at `at`. Replaces an earlier timer.
    ArmTimer { at: dlm_core::Tick },
}

/// A message to the lock manager. If [`Glock::unstored_value`](super::Glock::unstored_value) returns a value, the
/// caller sends it too, with `VALBLK`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// Creates the lock.
    Request {
        mode: Mode,
        flags: RequestFlags,
        /// The requesting task.
        owner: Owner,
    },
    /// Changes the lock's mode.
    Convert {
        mode: Mode,
        flags: RequestFlags,
        /// The requesting task, or 0 for a demotion.
        owner: Owner,
    },
    /// Releases the lock.
    Unlock,
    /// Cancels the pending request or conversion, if it is still waiting.
    Cancel,
}

impl Message {
    /// Returns the operation on the glock's `lock`, which stores `value`. Only a request calls `resource`.
    pub fn operation(
        self,
        lock: LockId,
        value: Option<ValueBlock>,
        resource: impl FnOnce() -> (LockspaceId, ResourceName),
    ) -> OperationKind {
        match self {
            Self::Request { mode, flags, owner } => {
                let (lockspace, name) = resource();
                OperationKind::Request {
                    lockspace,
                    lock,
                    name,
                    mode,
                    flags,
                    owner,
                }
            }
            Self::Convert { mode, flags, owner } => OperationKind::Convert {
                lock,
                mode,
                flags,
                owner,
                value,
            },
            Self::Unlock => OperationKind::Unlock {
                lock,
                flags: value
                    .as_ref()
                    .map_or(RequestFlags::empty(), |_| RequestFlags::VALBLK),
                value,
                quiet: false,
            },
            Self::Cancel => OperationKind::Cancel { lock },
        }
    }
}

/// Why a holder was not granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Failure {
    /// A trylock would have had to wait.
    TryFailed,
    /// Its wait was cancelled.
    Interrupted,
    /// The session with the lock manager is over.
    Lost,
    /// The object could not be instantiated.
    Io,
    /// The task is in the queue of this glock already: it would wait for itself.
    Recursion,
    /// The requested state was UN, which cannot be held.
    Unlocked,
    /// The glock has [`crate::limits::HOLDERS_PER_GLOCK_MAX`] holders.
    QueueLength,
    /// The lock manager did not accept the request.
    Refused(Refusal),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TryFailed => {
                "another task or node holds the glock; release what you hold, or wait"
            }
            Self::Interrupted => "the wait was interrupted",
            Self::Lost => "the session with the lock manager is over; join again",
            Self::Io => "the glock's object could not be loaded",
            Self::Recursion => "the task already holds or waits for this glock",
            Self::Unlocked => "a glock cannot be held in state UN; ask for SH, DF or EX",
            Self::QueueLength => "too many holders queue on this glock; try again later",
            Self::Refused(refusal) => refusal.advice(),
        })
    }
}

impl core::error::Error for Failure {}
