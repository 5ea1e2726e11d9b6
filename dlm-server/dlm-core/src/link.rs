//! The messages on the stream between a client's session and a lock server.
//!
//! Resources are hashed to *slots*. Each slot is served by one server, its *master*, and gets a higher *epoch* whenever
//! it moves. If a master is lost, the sessions report (*claim*) their locks to the new master, which rebuilds the table
//! from these claims.
//!
//! Streams can break, so messages in both directions have sequence numbers. A session numbers its messages to each
//! server process 1, 2, 3 and so on, without gaps, and continues the sequence on a new stream. The server accepts each
//! message once and in order: it drops a duplicate, and ends the stream if there is a gap. An operation that is resent
//! to another master keeps its [`OpId`], but gets a new sequence number.
//!
//! The server numbers its *events* in the same way. It keeps each event until the session acknowledges it, and resends
//! unacknowledged events on the next stream.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::cluster::{Endpoint, Versions};
use crate::flags::{RequestFlags, StatusFlags};
use crate::ids::{Epoch, Incarnation, LockId, LockspaceId, LogIndex, OpId, Owner, ResourceName};
use crate::ids::{ServerId, SessionId, Token};
use crate::mode::Mode;

use crate::recovery::Claim;
use crate::slot::SlotId;
use crate::status::{Refusal, Status};
use crate::value::ValueBlock;

/// An operation's name in the logs of clients and servers: session and operation id, as in `7-42`. It stays the
/// same if the operation is resent to another master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestId {
    pub session: SessionId,
    pub op: OpId,
}

impl core::fmt::Display for RequestId {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{}-{}", self.session.0, self.op.0)
    }
}

/// The first message of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The protocol versions that the client supports.
    pub versions: Versions,
    pub session: SessionId,
    /// Proves that the caller is this session.
    pub nonce: u128,
    /// Increases with each stream that the session opens. Opening a newer stream ends the older stream.
    pub generation: u64,
    /// The server process that the client was last connected to, if any.
    pub incarnation: Option<Incarnation>,
    /// The last event received from that process; 0 if none.
    pub after: u64,
}

/// A message from a session to a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ToServer {
    Hello(Box<Hello>),
    /// An operation on one lock.
    Operation {
        /// The sequence number at this server process.
        number: u64,
        op: OpId,
        /// The slot of the lock's resource.
        slot: SlotId,
        /// The epoch in which the server is the slot's master, as far as the client knows.
        epoch: Epoch,
        kind: OperationKind,
    },
    /// An operation on all slots that the server masters when it accepts the message.
    Everywhere {
        /// The sequence number at this server process.
        number: u64,
        op: OpId,
        kind: BulkOperation,
    },
    /// The session's locks in a recovering slot.
    Claims {
        /// The sequence number at this server process.
        number: u64,
        slot: SlotId,
        /// The epoch of the recovery.
        epoch: Epoch,
        /// A batch of locks, in request order.
        claims: Vec<Claim>,
        /// Whether this is the last batch.
        done: bool,
    },
    /// The decoder's placeholder for an operation with an invalid field. No client sends it. It consumes its sequence
    /// number, and the reply is a [`Done`] with the refusal.
    Unreadable {
        /// The sequence number at this server process.
        number: u64,
        op: OpId,
        lock: LockId,
        why: Refusal,
    },
    /// The client has all events up to this one.
    Acknowledge {
        sequence: u64,
    },
}

/// An operation on one lock. [`Input`](crate::Input) has the details of each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperationKind {
    /// Requests a new lock, or adopts an orphan.
    Request {
        lockspace: LockspaceId,
        /// The number that the lock will have.
        lock: LockId,
        name: ResourceName,
        mode: Mode,
        flags: RequestFlags,
        owner: Owner,
    },
    /// Changes the mode of a held lock.
    Convert {
        lock: LockId,
        mode: Mode,
        flags: RequestFlags,
        owner: Owner,
        /// The value to store.
        value: Option<ValueBlock>,
    },
    /// Releases a lock.
    Unlock {
        lock: LockId,
        flags: RequestFlags,
        /// The value to store.
        value: Option<ValueBlock>,
        /// The client does not wait for the reply, so the server may delay the reply and send it together with the next
        /// reply.
        quiet: bool,
    },
    /// Ends a waiting request or conversion.
    Cancel { lock: LockId },
}

impl ToServer {
    /// Returns the operation id, if the message is an operation.
    #[must_use]
    pub const fn op(&self) -> Option<OpId> {
        match *self {
            Self::Operation { op, .. }
            | Self::Everywhere { op, .. }
            | Self::Unreadable { op, .. } => Some(op),
            Self::Hello(_) | Self::Claims { .. } | Self::Acknowledge { .. } => None,
        }
    }
}

impl Event {
    /// Returns the id of the operation that the event refers to, if any.
    #[must_use]
    pub const fn op(&self) -> Option<OpId> {
        match *self {
            Self::Done(Done { op, .. }) | Self::Queued { op, .. } | Self::Purged { op, .. } => {
                Some(op)
            }
            Self::NotMaster { op, .. } => op,
            Self::Blocking { .. }
            | Self::Orphaned { .. }
            | Self::OrphanPurged { .. }
            | Self::ClaimsTaken { .. } => None,
        }
    }
}

