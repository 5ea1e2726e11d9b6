//! This crate's integration tests: mostly property tests of the lock table, its recovery and the replicated state.

mod against_model;
mod cluster_state;
mod lockspaces;
mod recovery;
mod tokens;
