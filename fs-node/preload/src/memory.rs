//! The program's mappings of files on the volume. The node serves their page faults, so the program may only sync them
//! and unmap them whole.

use std::ffi::c_int;
use std::sync::Mutex;

use fs_node_filesystem::{Mapping, Node, NodeError, Protection, Share, Task};
use libc::{EINVAL, ENOTSUP};

use crate::files::{File, Way, unsigned};
use crate::halting::in_node;
use crate::pins;
use crate::process::{self, Errno, locked, require};

const PAGE_BYTES: usize = 4096;

/// The mappings with their inodes. The kernel's `vm.max_map_count` bounds them.
static MAPPINGS: Mutex<Vec<(Mapping, u64)>> = Mutex::new(Vec::new());

fn overlaps(mapping: &Mapping, addr: usize, len: usize) -> bool {
    mapping.addr() < addr.saturating_add(len.max(1)) && addr < mapping.addr() + mapping.len()
}

/// Returns whether the caller is the program (and not the node), and the range contains a mapped page of the volume.
pub(crate) fn is_mapped(addr: usize, len: usize) -> bool {
    process::may_have_files()
        && !process::is_forked()
        && in_node(|| {
            locked(&MAPPINGS)
                .iter()
                .any(|(it, _)| overlaps(it, addr, len))
        })
}

pub(crate) fn map(
    node: &Node,
    file: &File,
    len: usize,
    access: c_int,
    flags: c_int,
    offset: i64,
) -> Result<isize, Errno> {
    let share = match flags & !(libc::MAP_POPULATE | libc::MAP_NORESERVE) {
        libc::MAP_SHARED | libc::MAP_SHARED_VALIDATE => Share::Shared,
        libc::MAP_PRIVATE => Share::Private,
        _ => return Err(Errno(ENOTSUP)),
    };
    let protection = match access {
        libc::PROT_READ => Protection::Read,
        _ if access & !libc::PROT_READ == libc::PROT_WRITE => Protection::ReadWrite,
        _ => return Err(Errno(ENOTSUP)),
    };
    let writes = (share, protection) == (Share::Shared, Protection::ReadWrite);
    require(
        file.allows(Way::Read) && (!writes || file.allows(Way::Write)),
        libc::EACCES,
    )?;
    let len = len
        .checked_next_multiple_of(PAGE_BYTES)
        .ok_or(Errno(libc::ENOMEM))?;
    if writes {
        pins::before_mapping()?;
    }
    let mapped = node.map(file.inode, unsigned(offset)?, len, share, protection);
    let mapping = mapped.map_err(|error| match error {
        NodeError::Io(error) => error.into(),
        NodeError::System { source, .. } => source.into(),
        _ => Errno(EINVAL),
    })?;
    let addr = mapping.addr();
    locked(&MAPPINGS).push((mapping, file.inode));
    Ok(addr as isize)
}

pub(crate) fn unmap(addr: usize, len: usize) -> Result<c_int, Errno> {
    let mut all = locked(&MAPPINGS);
    let is_whole =
        |it: &Mapping| it.addr() == addr && it.len() / PAGE_BYTES == len.div_ceil(PAGE_BYTES);
    let at = all
        .iter()
        .position(|(it, _)| is_whole(it))
        .ok_or(Errno(ENOTSUP))?;
    let _mapping = all.swap_remove(at);
    drop(all);
    Ok(0)
}

/// Syncs the files that are mapped in a range.
pub(crate) fn sync(task: &Task, addr: usize, len: usize) -> Result<c_int, Errno> {
    let inode = |(it, inode): &(Mapping, u64)| overlaps(it, addr, len).then_some(*inode);
    let inodes = Vec::from_iter(locked(&MAPPINGS).iter().filter_map(inode));
    inodes.into_iter().try_for_each(|inode| task.sync(inode))?;
    Ok(0)
}
