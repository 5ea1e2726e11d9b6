//! Sets up the loop device of a sync device (`mod.rs`), and names that device to the kernel.
//!
//! A container's `/dev` lacks the nodes of devices that were added after the container started. So this file makes its
//! own device nodes, in a tmpfs that is attached nowhere.

use std::fs::{self, DirBuilder, File};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::{io, mem, thread};

use linux_raw_sys::loop_device::{LO_FLAGS_AUTOCLEAR, LOOP_CONFIGURE, LOOP_CTL_ADD, loop_config};
use rustix::fs::{CWD, Dev, FileType, Mode, OFlags, makedev, mknodat, openat};
use rustix::io::Errno;
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};
use rustix::process::{chroot, fchdir};

/// The size of the device, and of its only block.
pub(crate) const DEVICE_BYTES: usize = 4096;

/// The loop devices to choose from. The low numbers stay free for administrators, and for scripts that name
/// `/dev/loop0`.
const NUMBERS: std::ops::Range<u32> = 7170..7170 + 4096;

const LOOP_MAJOR: u32 = 7;

/// Attaches a free loop device to `backing`, and returns the open device with its number.
///
/// The search starts at a number that depends on the `volume`. Without `fsid`, the NFS server identifies a mount by its
/// device number, which must not go to another volume after a reboot.
pub(super) fn attach(backing: &File, volume: u8) -> io::Result<(File, Dev)> {
    let control = File::open("/dev/loop-control");
    let control =
        control.map_err(|error| io::Error::other(format!("/dev/loop-control: {error}")))?;
    let nodes = detached_mount("tmpfs")?;
    for index in NUMBERS.skip(volume.into()) {
        let sysfs = format!("/sys/block/loop{index}");
        // Opening a device that is in use could wait for another mount's flush.
        if Path::new(&sysfs).join("loop").exists() {
            continue;
        }
        // SAFETY: the argument is a number.
        let added = unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_ADD as _, index) };
        succeeded_unless(added, libc::EEXIST)?;
        // The minor number is the index, unless the module has the parameter `max_part`.
        let number = number_in(&sysfs).unwrap_or_else(|| makedev(LOOP_MAJOR, index));
        let name = index.to_string();
        mknodat(&nodes, &name, FileType::BlockDevice, Mode::RWXU, number)?;
        let device = match openat(&nodes, &name, OFlags::RDWR, Mode::empty()) {
            // Another process is still adding this device, or is removing it.
            Err(Errno::NXIO | Errno::NODEV) => continue,
            opened => opened?,
        };
        // SAFETY: the structure consists of integers.
        let mut config: loop_config = unsafe { mem::zeroed() };
        config.fd = backing.as_raw_fd().cast_unsigned();
        config.block_size = DEVICE_BYTES as u32;
        // Detach the backing file at the device's last close.
        config.info.lo_flags = LO_FLAGS_AUTOCLEAR as u32;
        // SAFETY: the request takes a `loop_config`, and the kernel only reads it.
        let attached = unsafe { libc::ioctl(device.as_raw_fd(), LOOP_CONFIGURE as _, &config) };
        if succeeded_unless(attached, libc::EBUSY)? {
            return Ok((device.into(), number));
        }
    }
    Err(io::Error::other(format!(
        "the loop devices {NUMBERS:?} are all in use"
    )))
}

/// Returns whether a system call has succeeded. Any other error than `expected` is a failure.
fn succeeded_unless(status: i32, expected: i32) -> io::Result<bool> {
    let error = io::Error::last_os_error();
    match status {
        0.. => Ok(true),
        _ if error.raw_os_error() == Some(expected) => Ok(false),
        _ => Err(error),
    }
}

fn number_in(sysfs: &str) -> Option<Dev> {
    let text = fs::read_to_string(format!("{sysfs}/dev")).ok()?;
    let (major, minor) = text.trim().split_once(':')?;
    Some(makedev(major.parse().ok()?, minor.parse().ok()?))
}

/// Mounts a filesystem of the type `kind` nowhere, and returns its root.
pub(super) fn detached_mount(kind: &str) -> io::Result<OwnedFd> {
    let context = fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    let flags = FsMountFlags::FSMOUNT_CLOEXEC;
    Ok(fsmount(&context, flags, MountAttrFlags::empty())?)
}

/// Keeps this process's mount namespace alive for as long as the returned file is open.
///
/// The last process of a namespace unmounts the namespace's mounts as it exits, before the kernel closes that process's
/// files. The unmount of a `fuseblk` mount waits for every process that has its `/dev/fuse` open, so such a process
/// would wait for itself. With this file open, the namespace ends only after that device has been closed.
///
/// # Errors
/// Fails if `/proc` is not mounted.
pub fn hold_namespace() -> io::Result<File> {
    File::open("/proc/self/ns/mnt")
}

/// Runs `work` on a thread for which the path `source` names the block device `number`.
///
/// A `fuseblk` mount finds its device by the mount's source, which is also the first column of `/proc/mounts`. That
/// column should show the volume, because `mount -a` and `findmnt --source` compare it with `/etc/fstab`.
pub(crate) fn with_device_at<T: Send>(
    source: &Path,
    number: Dev,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    let root = detached_mount("tmpfs")?;
    let in_private_root = || {
        // SAFETY: this only gives the thread its own root and working directory.
        if unsafe { libc::unshare(libc::CLONE_FS) } < 0 {
            return Err(io::Error::last_os_error());
        }
        fchdir(&root)?;
        chroot(".")?;
        if let Some(parent) = source.parent() {
            DirBuilder::new().recursive(true).create(parent)?;
        }
        mknodat(CWD, source, FileType::BlockDevice, Mode::RWXU, number)?;
        work()
    };
    thread::scope(|scope| {
        let thread = thread::Builder::new().spawn_scoped(scope, in_private_root)?;
        thread.join().expect("the thread does not panic")
    })
}
