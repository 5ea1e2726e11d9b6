//! One entry in a server's history of recent lock events, such as a grant, a wait or a release. To stay cheap, it
//! has the ids of the session and the lockspace instead of their names.

use dlm_core::{
    Epoch, LockId, LockspaceId, Mode, OpId, Owner, ResourceName, SessionId, SlotId, Status, Tick,
    Token,
};
use glockwork_proto::events::EventKind;

/// An event. The fields are those of [`Event`](glockwork_proto::events::Event).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub sequence: u64,
    pub at: Tick,
    pub kind: EventKind,
    pub lockspace: LockspaceId,
    pub name: ResourceName,
    pub session: SessionId,
    pub lock: LockId,
    /// The operation that waits or ended, if one did.
    pub op: Option<OpId>,
    /// The task that made the latest request.
    pub owner: Owner,
    /// The lock's mode before the event.
    pub had: Option<Mode>,
    /// The lock's mode after the event, or the requested mode.
    pub mode: Option<Mode>,
    pub token: Token,
    /// How long the operation had waited, in microseconds.
    pub waited_us: Option<u64>,
    /// How long the lock held the previous mode, in microseconds.
    pub held_us: Option<u64>,
    /// Why the operation was denied.
    pub status: Option<Status>,
    /// The session that caused a blocking callback.
    pub by: Option<SessionId>,
    /// Whether the lock was removed because its task or session ended.
    pub ended: bool,
    pub slot: SlotId,
    pub epoch: Epoch,
}

impl Entry {
    /// Makes an entry for a resource, with all other fields empty.
    #[must_use]
    pub fn new(at: Tick, kind: EventKind, (lockspace, name): (LockspaceId, ResourceName)) -> Self {
        Self {
            sequence: 0,
            at,
            kind,
            lockspace,
            name,
            session: SessionId(0),
            lock: LockId(0),
            op: None,
            owner: Owner(0),
            had: None,
            mode: None,
            token: Token::default(),
            waited_us: None,
            held_us: None,
            status: None,
            by: None,
            ended: false,
            slot: SlotId::all().next().expect("there are slots"),
            epoch: Epoch(0),
        }
    }
}

/// An entry in the history of one resource. It omits the resource's name, which that history stores once.
#[derive(Clone, Debug)]
pub(super) struct CompactEntry {
    sequence: u64,
    at: Tick,
    lockspace: LockspaceId,
    session: SessionId,
    lock: LockId,
    op: Option<OpId>,
    owner: Owner,
    token: Token,
    waited_us: Option<u64>,
    held_us: Option<u64>,
    by: Option<SessionId>,
    epoch: Epoch,
    kind: EventKind,
    had: Option<Mode>,
    mode: Option<Mode>,
    status: Option<Status>,
    ended: bool,
}

// A server keeps tens of thousands of `CompactEntry` entries.
const _: () = assert!(size_of::<CompactEntry>() <= 136);

impl CompactEntry {
    pub(super) const fn of(entry: &Entry) -> Self {
        Self {
            sequence: entry.sequence,
            at: entry.at,
            lockspace: entry.lockspace,
            session: entry.session,
            lock: entry.lock,
            op: entry.op,
            owner: entry.owner,
            token: entry.token,
            waited_us: entry.waited_us,
            held_us: entry.held_us,
            by: entry.by,
            epoch: entry.epoch,
            kind: entry.kind,
            had: entry.had,
            mode: entry.mode,
            status: entry.status,
            ended: entry.ended,
        }
    }

    /// Restores the full entry.
    pub(super) fn entry(&self, name: &ResourceName) -> Entry {
        Entry {
            sequence: self.sequence,
            at: self.at,
            kind: self.kind,
            lockspace: self.lockspace,
            name: name.clone(),
            session: self.session,
            lock: self.lock,
            op: self.op,
            owner: self.owner,
            had: self.had,
            mode: self.mode,
            token: self.token,
            waited_us: self.waited_us,
            held_us: self.held_us,
            status: self.status,
            by: self.by,
            ended: self.ended,
            slot: SlotId::of(self.lockspace, name),
            epoch: self.epoch,
        }
    }
}
