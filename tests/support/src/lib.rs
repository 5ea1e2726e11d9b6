//! What the tests of all packages share. It imports none of our packages; the clusters that do are in `tests`.

pub mod child;
pub mod effort;
pub mod emulator;
pub mod gfs2_utils;
pub mod machine;
pub mod needs;
pub mod net;
pub mod programs;
pub mod recorded;
pub mod seeds;
pub mod wait;

use std::path::{Path, PathBuf};

/// Returns the place of a file, given its path from the repository's root.
#[must_use]
pub fn repository(path: impl AsRef<Path>) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2);
    root.expect("the workspace").join(path)
}
