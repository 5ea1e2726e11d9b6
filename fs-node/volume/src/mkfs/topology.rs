//! Reads a block device's I/O topology from sysfs, so that mkfs can align a volume to its sectors and stripes.

use std::fs;
use std::path::{Path, PathBuf};

use fs_core::gfs2::disk::Geometry;
use fs_core::gfs2::format::Stripe;

/// A device's I/O properties. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Topology {
    /// The logical sector size: the smallest possible write.
    pub(super) logical: u64,
    /// The physical sector size: the smallest write that needs no read-modify-write.
    pub(super) physical: u64,
    /// `minimum_io_size`: the stripe unit, if it exceeds `physical`.
    unit: u64,
    /// `optimal_io_size`: the stripe width, if it exceeds `physical`.
    width: u64,
    /// Whether the device starts at a physical sector boundary.
    pub(super) is_aligned: bool,
    /// Whether the device supports discard.
    pub(super) can_discard: bool,
}

impl Topology {
    /// Reads the topology of the device with this number, or returns `None` if sysfs does not have it.
    pub(super) fn find(device: u64) -> Option<Self> {
        let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
        Self::read(&PathBuf::from(format!("/sys/dev/block/{major}:{minor}")))
    }

    fn read(directory: &Path) -> Option<Self> {
        // A partition's queue is that of its disk, one directory up.
        let queue = ["queue", "../queue"].map(|queue| directory.join(queue));
        let queue = queue.into_iter().find(|queue| queue.exists())?;
        let number =
            |path: PathBuf| -> Option<i64> { fs::read_to_string(path).ok()?.trim().parse().ok() };
        let bytes = |name: &str| {
            let number = number(queue.join(name))?;
            u64::try_from(number).ok()
        };
        Some(Self {
            logical: bytes("logical_block_size")?,
            physical: bytes("physical_block_size")?,
            unit: bytes("minimum_io_size").unwrap_or(0),
            width: bytes("optimal_io_size").unwrap_or(0),
            is_aligned: number(directory.join("alignment_offset")).unwrap_or(0) == 0,
            can_discard: bytes("discard_max_bytes").unwrap_or(0) > 0,
        })
    }

    /// Returns the stripe to align resource groups to, or `None` if the reported sizes do not form a valid stripe.
    pub(super) fn stripe(&self, geometry: Geometry) -> Option<Stripe> {
        let Self {
            physical,
            unit,
            width,
            ..
        } = *self;
        let is_stripe = unit > physical && width > physical && width.is_multiple_of(unit);
        let is_whole = unit.is_multiple_of(geometry.block_bytes() as u64);
        if !is_stripe || !is_whole {
            return None;
        }
        let blocks = |bytes: u64| u32::try_from(bytes >> geometry.block_shift()).ok();
        Some(Stripe {
            unit: blocks(unit)?,
            width: blocks(width)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn device(files: &[(&str, &str)]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().expect("a directory");
        fs::create_dir(directory.path().join("queue")).expect("a directory");
        for (name, text) in files {
            fs::write(directory.path().join(name), text).expect("a file");
        }
        directory
    }

    #[test]
    fn stripe_is_derived_from_the_io_sizes_in_sysfs() {
        let sysfs = device(&[
            ("queue/logical_block_size", "512\n"),
            ("queue/physical_block_size", "4096\n"),
            ("queue/minimum_io_size", "65536\n"),
            ("queue/optimal_io_size", "393216\n"),
            ("queue/discard_max_bytes", "0\n"),
            ("alignment_offset", "0\n"),
        ]);
        let topology = Topology::read(sysfs.path()).expect("a device");
        let geometry = Geometry::new(4096).expect("a size");
        let stripe = Stripe {
            unit: 16,
            width: 96,
        };
        assert_eq!(topology.stripe(geometry), Some(stripe));
        assert!(topology.is_aligned && !topology.can_discard);
        let plain = Topology {
            unit: 4096,
            ..topology
        };
        assert_eq!(plain.stripe(geometry), None);
    }

    #[test]
    fn missing_sysfs_files_give_no_topology() {
        let sysfs = device(&[]);
        assert_eq!(Topology::read(sysfs.path()), None);
    }
}
