//! The *sentinel*: a helper process that aborts a mount's FUSE connection when the mount's daemon ends.
//!
//! The kernel aborts the connection itself once the daemon's last thread has exited. However, a thread that invalidates
//! a page waits uninterruptibly for the pending request on that page. If the daemon is killed during that wait, the
//! request never gets a reply, and both the thread and the mount would hang forever.

use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use rustix::fs::{Mode, OFlags, open, openat};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};

use super::{directory, kernel};

/// The sentinel's process name. It differs from the program's, so that `killall -9 fs-node` spares the sentinel.
const NAME: &std::ffi::CStr = c"glockwork-abort";

/// Starts the sentinel of a mount. It acts when the calling thread ends, so call this on the main thread.
pub(crate) fn start(identity: &str) -> io::Result<Child> {
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0(&*NAME.to_string_lossy())
        .arg("sentinel")
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(abort_file(identity)?)
        .stderr(Stdio::null());
    kernel::outlive_this_thread(&mut command).spawn()
}

/// Runs the sentinel, whose standard output is the abort file.
pub(crate) fn run() -> io::Result<()> {
    kernel::close_inherited();
    rustix::thread::set_name(NAME)?;
    kernel::await_parents_end();
    rustix::io::write(io::stdout(), b"1")?;
    Ok(())
}

/// Opens the file that aborts a mount's connection when it is written to. The open file does not keep the mount busy,
/// and never affects a later connection with the same number.
pub(super) fn abort_file(identity: &str) -> io::Result<File> {
    // The connection's name is the device number as the kernel stores it, with 20 bits for the minor number.
    let (major, minor) = directory::device_number(identity).ok_or(io::ErrorKind::NotFound)?;
    let connection = major << 20 | minor;
    let (name, flags) = (
        format!("{connection}/abort"),
        OFlags::WRONLY | OFlags::CLOEXEC,
    );
    let path = format!("/sys/fs/fuse/connections/{name}");
    if let Ok(file) = open(path, flags, Mode::empty()) {
        return Ok(file.into());
    }
    // Containers do not have that directory, so use a detached mount of FUSE's control filesystem.
    let context = fsopen("fusectl", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    let root = fsmount(
        &context,
        FsMountFlags::FSMOUNT_CLOEXEC,
        MountAttrFlags::empty(),
    )?;
    Ok(openat(root, name, flags, Mode::empty())?.into())
}
