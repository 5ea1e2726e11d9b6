//! Serves GETATTR.
//!
//! The kernel sends GETATTR to check a directory's permissions before it uses a dentry in that directory. Such a
//! request is called a *search*. If another node has changed the directory, the search waits until the stale dentries
//! have been dropped (`directories.rs`). `contents/attributes.rs` sends the reply.

use std::sync::Arc;

use dlm_locks::glocks::Holder;
use fs_core::gfs2::disk::Dinode;
use fs_core::kernel_names as names;

use super::NameWork;
use crate::mount::call::Call;
use crate::mount::connection::readers::resume_reading;
use crate::mount::inodes::Sent;
use crate::mount::reply::{ENOENT, ESTALE, Errno, Reply};

enum Progress {
    /// The attributes were read. The flag says whether the inode's names allow the kernel to cache them.
    Read(Holder, Dinode, bool),
    /// Another node has freed the inode, and these were its last attributes.
    Removed(Dinode),
    /// The kernel may have stale dentries in this directory.
    NeedsNames,
}

impl NameWork {
    /// Serves GETATTR. `reply` gets the attributes, and whether the kernel may cache them.
    pub(crate) fn attributes(
        self: &Arc<Self>,
        call: Call,
        has_searched: bool,
        reply: Reply<(Dinode, bool)>,
    ) {
        let result = match self.read_attributes(&call, has_searched) {
            Ok(Progress::Read(holder, dinode, may_cache)) => {
                return self
                    .contents
                    .send_attributes(&call, holder, dinode, may_cache, reply);
            }
            Ok(Progress::Removed(last)) => Ok((last, false)),
            Ok(Progress::NeedsNames) => {
                resume_reading();
                let (names, need) = (Arc::clone(self), (call.inode.number, names::Need::Search));
                return self.await_names(need, move |verdict| match verdict {
                    names::Verdict::Go => {
                        call.spawn(&names, |names, call| names.attributes(call, true, reply))
                    }
                    names::Verdict::Fail => reply(Err(ESTALE)),
                });
            }
            Err(errno) => Err(errno),
        };
        resume_reading();
        reply(result);
    }

    /// Reads the attributes. `has_searched` means that the dentries which were stale at the request's arrival have been
    /// dropped.
    fn read_attributes(
        self: &Arc<Self>,
        call: &Call,
        has_searched: bool,
    ) -> Result<Progress, Errno> {
        let number = call.inode.number;
        self.await_fetches(call);
        self.contents.hold_for_read(call)?;
        let read = call.read_dinode();
        let is_directory = || call.inode.state().sent.may_be_directory();
        let is_searchable = !is_directory() || self.dentries().is_searchable(number);
        match read {
            Ok(_) | Err(ENOENT) if !is_searchable && !has_searched => Ok(Progress::NeedsNames),
            Ok((holder, dinode)) => Ok(Progress::Read(
                holder,
                self.contents.with_times(dinode),
                is_searchable,
            )),
            // The kernel does not report the use of a working directory or an open pipe, so another node can free its
            // inode. The program then gets the last attributes, with no links.
            Err(errno @ (ENOENT | ESTALE)) => {
                let last = call.attributes_after_removal().ok_or(errno)?;
                Ok(Progress::Removed(last))
            }
            Err(errno) => Err(errno),
        }
    }
}

impl Call {
    /// Returns the last attributes of an inode that another node has removed, unless it is a regular file or a symlink.
    pub(crate) fn attributes_after_removal(&self) -> Option<Dinode> {
        match &self.inode.state().sent {
            Sent::Whole(last) => Some(Dinode {
                links: 0,
                ..Dinode::clone(last)
            }),
            Sent::Nothing | Sent::File { .. } => None,
        }
    }
}
