//! Named places at which a test can hold the threads of a debug build, to arrange a race. A release build has none.
//!
//! `GLOCKWORK_STOPS` names a directory. While that has the file `PID.NAME`, each thread that arrives adds a byte to it,
//! and waits until it is removed. The crate `fail` does not fit: another process cannot switch its points or see an
//! arrival, and its feature would also turn on those of raft-engine.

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
pub(crate) fn stop_point(name: &str) {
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
