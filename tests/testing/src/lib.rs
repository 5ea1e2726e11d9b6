//! Test helpers for all packages. This crate imports none of our packages; the test clusters, which do, are in `tests`.
//!
//! `effort` and `seeds` choose how many and which cases a random test tries. `needs` skips a test that lacks a tool or
//! a privilege. `programs` builds our binaries, `machine` fakes a host's identity, and `emulator` runs a script under
//! an old kernel. `recorded` unpacks volume images that Linux's gfs2 wrote.

pub mod certificates;
pub mod child;
pub mod effort;
pub mod emulator;
pub mod gfs2_utils;
pub mod lease_faults;
pub mod machine;
pub mod metrics;
pub mod needs;
pub mod net;
pub mod output;
pub mod programs;
pub mod recorded;
pub mod seeds;
pub mod servers;
pub mod starvation;
pub mod wait;

use std::path::{Path, PathBuf};

/// Resolves a path that is relative to the repository's root.
#[must_use]
pub fn repository(path: impl AsRef<Path>) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2);
    root.expect("the workspace").join(path)
}
