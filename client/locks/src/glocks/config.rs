//! The hooks and settings that the user of a glock table provides.

use dlm_core::ResourceName;
use glock_core::glock::HoldTime;
use glock_core::{GlockName, State};

use super::users::{Description, User};
use crate::limits::GLOCKS_MAX_DEFAULT;

/// The objects cached under the glocks: gfs2's glock operations.
///
/// [`Objects::caches`], [`Objects::resource`], [`Objects::freed`] and [`Objects::dump`] must be quick and must not call
/// [`super::Glocks`]. The hooks `sync`, `invalidate` and `instantiate` run on threads that may block, outside the
/// table's mutexes, and one at a time per glock. They must not wait for a glock. A panic in a hook ends the session,
/// because the state of the cache is then unknown.
pub trait Objects: Send + Sync + 'static {
    /// Writes back all dirty data. Called before a glock leaves EX, while it has no holder.
    fn sync(&self, name: GlockName);

    /// Drops what must not be cached in state `to`: everything for UN, data for DF. Called after [`Objects::sync`] and
    /// before the change is sent to the server. If the session is lost, it is called without a sync, because dirty data
    /// must not be written any more.
    fn invalidate(&self, name: GlockName, to: State);

    /// Returns whether anything can be cached under this glock. If not, the table skips [`Objects::sync`] and
    /// [`Objects::invalidate`], which saves a thread switch for each.
    fn caches(&self, name: GlockName) -> bool {
        let _ = name;
        true
    }

    /// Reads the object from storage, on its first use after UN.
    ///
    /// # Errors
    /// A message, which the holder gets as [`super::GlockError::Io`].
    fn instantiate(&self, name: GlockName) -> Result<(), String> {
        let _ = name;
        Ok(())
    }

    /// Signals that another node needs this node's glock demoted to `to` (gfs2's `go_callback`). A glock without
    /// holders is demoted automatically after this call. A long-term holder can use it to release: a node with an open
    /// file holds its iopen glock in SH, and learns here that another node wants to delete the file. Trylocks with
    /// [`glock_core::HolderFlags::TRY_1CB`] cause a call too.
    ///
    /// Remember the request: a further call is guaranteed only for a stronger request or after a new grant, though
    /// duplicates may occur. The method runs on the task that reads the servers' messages, so it must not wait. It may
    /// drop a [`super::Holder`], interrupt waits or wake a task. A panic ends the session.
    fn wanted(&self, name: GlockName, to: State) {
        let _ = (name, to);
    }

    /// Asks an outside cache, such as the kernel's, to give back a glock that was lent to it ([`super::Glocks::lend`]).
    /// Any call of the table can cause this, so it must only wake another thread.
    fn recall(&self, name: GlockName) {
        let _ = name;
    }

    /// Returns the glock's resource name at the server. Override it if type and number stand for an object with a name
    /// of its own.
    fn resource(&self, name: GlockName) -> ResourceName {
        name.resource()
    }

    /// Signals that the table has dropped a glock: nothing is cached and the server has no lock. A later request may
    /// create it again.
    fn freed(&self, name: GlockName) {
        let _ = name;
    }

    /// Returns the object's line for the dump.
    fn dump(&self, name: GlockName) -> Option<String> {
        let _ = name;
        None
    }

    /// Names the programs and files behind the current holders and waiters. It is called only when a server asks for
    /// the lock graph, on a thread that may block briefly, and must not wait for a glock.
    fn describe(&self, users: &[User], description: &mut Description) {
        let _ = (users, description);
    }
}

/// The settings of a glock table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GlockConfig {
    /// The minimum hold time of inode glocks; other types have none, as in gfs2.
    pub hold: HoldTime,
    /// Whether [`Objects::instantiate`] is called. Turning it off saves a thread switch on first use.
    pub instantiate: bool,
    /// The maximum number of cached glocks; a further one fails with [`super::GlockError::Limit`].
    pub glocks_max: usize,
}

impl Default for GlockConfig {
    fn default() -> Self {
        Self {
            hold: HoldTime::GLOCKWORK,
            instantiate: true,
            glocks_max: GLOCKS_MAX_DEFAULT,
        }
    }
}
