//! The operating system services that a host's setup needs, apart from files and sockets. Tests mock this interface to
//! run many hosts in one process.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dlm_locks::Client;

use crate::member_list::Machine;

pub trait System: Send + Sync {
    fn machine(&self) -> Machine;
    /// Returns whether an IP address or a DNS name refers to this host.
    fn has_address(&self, address: &str) -> bool;

    /// Checks that systemd runs and has the `unit`, which comes with the `package`.
    fn check_unit(&self, unit: &str, package: &str) -> io::Result<()>;
    /// Runs systemctl, and makes the effect of `enable` durable.
    fn systemctl(&self, arguments: &[&str]) -> io::Result<()>;
    fn is_starting(&self, unit: &str) -> bool;
    /// Returns whether systemd has begun to halt or reboot the host.
    fn is_shutting_down(&self) -> bool {
        false
    }
    /// Starts a unit, and tells the operator what it waits for. The error is the unit's last line in the log.
    fn start_watched(&self, unit: &str) -> io::Result<()>;
    /// Asks the lock server whether it would start with this file.
    fn check_server_settings(&self, path: &Path) -> io::Result<()>;

    /// Returns the device of the volume that is mounted on a directory.
    fn mounted_on(&self, directory: &Path) -> Option<PathBuf>;
    /// Returns whether the daemon of any mount is running. A daemon still needs the lock servers for a while after its
    /// unmount.
    fn has_mount_daemons(&self) -> bool {
        false
    }
    /// Returns whether a program uses the mount.
    fn is_busy(&self, directory: &Path) -> bool;
    fn unmount(&self, directory: &Path) -> io::Result<()>;
    /// Sets or clears a directory's immutable flag, which keeps even root from writing into the directory.
    fn set_immutable(&self, directory: &Path, is_immutable: bool) -> io::Result<()>;
    /// Mounts an empty, read-only filesystem on a directory, unless something is already mounted there.
    fn cover(&self, directory: &Path) -> io::Result<()>;

    /// Closes the session if a signal ends the process. It would expire otherwise, and the servers would fence it.
    fn close_on_signal(&self, client: &Client) -> io::Result<()>;
    /// Returns how long a command waits for the cluster to apply a change.
    fn patience(&self) -> Duration;
    /// Shows the operator a message that is not part of the command's result.
    fn say(&self, line: &str);
}
