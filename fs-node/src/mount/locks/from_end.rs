//! Corrects the range of an `fcntl` lock that is relative to `SEEK_END`.
//!
//! The kernel adds its cached file size to such a range, and FUSE does not say so. If another node has changed the
//! size, two nodes that both lock "the end" would get different ranges, and both would succeed. So whenever the cached
//! size may be stale, the daemon reads the program's `struct flock` through `/proc`, and moves the range to the real
//! EOF.
//!
//! If `/proc` does not show the call, the daemon has only the range. A range near the placeholder
//! (`contents/placeholder.rs`) is relative to `SEEK_END`. A range that begins exactly at a stale size may be, so that
//! lock is refused.

use std::sync::Arc;

use dlm_locks::Owner;
use fs_node_filesystem::for_mount::Filesystem;

use super::request::LockRequest;
use crate::mount::basics::Basics;
use crate::mount::callers::system_call::SystemCall;
use crate::mount::inodes::Inodes;
use crate::mount::reply::{ESTALE, Errno};
use crate::mount::tasks::users::Purpose;
use crate::mount::tasks::{Pool, Spawn, Tasks};

/// The last byte of a range that has no end.
const LAST: u64 = i64::MAX.cast_unsigned();

/// No program locks a fixed offset this close to the placeholder by chance.
const NEAR: u64 = 1 << 40;

pub(super) struct FromEnd {
    filesystem: Arc<Filesystem>,
    is_shared: bool,
    inodes: Arc<Inodes>,
    tasks: Arc<Tasks>,
}

impl FromEnd {
    pub(super) fn new(basics: &Basics) -> Self {
        Self {
            filesystem: Arc::clone(&basics.filesystem),
            is_shared: basics.is_shared,
            inodes: Arc::clone(&basics.inodes),
            tasks: Arc::clone(&basics.tasks),
        }
    }

    pub(super) fn may_be_wrong(&self, request: &LockRequest) -> bool {
        let inode = self.inodes.get(request.inode).filter(|_| self.is_shared);
        inode.is_some_and(|it| it.state().file.may_have_used_stale_size())
    }

    /// Passes the corrected request to `then`, on a thread that may block.
    pub(super) fn correct(
        self: &Arc<Self>,
        request: LockRequest,
        then: impl FnOnce(Result<LockRequest, Errno>) + Send + 'static,
    ) {
        self.spawn(Pool::Requests, move |this, owner| {
            (this.tasks.users).begin(owner, request.thread, Purpose::File(request.inode));
            then(this.corrected(owner, request));
        });
    }

    fn corrected(&self, owner: Owner, request: LockRequest) -> Result<LockRequest, Errno> {
        let inode = self.inodes.get(request.inode).ok_or(ESTALE)?;
        let (placeholder, may_be_at_end) = {
            let file = &inode.state().file;
            (file.placeholder(), file.may_have_used_size(request.first))
        };
        let call = SystemCall::of(request.thread);
        let cached_size = match call.and_then(|it| it.lock_from_end(request.inode)) {
            Some(Some(offset)) => request.first.checked_add_signed(offset.saturating_neg()),
            Some(None) => None,
            None => {
                // Nearly every program that locks at offset 0 means that offset.
                let is_doubtful = may_be_at_end && request.first > 0 && request.kind.is_some();
                let near = placeholder.filter(|it| it.abs_diff(request.first) < NEAR);
                if near.is_none() && is_doubtful && self.size(owner, &request)? != request.first {
                    return Err(Errno(libc::ENOLCK));
                }
                near
            }
        };
        let Some(cached_size) = cached_size else {
            return Ok(request);
        };
        let size = self.size(owner, &request)?;
        let moved = |offset: u64| match (offset + size).checked_sub(cached_size) {
            None => Err(Errno(libc::EINVAL)),
            Some(offset) if offset > LAST => Err(Errno(libc::EOVERFLOW)),
            Some(offset) => Ok(offset),
        };
        Ok(LockRequest {
            first: moved(request.first)?,
            last: match request.last {
                LAST => LAST,
                last => moved(last)?,
            },
            ..request
        })
    }

    fn size(&self, owner: Owner, request: &LockRequest) -> Result<u64, Errno> {
        let _holder = self.tasks.hold_attributes(owner, request.inode)?;
        Ok(self.filesystem.inode(request.inode)?.size)
    }
}

impl Spawn for FromEnd {
    fn tasks(&self) -> &Arc<Tasks> {
        &self.tasks
    }
}
