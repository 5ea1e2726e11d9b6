//! Reads and writes the setting that makes a volume's nodes fence by SCSI or NVMe persistent reservations.
//!
//! The setting is stored before the superblock, but `fsck.gfs2` can erase that area. So the volume has three [`Marks`]:
//!
//! - The *setting* itself is a sector before the superblock.
//! - A *copy* is in the block of the system inode `inum`.
//! - The *seal* is another sector before the superblock. If the seal is missing, the setting may have been erased, and
//!   the copy applies.

use std::io;
use std::path::Path;

use dlm_locks::GlockName;
use fs_core::gfs2::{self, Block, Blocks as _, directory, inode};
use fs_core::reservations::{self, COPY_AT, Marks, SEAL, SEAL_OFFSET, SETTING_OFFSET, SETTING_ON};
use glockwork_volume::{Access, Device, Usage, Use, VolumeError};

use super::paths::SharedDisk;
use crate::store::{DeviceFile, Store, ownership, write_blocks};

/// A volume's reservation setting, as read from its device.
pub(super) struct Setting {
    pub(super) is_on: bool,
    is_volume: bool,
    marks: Marks,
    /// The number and the content of the block that holds the setting's copy, unless that block is damaged.
    home: Option<(u64, Block)>,
}

impl Setting {
    /// Reads the setting from `device`, which is open on `path`.
    pub(super) fn read(path: &Path, device: &dyn Store) -> io::Result<Self> {
        let has =
            |offset, text: &[u8]| ownership::read(device, offset).map(|it| it.starts_with(text));
        // Read the seal first. Another host may be repairing the marks, and writes the seal after the setting. In the
        // other order, we could see a seal without the setting, which means that reservations are off.
        let (seal, setting) = (has(SEAL_OFFSET, SEAL)?, has(SETTING_OFFSET, SETTING_ON)?);
        let volume = match Device::find(path, Access::Read) {
            Err(VolumeError::Io { source, .. }) => return Err(source),
            found => found.ok(),
        };
        let home = match volume.as_ref().map(find_home).transpose() {
            Err(error @ gfs2::Error::Io { .. }) => return Err(io::Error::other(error)),
            found => found.ok().flatten().flatten(),
        };
        let copy = home.as_ref().map(|(_, block)| &block[COPY_AT..]);
        let marks = Marks {
            setting,
            copy: copy.is_some_and(|copy| copy.starts_with(SETTING_ON)),
            seal,
        };
        Ok(Self {
            is_on: marks.is_on(|| volume.is_some() && is_reserved(path)),
            is_volume: volume.is_some(),
            marks,
            home,
        })
    }

    /// Reads the setting without opening the volume for writing.
    fn of_path(path: &Path) -> io::Result<Self> {
        Self::read(
            path,
            &DeviceFile::open_to_inspect(path).map_err(io::Error::other)?,
        )
    }

    fn needs_repair(&self) -> bool {
        self.is_volume && !self.marks.are_complete(self.is_on)
    }

    /// Writes the marks that differ. After a crash partway, they read as either `on` or the previous setting.
    fn write(&self, device: &dyn Store, on: bool) -> io::Result<()> {
        let put = |offset, text: &[u8]| {
            ownership::write(device, offset, |sector| {
                sector[..text.len()].copy_from_slice(text);
            })?;
            device.flush()
        };
        if self.marks.setting != on {
            put(SETTING_OFFSET, if on { SETTING_ON } else { &[] })?;
        }
        if !self.marks.seal {
            put(SEAL_OFFSET, SEAL)?;
        }
        // A larger write would include other inodes, which another host may be changing.
        if let Some((number, block)) = &self.home
            && self.marks.copy != on
            && block.len() >= device.alignment()
        {
            let mut block = block.to_vec();
            let copy = if on { SETTING_ON } else { &[0; 16] };
            block[COPY_AT..][..copy.len()].copy_from_slice(copy);
            write_blocks(device, block.len(), [(*number, &block.into())])?;
            device.flush()?;
        }
        Ok(())
    }
}

/// Returns whether the volume at `path` is set to use reservations.
///
/// # Errors
/// If it cannot be opened or read.
pub fn is_set(path: &Path) -> io::Result<bool> {
    Ok(Setting::of_path(path)?.is_on)
}

/// Changes the setting. The volume must not be mounted.
///
/// # Errors
/// If the device fails.
pub fn set(path: &Path, on: bool) -> io::Result<()> {
    let device = DeviceFile::open(path).map_err(io::Error::other)?;
    Setting::read(path, &device)?.write(&device, on)
}

/// Adds the marks that an earlier version did not write, or that `fsck.gfs2` has erased. The volume may be mounted.
///
/// # Errors
/// If the device fails.
pub fn repair(path: &Path, device: &dyn Store) -> io::Result<()> {
    let setting = Setting::read(path, device)?;
    match setting.needs_repair() {
        true => setting.write(device, setting.is_on),
        false => Ok(()),
    }
}

/// Works like [`repair`] for a program that otherwise only reads. It opens the volume for writing only if it has to.
///
/// # Errors
/// If this user or this host may not write, or another program is writing.
pub fn repair_in_passing(path: &Path) -> io::Result<()> {
    if !Setting::of_path(path)?.needs_repair() {
        return Ok(());
    }
    let _usage = Usage::begin(path, Use::Mount)?;
    repair(path, &DeviceFile::open(path).map_err(io::Error::other)?)
}

/// Returns the number and the content of the block that holds the copy.
fn find_home(volume: &Device) -> Result<Option<(u64, Block)>, gfs2::Error> {
    let master = inode(volume, volume.superblock().master.address)?;
    let Some(entry) = directory::look_up(volume, &master, b"inum")? else {
        return Ok(None);
    };
    let number = entry.inum.address;
    inode(volume, number)?;
    let block = volume.read(number, GlockName::inode(number))?;
    Ok(Some((number, block)))
}

/// Returns whether nodes have reserved the disk. Most devices do not support this query and most users may not send it,
/// so an error counts as false.
fn is_reserved(path: &Path) -> bool {
    let paths = SharedDisk::find(path).and_then(|disk| disk.paths());
    paths.is_ok_and(|paths| reservations::state(&paths).is_ok_and(|state| state.is_ours()))
}
