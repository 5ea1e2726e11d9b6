//! The result of mkfs, as text and as JSON.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use fs_core::gfs2::disk::Superblock;
use fs_core::gfs2::format::Layout;
use glockwork_common::size;
use serde::{Deserialize, Serialize};

use super::Uuid;
use crate::inspect::{count, field, lock_settings};

/// Describes the new or existing volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The file or device.
    pub device: PathBuf,
    /// False if the volume already existed.
    pub made: bool,
    /// `sb_fs_format`.
    pub format: u32,
    /// Bytes in a block.
    pub block_size: usize,
    pub lock_protocol: String,
    pub lock_table: String,
    pub uuid: String,
    /// Set only if the volume was just created.
    #[serde(flatten)]
    pub new: Option<New>,
}

/// Details of a newly created volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct New {
    /// The volume's size in blocks.
    pub blocks: u64,
    /// Resource groups, those of the journals included.
    pub resource_groups: usize,
    pub journals: u32,
    /// The size of each journal.
    pub journal_mib: u32,
    /// Notes about the device for the administrator.
    pub notes: Vec<String>,
}

impl Report {
    /// Describes an existing volume.
    pub(super) fn of_found(device: &Path, superblock: &Superblock) -> Self {
        Self {
            device: device.into(),
            made: false,
            format: superblock.format,
            block_size: superblock.geometry.block_bytes(),
            lock_protocol: superblock.lock_protocol.clone(),
            lock_table: superblock.lock_table.clone(),
            uuid: Uuid(superblock.uuid).to_string(),
            new: None,
        }
    }

    /// Describes a newly created volume.
    pub(super) fn of_made(device: &Path, layout: &Layout, notes: Vec<String>) -> Self {
        Self {
            made: true,
            new: Some(New {
                blocks: layout.length(),
                resource_groups: layout.groups().len(),
                journals: layout.journals(),
                journal_mib: layout.journal_mib(),
                notes,
            }),
            ..Self::of_found(device, layout.superblock())
        }
    }

    pub(super) fn write_text(&self, out: &mut dyn Write) -> io::Result<()> {
        let Some(new) = &self.new else {
            let device = self.device.display();
            // Scripts match this text to detect that `--if-missing` has not created a volume.
            return writeln!(
                out,
                "{device}: there is a gfs2 volume already; it was left unchanged"
            );
        };
        field(out, "volume", self.device.display())?;
        field(out, "format", format_args!("gfs2, {}", self.format))?;
        let bytes = size::brief(new.blocks * self.block_size as u64);
        let blocks = count(new.blocks);
        let block = count(self.block_size as u64);
        let sizes = format!("{bytes}, {blocks} blocks of {block} bytes");
        field(out, "size", sizes)?;
        let groups = count(new.resource_groups as u64);
        field(out, "groups", format_args!("{groups} resource groups"))?;
        let (journals, mib) = (new.journals, new.journal_mib);
        field(out, "journals", format_args!("{journals} of {mib} MiB"))?;
        let locks = lock_settings(&self.lock_protocol, &self.lock_table);
        field(out, "locks", locks)?;
        field(out, "uuid", &self.uuid)?;
        for note in &new.notes {
            field(out, "note", note)?;
        }
        Ok(())
    }
}
