//! Serves a mount's directories.
//!
//! | files | purpose |
//! |---|---|
//! | `entries.rs`, `creation.rs`, `searches.rs` | Serve the FUSE requests. |
//! | `lookup_reply.rs` | Defines the result of a lookup or a creation. |
//! | `directories.rs`, `moved.rs` | Keep the kernel's dentries coherent with other nodes. |
//! | `scans.rs` | Prefetches inodes for a program that works through a directory listing. |
//! | `victims.rs` | Keeps the kernel from marking a directory as removed that another node has only moved. |
//! | `unlinked.rs` | Decides when to free an inode that has lost its last name. |
//!
//! overlayfs revalidates only the first name of a file in its upper layer. So if one hard link of a file in use is
//! replaced, the other links fail with `ESTALE`. The daemon cannot prevent that, and libfuse's `passthrough_ll` fails
//! in the same way.

mod creation;
pub(super) mod directories;
mod entries;
pub(super) mod lookup_reply;
pub(super) mod moved;
mod scans;
mod searches;
pub(super) mod state;
mod unlinked;
mod victims;

use std::sync::Arc;

use self::state::{Dentries, Scans, Unlinked};
use super::basics::{Basics, Parts};
use super::call::Calls;
use super::contents::Contents;
use super::tasks::{Spawn, Tasks};

pub(crate) struct NameWork {
    parts: Parts,
    calls: Arc<Calls>,
    contents: Arc<Contents>,
    /// The record of the kernel's dentries, which outlasts a rejoin.
    pub(super) dentries: Arc<Dentries>,
    scans: Scans,
    unlinked: Unlinked,
}

impl std::ops::Deref for NameWork {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        &self.parts
    }
}

impl NameWork {
    pub(super) fn new(
        basics: &Basics,
        calls: &Arc<Calls>,
        contents: &Arc<Contents>,
        dentries: Arc<Dentries>,
    ) -> Self {
        Self {
            parts: basics.parts.clone(),
            calls: Arc::clone(calls),
            contents: Arc::clone(contents),
            dentries,
            scans: Scans::new(basics.filesystem.glocks.task("read-ahead")),
            unlinked: Unlinked::default(),
        }
    }
}

impl Spawn for NameWork {
    fn tasks(&self) -> &Arc<Tasks> {
        &self.tasks
    }
}
