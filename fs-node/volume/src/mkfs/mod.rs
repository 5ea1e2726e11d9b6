//! `fs-node mkfs`: makes a volume, as `mkfs.gfs2` does.

pub(crate) mod arguments;
mod blkid;
mod content;
mod error;
mod report;
mod target;
mod topology;

use std::io::Write;
use std::path::{Path, PathBuf};

use fs_core::gfs2::disk::{FORMAT_MAX, Geometry};
use fs_core::gfs2::format::{self, Options, Stripe};

pub use arguments::{Extended, Size, Uuid};
pub use error::MkfsError;
pub use report::Report;

use crate::inspect::write_json;
use crate::replay::now;
use arguments::{Alignment, apply_extended, mebibytes};
use target::Target;

/// Create a gfs2 volume
///
/// The volume's layout and the options follow mkfs.gfs2.
#[derive(Clone, Debug, clap::Args)]
pub struct Mkfs {
    /// Block device or file; a missing file is created if you give SIZE
    pub device: PathBuf,
    /// Volume size in blocks, or in bytes with a unit such as 64m or 2t [default: the whole device]
    pub size: Option<Size>,
    /// Block size in bytes: 512, 1024, 2048 or 4096
    #[arg(short, value_name = "BYTES", default_value = "4096", value_parser = geometry)]
    pub block_size: Geometry,
    /// Number of journals; each node that mounts the volume needs one
    #[arg(short, value_name = "N", default_value_t = 1)]
    pub journals: u32,
    /// Size of each journal in MiB, 8 to 1024 [default: depends on the volume's size]
    #[arg(short = 'J', value_name = "MIB", value_parser = mebibytes)]
    pub journal_size: Option<u32>,
    /// Size of each node's quota change file in MiB, 1 to 64
    #[arg(short = 'c', value_name = "MIB", value_parser = mebibytes, default_value_t = 1)]
    pub quota_change_size: u32,
    /// Approximate size of a resource group in MiB, 32 to 2048
    #[arg(short = 'r', value_name = "MIB", value_parser = mebibytes, default_value_t = 256)]
    pub group_size: u32,
    /// Default locking protocol: lock_dlm, or lock_nolock for a single node
    #[arg(short = 'p', value_name = "PROTOCOL", default_value = "lock_dlm")]
    pub lock_protocol: String,
    /// Lock table: the names of the cluster and the volume [default with lock_dlm: glockwork and a unique name]
    #[arg(short = 't', value_name = "CLUSTER:VOLUME")]
    pub lock_table: Option<String>,
    /// UUID of the volume [default: random]
    #[arg(short = 'U', value_name = "UUID")]
    pub uuid: Option<Uuid>,
    /// More options: format=1801|1802, sunit=BYTES and swidth=BYTES of a striped device, align=0|1,
    /// root_inherit_jdata=0|1
    #[arg(short = 'o', value_name = "KEY=VALUE,...", value_delimiter = ',')]
    pub extended: Vec<Extended>,
    /// Overwrite existing data on the device
    #[arg(short = 'O', long = "override")]
    pub overwrite: bool,
    /// Keep an existing gfs2 volume unchanged, even if it does not match the other options
    #[arg(long, conflicts_with = "overwrite")]
    pub if_missing: bool,
    /// Do not discard the device's blocks first
    #[arg(short = 'K')]
    pub keep_blocks: bool,
    /// Print no report
    #[arg(short, conflicts_with = "json")]
    pub quiet: bool,
    /// Print the report as JSON
    #[arg(long)]
    pub json: bool,
}

fn geometry(text: &str) -> Result<Geometry, String> {
    let bytes = match text.parse() {
        Ok(Size::Blocks(bytes) | Size::Bytes(bytes)) => bytes.try_into().ok(),
        Err(_) => None,
    };
    let geometry = bytes.and_then(Geometry::new);
    geometry.ok_or_else(|| "a block must have 512, 1024, 2048 or 4096 bytes".into())
}

