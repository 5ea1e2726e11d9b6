//! `fs-node inspect rgrps`: prints each gfs2 resource group's usage from its bitmap, and compares it with its header.

use std::io::Write;

use fs_core::gfs2::Error;
use fs_core::gfs2::disk::{BlockHeader, BlockKind, BlockState, Group, GroupFlags, IndexEntry};
use fs_core::gfs2::space::{Bitmap, Part};
use serde::Serialize;

use super::{InspectError, View};

/// The number of cells in a group's usage bar, one character each.
const CELLS: usize = 16;

/// How full a cell is: empty, under one third, under two thirds, not quite full, and full.
const SHADES: [char; 5] = ['·', '░', '▒', '▓', '█'];

/// A group's block counts: by state, and as (used, total) for each cell of its usage bar.
#[derive(Default)]
struct BlockCounts {
    states: [u32; 4],
    cells: [(u32, u32); CELLS],
}

impl BlockCounts {
    const fn of(&self, state: BlockState) -> u32 {
        self.states[state as usize]
    }

    /// Counts the part of a bitmap that lies in one block.
    fn add(&mut self, part: &Part, block: &[u8], all: u32) {
        let bytes = &block[part.bytes.clone()];
        for (first, &byte) in part.blocks.clone().step_by(4).zip(bytes) {
            let count = (part.blocks.end - first).min(4);
            let cell = (u64::from(first) * CELLS as u64 / u64::from(all)) as usize;
            for shift in 0..count {
                let state = BlockState::of_bits(byte >> (2 * shift));
                self.states[state as usize] += 1;
                self.cells[cell].0 += u32::from(state != BlockState::Free);
            }
            self.cells[cell].1 += count;
        }
    }

    fn usage_bar(&self) -> String {
        let shade = |&(used, all): &(u32, u32)| match used {
            0 => SHADES[0],
            _ if used == all => SHADES[4],
            _ => SHADES[1 + (u64::from(used) * 3 / u64::from(all)) as usize],
        };
        self.cells
            .iter()
            .filter(|cell| cell.1 > 0)
            .map(shade)
            .collect()
    }
}

/// A resource group in the JSON output.
#[derive(Serialize)]
struct Document {
    address: u64,
    length: u32,
    data_start: u64,
    data_blocks: u32,
    /// Counted in the bitmap.
    free: u32,
    used: u32,
    dinodes: u32,
    unlinked: u32,
    /// The values recorded in the group's header.
    header: Header,
    /// Whether the header agrees with the bitmap.
    matches: bool,
}

#[derive(Serialize)]
struct Header {
    free: u32,
    dinodes: u32,
    flags: Vec<String>,
    generation: u64,
}

impl Document {
    fn new(group: &IndexEntry, header: &Group, counts: &BlockCounts) -> Self {
        let flags = header.flags & GroupFlags::all();
        let (free, dinodes) = (counts.of(BlockState::Free), counts.of(BlockState::Dinode));
        let unlinked = counts.of(BlockState::Unlinked);
        Self {
            address: group.address,
            length: group.length,
            data_start: group.data_start,
            data_blocks: group.data_blocks,
            free,
            used: counts.of(BlockState::Used),
            dinodes,
            unlinked,
            header: Header {
                free: header.free,
                dinodes: header.dinodes,
                flags: flags
                    .iter_names()
                    .map(|(name, _)| name.to_lowercase())
                    .collect(),
                generation: header.generation,
            },
            // The header counts an unlinked inode until it is freed.
            matches: (header.free, header.dinodes) == (free, dinodes + unlinked),
        }
    }
}

fn read(view: &View<'_>, at: usize) -> Result<(Group, BlockCounts), Error> {
    let group = view.index.groups()[at];
    let glock = view.index.glock(at);
    let header = view.blocks.read(group.address, glock)?;
    let header = Group::decode(&header, group.address)?;
    let bitmap = Bitmap::new(group, view.superblock.geometry);
    let mut counts = BlockCounts::default();
    for index in 0..bitmap.parts() {
        let part = bitmap.part(index);
        let block = view.blocks.read(part.block, glock)?;
        if index > 0 {
            BlockHeader::expect(&block, part.block, BlockKind::Bitmap)?;
        }
        counts.add(&part, &block, group.data_blocks);
    }
    Ok((header, counts))
}

