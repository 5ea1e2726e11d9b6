//! Lets the unmount of a `fuseblk` mount finish.
//!
//! When the kernel unmounts that type, it sends `FUSE_DESTROY` and waits for the reply, so the daemon can flush before
//! the unmount returns. The crate `fuser` serves that request only after every handler has returned, and tells us
//! nothing before. However, our spare threads sleep inside their handlers (`connection/readers.rs`), so the unmount
//! would wait for ever. A thread therefore watches for the unmount, and then wakes the spare threads.
//!
//! # Kernel assumptions
//!
//! The kernel sends `FUSE_DESTROY` only to mounts of the types `fuseblk` and `virtiofs`, and `umount` waits for the
//! reply. If the kernel sent that request to other mounts too, their `umount` would hang. Tests:
//! `an_unmount_returns_after_the_flush`, `sigint_and_sigterm_unmount_and_keep_the_data_of_open_files`,
//! `every_kind_of_unmount_ends_the_daemon_the_helper_and_the_loop_device`.

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::mount::connection::notify::Kernel;
use crate::mount::sync_device::fuse_device::{has_event, is_unmounted};

/// The mount table changes shortly before the kernel sends `FUSE_DESTROY`. So after each change of the table, the
/// thread checks at intervals that grow from the minimum to the maximum. The maximum applies to a mount that ends with
/// no change of this table, as after a lazy unmount.
const INTERVAL_MIN: Duration = Duration::from_millis(1);
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Returns whether the kernel is waiting for the reply to `FUSE_DESTROY`, once fuser has stopped serving requests.
pub(super) fn is_waiting(kernel: &Kernel) -> bool {
    !has_event(&kernel.readers.device, PollFlags::ERR)
}

/// Starts the thread, which ends with the connection.
pub(super) fn watch(kernel: Arc<Kernel>) -> io::Result<()> {
    let table = File::open("/proc/self/mountinfo")?;
    let thread = thread::Builder::new().name("mount-unmount".into());
    let watch = move || {
        let mut interval = INTERVAL_MIN;
        while !kernel.readers.has_ended() {
            if is_unmounted(&kernel.readers.device) {
                (kernel.sync_device.iter()).for_each(|device| device.set_reports_errors(false));
                return kernel.readers.dismiss_spares();
            }
            let timeout = Timespec::try_from(interval).expect("a short time");
            interval = match poll(&mut [PollFd::new(&table, PollFlags::PRI)], Some(&timeout)) {
                Ok(1..) => INTERVAL_MIN,
                _ => (2 * interval).min(INTERVAL_MAX),
            };
        }
    };
    thread.spawn(watch).map(drop)
}
