//! Checks a resource group, a region of a gfs2 volume, for damage. Its allocation bitmap has no checksum, so only the
//! counts in the group's header can expose damage there.

use crate::gfs2::disk::{BlockState, Group};
use crate::gfs2::{Blocks, Corrupt, Error};

use super::{Bitmap, Index, Part};

impl Index {
    /// Checks that the header of group `at` really belongs to that group, and that its counts agree with the bitmap.
    /// The caller holds the group's glock. This reads the whole bitmap, so call it once after the group was read from
    /// the disk.
    ///
    /// # Errors
    /// [`Error::Corrupt`]: blocks that the bitmap shows as free may be in use. [`Error::Io`].
    pub fn check_group(&self, blocks: &dyn Blocks, at: usize) -> Result<(), Error> {
        let (group, glock) = (self.groups()[at], self.glock(at));
        let header = Group::decode(&blocks.read(group.address, glock)?, group.address)?;
        let bad = |name, value| Err(Corrupt::field(group.address, name, value).into());
        // Old kernels leave this field 0.
        if header.data_start != 0 && header.data_start != group.data_start {
            return bad("rg_data0", header.data_start);
        }
        let bitmap = Bitmap::new(group, blocks.geometry());
        let (mut taken, mut dinodes) = (0, 0);
        for part in (0..bitmap.parts()).map(|nth| bitmap.part(nth)) {
            let bits = blocks.read_kind(part.block, glock, group.kind_of(part.block))?;
            let counts = count(&part, &bits);
            (taken, dinodes) = (taken + counts.0, dinodes + counts.1);
        }
        if header.free != group.data_blocks - taken {
            return bad("rg_free", header.free.into());
        }
        if header.dinodes != dinodes {
            return bad("rg_dinodes", header.dinodes.into());
        }
        Ok(())
    }
}

/// Counts a part's allocated blocks, and how many of those are inodes, linked or unlinked.
fn count(part: &Part, block: &[u8]) -> (u32, u32) {
    const PER_WORD: u32 = 32;
    /// The low bit of each block's two-bit state. The high bit is set for inodes.
    const LOW: u64 = 0x5555_5555_5555_5555;
    let words = part.blocks.len() as u32 / PER_WORD;
    let (mut taken, mut dinodes) = (0, 0);
    for word in block[part.bytes.start..][..words as usize * 8].chunks_exact(8) {
        let word = u64::from_le_bytes(word.try_into().expect("eight bytes"));
        taken += ((word | word >> 1) & LOW).count_ones();
        dinodes += (word & !LOW).count_ones();
    }
    for offset in part.blocks.start + words * PER_WORD..part.blocks.end {
        let state = part.state(block, offset);
        taken += u32::from(state != BlockState::Free);
        dinodes += u32::from(matches!(state, BlockState::Dinode | BlockState::Unlinked));
    }
    (taken, dinodes)
}
