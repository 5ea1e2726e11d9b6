//! The lock server's state machines. They take the time and their inputs as arguments, and return actions.
//!
//! Read [`machine`] first: it serves sessions from the lock tables of [`dlm_core`], and keeps the cluster's state in a
//! [`replica`] of the Raft log. Before that, [`founding`] forms a new cluster.
//!
//! `dlm-server` puts sockets, a disk and a clock around them, and re-exports these modules. The simulator runs them in
//! virtual time.

pub mod founding;
pub mod history;
pub mod limits;
pub mod machine;
pub mod members;
pub mod replica;
pub mod storage;
