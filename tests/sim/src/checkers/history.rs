//! The history of a simulated cluster run, which the checkers verify. Its events (*facts*) carry *world time*, the
//! simulator's true time. A *slot* is a hash partition of the resources. If its master is lost, the sessions report
//! (*claim*) their locks to the next one. A session that may *pause* outlives its lease, and waits for a new one.

use std::collections::BTreeMap;
use std::fmt;

use dlm_core::{Epoch, LockId, LockspaceId, LogIndex, Mode, RequestFlags, ResourceName, ServerId};
use dlm_core::{SessionId, SlotId, Status, Tick, Token};

/// Identifies a host on the network, with a clock and a disk. Its process may die and restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProcessId(pub u32);

/// Identifies a session uniquely within a run. The client assigns it, because a session makes calls before it has a
/// `SessionId`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub u64);

/// Identifies a request within its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Resource {
    pub lockspace: LockspaceId,
    pub name: ResourceName,
}

impl Resource {
    pub(super) fn slot(&self) -> u32 {
        SlotId::of(self.lockspace, &self.name).number()
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of lockspace {}", self.name, self.lockspace.0)
    }
}

/// A lock of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lock {
    pub client: ClientId,
    pub lock: LockId,
}

/// An operation on a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Want {
    /// A new lock.
    Request { resource: Resource, mode: Mode },
    /// A conversion to another mode.
    Convert { mode: Mode },
    /// The release of the lock.
    Unlock,
    /// Cancels the pending operation.
    Cancel,
}

/// A lock value block as it was read or stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stored {
    Valid(Vec<u8>),
    /// Marked invalid: the bytes may not be the last ones stored.
    NotValid,
}

/// How an operation on a lock ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct End {
    pub status: Status,
    /// The lock's mode after the operation.
    pub mode: Option<Mode>,
    pub token: Token,
    /// The value, if it was read.
    pub value: Option<Stored>,
}

/// An event in the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fact {
    /// A client started an operation on a lock.
    Asked {
        lock: Lock,
        ticket: Ticket,
        want: Want,
        flags: RequestFlags,
        /// The value to store.
        value: Option<Vec<u8>>,
    },
    /// A client received the queue position of an operation.
    Queued {
        lock: Lock,
        ticket: Ticket,
        /// The master's serial number when it queued the operation.
        serial: u64,
    },
    /// A client received the result of an operation on a lock.
    Ended {
        lock: Lock,
        ticket: Ticket,
        end: End,
    },
    /// A client received a blocking callback.
    Blocked {
        lock: Lock,
        /// The mode that the blocked request wants.
        mode: Mode,
    },
    /// A client was notified that its lock has a weaker mode than before.
    Weakened { lock: Lock, mode: Mode },
    /// A client called the cluster, or a task began to wait for a glock.
    Called {
        client: ClientId,
        ticket: Ticket,
        what: String,
    },
    /// A call was answered.
    Answered {
        client: ClientId,
        ticket: Ticket,
        how: String,
    },
    /// A task holds a glock.
    Holds {
        client: ClientId,
        /// Identifies the task by the ticket of its wait.
        holder: Ticket,
        resource: Resource,
        /// The lock mode that corresponds to the holder's state.
        mode: Mode,
        /// The fencing token for the task's writes.
        token: Token,
    },
    /// A task released a glock.
    LetGo { client: ClientId, holder: Ticket },
    /// The cluster assigned a session its ID.
    Joined {
        client: ClientId,
        session: SessionId,
    },
    /// A server removed a session and its locks.
    Purged { session: SessionId },
    /// A session received the order to replay a dead session's journal.
    ReplayWanted {
        client: ClientId,
        dead: SessionId,
        lockspace: LockspaceId,
    },
    /// A session replayed the journal and is about to report that.
    Replayed {
        client: ClientId,
        dead: SessionId,
        lockspace: LockspaceId,
    },
    /// A client gave up its session, or the lease expired by its own clock. It no longer relies on any lock.
    Lost { client: ClientId },
    /// The lease of a session that may pause expired by its own clock. It acts on no lock until it resumes.
    Paused { client: ClientId },
    /// A paused session has a lease again.
    Resumed { client: ClientId },
    /// A server applied the entry that ends a session.
    Declared { session: SessionId },
    /// A session that may pause ended before its time limit for a pause, so it must have heard that it is dead.
    HeardDead { client: ClientId },
    /// A session's process died.
    Died { client: ClientId },
    /// A session released all its locks and ended.
    Left { client: ClientId },
    /// A master began to recover a slot from the clients' claims. Values that no client knows become invalid.
    Recovered { slot: u32, epoch: Epoch },
    /// A client claimed its locks in a recovering slot. From here on, the claim defines their state.
    Claimed { client: ClientId, slot: u32 },
    /// A slot is served again.
    Served { slot: u32 },
    /// A server took the leader role.
    Leads { server: ServerId, term: u64 },
    /// A server stepped down or died.
    Deposed { server: ServerId },
    /// A server wants to evict a session because of conflicting claims.
    Contradicted { server: ServerId, why: String },
    /// A session ended because it disagreed with a server on sequence numbers.
    Miscounted { client: ClientId },
    /// A server applied an entry of the replicated log.
    Applied {
        server: ServerId,
        index: LogIndex,
        /// A digest of the server's state after the entry.
        digest: u64,
    },
    /// All faults are over.
    Healed,
    /// At the end: a master has this lock.
    InTable {
        lock: Lock,
        resource: Resource,
        /// The granted mode.
        mode: Option<Mode>,
    },
    /// At the end: the masters' tables were all read.
    TablesRead,
}

