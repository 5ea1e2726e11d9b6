//! Named points at which a test can block the threads of a debug build, in order to provoke a race. A release build has
//! no such points.
//!
//! `GLOCKWORK_STOPS` names a directory. While the directory contains the file `PID.NAME`, each thread that reaches the
//! point appends a byte to the file, and waits until the file is removed.
//!
//! The crate `fail` is not suitable. Another process cannot switch its failpoints or see that a thread has reached one,
//! and its Cargo feature would also enable the failpoints of raft-engine.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;
use std::{env, thread};

/// The files' path without the name. `/proc` has the id under which the test knows this process.
static STEM: LazyLock<Option<PathBuf>> = LazyLock::new(|| {
    Some(PathBuf::from(env::var_os("GLOCKWORK_STOPS")?).join(fs::read_link("/proc/self").ok()?))
});

#[inline]
pub fn stop_point(name: &str) {
    if cfg!(debug_assertions)
        && let Some(stem) = &*STEM
        && let Ok(mut file) = File::options().append(true).open(stem.with_extension(name))
    {
        let _ = file.write_all(b".");
        while file.metadata().is_ok_and(|it| it.nlink() > 0) {
            thread::sleep(Duration::from_millis(10));
        }
    }
}
