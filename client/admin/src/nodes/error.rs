//! The errors of a node's service.

use std::io;
use std::net::SocketAddr;

use tonic::Status;

/// Why a node did not carry out an order.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OrderError {
    /// Another run is in progress.
    #[error("the node is busy with run {run}; stop that run, or wait until it ends")]
    Busy {
        /// The id of that run.
        run: u64,
    },
    /// The run has not been prepared.
    #[error("the node has no run {run}; prepare it first")]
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
    #[error("the node was started with --quota off; start it with --quota account or --quota on")]
    NoQuotas,
    /// The node was started without `--allow-faults`.
    #[error("the node was started without --allow-faults, so it refuses injected faults")]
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
    #[error("cannot set up TLS for the node: {0}; check --tls-ca, --tls-cert and --tls-key")]
    Tls(String),
    /// The gRPC server failed.
    #[error("the node's listener for orders failed: {0}; restart the node")]
    Broken(String),
}
