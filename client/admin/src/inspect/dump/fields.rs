//! Computes a lock's fields for a dump in the format of fs/dlm's debugfs files, as seen from the cluster or from one
//! session.

use dlm_core::deadlock::Queue;
use dlm_core::{Mode, ResourceName};

use crate::inspect::{Lock, Resource};

/// The viewpoint of a dump.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum View {
    /// The whole cluster: every lock shows its session's id as its node.
    Cluster,
    /// One session, as if its node mastered the resources that it has a lock on. Its own locks belong to node 0, as
    /// in the kernel, and other resources are omitted. A master waits for no reply, so the waiters file is empty:
    /// glocktop would take its rows for lost messages.
    Session(u64),
}

/// A resource together with the dump's viewpoint.
pub(super) struct ViewedResource<'a> {
    pub(super) resource: &'a Resource,
    /// The resource's position in the dump, which stands in for its kernel address.
    pub(super) number: u64,
    pub(super) view: View,
    pub(super) uptime_us: u64,
}

impl View {
    pub(super) fn sees(self, resource: &Resource) -> bool {
        match self {
            Self::Cluster => true,
            Self::Session(session) => {
                let mut locks = resource.locks.iter();
                locks.any(|lock| lock.session == session)
            }
        }
    }

    /// Returns the lock's node id, which is 0 for the viewing session.
    pub(super) fn node(self, lock: &Lock) -> u64 {
        match self {
            Self::Session(session) if session == lock.session => 0,
            _ => lock.session,
        }
    }

    /// Returns the `DLM_MSG_*` type of the lock's unanswered request, or 0 if there is none.
    pub(super) fn wait_type(self, lock: &Lock) -> u8 {
        match (self, lock.queue) {
            (Self::Session(_), _) | (_, Queue::Granted) => 0,
            (Self::Cluster, Queue::Waiting) => 1,
            (Self::Cluster, Queue::Converting) => 2,
        }
    }

    /// Returns the lock's id on its own node, or 0 for the viewing session.
    pub(super) fn remote(self, lock: &Lock) -> u64 {
        match self.node(lock) {
            0 => 0,
            _ => lock.lock,
        }
    }
}

/// Returns an id that is unique in the cluster: the session's id, then 32 bits of the lock's id in that session.
pub(super) fn id(lock: &Lock) -> u64 {
    lock.session << 32 | lock.lock & 0xffff_ffff
}

/// Returns the `DLM_LOCK_*` number, or -1 for no mode.
pub(super) fn number(mode: Option<Mode>) -> i32 {
    mode.map_or(-1, |mode| mode as i32)
}

/// Returns the `DLM_LKSTS_*` number.
pub(super) const fn status(queue: Queue) -> u8 {
    match queue {
        Queue::Waiting => 1,
        Queue::Granted => 2,
        Queue::Converting => 3,
    }
}

pub(super) const fn is_printable(byte: u8) -> bool {
    byte >= 0x20 && byte < 0x7f
}

/// Returns the name unchanged if it is visible text, and otherwise with a dot for each unprintable byte.
pub(super) fn dotted(name: &ResourceName) -> String {
    let shown = name.to_string();
    if shown.as_bytes() == name.as_bytes() {
        return shown;
    }
    let bytes = name.as_bytes().iter();
    bytes
        .map(|&byte| {
            if is_printable(byte) {
                byte as char
            } else {
                '.'
            }
        })
        .collect()
}
