//! Defines the commands that a program sends to the driver (the session's event loop), and delivers their results.
//!
//! The driver has to find the caller for each result and each blocking callback. To avoid a table of operations or
//! locks in the driver, the session's state machine stores the receivers: each request carries its [`ReplyTo`], and
//! each granted lock keeps its [`Listener`].

use std::any::Any;
use std::sync::{Arc, Weak};

use dlm_core::cluster::ClusterOptions;
use dlm_core::link::OperationKind;
use dlm_core::{LockId, LockspaceId, Mode, SessionId};
use glock_core::GlockName;
use glock_core::session::{Action, Completion, Failure, Grant, Identity, LockNotice};
use glock_core::session::{Outcome, Request, Tag};
use tokio::sync::oneshot;

use crate::asts::{Ast, AstQueue, Ticket};
use crate::error::LockError;
use crate::raw::{RawLock, Value};

/// The driver executes commands in the order in which they were queued.
pub(crate) enum Command {
    Submit {
        request: Request,
        reply_to: ReplyTo,
    },
    /// Ends the session, and notifies the cluster.
    Close,
    /// Ends the session without notifying the cluster. The node may still be using its locks, so the cluster must wait
    /// for the lease to expire, or fence the node.
    Abort {
        why: String,
    },
}

// Above 128 bytes, moves become `memcpy` calls.
const _: () = assert!(size_of::<Command>() <= 128);
const _: () = assert!(size_of::<Action<ReplyTo>>() <= 128);

impl Command {
    /// Builds a cancel whose reply is ignored, because the cancelled operation gets its own reply.
    pub(crate) fn cancel(lock: LockId) -> Self {
        Self::Submit {
            request: Request::Lock(OperationKind::Cancel { lock }),
            reply_to: ReplyTo::Ignore,
        }
    }

    /// Builds the command for an operation on a guard's lock.
    pub(crate) fn for_raw(raw: Arc<RawLock>, kind: OperationKind) -> Self {
        match kind {
            OperationKind::Cancel { lock } => Self::cancel(lock),
            kind => Self::Submit {
                request: Request::Lock(kind),
                reply_to: ReplyTo::Lock(Listener::Raw(raw)),
            },
        }
    }

    /// Fails a command because the session has ended.
    pub(crate) fn lost(self) {
        if let Self::Submit { reply_to, .. } = self {
            reply_to.lost();
        }
    }
}

/// The receiver of a request's outcome.
pub(crate) enum ReplyTo {
    Opened(oneshot::Sender<Result<Opened, LockError>>),
    Purged(oneshot::Sender<Result<u32, LockError>>),
    Replayed(oneshot::Sender<Result<(), LockError>>),
    Lock(Listener),
    /// The driver sends a [`Report`] with this ticket.
    Report(u64),
    Ignore,
}

/// An event of a session whose owner, such as `dlm agent`, tracks the locks itself.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the variants explain their fields")]
pub enum Report {
    /// The first report.
    Joined(Identity),
    /// A request has ended. `grant` is the state of its lock afterwards.
    Answer {
        ticket: u64,
        outcome: Outcome,
        grant: Option<Box<Grant>>,
    },
    /// The lock blocks a request for `mode`.
    Blocking { lock: LockId, mode: Mode },
    /// An operator has purged this orphan.
    Purged(LockId),
}

#[derive(Clone, Debug)]
pub(crate) struct Opened {
    pub(crate) id: LockspaceId,
    pub(crate) options: ClusterOptions,
    pub(crate) replays: Vec<SessionId>,
}

impl Tag for ReplyTo {
    type Listener = Listener;

    fn listener(&self) -> Option<Listener> {
        match self {
            Self::Lock(listener) => Some(listener.clone()),
            _ => None,
        }
    }
}

