//! Moves a mount whose session has expired to a new `Node` with a new session.
//!
//! If nothing was lost, programs can continue, and the kernel keeps its inodes and open files. The new node *pins*
//! these inodes, so that no node frees them. If a file has already been freed in the meantime, its handles become
//! *stale*, and calls on them fail with `EIO`.
//!
//! If something was lost, programs must see the equivalent of a crash. Failing individual handles would not be enough,
//! for three reasons: all handles of a file share its cached pages, a working directory has no handle, and a program's
//! other files may depend on the file that lost data. So a new mount replaces the whole mount (`fuse/replacement.rs`),
//! and every reference to the old mount fails permanently.

use std::io;
use std::sync::Arc;

use fs_core::mount_life::{Loss, MountLife};
use fs_core::mounted_file::Input;

use super::Supervisor;
use crate::mount::callers::caller::{Caller, program_of};
use crate::mount::reply::{ENOENT, ESTALE};

const UNREADABLE: &str = "an open file could not be read";

impl Supervisor {
    /// Describes a file lock that was lost with the session and that its program has not released yet, if there is one.
    pub(crate) fn lost_lock(&self) -> Option<String> {
        let (number, taker) = self.life.ask(MountLife::lost_lock)?;
        let program = program_of(taker.process).unwrap_or_else(|| "a program".into());
        let file = self.inodes.path_of(number, None);
        let file = file.unwrap_or_else(|| format!("inode {number}"));
        Some(format!("{program} to release its lost lock on {file}"))
    }

    /// Returns the reason why programs cannot continue to use the mount, if there is one. The daemon has failed and is
    /// idle.
    pub(crate) fn loss(&self) -> Option<&'static str> {
        let mut open = self.inodes.all();
        open.retain(|inode| inode.state().file.is_open());
        let open = Vec::from_iter(open.iter().map(|inode| inode.number));
        Some(match self.life.ask(|life| life.loss(&open))? {
            Loss::Changes => "it may have lost changes",
            Loss::LockOfOpenFile => "an open file has lost its lock",
            Loss::OpenFile => UNREADABLE,
        })
    }

    /// Takes over the inodes of the previous daemon, which has failed and is idle, but still records the closing of
    /// files. Fails if an open file cannot be read.
    pub(crate) fn adopt_inodes(self: &Arc<Self>) -> io::Result<()> {
        let owner = self.filesystem.glocks.task("rejoin");
        // Only the pins of open files move to the new node.
        self.inodes.end_lingering_now();
        let adopted = self.inodes.all().into_iter().try_for_each(|inode| {
            self.contents.step(&inode, Input::Rejoined);
            let mut state = inode.state();
            // The journal's replayer frees the old node's unlinked files (`vfs/orphans/`).
            state.is_nameless = false;
            if state.pin().is_none() {
                return Ok(());
            }
            drop(state);
            let call = self.calls.begin_on(Caller::default(), Arc::clone(&inode));
            let pin = call.for_task(owner).new_pin();
            let mut state = inode.state();
            match pin {
                Ok(pin) => state.busy().pins.fill(pin),
                // The next inode in this block has another generation, so the kernel gives it a separate page cache.
                Err(ESTALE | ENOENT) => {
                    state.busy().first_handle = self.contents.first_handle;
                    state.drop_all_pins();
                }
                Err(_) => return Err(io::Error::other(UNREADABLE)),
            }
            Ok(())
        });
        self.filesystem.glocks.end_task(owner);
        adopted
    }
}
