//! Sets up the hosts of a cluster and their volumes. This crate implements `dlm cluster`, `fs-node add` and `fs-node
//! remove`, and is not a stable interface. Every error is a one-line message for the operator.
//!
//! Each module imports only the modules below it in this table.
//!
//! | module | purpose |
//! |---|---|
//! | `health.rs` | computes the health status for `dlm status` |
//! | `joining.rs`, `leaving.rs`, `moving.rs` | the commands of `dlm cluster` |
//! | `service.rs` | the service on every host, which handles requests from other hosts |
//! | `shutdown.rs` | keeps the lock server up while other hosts shut down |
//! | `servers.rs` | adds and removes a host's lock server |
//! | `units.rs` | checks that a new host is not set up yet, and undoes a setup |
//! | `volumes/` | adds and removes mounts, and finds their disks |
//! | `cluster_lock.rs` | serializes the commands that change the cluster |
//! | `calls.rs` | the messages between hosts |
//! | `identity.rs` | determines the cluster ID |
//! | `store.rs`, `server_file.rs` | a host's files |
//! | `standing.rs` | distinguishes a host from its clones |
//! | `linux.rs`, `system.rs` | the interface to the operating system, which tests mock |
//! | `keys.rs` | certificates and tokens |
//! | `member_list.rs` | the list of hosts and volumes that all hosts share |

mod calls;
mod cluster_lock;
pub mod health;
mod identity;
mod joining;
mod keys;
mod leaving;
mod linux;
mod member_list;
mod moving;
mod server_file;
mod servers;
pub mod service;
mod shutdown;
mod standing;
mod store;
mod system;
#[cfg(test)]
mod tests;
mod units;
pub mod volumes;

pub use calls::PORT;
pub use joining::{init, invite, join};
pub use keys::{Token, address, host_name};
pub use leaving::{remove, reset};
pub use linux::Linux;
pub use member_list::Machine;
pub use moving::change_addresses;
pub use servers::server_count_advice;
pub use shutdown::await_unmounts;
pub use store::Store;
pub use system::System;
