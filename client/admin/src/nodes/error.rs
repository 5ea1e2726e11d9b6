//! The errors of a node's service.

use std::io;
use std::net::SocketAddr;

use tonic::Status;

/// Why a node did not carry out an order.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OrderError {
    /// Another run is in progress.
    #[error("it is busy with run {run}; stop that, or wait for its end")]
    Busy {
        /// The id of that run.
        run: u64,
    },
    /// The run has not been prepared.
    #[error("it has no run {run}; prepare it first")]
    NoRun {
        /// The requested run's id.
        run: u64,
    },
    /// The order does not suit the volume.
    #[error("{0}")]
    Unfit(String),
    /// The node tried and failed.
    #[error("{0}")]
    Failed(String),
    /// The node was started without quotas.
    #[error("it was started with --quota off; start it with --quota account, or on")]
    NoQuotas,
    /// The node was started without `--allow-faults`.
    #[error("it was started without --allow-faults, and does not fail on request")]
    NotAllowed,
}

impl From<OrderError> for Status {
    fn from(error: OrderError) -> Self {
        let message = error.to_string();
        match error {
            OrderError::Busy { .. } | OrderError::NoQuotas | OrderError::NotAllowed => {
                Self::failed_precondition(message)
            }
            OrderError::NoRun { .. } => Self::not_found(message),
            OrderError::Unfit(_) => Self::invalid_argument(message),
            OrderError::Failed(_) => Self::internal(message),
        }
    }
}

/// Why a node's service failed.
#[derive(Debug, thiserror::Error)]
pub enum NodeServiceError {
    /// The socket could not be bound.
    #[error("cannot listen on {addr}: {source}; give another --listen")]
    Listen {
        /// The requested address.
        addr: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// The TLS configuration is incomplete.
    #[error(
        "the node cannot be reached over TLS: {0}; it takes --tls-ca, --tls-cert and --tls-key"
    )]
    Tls(String),
    /// The gRPC server failed.
    #[error("nobody can give orders any more: {0}")]
    Broken(String),
}
