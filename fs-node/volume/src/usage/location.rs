//! Resolves a file or device to the real location of its blocks, regardless of the path that opened it. Processes
//! compare hashes of these locations (*keys*) to detect that they use the same volume.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use ring::digest::{SHA256, digest};
use rustix::fs::{major, makedev, minor};

use super::kernel::{self, Backing};

const LOOP_MAJOR: u32 = 7;

/// The unit in which sysfs gives the start of a partition.
const SECTOR_BYTES: u64 = 512;

/// A position in the underlying file or device, after resolving partitions and loop devices.
#[derive(Debug, Default)]
pub(super) struct DeviceLocation {
    device: u64,
    /// 0 for a block device.
    inode: u64,
    offset: u64,
    /// The keys of everything that contains it: a partition's disk, or the devices under a logical volume.
    pub(super) beneath: Vec<u64>,
}

impl DeviceLocation {
    pub(super) fn of(file: &File) -> io::Result<Self> {
        let metadata = file.metadata()?;
        Ok(match metadata.file_type().is_block_device() {
            true => Self::of_device(metadata.rdev(), Some(file)),
            false => Self::of_file(metadata.dev(), metadata.ino()),
        })
    }

    /// Returns a hash of the location that is the same in every process and every version of this program.
    pub(super) fn key(&self) -> u64 {
        let fields = [self.device, self.inode, self.offset].map(u64::to_le_bytes);
        let hash = digest(&SHA256, fields.as_flattened());
        u64::from_le_bytes(*hash.as_ref().first_chunk().expect("32 bytes"))
    }

    /// Returns the key for a node's `O_EXCL` claim on a block device. It is unique: no file has this inode number.
    pub(super) fn claim_key(device: u64) -> u64 {
        Self::of_file(device, u64::MAX).key()
    }

    fn of_file(device: u64, inode: u64) -> Self {
        Self {
            device,
            inode,
            ..Self::default()
        }
    }

    fn of_device(device: u64, opened: Option<&File>) -> Self {
        let sysfs = PathBuf::from(format!(
            "/sys/dev/block/{}:{}",
            major(device),
            minor(device)
        ));
        if let Some(start) = number(&sysfs.join("start"))
            && let Some(disk) = device_of(&sysfs.join(".."))
        {
            return Self::of_device(disk, opened).part(start * SECTOR_BYTES);
        }
        // Query the device first: that works even if the backing file has no path in this container.
        if major(device) == LOOP_MAJOR
            && let Some(backing) = opened
                .and_then(kernel::backing)
                .or_else(|| backing_by_path(&sysfs))
        {
            let whole = match backing.device {
                0 => Self::of_file(backing.filesystem, backing.inode),
                device => Self::of_device(device, None),
            };
            return whole.part(backing.offset);
        }
        let mut location = Self::of_file(device, 0);
        let lower = fs::read_dir(sysfs.join("slaves")).into_iter().flatten();
        for device in lower.filter_map(|entry| device_of(&entry.ok()?.path())) {
            let lower = Self::of_device(device, None);
            location.beneath.push(lower.key());
            location.beneath.extend(lower.beneath);
        }
        location
    }

    fn part(mut self, offset: u64) -> Self {
        if offset > 0 {
            self.beneath.push(self.key());
            self.offset += offset;
        }
        self
    }
}

fn backing_by_path(sysfs: &Path) -> Option<Backing> {
    let path = fs::read_to_string(sysfs.join("loop/backing_file")).ok()?;
    let metadata = fs::metadata(path.trim_end_matches('\n')).ok()?;
    Some(Backing {
        filesystem: metadata.dev(),
        inode: metadata.ino(),
        device: metadata.rdev(),
        offset: number(&sysfs.join("loop/offset"))?,
        ..Backing::default()
    })
}

fn number(path: &Path) -> Option<u64> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

fn device_of(sysfs: &Path) -> Option<u64> {
    let text = fs::read_to_string(sysfs.join("dev")).ok()?;
    let (major, minor) = text.trim().split_once(':')?;
    Some(makedev(major.parse().ok()?, minor.parse().ok()?))
}
