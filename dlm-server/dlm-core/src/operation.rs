//! The lock table's input: a client's operation on one lock or on many, together with the session that sent it.

use crate::flags::RequestFlags;
use crate::ids::{OpId, SessionId};
use crate::link::{BulkOperation, OperationKind};

/// An operation with the session that sent it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    pub session: SessionId,
    pub op: OpId,
    pub action: Action,
}

/// The operation's content, in the types of the client-server protocol (`link.rs`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// The reply is exactly one [`Event::Done`](crate::link::Event::Done).
    Single(OperationKind),
    /// The reply is exactly one [`Event::Purged`](crate::link::Event::Purged).
    Bulk(BulkOperation),
}

impl Operation {
    /// Returns the request or conversion if it is a trylock, which must fail instead of waiting.
    #[must_use]
    pub const fn as_try(&self) -> Option<&OperationKind> {
        match &self.action {
            Action::Single(
                kind
                @ (OperationKind::Request { flags, .. } | OperationKind::Convert { flags, .. }),
            ) if flags.contains(RequestFlags::NOQUEUE) => Some(kind),
            _ => None,
        }
    }

    /// Returns whether the reply may be delayed, because the client does not wait for it.
    #[must_use]
    #[inline]
    pub const fn lazy_reply(&self) -> bool {
        matches!(
            self.action,
            Action::Single(OperationKind::Unlock { quiet: true, .. })
        )
    }
}
