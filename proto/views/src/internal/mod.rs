//! Items that Glockwork's own packages share, but that are not part of the public API. They may change in any version.

pub mod whole;

pub use crate::ranges::SUFFIX as RANGES_SUFFIX;
use crate::terminal::Stderr;

/// Warns that a benchmark's results are not representative, unless this is a release build.
pub fn warn_of_debug_build() {
    if cfg!(debug_assertions) {
        Stderr::line(
            "These figures come from a debug build, which is several times slower than the shipped one; build with \
             --release, or with GLOCKWORK_PROFILE=release for containers.",
        );
    }
}
