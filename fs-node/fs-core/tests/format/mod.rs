//! Tests making a gfs2 volume (mkfs) and growing it. `reference` compares our mkfs with `mkfs.gfs2`.
//!
//! `GLOCKWORK_LONG=1` also tests large volumes.

mod growth;
mod reference;

use fs_core::gfs2::disk::{Geometry, Time};
use fs_core::gfs2::format::{FormatError, Options, lay_out};

use crate::volume::Volume;

fn options(block_bytes: u32, mib: u64) -> Options {
    let geometry = Geometry::new(block_bytes).expect("a block size");
    let blocks = mib << (20 - geometry.block_shift());
    Options::new(geometry, blocks, Time::default())
}

/// The minimum is 16 MiB, because the smallest journal has 8 MiB and may take at most half of the volume.
#[test]
fn the_smallest_volume_is_sound() {
    for size in [512, 1024, 2048, 4096] {
        let too_small = lay_out(&options(size, 15)).err();
        let expected = FormatError::TooSmall {
            journals: 1,
            mib: 16,
        };
        assert_eq!(too_small, Some(expected));
        let layout = lay_out(&options(size, 16)).expect("a volume");
        let written = layout.blocks().count() as u64;
        assert_eq!(written, layout.blocks_to_write());
        Volume::new(layout.image(), layout.superblock().clone()).check();
    }
}
