//! Chooses the addresses and lengths of a new gfs2 volume's resource groups, as `mkfs.gfs2` does. A resource group
//! (`Section`) is a region of the volume: a header, an allocation bitmap, and the data blocks that the bitmap covers.

use alloc::vec::Vec;

use super::options::{FormatError, GROUP_MIB, Options, Stripe};
use super::section::Section;
use crate::gfs2::disk::{BlockHeader, Geometry, Group, IndexEntry, SUPERBLOCK_OFFSET};

/// The maximum number of resource groups, not counting those of the journals. Their index would take 96 MiB.
pub(super) const GROUPS_MAX: u64 = 1 << 20;

/// Returns how many data blocks a header and bitmap of `length` blocks can cover.
const fn capacity(geometry: Geometry, length: u32) -> u32 {
    let head = geometry.block_bytes() - Group::BYTES;
    let rest = geometry.block_bytes() - BlockHeader::BYTES;
    4 * (head as u32 + (length - 1) * rest as u32)
}

/// Returns how many blocks of header and bitmap it takes to cover `data` data blocks.
fn bitmap_length(geometry: Geometry, data: u32) -> u32 {
    let more = data.saturating_sub(capacity(geometry, 1));
    1 + more.div_ceil(capacity(geometry, 2) - capacity(geometry, 1))
}

/// Builds the index entry for a resource group of `length` blocks at `address`. The number of data blocks is rounded
/// down to a multiple of four, because a bitmap byte covers four blocks and only whole bytes are used.
pub(super) fn entry(geometry: Geometry, address: u64, length: u32) -> IndexEntry {
    let whole = |blocks: u32| blocks & !3;
    // Set aside one block for the header, and as many further bitmap blocks as the remaining blocks need.
    let more = (0..).find(|&more| capacity(geometry, 1 + more) >= whole(length - more));
    let data = whole(length - 1 - more.expect("a long enough bitmap covers the group"));
    let bitmap = bitmap_length(geometry, data);
    IndexEntry {
        address,
        length: bitmap,
        data_start: address + u64::from(bitmap),
        data_blocks: data,
        bitmap_bytes: data / 4,
    }
}

/// The alignment of resource groups, in blocks. Each group starts at a multiple of the stripe unit, and one unit
/// further into the stripe than the previous group, so that their headers are not all on the same device.
struct Alignment {
    unit: u32,
    width: u32,
}

impl Alignment {
    fn length(&self, blocks: u32) -> u32 {
        blocks.next_multiple_of(self.width.max(1)) + self.unit
    }
}

/// Resource groups placed back to back, from the first aligned block after the superblock.
struct GroupList<'a> {
    options: &'a Options,
    next: u64,
    sections: Vec<Section>,
}

impl GroupList<'_> {
    fn append(&mut self, count: u32, length: u32) -> Result<(), FormatError> {
        for _ in 0..count {
            let end = self.next + u64::from(length);
            // The smallest group has a header and the four blocks that one bitmap byte covers.
            if length < 5 || end > self.options.blocks {
                return Err(FormatError::Full);
            }
            let entry = entry(self.options.geometry, self.next, length);
            self.sections.push(Section::new(entry, length));
            self.next = end;
        }
        Ok(())
    }
}

/// Lays out a volume's resource groups: first one group for each journal, which needs `journal` blocks, and then the
/// ordinary groups.
pub(super) fn place(options: &Options, journal: u32) -> Result<Vec<Section>, FormatError> {
    let geometry = options.geometry;
    let Stripe { unit, width } = options.stripe.unwrap_or(Stripe { unit: 0, width: 0 });
    let alignment = Alignment { unit, width };
    let superblock = SUPERBLOCK_OFFSET >> geometry.block_shift();
    let mut list = GroupList {
        options,
        next: (superblock + 1).next_multiple_of(u64::from(unit).max(1)),
        sections: Vec::new(),
    };
    let data = journal.next_multiple_of(4);
    let length = alignment.length(data + bitmap_length(geometry, data));
    list.append(options.journals, length)?;
    for (count, length) in divide(options, &alignment, options.blocks - list.next)? {
        list.append(count, length)?;
    }
    let last = list.sections.last_mut();
    last.expect("a volume has a journal").skip = 0;
    Ok(list.sections)
}

