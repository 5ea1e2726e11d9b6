//! The errors of the lock client. Each message is one line with what happened and what to do.

use std::error::Error as StdError;
use std::fmt;

use dlm_core::cluster::{CommandRefusal, TextRefusal};
use dlm_core::{Mode, Refusal};
use glock_core::session::ENDPOINTS_MAX;
use glockwork_proto::internal::carriers::denial::is_denial;
use thiserror::Error;
use tonic::Status;

use crate::limits::{CONNECT_MAX, OPERATIONS_IN_FLIGHT_MAX, OPERATIONS_QUEUED_MAX};

/// Why connecting failed.
#[derive(Clone, Debug, Error)]
pub enum ConnectError {
    /// An endpoint is not a valid address.
    #[error("\"{endpoint}\" is not a valid endpoint ({why}); write it like 127.0.0.1:7170")]
    Endpoint {
        /// The endpoint as it was given.
        endpoint: String,
        /// Why it is invalid.
        why: String,
    },
    /// There are too many endpoints.
    #[error(
        "too many endpoints ({count}); give at most {ENDPOINTS_MAX}, since any server can name the others"
    )]
    Endpoints {
        /// How many were given.
        count: usize,
    },
    /// The client's name is invalid.
    #[error("the client's name is invalid: {0}")]
    Name(#[source] TextRefusal),
    /// The certificates are unusable, or the servers' rules deny them a permission or a lease.
    #[error("{why}")]
    Tls {
        /// The problem with the certificates, or the server's denial.
        why: String,
    },
    /// The operating system refused a resource that a session needs.
    #[error("cannot get the system resources for a session: {why}; raise the limit on open files")]
    System {
        /// The system's error message.
        why: String,
    },
    /// No server can be reached.
    #[error(
        "cannot reach a lock server at {tried}{}",
        tried.advice("; start one with dlm-server (with its --data, if it had any), or name another endpoint")
    )]
    Unreachable {
        /// The servers tried, with their transport errors.
        tried: Tried,
    },
    /// A server can be reached, but none admitted the client in time.
    #[error(
        "no lock server admitted the session within {} s: {tried}; are most of the servers down, or overloaded?",
        CONNECT_MAX.as_secs()
    )]
    Silent {
        /// The servers tried, with their last results.
        tried: Tried,
    },
    /// The cluster refused the session.
    #[error("the lock server at {servers} refused the session: {why}")]
    Refused {
        /// The endpoints that were given.
        servers: String,
        /// The cluster's reason.
        why: CommandRefusal,
    },
}

/// The endpoints that were tried, each with its result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tried(pub Vec<(String, String)>);

impl Tried {
    /// Returns `general`, or nothing if one of the reasons already says what to do.
    #[must_use]
    pub fn advice<'a>(&self, general: &'a str) -> &'a str {
        let reasons = self.0.iter();
        reasons.fold(general, |general, (_, why)| advice(why, general))
    }
}

/// Returns `general`, or nothing if `why` has advice of its own, which in our messages follows a semicolon.
#[doc(hidden)]
pub fn advice<'a>(why: &str, general: &'a str) -> &'a str {
    if why.contains("; ") { "" } else { general }
}

impl fmt::Display for Tried {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A single result continues the sentence.
        if let [(endpoint, why)] = &self.0[..] {
            return write!(f, "{endpoint}: {why}");
        }
        for (at, (endpoint, why)) in self.0.iter().enumerate() {
            let comma = if at == 0 { "" } else { ", " };
            write!(f, "{comma}{endpoint} ({why})")?;
        }
        Ok(())
    }
}

/// The session with the servers is over, and every lock with it.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "the session with the lock server at {servers} is over: {why}; its locks are gone, connect again"
)]
pub struct SessionLost {
    /// The endpoints that the client was given.
    pub servers: String,
    /// Why the session ended.
    pub why: String,
    /// Whether its lease has run out or the cluster has declared it dead. In these cases, a new session may succeed.
    pub is_expired: bool,
}

/// Why [`crate::Lockspace::try_request`] did not get its lock.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum TryLockError {
    /// Another lock on the resource is held or waiting.
    #[error("another holder has a conflicting lock; try again later, or wait for it")]
    Busy,
    /// The servers are recovering from a failure, and do not know yet who holds the lock. It may be free.
    #[error(
        "the lock servers are recovering from a failure, so the lock may be free; try again in a moment"
    )]
    Recovering,
    /// The request failed for another reason.
    #[error(transparent)]
    Failed(#[from] LockError),
}

