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

use fs_node_filesystem::for_mount::Filesystem;

use self::state::{Dentries, Scans, Unlinked};
use super::activity::counters::Counters;
use super::activity::request_log::RequestLog;
use super::basics::Basics;
use super::call::Calls;
use super::connection::Connection;
use super::connection::own_calls::OwnCalls;
use super::contents::Contents;
use super::inodes::Inodes;
use super::life::Life;
use super::options::MountOptions;
use super::tasks::{Spawn, Tasks};

pub(crate) struct NameWork {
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
    calls: Arc<Calls>,
    contents: Arc<Contents>,
    /// The record of the kernel's dentries, which outlasts a rejoin.
    pub(super) dentries: Arc<Dentries>,
    scans: Scans,
    unlinked: Unlinked,
}

impl NameWork {
    pub(super) fn new(
        basics: &Basics,
        calls: &Arc<Calls>,
        contents: &Arc<Contents>,
        dentries: Arc<Dentries>,
    ) -> Self {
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
