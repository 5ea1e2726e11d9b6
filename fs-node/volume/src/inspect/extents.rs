//! `fs-node inspect extents`: prints the extents and holes of a file on a gfs2 volume, as a table or as JSON.

use std::io::Write;

use fs_core::gfs2::disk::Dinode;
use fs_core::gfs2::file::{self, Extent};
use glockwork_common::size;
use serde::Serialize;

use super::{InspectError, View, Which};

/// An extent or a hole, in blocks.
#[derive(Serialize)]
struct Run {
    start: u64,
    blocks: u64,
    address: Option<u64>,
}

impl Run {
    fn new(extent: &Extent) -> Self {
        Self {
            start: extent.blocks.start,
            blocks: extent.length(),
            address: extent.address,
        }
    }
}

pub(super) fn show(
    view: &View<'_>,
    which: &Which,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), InspectError> {
    let inode = view.find(which)?;
    let geometry = view.superblock.geometry;
    let size = inode
        .size
        .div_ceil(geometry.data_bytes(inode.is_directory()) as u64);
    let digits = |number: u64| number.to_string().len();
    let widths = [digits(size).max(10), digits(view.length).max(12)];
    let mut printer = Printer {
        json,
        printed: 0,
        widths,
        out,
    };
    let mut failed = None;
    printer.begin(&inode)?;
    // Preallocated blocks can lie past EOF.
    let end = geometry.reach(inode.height.into());
    for extent in file::extents(view.blocks, &inode, 0..end) {
        match extent {
            Ok(mut extent) => {
                // The last hole extends as far as the tree can address. Show only the part within the file's size.
                if extent.address.is_none() && extent.blocks.end == end {
                    extent.blocks.end = size.max(extent.blocks.start);
                }
                if !extent.blocks.is_empty() {
                    printer.run(&Run::new(&extent))?;
                }
            }
            Err(error) => failed = Some(error),
        }
    }
    printer.end()?;
    failed.map_or(Ok(()), |error| Err(view.error(error)))
}

/// Streams the output, which may not fit into memory.
struct Printer<'a> {
    json: bool,
    /// The number of runs printed so far.
    printed: u64,
    /// The column widths for block numbers and counts within the file, and for volume addresses.
    widths: [usize; 2],
    out: &'a mut dyn Write,
}

impl Printer<'_> {
    fn begin(&mut self, inode: &Dinode) -> std::io::Result<()> {
        let [blocks, address_width] = self.widths;
        let (number, bytes) = (inode.inum.address, size::brief(inode.size));
        if self.json {
            return write!(self.out, "[");
        }
        if inode.is_stuffed() {
            return writeln!(
                self.out,
                "inode {number}: {bytes}, stored in the inode's block"
            );
        }
        writeln!(self.out, "inode {number}: {bytes}")?;
        let heads = ["FILE BLOCK", "BLOCKS", "VOLUME BLOCK"];
        let [start, count, address] = heads;
        writeln!(
            self.out,
            "{start:>blocks$}  {count:>blocks$}  {address:>address_width$}"
        )
    }

    fn run(&mut self, run: &Run) -> Result<(), InspectError> {
        self.printed += 1;
        let Run { start, blocks, .. } = run;
        if self.json {
            let comma = if self.printed == 1 { "" } else { "," };
            write!(self.out, "{comma}\n  ")?;
            serde_json::to_writer(&mut *self.out, run)?;
            return Ok(());
        }
        let [width, address_width] = self.widths;
        let address = run.address.map(|address| address.to_string());
        let address = address.as_deref().unwrap_or("hole");
        writeln!(
            self.out,
            "{start:>width$}  {blocks:>width$}  {address:>address_width$}"
        )?;
        Ok(())
    }

    fn end(&mut self) -> std::io::Result<()> {
        match (self.json, self.printed) {
            (true, 0) => writeln!(self.out, "]"),
            (true, _) => writeln!(self.out, "\n]"),
            (false, _) => Ok(()),
        }
    }
}