impl TryLockError {
    /// Returns the error of the functions that do not distinguish a recovery.
    pub(crate) fn into_lock_error(self) -> LockError {
        match self {
            Self::Busy | Self::Recovering => LockError::TryFailed,
            Self::Failed(error) => error,
        }
    }
}

/// Why a lock operation failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LockError {
    /// A trylock would have had to wait, for another holder or for a recovery. [`crate::Lockspace::try_request`] tells
    /// the two apart.
    #[error(
        "another holder has a conflicting lock, or the servers are recovering it; try again later, or wait for it"
    )]
    TryFailed,
    /// The request was ended to break a deadlock. A new lock is not held; a conversion keeps its old mode.
    #[error(
        "the request was cancelled to break a deadlock; release the locks that you hold, and try again"
    )]
    Deadlock,
    /// The lock was released because its lockspace was left or its task has ended.
    #[error(
        "the lock is gone: its lockspace was left, or its task has ended; open the lockspace again and \
         lock again"
    )]
    Gone,
    /// The operation would not store the value. Only a change from PW or EX to the same or a weaker mode does.
    #[error(
        "a conversion from {from} to {to} stores no value; hold PW or EX, and convert to a \
         mode that is not stronger"
    )]
    StoresNothing {
        /// The mode that is held.
        from: Mode,
        /// The requested mode.
        to: Mode,
    },
    /// The lockspace cannot be left while it has a glock table that was not released.
    #[error("the lockspace has glocks that were not released; release all of them first")]
    GlocksInUse,
    /// The server refused the operation.
    #[error("the lock server refused the request: {0}")]
    Refused(Refusal),
    /// The lockspace's name is invalid.
    #[error("the lockspace's name is invalid: {0}")]
    LockspaceName(TextRefusal),
    /// The cluster refused to open or leave the lockspace. [`CommandRefusal::NotYours`] means that the certificate
    /// lacks the permission; [`Client::denial`](crate::Client::denial) has the server's message.
    #[error("{}", not_opened(.0))]
    LockspaceRefused(CommandRefusal),
    /// The cluster refused the report of a replayed journal.
    #[error("the cluster refused the replay report: {0}; do not touch that journal")]
    ReplayRefused(CommandRefusal),
    /// [`OPERATIONS_QUEUED_MAX`] operations are waiting to be sent.
    #[error(
        "{OPERATIONS_QUEUED_MAX} operations are already queued for the session; this process is overloaded, try \
         again later"
    )]
    QueueFull,
    /// [`OPERATIONS_IN_FLIGHT_MAX`] operations await a reply, including those that wait for locks.
    #[error(
        "{OPERATIONS_IN_FLIGHT_MAX} operations of this session are already waiting for replies; wait for some of \
         them, or drop them"
    )]
    InFlight,
    /// A limit of this client is reached.
    #[error("there are {max} {what} already; release some, or try again later")]
    Limit {
        /// A description of the items that the limit counts.
        what: &'static str,
        /// The limit.
        max: usize,
    },
    /// The session is over.
    #[error(transparent)]
    SessionLost(#[from] SessionLost),
}

fn not_opened(why: &CommandRefusal) -> String {
    if *why != CommandRefusal::NotYours {
        return format!("cannot open or leave the lockspace: {why}");
    }
    "the certificate may not open this lockspace; it needs a rule [[access]] in the servers' files with the lockspace \
     in `lockspaces` and, to be fenced there, the session's name in `sessions`".into()
}

/// Returns the server's message if it has denied a permission.
pub(crate) fn denial(status: &Status) -> Option<String> {
    is_denial(status).then(|| status.message().into())
}

/// Returns an error's root cause, which usually comes from the operating system.
#[doc(hidden)]
pub fn innermost(error: &dyn StdError) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

/// Returns why a call or a stream failed.
#[doc(hidden)]
pub fn rpc_failure(status: &Status) -> String {
    match StdError::source(status) {
        Some(source) => innermost(source),
        None if status.message().is_empty() => status.code().to_string(),
        None => status.message().to_owned(),
    }
}

impl From<Refusal> for LockError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}
