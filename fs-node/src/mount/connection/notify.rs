//! Sends FUSE notifications, with which the daemon invalidates or updates the kernel's caches without a request from
//! the kernel. A notification fails if the kernel lacks its inode, or the FUSE connection has ended.

use std::ffi::OsStr;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::ptr;
use std::sync::Arc;

use fs_core::limits::PAGE_BYTES;
use fuser::{INodeNo, Notifier};

use super::mount_point::MountPoint;
use super::readers::Readers;
use super::synchronous::SyncOption;
use crate::mount::sync_device::SyncDevice;

/// The code of `FUSE_NOTIFY_STORE`.
const STORE: u32 = 4;

pub(crate) struct Kernel {
    pub(crate) notifier: Notifier,
    pub(crate) readers: Arc<Readers>,
    pub(crate) mount: MountPoint,
    pub(crate) sync_option: SyncOption,
    pub(crate) root: u64,
    pub(crate) sync_device: Option<SyncDevice>,
    /// Why `syncfs` cannot wait for this mount although it should. The mount then flushes each change.
    pub(crate) sync_warning: Option<String>,
}

impl Kernel {
    /// Invalidates a dentry, and detaches whatever is mounted on it. Waits for the kernel's lock on the directory.
    pub(crate) fn drop_name(&self, directory: u64, name: &[u8]) {
        let name = OsStr::from_bytes(name);
        let _ = self.notifier.inval_entry(self.node(directory), name);
    }

    /// Drops attributes and ACLs, without waiting.
    pub(crate) fn drop_attributes(&self, number: u64) {
        let _ = self.notifier.inval_inode(self.node(number), -1, 0);
    }

    /// Unmaps, writes back and drops pages, and the attributes too. Waits for requests that have the pages locked.
    pub(crate) fn drop_pages(&self, number: u64, pages: Range<u64>) {
        let byte = |page: u64| i64::try_from(page.saturating_mul(PAGE_BYTES as u64));
        if let Ok(start) = byte(pages.start) {
            // A length of 0 means up to EOF.
            let len = byte(pages.end).map_or(0, |end| end - start);
            let _ = self.notifier.inval_inode(self.node(number), start, len);
        }
    }

    /// Raises a file's size, then waits for the lock of its last page.
    ///
    /// This sends `FUSE_NOTIFY_STORE` for the last byte, from an unreadable address. The kernel sets the size, and then
    /// fails to copy the byte. A real byte could arrive after the page is in use again, and undo a program's change.
    pub(crate) fn raise_size(&self, number: u64, size: u64) {
        let head = store_header(number, size - 1, 1);
        let parts = [(head.as_ptr(), head.len()), (ptr::null(), 1)];
        let parts = parts.map(|(base, iov_len)| libc::iovec {
            iov_base: base.cast_mut().cast(),
            iov_len,
        });
        // SAFETY: the kernel only reads, and checks each address.
        unsafe { libc::writev(self.readers.device.as_raw_fd(), parts.as_ptr(), 2) };
    }

    /// Returns whether the kernel finds an inode by this number. It asks with a `FUSE_NOTIFY_STORE` of no bytes.
    pub(crate) fn has_inode(&self, number: u64) -> bool {
        rustix::io::write(&self.readers.device, &store_header(number, 0, 0))
            != Err(rustix::io::Errno::NOENT)
    }

    /// Asks the kernel to evict these inodes, if no program uses them.
    pub(crate) fn prune(&self, numbers: &[u64]) {
        const PRUNE: u32 = 9;
        let count = numbers.len() as u32;
        let mut message = [
            pair(32 + 8 * count, PRUNE),
            pair(0, 0),
            pair(count, 0),
            pair(0, 0),
        ]
        .concat();
        message.extend(numbers.iter().flat_map(|it| it.to_ne_bytes()));
        let _ = rustix::io::write(&self.readers.device, &message);
    }

    const fn node(&self, number: u64) -> INodeNo {
        if number == self.root {
            INodeNo::ROOT
        } else {
            INodeNo(number)
        }
    }
}

/// Encodes a `FUSE_NOTIFY_STORE` up to its `len` bytes of data.
fn store_header(number: u64, offset: u64, len: u32) -> Vec<u8> {
    let [unique, node, offset] = [0, number, offset].map(u64::to_ne_bytes);
    [
        &pair(40 + len, STORE)[..],
        &unique,
        &node,
        &offset,
        &pair(len, 0),
    ]
    .concat()
}

fn pair(first: u32, second: u32) -> Vec<u8> {
    [first.to_ne_bytes(), second.to_ne_bytes()].concat()
}