impl OperationKind {
    #[must_use]
    pub const fn lock(&self) -> LockId {
        match *self {
            Self::Request { lock, .. }
            | Self::Convert { lock, .. }
            | Self::Unlock { lock, .. }
            | Self::Cancel { lock } => lock,
        }
    }
}

/// An operation on many locks. [`Input`](crate::Input) has the details of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BulkOperation {
    /// Removes or orphans the locks of a task that has ended.
    OwnerEnded { owner: Owner },
    /// Removes orphans.
    PurgeOrphans {
        lockspace: LockspaceId,
        /// If set, only the orphans that this owner left.
        owner: Option<Owner>,
    },
    /// Removes all the session's locks in a lockspace.
    LeaveLockspace { lockspace: LockspaceId },
}

/// A message from a server to a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FromServer {
    /// The stream is open.
    Welcome(Welcome),
    Event {
        /// The sequence number among this server process's events for the session.
        sequence: u64,
        /// The slot that it is about, and the epoch in which it happened.
        slot: Option<(SlotId, Epoch)>,
        event: Event,
    },
    /// The slot map, or its changes. A change to a server's own slots precedes every event that follows from it.
    Map(SlotMap),
    /// Asks the session to send a keepalive now, because the reply will carry a decision of the cluster about the
    /// session. This message may be lost: the next keepalive is due soon anyway.
    KeepAliveWanted,
    /// The stream ends.
    Refused { why: StreamRefusal },
}

/// The reply to [`Hello`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Welcome {
    /// The negotiated protocol version.
    pub version: u32,
    /// The server's process.
    pub incarnation: Incarnation,
    /// The last sequence number that the server accepted from this session; 0 if none.
    pub last_number: u64,
    /// The slot map as the server has it.
    pub map: SlotMap,
}

/// Something that happened to a session's locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The reply to an operation.
    Done(Done),
    /// The operation waits.
    Queued {
        op: OpId,
        lock: LockId,
        /// Its position in the resource's queue.
        serial: u64,
    },
    /// A blocking callback: the lock blocks another lock's request.
    Blocking {
        lock: LockId,
        /// The mode that the other lock wants.
        mode: Mode,
    },
    /// A lock outlived its owner, and is now an orphan.
    Orphaned { lock: LockId, owner: Owner },
    /// An operator has purged this orphan.
    OrphanPurged { lock: LockId },
    /// The reply to an operation on many locks.
    Purged {
        op: OpId,
        /// How many locks were removed.
        locks: u32,
    },
    /// The server does not master the slot in the epoch that was named. Nothing was done.
    NotMaster {
        /// `None` if this is the reply to a batch of claims.
        op: Option<OpId>,
        slot: SlotId,
        /// The slot's epoch as far as the server knows.
        epoch: Epoch,
    },
    /// The master has received all the session's claims for a slot.
    ClaimsTaken { slot: SlotId, epoch: Epoch },
}

/// The reply to an operation, with the same meaning as [`Output::Done`](crate::Output::Done).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Done {
    pub op: OpId,
    pub lock: LockId,
    pub status: Status,
    /// The mode that the lock holds now.
    pub mode: Option<Mode>,
    /// The token of the grant by which it holds that mode.
    pub token: Token,
    pub flags: StatusFlags,
    /// The resource's value and its sequence number, if the operation read it.
    pub value: Option<(u64, ValueBlock)>,
    /// For a grant or unlock: the sequence number of the resource's value after the operation.
    pub value_sequence: u64,
}

impl Done {
    /// Makes a reply without flags or value, for a lock that holds `held`.
    #[must_use]
    pub fn plain(op: OpId, lock: LockId, status: Status, held: Option<(Mode, Token)>) -> Self {
        Self {
            op,
            lock,
            status,
            mode: held.map(|(mode, _)| mode),
            token: held.map(|(_, token)| token).unwrap_or_default(),
            flags: StatusFlags::empty(),
            value: None,
            value_sequence: 0,
        }
    }
}

/// Slots and their masters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotMap {
    /// The log index that the map reflects.
    pub index: LogIndex,
    /// All slots, or those that changed.
    pub slots: Vec<SlotPlace>,
}

/// A slot and its master.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotPlace {
    pub slot: SlotId,
    pub epoch: Epoch,
    /// The entry of the cluster's log that began the epoch.
    pub since: LogIndex,
    pub origin: PlaceOrigin,
    /// Whether the master already serves the slot.
    pub serving: bool,
    /// The master, if there is one.
    pub master: Option<MasterPlace>,
}

/// The source of a new master's table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlaceOrigin {
    /// The previous master was lost, so the table is rebuilt from the sessions' claims.
    Lost,
    /// The move was planned, so the previous master sends its table.
    Planned,
}

/// A slot's master and its address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MasterPlace {
    pub server: ServerId,
    pub incarnation: Incarnation,
    /// The address for clients.
    pub endpoint: Endpoint,
}

/// Why a server ends a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamRefusal {
    /// The server does not know the session yet, or any more; try later or elsewhere.
    SessionUnknown,
    SessionDead,
    /// Another stream of the session is newer.
    OlderGeneration,
    /// The sequence numbers have a gap.
    Numbers,
    /// No common version.
    Version,
    /// The session has too many waiting operations and unacknowledged events. The client resends the rest on its
    /// next stream.
    Full,
    /// The resource does not belong to the given slot.
    OtherSlot,
}
