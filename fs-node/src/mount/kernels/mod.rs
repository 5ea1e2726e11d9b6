//! Works around the bugs and missing features of particular kernels. A workaround can be removed once we support none
//! of the affected versions.
//!
//! | Linux | problem | workaround |
//! |---|---|---|
//! | before 6.5 | The kernel cannot put a mount beneath another mount. | the *cover* in `../fuse/replacement.rs` |
//! | before 6.6 | The kernel does not write dirty pages back before a read that bypasses the page cache. | the users of `Abilities::maps_any_handle` |
//! | before 6.16 | The kernel drops a page before its write-back has finished. | `late_write_backs.rs` |
//! | before 6.18 | The daemon cannot ask the kernel to evict an inode. | the users of `Abilities::prunes` |
//! | 6.12 and later, not 6.1 | io_uring retries a short read at the original offset. | `short_reads.rs` |
//! | since 6.17 | The write-back of a file's last page zeroes a concurrent write past EOF. | `last_page.rs` |
//! | all so far | FUSE requests do not show `RWF_APPEND`. | `append_flag.rs` |
//! | all so far | After a failed direct write, the kernel truncates the file to its cached size. | `rollbacks.rs` |
//!
//! The kernel also generates requests from its cached attributes, which another node may have made stale. Applied
//! literally, such a request would undo the other node's change. Linux 6.1, 6.12 and 7.2 send these:
//!
//! - After a direct write past the cached size has failed, the kernel truncates the file to that size. The daemon
//!   ignores the request (`rollbacks.rs`).
//! - An append writes at the cached size. The daemon writes at the real EOF instead (`append_flag.rs`).
//! - The write-back of a mapping's dirty page extends up to the cached size. The daemon forces the write-back before
//!   another node gets the file.
//! - Once the kernel has marked an inode dirty, it sets the cached timestamps. The daemon keeps the modification time
//!   that is on the volume.
//! - A write, a truncation or a `chown` removes the setuid and setgid bits. The daemon clears the bits in the mode that
//!   is on the volume.
//!
//! # Kernel assumptions
//!
//! The mount also relies on details of Linux's FUSE implementation that a later kernel could change. Each module states
//! its own assumptions under this heading, with the consequence if one were false, and the test in
//! `fs-node/tests/mount/` that covers it. To list those modules, run `git grep -l 'Kernel assumptions'`.
//!
//! The assumptions were checked against the sources of Linux 6.1 and 7.2. The test `two_mounts_pass_on_an_old_kernel`
//! also runs the consistency checker for two mounts on Linux 6.1.

mod append_flag;
pub(super) mod last_page;
mod late_write_backs;
pub(super) mod rollbacks;
pub(super) mod short_reads;

use std::sync::Arc;

use fs_node_filesystem::for_mount::Filesystem;

use super::basics::Basics;
use super::connection::Connection;
use super::connection::own_calls::OwnCalls;
use super::inodes::Inodes;
use super::tasks::{Spawn, Tasks};

pub(crate) struct Workarounds {
    filesystem: Arc<Filesystem>,
    is_shared: bool,
    is_direct_io_async: bool,
    connection: Arc<Connection>,
    own_calls: Arc<OwnCalls>,
    inodes: Arc<Inodes>,
    tasks: Arc<Tasks>,
}

impl Workarounds {
    pub(super) fn new(basics: &Basics) -> Self {
        Self {
            filesystem: Arc::clone(&basics.filesystem),
            is_shared: basics.is_shared,
            is_direct_io_async: basics.options.async_direct_io,
            connection: Arc::clone(&basics.connection),
            own_calls: Arc::clone(&basics.own_calls),
            inodes: Arc::clone(&basics.inodes),
            tasks: Arc::clone(&basics.tasks),
        }
    }
}

impl Spawn for Workarounds {
    fn tasks(&self) -> &Arc<Tasks> {
        &self.tasks
    }
}
