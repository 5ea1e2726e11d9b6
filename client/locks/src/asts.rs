//! An event interface to locks, in the style of fs/dlm's C library.
//!
//! Each operation returns a [`Ticket`] at once. Results arrive on a stream: completions (libdlm's *asts*), blocking
//! callbacks (*basts*), and the results of bulk operations. Nothing is released automatically. Any flags and lock ids
//! may be passed; if they are invalid, the completion has the reason. A lock can have one operation and one cancel in
//! progress; further operations are refused as busy.
//!
//! Most programs are better served by [`crate::Lockspace::lock`].
//!
//! # Example
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let server = dlm_server::embedded::Server::start(([127, 0, 0, 1], 0).into()).await?;
//! # let servers = dlm_locks::Servers::parse(&server.addr().to_string())?;
//! # let name = "example".to_owned();
//! use dlm_locks::asts::Ast;
//! use dlm_locks::{Client, ConnectOptions, Mode, Owner, RequestFlags, Status};
//!
//! let client = Client::connect(ConnectOptions { servers, name }).await?;
//! let lockspace = client.lockspace("jobs").await?;
//! let (asts, mut events) = client.asts();
//!
//! let (held, waits) = (asts.new_lock(), asts.new_lock());
//! let flags = RequestFlags::empty();
//! asts.request(&lockspace, held, "nightly", Mode::Ex, flags, Owner(1))?;
//! let ticket = asts.request(&lockspace, waits, "nightly", Mode::Pr, flags, Owner(2))?;
//!
//! assert!(matches!(
//!     events.next().await,
//!     Some(Ast::Completion { status: Status::Granted, mode: Some(Mode::Ex), .. })
//! ));
//! assert_eq!(events.next().await, Some(Ast::Blocking { lock: held, mode: Mode::Pr }));
//! asts.unlock(held, flags, None)?;
//! assert!(matches!(
//!     events.next().await,
//!     Some(Ast::Completion { status: Status::Unlocked, .. })
//! ));
//! assert!(matches!(events.next().await, Some(Ast::Completion { ticket: t, .. }) if t == ticket));
//! # Ok(())
//! # }
//! ```

mod events;

use std::sync::Arc;

use dlm_core::link::{BulkOperation, OperationKind};
use dlm_core::{LockId, Mode, Owner, Refusal, RequestFlags, ResourceName, ValueBlock};
use glock_core::session::Request;

pub(crate) use events::AstQueue;
pub use events::{Ast, AstEvents, Ticket};

use crate::client::Client;
use crate::command::{Command, Listener, ReplyTo};
use crate::error::LockError;
use crate::lockspace::Lockspace;

/// Starts operations. Clones share one stream of events.
///
/// Dropping it releases nothing: locks stay until they are unlocked or the session ends.
#[derive(Clone)]
pub struct Asts {
    client: Client,
    queue: Arc<AstQueue>,
}

impl Client {
    /// Opens an event interface on this session. Each call creates a separate stream.
    ///
    /// Keep reading the stream: the session ends if more than [`ASTS_QUEUED_MAX`](crate::limits::ASTS_QUEUED_MAX)
    /// events are unread.
    #[must_use]
    pub fn asts(&self) -> (Asts, AstEvents) {
        let queue = Arc::new(AstQueue::default());
        self.session.shared.register_asts(&queue);
        let events = AstEvents::of(Arc::clone(&queue));
        let client = self.clone();
        (Asts { client, queue }, events)
    }
}

impl Asts {
    /// Returns a lock id that is unique within the session.
    ///
    /// You may choose ids yourself, but they must not collide with those of the session's guards and glocks, which come
    /// from this counter. A separate session is the simplest way.
    #[must_use]
    pub fn new_lock(&self) -> LockId {
        self.client.session.new_lock()
    }

