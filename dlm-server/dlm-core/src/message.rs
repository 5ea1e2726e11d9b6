//! The inputs and outputs of the lock table's state machine ([`LockTable::step`](crate::LockTable::step)), and a
//! lockspace's options. A session is one client, an owner is a task in it, and a value is a lock value block.

use crate::flags::{RequestFlags, StatusFlags};
use crate::ids::{LockId, LockspaceId, OpId, Owner, ResourceName, SessionId, Token};
use crate::mode::Mode;
use crate::status::Status;
use crate::value::{ValueBlock, ValueLength};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LockspaceOptions {
    pub value_length: ValueLength,
    /// Whether to break a confirmed deadlock by failing its youngest waiter
    /// ([`deadlock::victim`](crate::deadlock::victim)) with [`Status::Deadlock`].
    pub breaks_deadlocks: bool,
}

/// An input of [`LockTable::step`](crate::LockTable::step).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// A session begins. Nothing happens if it is known already.
    SessionStarted { session: SessionId },
    /// A session has ended. All its locks are removed, including orphans, and it gets no more replies. The values of
    /// resources that it held in PW or EX may be half written, and become invalid.
    SessionEnded { session: SessionId },
    /// A process of the session has ended (fs/dlm: the file descriptor was closed). The table removes that owner's
    /// locks in creation order, replies to their pending operations, and grants waiters after each removal. Locks with
    /// `PERSISTENT` stay as orphans ([`Output::Orphaned`]) in the mode they hold. Removing a PW or EX lock invalidates
    /// the value. The reply is [`Output::Purged`].
    OwnerEnded {
        session: SessionId,
        op: OpId,
        owner: Owner,
    },
    /// Removes a session's orphans in a lockspace, as in [`Input::OwnerEnded`]. The reply is [`Output::Purged`].
    PurgeOrphans {
        session: SessionId,
        op: OpId,
        lockspace: LockspaceId,
        /// Only the orphans that this owner left; `None` means all.
        owner: Option<Owner>,
    },
    /// Sets a lockspace's options. Has no effect once the lockspace is configured or open.
    ConfigureLockspace {
        lockspace: LockspaceId,
        options: LockspaceOptions,
    },
    /// The deadlock search chose a victim: its wait ends as [`Status::Deadlock`]. Nothing happens if that wait
    /// is over already.
    EndWait {
        session: SessionId,
        lock: LockId,
        /// The wait, as [`LockView::serial`](crate::deadlock::LockView::serial) names it.
        serial: u64,
    },
    /// Lets a known session use the lockspace. The caller limits the number of lockspaces.
    OpenLockspace {
        session: SessionId,
        lockspace: LockspaceId,
    },
    /// The session leaves a lockspace. Its locks there are removed as in [`Input::OwnerEnded`], but including orphans
    /// and `PERSISTENT` locks. The reply is [`Output::Purged`].
    LeaveLockspace {
        session: SessionId,
        op: OpId,
        lockspace: LockspaceId,
    },
    /// No session has the lockspace open any more, and its id will not be used again: its options are forgotten.
    LockspaceEnded { lockspace: LockspaceId },
    /// Requests a new lock or, with [`RequestFlags::ORPHAN`], adopts an orphan of the session.
    Request {
        session: SessionId,
        op: OpId,
        lockspace: LockspaceId,
        /// The number that the lock will have; not in use in the session. An orphan keeps its own.
        lock: LockId,
        name: ResourceName,
        mode: Mode,
        flags: RequestFlags,
        owner: Owner,
    },
    /// Changes the mode of a held lock.
    Convert {
        session: SessionId,
        op: OpId,
        lock: LockId,
        mode: Mode,
        flags: RequestFlags,
        owner: Owner,
        /// The value to store, if the conversion is one that stores ([`Transfer`](crate::value::Transfer)) and
        /// carries `VALBLK`.
        value: Option<ValueBlock>,
    },
    /// Releases a granted, converting or waiting lock. With [`RequestFlags::CANCEL`] it acts as [`Input::Cancel`].
    Unlock {
        session: SessionId,
        op: OpId,
        lock: LockId,
        /// Only [`RequestFlags::OF_UNLOCK`] are allowed.
        flags: RequestFlags,
        /// The value to store, if the lock is held in PW or EX and `VALBLK` is set here or was in the last
        /// request or conversion.
        value: Option<ValueBlock>,
    },
    /// Cancels a waiting request or conversion.
    Cancel {
        session: SessionId,
        op: OpId,
        lock: LockId,
    },
}

/// An event with its session. For the order see [`Outputs::events`](crate::outputs::Outputs::events).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// The reply to an operation.
    Done {
        session: SessionId,
        op: OpId,
        lock: LockId,
        status: Status,
        /// The mode that the lock holds now; `None` if it holds none or no longer exists.
        mode: Option<Mode>,
        /// The fencing token of the grant by which it holds that mode; zero if it holds none.
        token: Token,
        flags: StatusFlags,
        /// The resource's value, if the operation read it.
        value: Option<ValueBlock>,
        /// The sequence number of the resource's value after the operation, if the operation was accepted or the lock
        /// is held. It grows whenever the value is stored or invalidated; zero means never stored. Recovery uses it
        /// to find the newest copy.
        value_sequence: u64,
    },
    /// A request or conversion was queued. Its reply comes later.
    Queued {
        session: SessionId,
        op: OpId,
        lock: LockId,
        /// Its queue position. A waiter with a smaller serial on the same resource came earlier.
        serial: u64,
    },
    /// A blocking callback: the lock blocks another lock's request.
    Blocking {
        session: SessionId,
        lock: LockId,
        /// The mode that the other lock wants.
        mode: Mode,
    },
    /// A lock outlived its owner. It can be adopted ([`RequestFlags::ORPHAN`]); it gets no blocking
    /// callbacks meanwhile.
    Orphaned {
        session: SessionId,
        lock: LockId,
        owner: Owner,
    },
    /// The reply to an operation that removes many locks.
    Purged {
        session: SessionId,
        op: OpId,
        /// How many locks were removed.
        locks: u32,
    },
}
