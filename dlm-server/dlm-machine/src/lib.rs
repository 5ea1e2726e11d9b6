//! The lock server's state machines. They do no I/O: they take the time and their inputs as arguments, and return the
//! actions to perform. This lets the simulator run the same code as a real server, in virtual time.
//!
//! Read [`machine`] first. It serves sessions from the lock tables of [`dlm_core`], and keeps the cluster's state in a
//! [`replica`] of the Raft log. [`founding`] runs earlier, to form a new cluster.
//!
//! The crate `dlm-server` adds sockets, a disk and a clock, and re-exports these modules.
//!
//! This crate imports `glockwork-proto` without the feature `grpc`, so that the state machines cannot use tokio by
//! accident.

pub mod founding;
pub mod history;
pub mod limits;
pub mod machine;
pub mod members;
pub mod replica;
pub mod storage;
