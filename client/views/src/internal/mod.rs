//! Items that Glockwork's own packages share, but that are not part of the public API. They may change in any version.

pub mod failures;

pub use crate::plural::counted;
pub use crate::ranges::SUFFIX as RANGES_SUFFIX;
use glockwork_common::terminal::Stderr;

/// The failure of a mount whose storage has gone back to an earlier state.
pub const OLD_COPY: &str =
    "the disk is an old copy of the volume, because its storage has lost recent writes";

/// What the operator has to do about [`OLD_COPY`].
pub const OLD_COPY_REMEDY: &str = "unmount the volume on all hosts, and then attach the up-to-date disk or repair this \
                                   disk with fsck.gfs2 (docs/troubleshooting.md#the-storage-has-lost-writes)";

/// Warns that a benchmark's results are not representative, unless this is a release build.
pub fn warn_of_debug_build() {
    if cfg!(debug_assertions) {
        Stderr::line(
            "These figures come from a debug build, which is several times slower than the shipped one; build with \
             --release, or with GLOCKWORK_PROFILE=release for containers.",
        );
    }
}
