//! Lock events from a server's history, with session and lockspace names resolved. Resources are hashed into
//! *slots*, and one server, the slot's master, keeps their locks.

use dlm_core::{
    Epoch, LockId, Mode, Owner, ResourceName, ServerId, SessionId, SlotId, Status, Token,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EventKind {
    /// A request or a conversion waits.
    Waits,
    /// A new lock is granted.
    Granted,
    /// A lock was converted to a stronger or incomparable mode.
    Converted,
    /// A lock was converted to a weaker mode.
    Demoted,
    /// The server sent a blocking callback to a lock's holder.
    Callback,
    Released,
    /// A waiting request or conversion was cancelled.
    Cancelled,
    /// A request or conversion was not granted: it was a failed trylock, a deadlock victim, or refused.
    Denied,
    /// A slot is served again, rebuilt from the locks that its clients reported.
    Recovered,
    /// A slot is served again, with the table from its previous master.
    Moved,
}

impl EventKind {
    pub const ALL: [Self; 10] = [
        Self::Waits,
        Self::Granted,
        Self::Converted,
        Self::Demoted,
        Self::Callback,
        Self::Released,
        Self::Cancelled,
        Self::Denied,
        Self::Recovered,
        Self::Moved,
    ];

    /// Returns the name used on the command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Waits => "waits",
            Self::Granted => "granted",
            Self::Converted => "converted",
            Self::Demoted => "demoted",
            Self::Callback => "callback",
            Self::Released => "released",
            Self::Cancelled => "cancelled",
            Self::Denied => "denied",
            Self::Recovered => "recovered",
            Self::Moved => "moved",
        }
    }

    /// Returns whether the event concerns a slot rather than a lock.
    #[must_use]
    pub const fn is_of_slot(self) -> bool {
        matches!(self, Self::Recovered | Self::Moved)
    }
}

/// A lock or slot event. A slot event ([`EventKind::is_of_slot`]) has no resource or lock, so those names are empty and
/// those numbers zero.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub server: ServerId,
    /// The position in that server's history, counted from 1 since the process started.
    pub sequence: u64,
    /// Microseconds since the server's process started.
    pub at_us: u64,
    /// The event's age when the server sent it, in microseconds.
    pub age_us: u64,
    pub kind: EventKind,
    pub lockspace: String,
    pub name: ResourceName,
    /// The session that owns the lock.
    pub session: SessionId,
    pub session_name: String,
    /// The lock's number in that session.
    pub lock: LockId,
    /// The task that made the last request.
    pub owner: Owner,
    /// The lock's previous mode. For a wait or a callback, its current mode.
    pub had: Option<Mode>,
    /// The mode that was granted, awaited or denied. For a callback, the mode that the blocked request wants.
    pub mode: Option<Mode>,
    /// The grant's fencing token, or zero if there is none.
    pub token: Token,
    /// How long the request waited, in microseconds, if it waited.
    pub waited_us: Option<u64>,
    /// How long the lock held the mode that it gave up, in microseconds.
    pub held_us: Option<u64>,
    /// Why the request was denied.
    pub status: Option<Status>,
    /// For a callback that a new request caused: the requesting session and its name.
    pub by: Option<(SessionId, String)>,
    /// Whether the lock was removed because its task or session ended, or the session left the lockspace.
    pub ended: bool,
    pub slot: SlotId,
    pub epoch: Epoch,
}

/// A resource's recent events, as recorded by its master.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History {
    /// Oldest first. Includes the slot's last recovery or move.
    pub events: Vec<Event>,
    /// The resource's master.
    pub server: ServerId,
    pub slot: SlotId,
    pub epoch: Epoch,
    /// How many of this resource's events were discarded.
    pub dropped: u64,
    /// How many resources the server has a history for.
    pub resources: u64,
    /// How many resources' histories the server has evicted to make room, since its process started.
    pub forgotten: u64,
}
