//! What a mount tells its operator: counters, and the programs and paths in the lock graph.

pub(super) mod counters;
mod processes;
pub(super) mod users;