pub(super) fn show(view: &View<'_>, json: bool, out: &mut dyn Write) -> Result<(), InspectError> {
    let groups = view.index.groups();
    // Compute the column widths from the index, so that each line can be printed as soon as its group is read.
    let last = groups.last().map_or(0, |group| group.address);
    let digits = last.to_string().len().max("ADDRESS".len());
    let most = groups.iter().map(|group| group.data_blocks).max();
    let width = most.unwrap_or(0).to_string().len().max("UNLINKED".len());
    if json {
        write!(out, "[")?;
    } else {
        writeln!(
            out,
            "{:>digits$}  {:>width$}  {:>width$}  {:>width$}  {:>width$}  {:>width$}  FULLNESS",
            "ADDRESS", "BLOCKS", "FREE", "USED", "DINODES", "UNLINKED"
        )?;
    }
    let mut damaged = Vec::new();
    for (at, group) in groups.iter().enumerate() {
        let comma = if at == 0 { "\n  " } else { ",\n  " };
        let (header, counts) = match read(view, at) {
            Ok(found) => found,
            Err(error) => {
                let error = error.to_string();
                match json {
                    true => {
                        let group = serde_json::json!({ "address": group.address, "error": error });
                        write!(out, "{comma}{group}")?;
                    }
                    false => writeln!(out, "{:>digits$}  {error}", group.address)?,
                }
                damaged.push(error);
                continue;
            }
        };
        let document = Document::new(group, &header, &counts);
        let header_text = format!(
            "its header says {} free, {} dinodes",
            header.free, header.dinodes
        );
        if json {
            write!(out, "{comma}{}", serde_json::to_string(&document)?)?;
        } else {
            let Document {
                address,
                data_blocks,
                free,
                used,
                dinodes,
                unlinked,
                ..
            } = document;
            let usage_bar = counts.usage_bar();
            let mark = (!document.matches).then(|| format!("  ! {header_text}"));
            let mark = mark.unwrap_or_default();
            writeln!(
                out,
                "{address:>digits$}  {data_blocks:>width$}  {free:>width$}  {used:>width$}  \
                 {dinodes:>width$}  {unlinked:>width$}  {usage_bar}{mark}"
            )?;
        }
        if !document.matches {
            damaged.push(format!(
                "resource group {}: {header_text}, but its bitmap differs",
                group.address
            ));
        }
    }
    if json {
        writeln!(out, "\n]")?;
    }
    view.damage(damaged.len() as u64, damaged.first())
}

#[cfg(test)]
mod tests {
    use fs_core::gfs2::disk::Geometry;

    use super::*;

    #[test]
    fn counts_and_usage_bar_match_the_bitmap() {
        let geometry = Geometry::new(512).expect("a block size");
        let group = IndexEntry {
            address: 100,
            length: 2,
            data_start: 102,
            data_blocks: 1541,
            bitmap_bytes: 388,
        };
        let bitmap = Bitmap::new(group, geometry);
        let mut blocks = [vec![0; 512], vec![0; 512]];
        let states = [BlockState::Used, BlockState::Dinode, BlockState::Unlinked];
        for offset in 0..770 {
            let part = bitmap.part_of(offset);
            let block = &mut blocks[(part.block - 100) as usize];
            part.set(block, offset, states[offset as usize % 3]);
        }
        // Bits after the group's last block must be ignored.
        blocks[1][24 + 3] |= 0xfc;
        let mut counts = BlockCounts::default();
        for (index, block) in (0..).zip(&blocks) {
            counts.add(&bitmap.part(index), block, group.data_blocks);
        }
        assert_eq!(counts.states, [771, 257, 256, 257]);
        assert_eq!(counts.usage_bar(), "███████▓········");
    }
}
