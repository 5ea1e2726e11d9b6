//! Finds the mappings through which a program can change a file. FUSE sends no request for `mmap`, so they are known
//! only from the text of `/proc/PID/maps`.

use std::ops::Range;

use super::system_call::hex;

pub(crate) struct Mapping<'a> {
    pub(crate) addresses: Range<u64>,
    /// The major and minor number, as in `00:2f`.
    pub(crate) device: &'a str,
    pub(crate) inode: u64,
}

/// Lists the mappings that are both shared and writable.
pub(crate) fn writable_mappings(maps: &str) -> impl Iterator<Item = Mapping<'_>> {
    maps.lines().filter_map(|line| {
        let fields = Vec::from_iter(line.split(' ').take(5));
        let &[range, "rw-s" | "rwxs" | "-w-s" | "-wxs", _, device, inode] = &fields[..] else {
            return None;
        };
        let (start, end) = range.split_once('-')?;
        Some(Mapping {
            addresses: hex(start)?..hex(end)?,
            device,
            inode: inode.parse().ok()?,
        })
    })
}
