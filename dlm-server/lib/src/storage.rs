//! The small files that a lock server keeps besides its Raft log, with or without a data directory.

pub(crate) mod guarded;
pub(crate) mod last_run;
pub mod note;
pub mod retired;

pub(crate) use dlm_machine::storage::*;
