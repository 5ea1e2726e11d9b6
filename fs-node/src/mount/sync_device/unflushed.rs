//! A flag that tells the helper process whether the mount may have unflushed changes, even while the daemon is stopped.
//!
//! The flag is the first byte of a memfd. The daemon sets it before it acknowledges a change, and clears it some time
//! after a flush. So a clear flag proves that `sync` has nothing to wait for.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;

use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, memfd_create};

const SET: [u8; 1] = [1];
const CLEAR: [u8; 1] = [0];

/// The daemon's side of the flag, which is set at first.
pub(crate) struct Unflushed {
    file: File,
    state: Mutex<State>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct State {
    is_set: bool,
    changes: u64,
}

impl Unflushed {
    pub(super) fn new() -> io::Result<Self> {
        let file = File::from(memfd_create("glockwork-unflushed", MemfdFlags::CLOEXEC)?);
        file.write_all_at(&SET, 0)?;
        let (is_set, changes) = (true, 0);
        let state = Mutex::new(State { is_set, changes });
        Ok(Self { file, state })
    }

    /// Sets the flag for a change that has been applied. Returns false if that has failed.
    pub(crate) fn set(&self) -> bool {
        let mut state = self.state.lock();
        state.changes += 1;
        state.is_set = state.is_set || self.file.write_all_at(&SET, 0).is_ok();
        state.is_set
    }

    /// Clears the flag if `is_flushed` returns true, unless a change has arrived during that call.
    pub(crate) fn clear_if(&self, is_flushed: impl FnOnce() -> bool) {
        let before = *self.state.lock();
        if before.is_set && is_flushed() {
            let mut state = self.state.lock();
            if *state == before && self.file.write_all_at(&CLEAR, 0).is_ok() {
                state.is_set = false;
            }
        }
    }
}

impl AsFd for Unflushed {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// The helper's side of the flag.
pub(super) struct UnflushedView(File);

impl UnflushedView {
    pub(super) fn new(file: OwnedFd) -> Self {
        Self(file.into())
    }

    pub(super) fn is_set(&self) -> bool {
        let mut flag = SET;
        self.0.read_exact_at(&mut flag, 0).is_err() || flag != CLEAR
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_during_the_check_keeps_the_flag_set() {
        let flag = Unflushed::new().unwrap();
        let view = UnflushedView::new(flag.as_fd().try_clone_to_owned().unwrap());
        flag.clear_if(|| false);
        flag.clear_if(|| flag.set());
        assert!(view.is_set());
        flag.clear_if(|| true);
        assert!(!view.is_set());
        assert!(flag.set() && view.is_set());
    }
}
