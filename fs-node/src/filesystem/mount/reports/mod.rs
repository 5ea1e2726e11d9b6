//! What a mount tells its operator: counters, slow requests, and the programs and paths in the lock graph.

pub(super) mod counters;
mod processes;
pub(crate) mod requests;
pub(super) mod users;
