//! Finds this host's paths to a shared disk, and sends persistent reservation commands over them. Commands go to each
//! path directly, because a multipath map fails a call if one path is down.
//!
//! With Linux's iSCSI target, registering a key on a path that has logged in again can delay the first write of the
//! next mount by a few seconds.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use fs_core::reservations::{Call, Disk, State};
use rustix::fs::{major, minor};

use super::{kernel, nvme, scsi};
use crate::store::temporary::{is_temporary, temporary};

/// A whole SCSI or NVMe disk, or a multipath map of one.
#[derive(Clone, Debug)]
pub struct SharedDisk {
    device: PathBuf,
    sysfs: PathBuf,
    is_map: bool,
}

/// The open paths of a [`SharedDisk`], as they were when [`SharedDisk::paths`] ran.
#[derive(Debug)]
pub struct Paths {
    open: Vec<OpenPath>,
    has_failed_to_preempt: AtomicBool,
}

#[derive(Debug)]
struct OpenPath {
    file: File,
    /// The NVMe namespace id, or `None` for SCSI.
    namespace: Option<u32>,
}

impl SharedDisk {
    /// Finds out what `device` is, without sending it anything.
    ///
    /// # Errors
    /// [`io::ErrorKind::Unsupported`] says why it cannot have reservations of its own.
    pub fn find(device: &Path) -> io::Result<Self> {
        let lacks = |why| Err(io::Error::new(io::ErrorKind::Unsupported, why));
        let metadata = device.metadata()?;
        if !metadata.file_type().is_block_device() {
            return lacks("it is a file");
        }
        let sysfs = sysfs_of(metadata.rdev());
        if !sysfs.exists() {
            return Err(io::Error::other("reservations need /sys; mount it"));
        }
        let has = |name| sysfs.join(name).exists();
        let is_map = text(&sysfs, "dm/uuid").is_some_and(|uuid| uuid.starts_with("mpath-"));
        if has("partition") || has("dm") && !is_map {
            return lacks(
                "it is a partition or a logical volume, and a reservation covers a whole disk",
            );
        }
        if !(is_map || has("nsid") || has("device/scsi_level")) {
            return lacks("it is neither a SCSI nor an NVMe disk");
        }
        Ok(Self {
            device: device.canonicalize()?,
            sysfs,
            is_map,
        })
    }

    /// Opens the paths that are up.
    ///
    /// # Errors
    /// If no path can be opened.
    pub fn paths(&self) -> io::Result<Paths> {
        if !self.is_map {
            return Ok(Paths::new(vec![OpenPath::new(&self.device, &self.sysfs)?]));
        }
        let (mut paths, mut error, mut may_return) = (Vec::new(), None, false);
        for entry in fs::read_dir(self.sysfs.join("slaves"))? {
            let entry = entry?;
            // A command on a path that is reconnecting would block until the path has reconnected.
            let state = text(&entry.path(), "device/state");
            let is_down = state.is_some_and(|state| state != "running" && state != "live");
            if is_down || !entry.path().exists() {
                may_return = true;
                continue;
            }
            match OpenPath::new(&Path::new("/dev").join(entry.file_name()), &entry.path()) {
                Ok(path) => paths.push(path),
                Err(failed) if is_temporary(&failed) => may_return = true,
                Err(failed) => error = Some(failed),
            }
        }
        if paths.is_empty() {
            let lasting = error.filter(|_| !may_return);
            return Err(lasting.unwrap_or_else(|| temporary("all paths to the device are down")));
        }
        Ok(Paths::new(paths))
    }
}

impl Paths {
    const fn new(open: Vec<OpenPath>) -> Self {
        Self {
            open,
            has_failed_to_preempt: AtomicBool::new(false),
        }
    }

    /// Returns whether a preemption has ended with an error, so that the disk may still be working on it.
    pub(super) fn has_failed_to_preempt(&self) -> bool {
        self.has_failed_to_preempt.load(Ordering::Relaxed)
    }

    /// Returns whether the currently registered keys would persist through a power loss.
    ///
    /// # Errors
    /// If no path responds.
    pub fn keeps_keys(&self) -> io::Result<bool> {
        let ask = |path: &OpenPath| match path.namespace {
            Some(namespace) => nvme::keeps_keys(&path.file, namespace),
            // A SCSI disk that cannot keep a key refuses to register it with APTPL.
            None => Ok(true),
        };
        let next = |asked: io::Result<_>, path| asked.or_else(|_| ask(path));
        self.open[1..].iter().fold(ask(&self.open[0]), next)
    }
}

impl OpenPath {
    fn new(device: &Path, sysfs: &Path) -> io::Result<Self> {
        let failed =
            |why| io::Error::other(format!("cannot open its path {}: {why}", device.display()));
        // After a close for writing, udev would probe the device.
        let mut options = File::options();
        let file = options
            .read(true)
            .custom_flags(libc::O_NONBLOCK)
            .open(device);
        let file = file.map_err(|error| match kernel::undelivered(error) {
            error if is_temporary(&error) => error,
            error => failed(error.to_string()),
        })?;
        // In a container, the device name may refer to another disk.
        if sysfs_of(file.metadata()?.rdev()).canonicalize().ok() != Some(sysfs.canonicalize()?) {
            return Err(failed("the name refers to a different device".into()));
        }
        let namespace = text(sysfs, "nsid").and_then(|number| number.parse().ok());
        Ok(Self { file, namespace })
    }

    fn explain(&self, error: io::Error) -> io::Error {
        if error.kind() != io::ErrorKind::PermissionDenied {
            return error;
        }
        let capability = self.namespace.map_or("CAP_SYS_RAWIO", |_| "CAP_SYS_ADMIN");
        let why = format!(
            "reservations need the capability {capability}; run this as root with that capability"
        );
        io::Error::new(error.kind(), why)
    }
}

impl Disk for Paths {
    type Error = io::Error;

    fn paths(&self) -> usize {
        self.open.len()
    }

    fn read(&self, path: usize) -> io::Result<State> {
        let path = &self.open[path];
        let read = match path.namespace {
            Some(namespace) => nvme::read(&path.file, namespace),
            None => scsi::read(&path.file),
        };
        read.map_err(|error| path.explain(error))
    }

    fn send(&self, path: usize, call: Call) -> io::Result<bool> {
        let path = &self.open[path];
        let sent = match path.namespace {
            Some(namespace) => nvme::send(&path.file, namespace, call),
            None => scsi::send(&path.file, call),
        };
        if sent.is_err() && matches!(call, Call::PreemptAndAbort { .. }) {
            self.has_failed_to_preempt.store(true, Ordering::Relaxed);
        }
        sent.map_err(|error| path.explain(error))
    }
}

fn sysfs_of(device: u64) -> PathBuf {
    format!("/sys/dev/block/{}:{}", major(device), minor(device)).into()
}

fn text(sysfs: &Path, name: &str) -> Option<String> {
    Some(fs::read_to_string(sysfs.join(name)).ok()?.trim().into())
}
