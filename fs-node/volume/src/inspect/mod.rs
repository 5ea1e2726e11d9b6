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
pub(crate) use superblock::uuid;
pub(crate) use text::{count, fact, size, table};
pub use view::View;
pub use which::Which;

use crate::replay::Overlay;
use crate::{Access, Device, VolumeError};

/// Look at a volume that nobody has mounted: all of it, or one of its parts
///
/// Nothing is written. What journals have that is not in its place yet is shown as if it were.
#[derive(Clone, Debug, clap::Args)]
pub struct Inspect {
    /// The volume: an image or a block device
    pub image: PathBuf,
    /// Say it as JSON
    #[arg(long, global = true)]
    pub json: bool,
    /// What to look at; the volume as a whole where nothing is named
    #[command(subcommand)]
    pub part: Option<Part>,
}

/// A part of a volume.
#[derive(Clone, Debug, Subcommand)]
pub enum Part {
    /// The superblock, field by field
    Superblock,
    /// Everything that an inode says of itself, and its extended attributes
    Inode {
        /// Its number, or its path from the volume's root, such as /a/b; links are not followed
        #[arg(value_name = "NUMBER|PATH")]
        inode: Which,
    },
    /// Where a file's data lie, and where it has holes
    Extents {
        /// Its number, or its path from the volume's root, such as /a/b; links are not followed
        #[arg(value_name = "NUMBER|PATH")]
        inode: Which,
    },
    /// The resource groups: what is used in them, counted, and what they say of it themselves
    Rgrps,
    /// The journals: which are dirty, and what a replay would do
    Journals,
    /// What users and groups may have and have, and what their quotas say of that
    Quotas,
    /// All files
    ///
    /// As JSON with everything that a program sees of them on the mounted volume, checksums of their content
    /// included.
    Tree {
        /// Leave out the checksums, for which all data have to be read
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
        let done = self.look(&mut out);
        out.flush()?;
        done
    }

    fn look(&self, out: &mut dyn Write) -> Result<(), InspectError> {
        let device = Device::find(&self.image, Access::Read)?;
        // These two are shown as they are on disk, without a replay. They are needed most if nothing else is readable.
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
