//! The lock server's gRPC services, each a thin layer between the network and the server's event loop.
//!
//! Clients call `cluster` (sessions, leases and membership), `link` (the stream of lock operations), `rights` and
//! `fault_injection`. Other servers call `peer`. `context` is the state that the services share, and `admission`
//! checks a session's calls. `agreement` compares the servers' settings. `inspection` gives the `Inspect` service
//! access to the running server, and `fencing` tells the leader about the voters before it fences a host.
//! `fenceless` is for a server that lacks the fence that others have.

mod admission;
mod agreement;
mod attestation;
mod backups;
mod cluster;
mod context;
mod fault_injection;
mod fence_checks;
mod fenceless;
mod fencing;
mod inspection;
mod link;
mod packets;
mod peer;
mod relay;
mod replays;
mod rights;
mod silence;
mod volumes;

pub(crate) use backups::BackupStreams;
pub(crate) use cluster::{ClusterService, LeaseService, LockService};
pub(crate) use context::{Running, ServiceContext};
pub(crate) use fault_injection::FaultService;
pub(crate) use link::LinkService;
pub(crate) use peer::{FoundingService, PeerService};
pub(crate) use relay::RelayService;
pub(crate) use replays::ReplaysService;
pub(crate) use rights::RightsService;
pub(crate) use silence::SilenceService;
pub(crate) use volumes::VolumesService;
