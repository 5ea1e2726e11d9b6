//! The root of `dlm-server-demo`: the modules of `lib.rs`, for one server in memory.
//!
//! A feature of `dlm-server` could not shorten the first build of `fs-node`, because Cargo unites a workspace's
//! features and has one optimization level for each package. This package exports one function, so the compiler skips
//! all that it does not reach.

// The unit tests belong to `dlm-server`, also under `--all-targets`.
#![cfg(not(test))]
#![allow(
    dead_code,
    unreachable_pub,
    unused_imports,
    reason = "`dlm-server` uses them"
)]
#![allow(clippy::enum_variant_names, reason = "`dlm-server` exports the enum")]

mod access;
mod aside;
mod embedded;
mod error;
mod fence;
mod gate;
mod inspect;
mod metrics;
mod rpc;
mod runtime;
mod settings;
mod stall;
mod storage {
    pub mod draft;
    pub mod guarded;
    pub mod last_run;

    pub use dlm_machine::storage::*;
}
mod tls;
mod view;
mod vital;
mod web;

use dlm_machine::{founding, history, limits, machine, members, replica};

pub use embedded::run_alone;
pub use error::ServeError;
