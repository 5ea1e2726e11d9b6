//! Acts on the whole mount when its lease is overdue, when it fails or rejoins the cluster, and when a program calls
//! `sync`. It also invalidates the kernel's caches when the node gives up a glock.

mod host_sync;
mod pause;
mod rejoin;
mod revocation;

use std::sync::Arc;

use fs_node_filesystem::for_mount::Filesystem;

use super::activity::counters::Counters;
use super::basics::Basics;
use super::call::Calls;
use super::connection::Connection;
use super::contents::Contents;
use super::inodes::Inodes;
use super::life::Life;
use super::locks::FileLocks;
use super::names::NameWork;
use super::options::MountOptions;
use super::replies::Replies;
use super::tasks::{Spawn, Tasks};

pub(crate) struct Supervisor {
    filesystem: Arc<Filesystem>,
    options: Arc<MountOptions>,
    is_shared: bool,
    connection: Arc<Connection>,
    inodes: Arc<Inodes>,
    tasks: Arc<Tasks>,
    life: Arc<Life>,
    counters: Arc<Counters>,
    calls: Arc<Calls>,
    locks: Arc<FileLocks>,
    contents: Arc<Contents>,
    names: Arc<NameWork>,
    replies: Arc<Replies>,
}

impl Supervisor {
    pub(super) fn new(
        basics: &Basics,
        calls: &Arc<Calls>,
        locks: &Arc<FileLocks>,
        contents: &Arc<Contents>,
        names: &Arc<NameWork>,
        replies: &Arc<Replies>,
    ) -> Self {
        Self {
            filesystem: Arc::clone(&basics.filesystem),
            options: Arc::clone(&basics.options),
            is_shared: basics.is_shared,
            connection: Arc::clone(&basics.connection),
            inodes: Arc::clone(&basics.inodes),
            tasks: Arc::clone(&basics.tasks),
            life: Arc::clone(&basics.life),
            counters: Arc::clone(&basics.counters),
            calls: Arc::clone(calls),
            locks: Arc::clone(locks),
            contents: Arc::clone(contents),
            names: Arc::clone(names),
            replies: Arc::clone(replies),
        }
    }
}

impl Spawn for Supervisor {
    fn tasks(&self) -> &Arc<Tasks> {
        &self.tasks
    }
}
