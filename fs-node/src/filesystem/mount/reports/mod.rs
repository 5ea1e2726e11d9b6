//! What a mount tells its operator: slow requests, and the programs and paths in the lock graph.

mod holders;
mod processes;
pub(crate) mod requests;
