//! The final check of `fs-node demo` for lost or corrupted writes. Each task of the workload writes only its own
//! *region* of each file, and records what it has written there. After all nodes have stopped, this module reads every
//! region directly from the volume and compares it with these expected contents.

use std::path::Path;

use fs_node::gfs2::{Blocks, Error, directory, file, inode};
use glockwork_volume::{Access, Device, VolumeError};

use crate::laboratory::workload::expected::ExpectedContents;
use crate::laboratory::workload::files::{DIRECTORY, name_of};
use crate::laboratory::workload::layout::{Layout, PAGE_BYTES};
use crate::laboratory::workload::stamp::page_of;
use dlm_admin::nodes::Errors;

/// Compares the volume with the expected contents. Fails only if the volume cannot be read.
pub(crate) fn audit(
    path: &Path,
    layout: &Layout,
    ledgers: &[ExpectedContents],
) -> Result<Errors, VolumeError> {
    let device = Device::open(path, Access::Read)?;
    let root = device.superblock().root.address;
    let volume_error = |error| device.error(error);
    let files = look_up(&device, root, DIRECTORY).map_err(volume_error)?;
    let mut errors = Errors::default();
    let mut buf = vec![0; layout.region_pages() * PAGE_BYTES];
    for number in 0..layout.files {
        let name = name_of(number);
        let dinode = look_up(&device, files, &name).and_then(|at| inode(&device, at));
        let dinode = dinode.map_err(volume_error)?;
        for ledger in ledgers {
            let offset = layout.offset(ledger.writer(), 0) as u64;
            buf.fill(0);
            file::read(&device, &dinode, offset, &mut buf).map_err(volume_error)?;
            for page in 0..layout.region_pages() {
                ledger.check(layout, number, page, &page_of(&buf, page), &mut errors);
            }
        }
    }
    Ok(errors)
}

fn look_up(blocks: &dyn Blocks, parent: u64, name: &str) -> Result<u64, Error> {
    let parent = inode(blocks, parent)?;
    let entry = directory::look_up(blocks, &parent, name.as_bytes())?;
    Ok(entry.ok_or(Error::NotFound)?.inum.address)
}
