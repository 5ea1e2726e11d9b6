//! `fs-node inspect`: prints the contents of a volume.
//!
//! The volume is never written and need not be mounted. Dirty journals are replayed in memory, so the output matches
//! what a kernel would show after mounting the volume.

mod error;
mod extents;
mod groups;
mod inode;
mod journals;
mod quotas;
mod summary;
mod superblock;
mod text;
mod tree;
mod view;
mod which;

use std::io::{BufWriter, Write};
use std::path::PathBuf;

use clap::Subcommand;

pub use error::InspectError;
pub(crate) use text::{count, field, lock_settings, write_json};
pub use view::View;
pub use which::Which;

use crate::replay::Overlay;
use crate::{Access, Device, VolumeError};

/// Show a summary of an unmounted volume, or one of its parts
///
/// The command writes nothing. It shows the volume as if dirty journals had been replayed, except that the subcommands
/// superblock and journals show what is on disk.
#[derive(Clone, Debug, clap::Args)]
pub struct Inspect {
    /// The volume: an image or a block device
    pub image: PathBuf,
    /// Print the result as JSON
    #[arg(long, global = true)]
    pub json: bool,
    /// The part to show; a summary of the volume if none is named
    #[command(subcommand)]
    pub part: Option<Part>,
}

/// A part of a volume.
#[derive(Clone, Debug, Subcommand)]
pub enum Part {
    /// Show the superblock's fields
    #[command(after_long_help = "Examples:\n  fs-node inspect volume.img superblock")]
    Superblock,
    /// Show an inode's fields and extended attributes
    #[command(after_long_help = "Examples:\n  fs-node inspect volume.img inode /a/b")]
    Inode {
        /// Inode number, or path from the volume's root, such as /a/b; symbolic links are not followed
        #[arg(value_name = "NUMBER|PATH")]
        inode: Which,
    },
    /// Show a file's extents and holes
    #[command(after_long_help = "Examples:\n  fs-node inspect volume.img extents /a/b")]
    Extents {
        /// Inode number, or path from the volume's root, such as /a/b; symbolic links are not followed
        #[arg(value_name = "NUMBER|PATH")]
        inode: Which,
    },
    /// Show each resource group's usage, as counted in its bitmaps and as recorded in its header
    #[command(after_long_help = "Examples:\n  fs-node inspect volume.img rgrps")]
    Rgrps,
    /// Show which journals are dirty, and what a replay would do
    #[command(after_long_help = "Examples:\n  fs-node inspect volume.img journals")]
    Journals,
    /// Show the limits, actual usage and recorded usage of users and groups
    #[command(after_long_help = "Examples:\n  fs-node inspect volume.img quotas")]
    Quotas,
    /// List all files
    ///
    /// With --json, include everything that a program would see of each file on the mounted volume, and a checksum of
    /// its content.
    #[command(after_long_help = "Examples:\n  fs-node inspect volume.img tree --json")]
    Tree {
        /// Omit the checksums, which require reading all data
        #[arg(long)]
        no_content: bool,
    },
}

impl Inspect {
    /// Inspects the volume and prints the result.
    ///
    /// # Errors
    /// [`InspectError`]. If the volume is damaged, everything readable is printed first.
    pub fn run(&self, out: &mut dyn Write) -> Result<(), InspectError> {
        let mut out = BufWriter::new(out);
        let done = self.open_and_show(&mut out);
        out.flush()?;
        done
    }

    fn open_and_show(&self, out: &mut dyn Write) -> Result<(), InspectError> {
        let device = Device::find(&self.image, Access::Read)?;
        // The superblock and the journals are shown as they are on disk, without a replay. They matter most when
        // nothing else is readable.
        if let Some(Part::Superblock | Part::Journals) = self.part {
            return self.show(&View::of_device(&device, &self.image), out);
        }
        match Overlay::new(device) {
            Ok(overlay) => self.show(&View::of_overlay(&overlay, &self.image), out),
            Err(error) => self.show_damaged(error, out),
        }
    }

    fn show(&self, view: &View<'_>, out: &mut dyn Write) -> Result<(), InspectError> {
        view.show(self.part.as_ref(), self.json, out)
    }

    /// Shows the volume without a replay, then returns the reason: a journal, the resource group index or a system file
    /// is unreadable.
    fn show_damaged(&self, error: VolumeError, out: &mut dyn Write) -> Result<(), InspectError> {
        let device = Device::open(&self.image, Access::Read)
            .or_else(|_| Device::find(&self.image, Access::Read))?;
        self.show(&View::of_device(&device, &self.image), out)?;
        Err(InspectError::NotReplayed(error))
    }
}

impl View<'_> {
    /// Prints one part of the volume, or a summary.
    ///
    /// # Errors
    /// [`InspectError`], after printing all that is readable.
    pub fn show(
        &self,
        part: Option<&Part>,
        json: bool,
        out: &mut dyn Write,
    ) -> Result<(), InspectError> {
        match part {
            None => summary::show(self, json, out),
            Some(Part::Superblock) => superblock::show(self, json, out),
            Some(Part::Inode { inode }) => inode::show(self, inode, json, out),
            Some(Part::Extents { inode }) => extents::show(self, inode, json, out),
            Some(Part::Rgrps) => groups::show(self, json, out),
            Some(Part::Journals) => journals::show(self, json, out),
            Some(Part::Quotas) => quotas::show(self, json, out),
            Some(Part::Tree { no_content }) => tree::show(self, json, !no_content, out),
        }
    }
}
