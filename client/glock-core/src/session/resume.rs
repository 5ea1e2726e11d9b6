//! Continues a client's session in a new process, from the state that the previous process stored. This lets the agent
//! restart without losing its programs' locks.
//!
//! The new process is missing three pieces of information:
//!
//! - It does not know the sequence numbers of the session's messages. It takes them from each server's *welcome*, which
//!   is the first reply on a stream.
//! - It does not know which pending operations took effect. The caller repeats those operations.
//! - It does not know whether the session is still alive. So the session counts as live only after the cluster has
//!   acknowledged a keepalive. The acknowledgement proves that the cluster has not declared the session dead, and so
//!   has not granted any of its locks to another session.

use alloc::boxed::Box;
use alloc::vec::Vec;

use dlm_core::recovery::KnownValue;
use dlm_core::{LockId, LockspaceId, LogIndex, Mode, OpId, Owner, RequestFlags, ResourceName};
use dlm_core::{SessionId, SlotId, Tick, Token, ValueLength};

use super::event::{Config, Tag};
use super::locks::{Lock, Pending};
use super::streams::RUN_SHIFT;
use super::{SessionMachine, Space, lease};

/// The data that identifies a session to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub session: SessionId,
    pub nonce: u128,
    /// The log entry of the join.
    pub joined: LogIndex,
    pub lease_us: u64,
}

/// The state of a held lock, as the session needs it to report the lock to a new master.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The mode that is certainly held.
    pub mode: Mode,
    /// The mode that `token` was issued for.
    pub told: Mode,
    pub token: Token,
    pub flags: RequestFlags,
    pub uses_values: bool,
    pub value_sequence: u64,
    pub value: Option<KnownValue>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavedLock {
    pub lock: LockId,
    pub lockspace: LockspaceId,
    pub name: ResourceName,
    pub owner: Owner,
    pub orphan: bool,
    pub grant: Grant,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavedSession {
    pub identity: Identity,
    /// The number of this process within the session: at least 1, and larger than that of every earlier process.
    pub run: u32,
    pub lockspaces: Vec<(LockspaceId, ValueLength)>,
    /// In the order in which they were requested.
    pub locks: Vec<SavedLock>,
}

impl<T: Tag> SessionMachine<T> {
    /// Creates a state machine that continues `saved` instead of joining. The previous process must have ended.
    #[must_use]
    pub fn resume(now: Tick, config: Config, saved: SavedSession) -> Self {
        let identity = saved.identity;
        let nonce = identity.nonce;
        let mut machine = Self::new(now, Config { nonce, ..config });
        machine.calls.clear();
        machine.id = identity.session;
        machine.timing = lease::with_lease(machine.timing, identity.lease_us);
        machine.map = super::Map::new(identity.joined);
        machine.unconfirmed = Some(identity.joined);
        machine.next_op = u64::from(saved.run) << RUN_SHIFT;
        machine.next_stream = machine.next_op;
        for (lockspace, value_length) in saved.lockspaces {
            let space = Space {
                value_length,
                leaving: false,
            };
            machine.spaces.insert(lockspace, space);
        }
        for (first, saved) in (1..).zip(saved.locks) {
            machine
                .book
                .insert(saved.lock, restored(OpId(first), saved));
        }
        machine.keep_alive(now);
        machine
    }

    /// Returns the session's identity while it has a lease.
    #[must_use]
    pub fn identity(&self) -> Option<Identity> {
        Some(Identity {
            session: self.id()?,
            nonce: self.config.nonce,
            joined: self.map.joined,
            lease_us: self.timing.session_lease_us,
        })
    }

    /// Returns the state to persist for a lock, or `None` if it is not held.
    #[must_use]
    pub fn grant(&self, lock: LockId) -> Option<Grant> {
        let lock = self.book.get(lock)?;
        let mode = lock.granted?;
        Some(Grant {
            mode,
            told: lock.answered_mode.unwrap_or(mode),
            token: lock.token,
            flags: lock.flags,
            uses_values: lock.uses_values,
            value_sequence: lock.value_sequence,
            value: lock.value.as_deref().cloned(),
        })
    }
}

fn restored(first: OpId, saved: SavedLock) -> Lock {
    let grant = saved.grant;
    Lock {
        lockspace: saved.lockspace,
        name: saved.name.as_bytes().into(),
        slot: SlotId::of(saved.lockspace, &saved.name),
        owner: saved.owner,
        flags: grant.flags,
        granted: Some(grant.mode),
        answered_mode: Some(grant.told),
        wanted: false,
        token: grant.token,
        orphan: saved.orphan,
        uses_values: grant.uses_values,
        asked_values: false,
        value_sequence: grant.value_sequence,
        value: grant.value.map(Box::new),
        first,
        pending: Pending::default(),
    }
}
