//! The gRPC services, each a thin layer between a stream and the loop.

mod admission;
mod cluster;
mod context;
mod fault_injection;
mod founding;
mod lease;
mod link;
mod lock;
mod looking;
mod peer;
mod rights;

pub(crate) use cluster::ClusterService;
pub(crate) use context::{Running, ServiceContext};
pub(crate) use fault_injection::FaultService;
pub(crate) use founding::FoundingService;
pub(crate) use lease::LeaseService;
pub(crate) use link::LinkService;
pub(crate) use lock::LockService;
pub(crate) use peer::PeerService;
pub(crate) use rights::RightsService;