impl Fact {
    /// Returns the lock that this fact concerns.
    #[must_use]
    pub const fn lock(&self) -> Option<Lock> {
        match self {
            Self::Asked { lock, .. }
            | Self::Queued { lock, .. }
            | Self::Ended { lock, .. }
            | Self::Blocked { lock, .. }
            | Self::Weakened { lock, .. }
            | Self::InTable { lock, .. } => Some(*lock),
            _ => None,
        }
    }

    /// Returns the session that ends with this fact.
    #[must_use]
    pub const fn gone(&self) -> Option<ClientId> {
        match self {
            Self::Lost { client } | Self::Died { client } | Self::Left { client } => Some(*client),
            _ => None,
        }
    }
}

/// A fact with its time and process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// World time.
    pub at: Tick,
    pub by: ProcessId,
    pub fact: Fact,
}

/// All recorded facts of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    entries: Vec<Entry>,
    /// Each lock's resource, taken from its request.
    resources: BTreeMap<Lock, Resource>,
}

impl History {
    /// Records a fact.
    ///
    /// # Panics
    /// If `at` is earlier than the last entry.
    pub fn push(&mut self, at: Tick, by: ProcessId, fact: Fact) {
        let last = self.entries.last().map_or(Tick(0), |entry| entry.at);
        assert!(last <= at, "facts are recorded in time order");
        if let Fact::Asked {
            lock,
            want: Want::Request { resource, .. },
            ..
        } = &fact
        {
            self.resources.insert(*lock, resource.clone());
        }
        self.entries.push(Entry { at, by, fact });
    }

    #[must_use]
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Returns a lock's resource. A session never reuses a lock ID.
    #[must_use]
    pub fn resource(&self, lock: Lock) -> Option<&Resource> {
        self.resources.get(&lock)
    }

    /// Returns the last `count` facts up to `until`. If `resource` is given, only its facts and the ends of sessions
    /// count.
    #[must_use]
    pub(crate) fn last_about(
        &self,
        until: Tick,
        resource: Option<&Resource>,
        count: usize,
    ) -> Vec<&Entry> {
        let about = |entry: &&Entry| {
            let lock = entry.fact.lock();
            let of = lock.and_then(|lock| self.resource(lock));
            let about =
                resource.is_none_or(|wanted| of == Some(wanted) || entry.fact.gone().is_some());
            about && entry.at <= until
        };
        let mut last: Vec<&Entry> = self
            .entries
            .iter()
            .rev()
            .filter(about)
            .take(count)
            .collect();
        last.reverse();
        last
    }
}

/// A violation of a property by a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The checker's name.
    pub property: &'static str,
    /// When it was seen.
    pub at: Tick,
    pub resource: Option<Box<Resource>>,
    pub text: String,
}

impl Violation {
    #[must_use]
    pub fn new(
        property: &'static str,
        at: Tick,
        resource: Option<&Resource>,
        text: String,
    ) -> Self {
        Self {
            property,
            at,
            resource: resource.cloned().map(Box::new),
            text,
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (property, text) = (self.property, &self.text);
        match &self.resource {
            Some(resource) => write!(f, "{property}: {resource}: {text} (at {})", self.at.0),
            None => write!(f, "{property}: {text} (at {})", self.at.0),
        }
    }
}

impl std::error::Error for Violation {}
