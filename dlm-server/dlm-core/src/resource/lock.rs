//! One lock, and the indexes by which the table refers to locks and resources.

use bitflags::bitflags;

use crate::deadlock::{LockView, Queue};
use crate::flags::{RequestFlags, StatusFlags};
use crate::ids::{LockId, OpId, Owner, SessionId, Tick, Token};
use crate::link::Done;
use crate::mode::Mode;
use crate::outputs::{Change, HeldSince};
use crate::slab::{Slab, key};
use crate::status::Status;

key!(
    /// A lock's index in the table.
    LockKey
);

key!(
    /// A resource's index in the table.
    ResourceKey
);

/// All locks of a table.
pub(crate) type Locks = Slab<LockKey, Lock>;

bitflags! {
    /// A lock's internal state.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub(crate) struct LockFlags: u8 {
        /// Its owner has ended, and it was not adopted.
        const ORPHAN = 0x1;
        /// An operation with `VALBLK` was tried on it.
        const VALUE_SEEN = 0x2;
        /// `VALUE_SEEN` was set when its last operation was accepted, so the lock can store values.
        const VALUE_ATTACHED = 0x4;
        /// It was granted ahead of queued locks, and got no callback for them.
        const PASSED = 0x8;
        /// It is queued with flags that break FIFO order.
        const OUT_OF_TURN = 0x10;
        /// It was adopted while converting, so its flags differ from those that it queued with.
        const ADOPTED = 0x20;
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Lock {
    pub(crate) session: SessionId,
    /// Its number in that session.
    pub(crate) id: LockId,
    /// The task that made the last request or conversion.
    pub(crate) owner: Owner,
    /// The operation that waits, if `queue` is not [`Queue::Granted`].
    pub(crate) op: OpId,
    /// When it entered its queue.
    pub(crate) since: Tick,
    /// The lock's position in the table-wide order in which locks entered their queues. Updated together with `since`.
    pub(crate) serial: u64,
    /// The token of its last grant, zero before the first.
    pub(crate) token: Token,
    pub(crate) resource: ResourceKey,
    /// The lock before it in its queue.
    pub(crate) prev: Option<LockKey>,
    /// The lock after it in its queue.
    pub(crate) next: Option<LockKey>,
    /// The session's lock that came before it.
    pub(crate) older: Option<LockKey>,
    /// The session's lock that came after it.
    pub(crate) newer: Option<LockKey>,
    /// The flags of the last request or conversion, and of every unlock and cancel since.
    pub(crate) flags: RequestFlags,
    pub(crate) queue: Queue,
    /// The mode it has: `None` in [`Queue::Waiting`] only.
    pub(crate) granted: Option<Mode>,
    /// The mode it waits for: `None` in [`Queue::Granted`] only.
    pub(crate) requested: Option<Mode>,
    /// The strongest mode in a blocking callback since its last grant.
    pub(crate) told: Mode,
    /// The flags collected so far for the reply to its last operation.
    pub(crate) status: StatusFlags,
    pub(crate) marks: LockFlags,
}

// The memory budget is 200 bytes per held lock, including its resource and its share of the indexes.
const _: () = assert!(size_of::<Lock>() <= 88);

impl Lock {
    /// Makes an empty lock for the caller to fill in.
    pub(crate) const fn blank(session: SessionId, id: LockId, resource: ResourceKey) -> Self {
        Self {
            session,
            id,
            owner: Owner(0),
            op: OpId(0),
            since: Tick(0),
            serial: 0,
            token: Token(0),
            resource,
            prev: None,
            next: None,
            older: None,
            newer: None,
            flags: RequestFlags::empty(),
            queue: Queue::Granted,
            granted: None,
            requested: None,
            told: Mode::Nl,
            status: StatusFlags::empty(),
            marks: LockFlags::empty(),
        }
    }

    /// Makes the reply to `op` from the lock's current state.
    pub(crate) const fn done(&self, op: OpId, status: Status, value_sequence: u64) -> Done {
        Done {
            op,
            lock: self.id,
            status,
            mode: self.granted,
            token: self.token,
            flags: self.status,
            value: None,
            value_sequence,
        }
    }

    pub(crate) const fn view(&self) -> LockView {
        LockView {
            session: self.session,
            lock: self.id,
            owner: self.owner,
            queue: self.queue,
            granted: self.granted,
            requested: self.requested,
            since: self.since,
            serial: self.serial,
            flags: self.flags,
        }
    }

    /// Describes the grant that the lock has just received.
    pub(crate) const fn grant_change(&self, op: OpId, from: Option<HeldSince>) -> Change {
        Change::Granted {
            op,
            token: self.token,
            from,
            demoted: self.status.contains(StatusFlags::DEMOTED),
        }
    }
}
