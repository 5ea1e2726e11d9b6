//! What a node knows about the volume's size, resource groups and system inodes. `shape.rs` keeps it up to date.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use dlm_locks::GlockName;
use fs_core::gfs2::System;
use fs_core::gfs2::space::Index;

#[derive(Debug, Default)]
pub(super) struct Shape {
    /// The largest size that the device has shown, in blocks.
    pub(super) length: AtomicU64,
    pub(super) known: RwLock<Known>,
}

#[derive(Debug, Default)]
pub(super) struct Known {
    pub(super) index: Arc<Index>,
    /// Whether the index has all groups.
    pub(super) is_whole: bool,
    pub(super) system: Option<Arc<System>>,
}

impl Shape {
    pub(super) fn known(&self) -> RwLockReadGuard<'_, Known> {
        self.known.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn change(&self) -> RwLockWriteGuard<'_, Known> {
        self.known.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes that the node has lost a glock.
    pub(super) fn lost(&self, name: GlockName) {
        let is_index = |system: &Arc<System>| name == GlockName::inode(system.group_index);
        if self.known().system.as_ref().is_some_and(is_index) {
            self.change().is_whole = false;
        }
    }
}
