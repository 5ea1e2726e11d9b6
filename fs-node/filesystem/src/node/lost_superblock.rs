//! Reconstructs a lost superblock, so that `--read-only` can rescue the files.
//!
//! An inode holds its own block number, which gives the block size, and distinguishes the inode from a copy in a
//! journal or an image. Only two directories are their own parents: the master directory and the root. mkfs puts them
//! after the journals, in that order.

use std::io;
use std::sync::Arc;

use fs_core::gfs2::directory;
use fs_core::gfs2::disk::{
    BlockHeader, Dinode, DinodeFlags, FORMAT_MAX, Geometry, Inum, SUPERBLOCK_OFFSET, Superblock,
};

use crate::store::{Overlay, Store, read_block};
use crate::volume::{Uncached, Volume};

const SECTOR_BYTES: usize = 512;
const CHUNK_BYTES: u64 = 1 << 20;

/// The search ends after this many consecutive bytes without metadata. The journals before the root directory contain
/// no such gap, so the root cannot come after a gap.
const GAP_BYTES_MAX: u64 = 64 << 20;

/// Returns the device with a superblock in memory, or `None` if it has no root directory either.
pub(super) fn replace(device: &Arc<dyn Store>) -> io::Result<Option<Arc<dyn Store>>> {
    // The superblock's page may be lost because it cannot be read.
    let mut at = SUPERBLOCK_OFFSET + fs_core::limits::PAGE_BYTES as u64;
    let (mut last_metadata, mut master) = (0, None);
    while at < device.size().min(last_metadata + GAP_BYTES_MAX) {
        let bytes = CHUNK_BYTES.min(device.size() - at) as usize;
        let chunk = read_block(&**device, at, bytes)?;
        for start in (0..bytes).step_by(SECTOR_BYTES) {
            let offset = at + start as u64;
            if BlockHeader::decode(&chunk[start..]).is_none() {
                continue;
            }
            last_metadata = offset;
            let Some((geometry, found)) = directory_at(offset, &chunk[start..]) else {
                continue;
            };
            let store = with_superblock(device, geometry, master.unwrap_or_default(), found.inum)?;
            if !is_own_parent(&store, &found) {
                continue;
            }
            if !found.flags.contains(DinodeFlags::SYSTEM) {
                return Ok(Some(store));
            }
            master.get_or_insert(found.inum);
        }
        at += CHUNK_BYTES;
    }
    Ok(None)
}

/// Decodes the directory whose inode begins at this offset, if there is one.
fn directory_at(offset: u64, bytes: &[u8]) -> Option<(Geometry, Dinode)> {
    let geometries = [512, 1024, 2048, 4096].into_iter().flat_map(Geometry::new);
    let mut fitting = geometries.filter(|it| offset.is_multiple_of(it.block_bytes() as u64));
    fitting.find_map(|geometry| {
        let block = bytes.get(..geometry.block_bytes())?;
        let dinode = Dinode::decode(block, offset >> geometry.block_shift()).ok()?;
        dinode.is_directory().then_some((geometry, dinode))
    })
}

fn is_own_parent(store: &Arc<dyn Store>, dinode: &Dinode) -> bool {
    Volume::open(Arc::clone(store), None).is_ok_and(|volume| {
        let parent = directory::look_up(&Uncached::new(&volume), dinode, b"..");
        matches!(parent, Ok(Some(parent)) if parent.inum.address == dinode.inum.address)
    })
}

fn with_superblock(
    device: &Arc<dyn Store>,
    geometry: Geometry,
    master: Inum,
    root: Inum,
) -> io::Result<Arc<dyn Store>> {
    let superblock = Superblock {
        format: FORMAT_MAX,
        geometry,
        master,
        root,
        lock_protocol: "lock_nolock".into(),
        lock_table: "rescue:rescue".into(),
        uuid: [0; 16],
    };
    let mut block = vec![0; geometry.block_bytes()];
    superblock.encode(&mut block);
    let mut overlay = Overlay::new(Arc::clone(device), geometry.block_bytes())?;
    overlay.replace(SUPERBLOCK_OFFSET >> geometry.block_shift(), &block)?;
    Ok(Arc::new(overlay))
}
