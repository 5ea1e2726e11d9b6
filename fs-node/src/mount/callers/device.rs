//! Finds out which mount a path is on, without sending a request to that mount's daemon.

use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use rustix::fs::{AtFlags, StatxFlags, statx};

/// Returns a path's device number. It asks `statx` for no fields, so that the kernel sends no FUSE request.
pub(crate) fn device(from: impl AsFd, path: &Path) -> io::Result<(u32, u32)> {
    let flags = AtFlags::STATX_DONT_SYNC | AtFlags::EMPTY_PATH;
    let found = statx(from, path, flags, StatxFlags::empty())?;
    Ok((found.stx_dev_major, found.stx_dev_minor))
}
