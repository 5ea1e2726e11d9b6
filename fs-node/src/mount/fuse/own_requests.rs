//! Serves the FUSE requests with which an *own call*, a system call by the daemon on its own mount, opens its file
//! (`connection/own_calls.rs`). They take no glock, because the daemon may hold a glock that another node is waiting
//! for.

use std::sync::atomic::Ordering;
use std::time::Duration;

use fs_core::gfs2::disk::Dinode;
use fs_core::kernel_size;
use rustix::process::geteuid;

use super::dispatch::Arrival;
use crate::mount::connection::own_calls::OWN_NAME;
use crate::mount::inodes::{Inode, Sent};
use crate::mount::names::lookup_reply::{CACHED, Entry};

/// The inode number of the fictitious directory [`OWN_NAME`].
const OWN_DIRECTORY: u64 = 1 << 62;

impl Arrival {
    /// Returns an inode's last known attributes, so that an own call gets its reply without a glock. The attributes may
    /// be stale, so this makes the kernel discard them. The root is an exception, because the kernel would then deny
    /// all access to the mount.
    pub(super) fn last_attributes(&self, number: u64) -> Option<Dinode> {
        let sent = last_attributes_of(&*self.daemon.basics.inodes.get(number)?);
        if number != self.daemon.basics.filesystem.root() {
            self.daemon
                .basics
                .connection
                .kernel()
                .drop_attributes(number);
        }
        sent
    }

    /// Serves a lookup by `open_by_name` in `connection/own_calls.rs`, which is either for `OWN_NAME` or for "INODE
    /// THREAD" in that directory. Returns `None` for any other lookup.
    pub(super) fn look_up_own(&self, name: &[u8]) -> Option<Entry> {
        let (caller, directory) = (self.caller, self.number);
        let (call, root) = (
            self.daemon.basics.own_calls.of(caller)?,
            self.daemon.basics.filesystem.root(),
        );
        if (directory, name) == (root, &OWN_NAME) {
            let mut own = self.last_attributes(root)?;
            (own.inum.address, own.uid) = (OWN_DIRECTORY, geteuid().as_raw());
            own.mode = libc::S_IFDIR | 0o700;
            return Some(Entry {
                name_lifetime: CACHED,
                may_cache_attributes: true,
                ..self.daemon.names.entry(Some(own))
            });
        }
        let file = || {
            let (number, _thread) = str::from_utf8(name).ok()?.split_once(' ')?;
            let number = number.parse().ok()?;
            let is_first = call.last_found.swap(number, Ordering::SeqCst) != number;
            // Never reply with a directory: the kernel would move that directory's only dentry into the daemon's
            // fictitious directory.
            let file = self
                .last_attributes(number)
                .filter(|it| is_first && !it.is_directory());
            file.inspect(|dinode| drop(self.daemon.basics.inodes.remember(dinode.inum)))
        };
        (directory == OWN_DIRECTORY).then(|| Entry {
            name_lifetime: Duration::ZERO,
            may_cache_attributes: false,
            ..self.daemon.names.entry(file())
        })
    }
}

/// Returns the attributes that were last sent. For a file, they contain only what the kernel needs in order to open it.
fn last_attributes_of(inode: &Inode) -> Option<Dinode> {
    let (inum, state) = (inode.inum(), inode.state());
    let kernel_size::Attributes {
        size,
        rights: [mode, uid, gid],
    } = state.file.last_seen();
    match &state.sent {
        Sent::Nothing => None,
        Sent::Whole(dinode) => Some(Dinode::clone(dinode)),
        Sent::File { .. } => Some(Dinode {
            inum,
            mode,
            uid,
            gid,
            size,
            links: 1,
            ..Dinode::default()
        }),
    }
}
