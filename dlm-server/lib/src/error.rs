//! The lock server's errors: of starting and running it, of a session's stream, and of inspection requests
//! (`LookError`).

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use dlm_core::ServerId;
use glockwork_proto::{FRAME_BYTES_MAX, WireError};
use thiserror::Error;
use tonic::{Code, Status};

use crate::founding::FoundingError;
use crate::limits::{HELLO_WAIT_MAX, WATCHES_MAX};
use crate::machine::OrderRefusal;
use crate::replica::ReplicaError;
use crate::settings::NeedsData;
use crate::storage::StorageError;

/// Why the server's main loop ended without being stopped.
#[derive(Debug, Error)]
pub enum EngineError {
    /// A write that must be durable has failed.
    #[error("the server is stopping because it cannot write its state to disk: {0}")]
    Disk(#[from] StorageError),
}

/// The main loop has ended because the server is stopping.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the lock server is stopping; try another one, or try again when it is back")]
pub(crate) struct Stopping;

/// Why the server failed to start, or stopped serving.
#[derive(Debug, Error)]
pub enum ServeError {
    #[error(
        "cannot listen on {addr}: another program listens there, perhaps a lock server; stop it, or give another \
         address with --listen"
    )]
    AddressInUse { addr: SocketAddr },
    /// The server may not run in memory.
    #[error(transparent)]
    NeedsData(#[from] NeedsData),
    /// The address is not local, or binding it is not permitted.
    #[error("cannot listen on {addr}: {source}; give another address with --listen")]
    Listen { addr: SocketAddr, source: io::Error },
    /// The web page or the metrics cannot be served.
    #[error("cannot listen on {addr} over HTTP: {source}; give another address with --{setting}")]
    Http {
        /// Which setting the address is from.
        setting: &'static str,
        addr: SocketAddr,
        source: io::Error,
    },
    /// OpenTelemetry spans cannot be exported.
    #[error("cannot export spans: {0}; give another address with --otlp-endpoint")]
    Export(String),
    /// The process has too few resources to start.
    #[error("cannot start the server's runtime: {0}; raise the limits on threads and open files")]
    Runtime(io::Error),
    /// An invariant was violated. Continuing could give two sessions the same lock.
    #[error("the server stopped after an internal error (see the log); start it again")]
    Broken,
    /// The data directory is another server's.
    #[error(
        "{dir} holds the storage of server {}, and this one was started as server {}; give the right --data or \
         the right --id", of.0, started_as.0
    )]
    OtherServer {
        dir: PathBuf,
        of: ServerId,
        started_as: ServerId,
    },
    /// The storage is damaged or cannot be created.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The server cannot found or join a cluster with its settings.
    #[error(transparent)]
    Founding(#[from] FoundingError),
    /// The Raft replica cannot start.
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    /// The server's loop failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error("the server stopped: {0}; start it again")]
    Transport(#[from] tonic::transport::Error),
}

impl ServeError {
    /// Converts an error of the event loop. A corrupt log is reported as a storage error, not as a disk failure.
    pub(crate) fn of_loop(error: EngineError) -> Self {
        match error {
            EngineError::Disk(error @ StorageError::Corrupt { .. }) => Self::Storage(error),
            EngineError::Disk(_) => Self::Engine(error),
        }
    }

    /// Converts an error from binding the address.
    #[must_use]
    pub fn listen(addr: SocketAddr, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::AddrInUse => Self::AddressInUse { addr },
            _ => Self::Listen { addr, source },
        }
    }
}

/// Why the server ends a session's stream, if the state machine did not decide it. The client gets the text, and the
/// session keeps its locks.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum LinkError {
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error("a frame is longer than {FRAME_BYTES_MAX} bytes; split it into several frames")]
    FrameTooLong,
    #[error("a frame does not parse as glockwork.v1.ToServerFrame ({0})")]
    FrameGarbled(String),
    #[error("the connection broke: {0}; open another stream")]
    Connection(String),
    #[error("no hello came within {} s; send one as the first frame", HELLO_WAIT_MAX.as_secs())]
    HelloLate,
    #[error("the first frame has no hello; send one, alone")]
    HelloMissing,
    #[error("a second hello on one stream; open another stream")]
    HelloAgain,
    #[error("the connection was lost; open another stream")]
    Lost,
    #[error(transparent)]
    Stopping(#[from] Stopping),
}

impl From<LinkError> for Status {
    fn from(error: LinkError) -> Self {
        let code = match &error {
            LinkError::Wire(WireError::OperationsTooMany { .. })
            | LinkError::Wire(WireError::ReportTooLong { .. })
            | LinkError::FrameTooLong => Code::ResourceExhausted,
            LinkError::Wire(_)
            | LinkError::FrameGarbled(_)
            | LinkError::HelloMissing
            | LinkError::HelloAgain => Code::InvalidArgument,
            LinkError::HelloLate => Code::DeadlineExceeded,
            LinkError::Connection(_) | LinkError::Lost | LinkError::Stopping(_) => {
                Code::Unavailable
            }
        };
        Self::new(code, error.to_string())
    }
}

/// Why an inspection or administration request failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LookError {
    #[error("no lockspace \"{0}\" is open; dlm status lists the existing ones")]
    NoSuchLockspace(String),
    #[error("there is no session {0}; dlm status lists the existing ones")]
    NoSuchSession(u64),
    /// The session's locks are released when it is fenced.
    #[error(
        "session {0} is dead; its locks are released when it is fenced, which dlm status shows"
    )]
    SessionDead(u64),
    /// Too many concurrent inspection requests.
    #[error("this server is handling too many queries; try another one, or try again in a moment")]
    Looks,
    /// Too many concurrent watches.
    #[error(
        "this server already has {WATCHES_MAX} watchers; try another server, or stop a watcher"
    )]
    Watches,
    /// No server has the resource's slot (its shard of the lock table), or the queried server does not.
    #[error(
        "slot {slot} of the resource is not being served by that server now; try again in a moment"
    )]
    NoMaster { slot: u32 },
    /// The resource's master does not respond.
    #[error(
        "server {server} is the resource's master and does not respond: {why}; try again in a moment"
    )]
    NotReached { server: u64, why: String },
    /// The reply is too large.
    #[error(
        "the graph takes {bytes} bytes; ask for less with dlm graph --lockspace, --resource or --cycles-only"
    )]
    Size { bytes: usize },
    /// The server cannot end the wait or purge the orphans now.
    #[error(transparent)]
    Order(#[from] OrderRefusal),
    /// The request is malformed.
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error("the lock server is stopping; try again when it is back")]
    Stopping,
    #[error("the server has not found its cluster yet; try another one, or try again later")]
    Starting,
}

impl From<Stopping> for LookError {
    fn from(_: Stopping) -> Self {
        Self::Stopping
    }
}

impl From<LookError> for Status {
    fn from(error: LookError) -> Self {
        let code = match error {
            LookError::NoSuchLockspace(_) | LookError::NoSuchSession(_) => Code::NotFound,
            LookError::SessionDead(_) => Code::FailedPrecondition,
            LookError::Looks | LookError::Watches | LookError::Size { .. } => {
                Code::ResourceExhausted
            }
            LookError::Wire(_) => Code::InvalidArgument,
            LookError::Order(_)
            | LookError::NoMaster { .. }
            | LookError::NotReached { .. }
            | LookError::Stopping
            | LookError::Starting => Code::Unavailable,
        };
        Self::new(code, error.to_string())
    }
}
