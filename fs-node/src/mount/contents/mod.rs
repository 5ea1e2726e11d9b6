//! Serves the data, sizes and attributes of a mount's files.
//!
//! | files | purpose |
//! |---|---|
//! | `files.rs`, `attributes.rs`, `extended.rs`, `resizes.rs`, `transfer.rs` | Serve the FUSE requests. |
//! | `machine.rs`, `jobs.rs` | Run each file's state machine. |
//! | `pages.rs`, `sizes.rs`, `write_backs.rs` | Invalidate and correct the kernel's caches. |
//! | `placeholder.rs`, `file_leases.rs` | Prepare an open file for another node's changes. |
//! | `direct.rs`, `submitted.rs`, `buffers.rs` | Serve I/O that bypasses the page cache. |
//! | `holes.rs` | Makes sure that there is space for stores into mapped holes. |
//! | `allowance.rs`, `spill.rs` | Limit the memory that I/O in flight may use. |
//!
//! These files import each other, because together they form one `impl Contents`.

pub(super) mod allowance;
pub(super) mod attributes;
pub(super) mod buffers;
pub(super) mod direct;
mod extended;
mod file_leases;
pub(super) mod files;
mod holes;
pub(super) mod jobs;
mod machine;
mod pages;
mod placeholder;
mod resizes;
mod sizes;
mod spill;
mod submitted;
mod transfer;
pub(super) mod write_backs;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use fs_core::kernel_cache::Timing;
use fs_node_filesystem::for_mount::Filesystem;

use self::allowance::{Allowances, Room};
use self::buffers::Buffers;
use self::holes::Holes;
use self::placeholder::SizeReaders;
use super::activity::counters::Counters;
use super::activity::request_log::RequestLog;
use super::basics::Basics;
use super::connection::Connection;
use super::connection::own_calls::OwnCalls;
use super::inodes::Inodes;
use super::kernels::Workarounds;
use super::life::Life;
use super::locks::FileLocks;
use super::options::MountOptions;
use super::tasks::{Spawn, Tasks};

pub(crate) struct Contents {
    filesystem: Arc<Filesystem>,
    options: Arc<MountOptions>,
    is_shared: bool,
    connection: Arc<Connection>,
    own_calls: Arc<OwnCalls>,
    inodes: Arc<Inodes>,
    tasks: Arc<Tasks>,
    life: Arc<Life>,
    counters: Arc<Counters>,
    request_log: Arc<RequestLog>,
    workarounds: Arc<Workarounds>,
    locks: Arc<FileLocks>,
    /// File handles below this number were opened before the last rejoin.
    pub(super) first_handle: u64,
    timing: Timing,
    buffers: Buffers,
    holes: Holes,
    size_readers: SizeReaders,
    allowances: Allowances,
    submitted: submitted::Queue,
    /// Whether a write-back has arrived since the changes made through mappings were last flushed.
    has_write_backs: AtomicBool,
}

impl Contents {
    pub(super) fn new(
        basics: &Basics,
        workarounds: &Arc<Workarounds>,
        locks: &Arc<FileLocks>,
        first_handle: u64,
    ) -> Self {
        // The time for which the node keeps a file's glock from other nodes. It is zero if there can be no other nodes.
        let hold = basics.is_shared.then_some(basics.options.hold);
        let hold = u64::try_from(hold.unwrap_or_default().as_micros()).unwrap_or(u64::MAX);
        Self {
            filesystem: Arc::clone(&basics.filesystem),
            options: Arc::clone(&basics.options),
            is_shared: basics.is_shared,
            connection: Arc::clone(&basics.connection),
            own_calls: Arc::clone(&basics.own_calls),
            inodes: Arc::clone(&basics.inodes),
            tasks: Arc::clone(&basics.tasks),
            life: Arc::clone(&basics.life),
            counters: Arc::clone(&basics.counters),
            request_log: Arc::clone(&basics.request_log),
            workarounds: Arc::clone(workarounds),
            locks: Arc::clone(locks),
            first_handle,
            timing: Timing {
                hold,
                ..Timing::DEFAULT
            },
            buffers: Buffers::default(),
            holes: Holes::default(),
            size_readers: SizeReaders::default(),
            allowances: Allowances::new(),
            submitted: submitted::Queue::default(),
            has_write_backs: AtomicBool::new(false),
        }
    }

    /// Finds room for the data of a write, which is given by its inode and its request's id.
    pub(super) fn room_for(
        &self,
        write: (u64, u64),
        data: &[u8],
        may_spill: impl FnOnce() -> bool,
    ) -> Room {
        self.allowances.room_for(write, data, may_spill)
    }

    /// Returns the ids of the FUSE requests that wait for memory.
    pub(super) fn awaiting_memory(&self) -> HashSet<u64> {
        self.allowances.waiting()
    }
}

impl Spawn for Contents {
    fn tasks(&self) -> &Arc<Tasks> {
        &self.tasks
    }
}
