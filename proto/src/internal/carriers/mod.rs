//! Information that travels outside its message's fields: in gRPC metadata, or appended to the bytes of a Raft log entry
//! or snapshot. Such a place is called a *carrier*. Stored data and rolling upgrades depend on these formats, and only
//! this module knows them.
//!
//! Do not add more carriers. Give a message a new field instead.

#[cfg(feature = "grpc")]
pub mod denial;
pub mod keys;
pub mod pausable;
pub mod volumes;
