//! Tests of the gfs2 format and the journal, on volumes in memory that `fsck.gfs2` checks.

mod attributes;
mod directories;
mod files;
mod format;
mod journal;
mod volume;
