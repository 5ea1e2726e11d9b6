//! Replies with an inode's attributes, and changes them.
//!
//! After another node has changed an inode, the kernel may have a stale size and stale permissions, and would use them
//! as soon as GETATTR returns. That reply therefore waits until they have been corrected (`sizes.rs`).

use std::sync::Arc;

use dlm_locks::glocks::Holder;
use fs_core::gfs2::Error;
use fs_core::gfs2::disk::{Dinode, DinodeFlags, FileType};
use fs_core::mounted_file::{Input, Request, Use};
use fs_node_filesystem::SetAttributes;

use super::Contents;
use super::jobs::Job;
use crate::mount::call::Call;
use crate::mount::connection::readers::resume_reading;
use crate::mount::reply::{Errno, Reply};

impl Contents {
    /// Adds the modification time that is not written yet. The caller holds the inode's glock (cluster lock).
    pub(crate) fn with_times(&self, mut dinode: Dinode) -> Dinode {
        if let Some(cached) = self.filesystem.cache.cached(dinode.inum.address) {
            cached.refresh(&mut dinode);
        }
        dinode
    }
}

/// A SETATTR request.
pub(crate) struct Change {
    pub(crate) set: SetAttributes,
    /// Whether it sets a timestamp to a value other than the current time.
    pub(crate) names_a_time: bool,
    pub(crate) drops_privileges: bool,
    pub(crate) handle: Option<u64>,
}

impl Contents {
    /// Replies with attributes that were read under `holder`, once the kernel's cached size and permissions agree with
    /// them.
    pub(crate) fn send_attributes(
        self: &Arc<Self>,
        call: &Call,
        holder: Holder,
        dinode: Dinode,
        may_cache: bool,
        reply: Reply<(Dinode, bool)>,
    ) {
        let request = Request::Size(Use::Attributes);
        let (id, thread) = (self.tasks.new_id(), call.caller.thread());
        let mut steps = self.steps(&call.inode);
        let reply = match self.is_shared && dinode.file_type() == Some(FileType::Regular) {
            true => self.noting_size_reader(call, id, reply),
            false => reply,
        };
        let may_cache =
            may_cache && !(steps.state.keeps_passing() && steps.state.file.takes_placeholder());
        let seen = Some(steps.state.see(&dinode));
        let work = steps.step(Input::Arrived {
            id,
            thread,
            request,
            seen,
        });
        if work.is_none() {
            let reply = self.forgetting_stale_sizes(Arc::clone(&call.inode), reply);
            steps.keep(id, Job::Attributes(Box::new(dinode), reply));
            return steps.act();
        }
        steps.state.note_sent(&dinode);
        steps.state.has_attributes = true;
        let has_fetches = (self.inodes.places.lock()).has_fetch(call.inode.number, None);
        steps.act();
        drop(holder);
        resume_reading();
        reply(Ok((dinode, may_cache && !has_fetches)));
    }

    /// If another node may have changed an open file, keeps the file's glock on this node for a short time (a *loan*,
    /// see `pages.rs`). A program's `stat` and its following `read` then find the file in the same state.
    pub(crate) fn hold_for_read(self: &Arc<Self>, call: &Call) -> Result<(), Errno> {
        if !call.inode.state().file.expects_read() {
            return Ok(());
        }
        self.wait_as(call.caller, &Request::Loan, &[call.inode.number])
    }

    /// Returns the attributes for the reply to a change. The kernel caches them even after an invalidation, so this
    /// also informs `sizes.rs`.
    pub(crate) fn attributes_after_change(self: &Arc<Self>, call: &Call) -> Result<Dinode, Errno> {
        let (_holder, dinode) = call.read_any()?;
        let dinode = self.with_times(dinode);
        self.note_change_reply(call, &dinode);
        Ok(dinode)
    }

    /// Applies a SETATTR, and returns the changed inode.
    pub(crate) fn set_attributes(&self, call: &Call, change: &Change) -> Result<Dinode, Errno> {
        let changed = call.change(|filesystem, owner, number| {
            // The kernel does not know the inode's flags. An append-only file's timestamps may only be set to the
            // current time.
            let flags = || filesystem.attributes(owner, number).map(|it| it.flags);
            if change.names_a_time && flags()?.contains(DinodeFlags::APPEND_ONLY) {
                return Err(Error::NotPermitted.into());
            }
            if change.drops_privileges {
                filesystem.drop_privileges(owner, number)?;
            }
            filesystem.set_attributes(owner, number, &change.set)
        });
        // The setuid bit may be gone although the rest has failed, for example a `chown` that exceeds a quota.
        changed.inspect_err(|_| self.connection.kernel().drop_attributes(call.inode.number))
    }

    /// Returns the reply to a SETATTR that has been applied. The kernel applies these attributes even after an
    /// invalidation, so on a shared volume it must not cache them.
    pub(crate) fn answer_change(
        self: &Arc<Self>,
        call: &Call,
        change: &Change,
    ) -> Result<(Dinode, bool), Errno> {
        change.handle.map_or(Ok(()), |it| call.sync_for(it))?;
        Ok((self.attributes_after_change(call)?, !self.is_shared))
    }

    /// Clears the setuid and setgid bits for a request whose reply has no attributes.
    pub(super) fn drop_privileges(&self, call: &Call) -> Result<(), Errno> {
        let has_changed = call.change(|filesystem, owner, number| {
            let has_changed = filesystem.drop_privileges(owner, number)?;
            let Dinode { mode, gid, .. } = filesystem.attributes(owner, number)?;
            // If the file is not group-executable, the setgid bit is kept only if the caller is a member of the group.
            if mode & libc::S_ISGID == 0 || call.caller.is_in(gid) != Some(false) {
                return Ok(has_changed);
            }
            let set = SetAttributes {
                permissions: Some(mode & !libc::S_ISGID),
                ..SetAttributes::default()
            };
            filesystem.set_attributes(owner, number, &set).map(|_| true)
        })?;
        if has_changed {
            self.connection.kernel().drop_attributes(call.inode.number);
        }
        Ok(())
    }
}