impl Mkfs {
    /// Makes the volume, and prints the report.
    ///
    /// # Errors
    /// [`MkfsError`]. Nothing was written, unless it is [`MkfsError::Io`] or `MkfsError::Output`.
    pub fn run(&self, out: &mut dyn Write) -> Result<(), MkfsError> {
        let report = self.make()?;
        if self.json {
            write_json(out, &report)?;
        } else if !self.quiet {
            report.write_text(out)?;
        }
        Ok(())
    }

    /// Makes the volume.
    ///
    /// # Errors
    /// As [`Self::run`].
    pub fn make(&self) -> Result<Report, MkfsError> {
        let mut target = Target::find(&self.device, self.block_size)?;
        let found = target.content()?;
        if self.if_missing
            && let Some(superblock) = found.superblock()
        {
            return Ok(Report::of_found(&self.device, superblock));
        }
        if !self.overwrite
            && let Some(what) = target.occupant(&found)?
        {
            return Err(MkfsError::Occupied {
                path: self.device.clone(),
                what,
            });
        }
        let options = self.options(&target)?;
        let layout = format::lay_out(&options).map_err(|source| MkfsError::Format {
            path: self.device.clone(),
            source,
        })?;
        target.write(&layout, !self.keep_blocks)?;
        Ok(Report::of_made(&self.device, &layout, target.notes()))
    }

    fn options(&self, target: &Target) -> Result<Options, MkfsError> {
        let uuid = match self.uuid {
            Some(uuid) => uuid,
            None => Uuid::random()?,
        };
        let lock_table = match &self.lock_table {
            Some(table) => table.clone(),
            None if self.lock_protocol == "lock_dlm" => default_lock_table(&self.device, uuid),
            None => String::new(),
        };
        let mut options = Options {
            format: FORMAT_MAX,
            lock_protocol: self.lock_protocol.clone(),
            lock_table,
            uuid: uuid.0,
            journals: self.journals,
            journal_mib: self.journal_size,
            quota_change_mib: self.quota_change_size,
            group_mib: self.group_size,
            ..Options::new(self.block_size, target.blocks(self.size)?, now())
        };
        let alignment = apply_extended(&self.extended, &mut options);
        options.stripe = match alignment {
            Alignment::Device => target.stripe(),
            Alignment::None => None,
            Alignment::Bytes { unit, width } => {
                // A size that is not a whole number of blocks becomes 0, which the layout rejects.
                let blocks = |bytes: u64| {
                    let is_whole = bytes.is_multiple_of(self.block_size.block_bytes() as u64);
                    let blocks = bytes >> self.block_size.block_shift();
                    u32::try_from(blocks).ok().filter(|_| is_whole).unwrap_or(0)
                };
                let (unit, width) = (blocks(unit), blocks(width));
                Some(Stripe { unit, width })
            }
        };
        Ok(options)
    }
}

/// Generates a default lock table name. It includes a part of the UUID, because the nodes of two volumes with the same
/// name would wait for each other's locks.
fn default_lock_table(device: &Path, uuid: Uuid) -> String {
    /// A volume's name may have 30 bytes, of which a hyphen and eight digits of the UUID take nine.
    const STEM_BYTES_MAX: usize = 21;
    let stem = device.file_stem().unwrap_or_default().to_string_lossy();
    let is_known = |letter: &char| letter.is_ascii_alphanumeric() || "-_".contains(*letter);
    let mut name: String = stem.chars().filter(is_known).take(STEM_BYTES_MAX).collect();
    if name.is_empty() {
        name.push_str("volume");
    }
    let digits = uuid.to_string();
    format!("glockwork:{name}-{}", &digits[..8])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_lock_table_has_the_file_name_and_a_uuid_prefix() {
        let uuid: Uuid = "1b4e28ba-2fa1-11d2-883f-b9a761bde3fb"
            .parse()
            .expect("a UUID");
        for (path, table) in [
            ("/srv/shared.img", "glockwork:shared-1b4e28ba"),
            ("/srv/ä", "glockwork:volume-1b4e28ba"),
            (
                "a_name_that_is_much_too_long",
                "glockwork:a_name_that_is_much_t-1b4e28ba",
            ),
        ] {
            assert_eq!(default_lock_table(Path::new(path), uuid), table);
        }
    }
}