/// Divides `space` blocks into resource groups (`lgfs2_rgrps_plan`), and returns two pairs of a count and a length in
/// blocks.
///
/// Uses as many groups of the target length as fit, if that leaves at most a stripe's width unused. Otherwise adds one
/// group, and shortens the groups until together they take less than `space`: all by the same number of steps, and the
/// last ones by one step more. A step is a stripe's width, or one block if there are no stripes.
fn divide(
    options: &Options,
    alignment: &Alignment,
    space: u64,
) -> Result<[(u32, u32); 2], FormatError> {
    let shift = 20 - options.geometry.block_shift();
    let step = alignment.width.max(1);
    let mut wanted = options.group_mib << shift;
    let mut length = alignment.length(wanted);
    while length > GROUP_MIB.end() << shift {
        let less = wanted.checked_sub(alignment.width + 1);
        wanted = less.ok_or(FormatError::Stripe)?;
        length = alignment.length(wanted);
    }
    let (count, rest) = (space / u64::from(length), space % u64::from(length));
    if count >= GROUPS_MAX {
        return Err(FormatError::Groups);
    }
    if rest <= alignment.width.into() {
        return Ok([(count as u32, length), (0, 0)]);
    }
    let count = count + 1;
    let excess = count * u64::from(length) - space;
    // Every group loses `all` steps, and the last `some` groups lose one more.
    let all = excess / (count * u64::from(step));
    let some = excess % (count * u64::from(step)) / u64::from(step) + 1;
    let length = length - all as u32 * step;
    Ok([
        ((count - some) as u32, length),
        (some as u32, length.saturating_sub(step)),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gfs2::disk::Time;

    fn lengths(blocks: u64, stripe: Option<Stripe>) -> Vec<u32> {
        let geometry = Geometry::new(4096).expect("a block size");
        let mut options = Options::new(geometry, blocks, Time::default());
        options.stripe = stripe;
        let sections = place(&options, 2053).expect("the groups fit");
        let pairs = sections.windows(2);
        pairs
            .map(|pair| (pair[1].entry.address - pair[0].entry.address) as u32)
            .collect()
    }

    #[test]
    fn ordinary_groups_get_nearly_equal_lengths() {
        // 256 MiB are 65,536 blocks.
        let lengths = lengths(1 << 18, None);
        assert_eq!(lengths[0], 2057);
        assert!(lengths[1..].iter().all(|&length| length > 64_000));
        assert!(lengths[1..].windows(2).all(|pair| pair[0] - pair[1] <= 1));
    }

    #[test]
    fn a_bitmap_covers_the_whole_group() {
        for bytes in [512, 1024, 2048, 4096] {
            let geometry = Geometry::new(bytes).expect("a block size");
            for length in (5..5000).chain(1_000_000..1_002_000) {
                let entry = entry(geometry, 100, length);
                let room = capacity(geometry, entry.length);
                assert!(room >= entry.data_blocks && entry.data_blocks > 0);
                let end = entry.data_start + u64::from(entry.data_blocks);
                assert!(end <= 100 + u64::from(length), "{bytes} {length}");
                assert!(end + 6 > 100 + u64::from(length), "{bytes} {length}");
            }
        }
    }

    #[test]
    fn a_stripe_wider_than_a_group_is_refused() {
        let geometry = Geometry::new(4096).expect("a block size");
        let mut options = Options::new(geometry, 1 << 24, Time::default());
        options.stripe = Some(Stripe {
            unit: 1 << 18,
            width: 1 << 19,
        });
        assert_eq!(place(&options, 2053).err(), Some(FormatError::Stripe));
    }
}
