//! Recognises a *local image*, which is the only storage on which a write cannot reach the disk after it has failed, or
//! after its process has ended. A local image is a file on tmpfs, a file on ext4 on a virtio or PCI NVMe disk, or a
//! loop device over such a file.
//!
//! This relies on the following behaviour of Linux 6.1:
//!
//! - A direct write to ext4 or to a block device waits for its requests, and no signal interrupts the wait
//!   (`fs/iomap/direct-io.c`, `block/fops.c`). On NFS, SIGKILL interrupts it (`fs/nfs/direct.c`).
//! - A write that was submitted with AIO outlives its system call, but not its process
//!   ([`glockwork_volume::KeptOpen`]).
//! - The loop and virtio drivers have no timeout. The PCI NVMe driver disables the controller before it abandons a
//!   request (`nvme_timeout`). NBD abandons a request that it has already sent (`nbd_xmit_timeout`).
//!
//! A volume directly on a virtio disk does not qualify, because hypervisors share such a disk over a network.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use glockwork_common::mount_table;
use linux_raw_sys::loop_device::{LOOP_GET_STATUS64, loop_info64};
use rustix::fs::{major, minor};

/// From `linux/major.h`.
const LOOP_MAJOR: u32 = 7;

pub(super) fn is_local_image(file: &File) -> bool {
    filesystem_of_image(file).is_some_and(|device| {
        let device = (major(device), minor(device));
        is_ext4_on_own_disk(device).unwrap_or_else(|| is_tmpfs(device))
    })
}

/// Returns the device number of the filesystem that contains the file, or that contains this loop device's backing
/// file.
fn filesystem_of_image(file: &File) -> Option<u64> {
    let meta = file.metadata().ok()?;
    if !meta.file_type().is_block_device() || major(meta.rdev()) != LOOP_MAJOR {
        return meta.is_file().then(|| meta.dev());
    }
    // SAFETY: the structure consists of integers.
    let mut info: loop_info64 = unsafe { std::mem::zeroed() };
    // SAFETY: the request fills a `loop_info64`.
    let result = unsafe { libc::ioctl(file.as_raw_fd(), LOOP_GET_STATUS64 as _, &raw mut info) };
    (result == 0 && info.lo_rdevice == 0).then_some(info.lo_device)
}

/// Returns `None` if sysfs knows no such block device.
fn is_ext4_on_own_disk((major, minor): (u32, u32)) -> Option<bool> {
    let mut disk = fs::canonicalize(format!("/sys/dev/block/{major}:{minor}")).ok()?;
    let is_ext4 = Path::new("/sys/fs/ext4").join(disk.file_name()?).exists();
    if disk.join("partition").exists() {
        disk.pop();
    }
    let driver = fs::read_link(disk.join("device/driver"));
    let transport = fs::read(disk.join("device/transport"));
    let is_own = driver.is_ok_and(|driver| driver.ends_with("virtio_blk"))
        || transport.is_ok_and(|transport| transport == b"pcie\n");
    // A virtio disk may also be served by a program on this host (VDUSE).
    Some(is_ext4 && is_own && !disk.starts_with("/sys/devices/virtual"))
}

fn is_tmpfs(device: (u32, u32)) -> bool {
    let table = mount_table::read("/proc/self").unwrap_or_default();
    table
        .iter()
        .any(|mount| mount.device == device && mount.kind == "tmpfs")
}