    /// Requests a new lock with the id `lock` on `name` (up to 64 arbitrary bytes). With [`RequestFlags::ORPHAN`] it
    /// adopts an orphan, which keeps its original id.
    ///
    /// # Errors
    /// [`LockError::Refused`] if the name is too long; [`LockError::QueueFull`], [`LockError::InFlight`] or
    /// [`LockError::SessionLost`]. All other errors arrive in the completion.
    pub fn request(
        &self,
        lockspace: &Lockspace,
        lock: LockId,
        name: impl AsRef<[u8]>,
        mode: Mode,
        flags: RequestFlags,
        owner: Owner,
    ) -> Result<Ticket, LockError> {
        let name = ResourceName::new(name.as_ref()).map_err(LockError::Refused)?;
        self.submit(Request::Lock(OperationKind::Request {
            lockspace: lockspace.id,
            lock,
            name,
            mode,
            flags,
            owner,
        }))
    }

    /// Converts a lock to `mode`, and stores `value` if the flags and modes allow it.
    ///
    /// # Errors
    /// [`LockError::Refused`] if the value is too long for any lockspace, and the errors of [`Asts::request`].
    pub fn convert(
        &self,
        lock: LockId,
        mode: Mode,
        flags: RequestFlags,
        owner: Owner,
        value: Option<&[u8]>,
    ) -> Result<Ticket, LockError> {
        let value = value_block(value)?;
        self.submit(Request::Lock(OperationKind::Convert {
            lock,
            mode,
            flags,
            owner,
            value,
        }))
    }

    /// Releases a lock. With [`RequestFlags::CANCEL`] it cancels the lock's waiting operation instead.
    ///
    /// # Errors
    /// As [`Asts::convert`].
    pub fn unlock(
        &self,
        lock: LockId,
        flags: RequestFlags,
        value: Option<&[u8]>,
    ) -> Result<Ticket, LockError> {
        let value = value_block(value)?;
        self.submit(Request::Lock(OperationKind::Unlock {
            lock,
            flags,
            value,
            quiet: false,
        }))
    }

    /// Cancels a lock's waiting operation. That operation completes first, under its own ticket.
    ///
    /// # Errors
    /// As [`Asts::request`].
    pub fn cancel(&self, lock: LockId) -> Result<Ticket, LockError> {
        self.submit(Request::Lock(OperationKind::Cancel { lock }))
    }

    /// Ends a task: its locks are released or become orphans. Do not pass a task of a glock table: that would release a
    /// cached lock, which ends the session.
    ///
    /// # Errors
    /// As [`Asts::request`].
    pub fn owner_ended(&self, owner: Owner) -> Result<Ticket, LockError> {
        self.submit(Request::Bulk(BulkOperation::OwnerEnded { owner }))
    }

    /// Releases the session's orphans in a lockspace: all, or those of `owner`.
    ///
    /// # Errors
    /// As [`Asts::request`].
    pub fn purge_orphans(
        &self,
        lockspace: &Lockspace,
        owner: Option<Owner>,
    ) -> Result<Ticket, LockError> {
        let lockspace = lockspace.id;
        self.submit(Request::Bulk(BulkOperation::PurgeOrphans {
            lockspace,
            owner,
        }))
    }

    /// Waits until the servers have seen all earlier operations, and all events that they sent until then have arrived.
    ///
    /// # Errors
    /// [`LockError::QueueFull`], [`LockError::InFlight`] or [`LockError::SessionLost`].
    pub async fn barrier(&self, lockspace: &Lockspace) -> Result<(), LockError> {
        // A purge is sent to every master of our locks, after all earlier operations. No task has this owner id, so the
        // purge removes nothing.
        let kind = BulkOperation::PurgeOrphans {
            lockspace: lockspace.id,
            owner: Some(Owner(u64::MAX)),
        };
        self.client.session.purge(kind).await.map(drop)
    }

    fn submit(&self, request: Request) -> Result<Ticket, LockError> {
        let session = &self.client.session;
        session.check_room_without_clock()?;
        let ticket = session.new_ticket();
        let reply_to = ReplyTo::Lock(Listener::Asts(Arc::clone(&self.queue), ticket));
        session.send(Command::Submit { request, reply_to });
        Ok(ticket)
    }
}

fn value_block(value: Option<&[u8]>) -> Result<Option<ValueBlock>, Refusal> {
    value.map(ValueBlock::new).transpose()
}
