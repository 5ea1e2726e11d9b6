//! Sets up the hosts of a cluster and their volumes. This is the work of `dlm cluster`, `fs-node add` and
//! `fs-node remove`, and no stable interface. Every error is one line for the operator.
//!
//! Each module imports only the modules below it in this table.
//!
//! | module | job |
//! |---|---|
//! | `health.rs` | the health status of `dlm status` |
//! | `joining.rs`, `leaving.rs`, `moving.rs` | the commands of `dlm cluster` |
//! | `service.rs` | the service on every host, which answers the others |
//! | `servers.rs` | gives a host a lock server, and takes it away |
//! | `units.rs` | checks a new machine, and undoes a set-up |
//! | `volumes/` | adds and removes mounts, and finds their disks |
//! | `cluster_lock.rs` | lets one command at a time change the cluster |
//! | `calls.rs` | the messages between hosts |
//! | `identity.rs` | learns the id of the lock servers' cluster |
//! | `store.rs`, `server_file.rs` | a host's files |
//! | `standing.rs` | tells a host from its clone |
//! | `linux.rs`, `system.rs` | the operating system, which tests replace |
//! | `keys.rs` | certificates and tokens |
//! | `member_list.rs` | the hosts and volumes that all hosts know |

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
pub use store::Store;
pub use system::System;