impl ReplyTo {
    /// Delivers the outcome. If the lock's guard was dropped meanwhile, passes the unlock to `follow_up`.
    ///
    /// # Errors
    /// Returns why the session must end.
    pub(crate) fn deliver(
        self,
        outcome: Outcome,
        follow_up: impl FnOnce(Command),
    ) -> Result<(), String> {
        let count = |locks| u32::try_from(locks).unwrap_or(u32::MAX);
        // Sending on a channel fails if the caller has stopped waiting, which is harmless.
        match (self, outcome) {
            (Self::Lock(listener), Outcome::Lock(done)) => listener.complete(done, follow_up)?,
            (Self::Lock(Listener::Asts(queue, ticket)), Outcome::Purged { locks }) => {
                let locks = count(locks);
                push(&queue, Ast::Purged { ticket, locks })?;
            }
            (Self::Purged(caller), Outcome::Purged { locks }) => _ = caller.send(Ok(count(locks))),
            (
                Self::Opened(caller),
                Outcome::Opened {
                    lockspace: id,
                    options,
                    replays,
                },
            ) => {
                _ = caller.send(Ok(Opened {
                    id,
                    options,
                    replays,
                }));
            }
            (Self::Replayed(caller), Outcome::Replayed) => _ = caller.send(Ok(())),
            (caller, Outcome::Failed(Failure::Refused(why))) => match caller {
                Self::Opened(caller) => _ = caller.send(Err(LockError::LockspaceRefused(why))),
                Self::Purged(caller) => _ = caller.send(Err(LockError::LockspaceRefused(why))),
                Self::Replayed(caller) => _ = caller.send(Err(LockError::ReplayRefused(why))),
                Self::Lock(_) | Self::Report(_) | Self::Ignore => {}
            },
            (caller, Outcome::Failed(failure)) => {
                caller.lost();
                // The other failures are bugs: the driver submits only after joining, and only if there is room.
                if failure != Failure::Over {
                    return Err(failure.to_string());
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Fails the request because the session has ended. Dropping a channel wakes its receiver.
    pub(crate) fn lost(self) {
        if let Self::Lock(listener) = self {
            listener.lost();
        }
    }
}

/// A glock table as the session sees it.
pub(crate) trait GlockListener: Any + Send + Sync {
    fn done(self: Arc<Self>, name: GlockName, done: Completion);
    fn blocking(self: Arc<Self>, name: GlockName, wanted: Mode);
    fn session_lost(self: Arc<Self>);
}

/// The receiver of a lock's replies and callbacks.
#[derive(Clone)]
pub(crate) enum Listener {
    /// The guard of an uncached lock.
    Raw(Arc<RawLock>),
    Glock(Weak<dyn GlockListener>, GlockName),
    /// The libdlm-style event interface.
    Asts(Arc<AstQueue>, Ticket),
}

impl Listener {
    fn complete(self, done: Completion, follow_up: impl FnOnce(Command)) -> Result<(), String> {
        match self {
            Self::Raw(raw) => {
                if let Some(unlock) = raw.done(done) {
                    follow_up(Command::for_raw(raw, unlock));
                }
            }
            Self::Glock(table, name) => {
                if let Some(table) = table.upgrade() {
                    table.done(name, done);
                }
            }
            Self::Asts(queue, ticket) => {
                let event = Ast::Completion {
                    ticket,
                    lock: done.lock,
                    status: done.status,
                    mode: done.mode,
                    token: done.token,
                    flags: done.flags,
                    value: done.value.map(|block| Value::new(block, done.flags)),
                };
                push(&queue, event)?;
            }
        }
        Ok(())
    }

    /// Delivers a notice. Fails like [`ReplyTo::deliver`].
    pub(crate) fn notify(self, lock: LockId, notice: LockNotice) -> Result<(), String> {
        match (self, notice) {
            (Self::Asts(queue, _), notice) => {
                let event = match notice {
                    LockNotice::Blocking(mode) => Ast::Blocking { lock, mode },
                    LockNotice::Weakened(mode) => Ast::Weakened { lock, mode },
                    LockNotice::Orphaned(owner) => Ast::Orphaned { lock, owner },
                };
                push(&queue, event)?;
            }
            (listener, LockNotice::Orphaned(_)) => listener.gone()?,
            (Self::Raw(raw), LockNotice::Blocking(mode)) => raw.blocking(mode),
            (Self::Raw(raw), LockNotice::Weakened(mode)) => raw.weakened(mode),
            (Self::Glock(table, name), LockNotice::Blocking(mode)) => {
                if let Some(table) = table.upgrade() {
                    table.blocking(name, mode);
                }
            }
            // A converting glock has no holder and has already invalidated its cache. It learns its mode from the
            // conversion's reply.
            (Self::Glock(..), LockNotice::Weakened(_)) => {}
        }
        Ok(())
    }

    /// Reports that the lock was removed without an unlock while the session lives. Fails like [`ReplyTo::deliver`].
    pub(crate) fn gone(&self) -> Result<(), String> {
        self.lost();
        match self {
            // This node may still cache the object while another node is granted its lock.
            Self::Glock(_, name) => Err(format!(
                "the lock of glock {name} was taken away with its task"
            )),
            Self::Raw(_) | Self::Asts(..) => Ok(()),
        }
    }

    /// Reports the session's end to a guard. `Shared::lose` notifies glock tables and event queues as a whole.
    pub(crate) fn lost(&self) {
        if let Self::Raw(raw) = self {
            raw.lost();
        }
    }
}

fn push(queue: &AstQueue, event: Ast) -> Result<(), &'static str> {
    queue
        .push(event)
        .map_err(|_| "its events were not read by this client")
}
