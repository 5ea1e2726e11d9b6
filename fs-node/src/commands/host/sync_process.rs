//! Starts and runs the helper process that makes `sync` wait for a mount. The library's `mount/sync_device/` explains
//! how that works.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

use super::{hazards, kernel};

/// The helper's process name. It differs from the program's, so that `killall -STOP fs-node` spares the helper.
const NAME: &std::ffi::CStr = c"glockwork-sync";

/// Prepares the command that runs the helper. The signals that a terminal or systemd sends to the daemon's processes do
/// not affect it.
pub(crate) fn command() -> Command {
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0(&*NAME.to_string_lossy())
        .arg("sync-process")
        .current_dir("/");
    kernel::ignore_signals(&mut command);
    command
}

pub(crate) fn run() -> io::Result<()> {
    kernel::close_inherited();
    rustix::thread::set_name(NAME)?;
    hazards::avoid_oom_killer();
    fs_node::internal::run_sync_process()
}
