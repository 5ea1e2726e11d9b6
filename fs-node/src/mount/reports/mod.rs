//! What a mount tells its operator: slow requests, and the programs and paths in the lock graph.

mod holders;
mod processes;
pub(crate) mod requests;

use std::sync::Arc;

use fs_node_filesystem::for_mount::Filesystem;

use super::activity::request_log::RequestLog;
use super::basics::Basics;
use super::contents::Contents;
use super::inodes::Inodes;
use super::life::Life;
use super::locks::FileLocks;
use super::replies::Replies;
use super::tasks::Tasks;

pub(crate) struct Reports {
    filesystem: Arc<Filesystem>,
    inodes: Arc<Inodes>,
    tasks: Arc<Tasks>,
    life: Arc<Life>,
    request_log: Arc<RequestLog>,
    locks: Arc<FileLocks>,
    contents: Arc<Contents>,
    replies: Arc<Replies>,
}

impl Reports {
    pub(super) fn new(
        basics: &Basics,
        locks: &Arc<FileLocks>,
        contents: &Arc<Contents>,
        replies: &Arc<Replies>,
    ) -> Self {
        Self {
            filesystem: Arc::clone(&basics.filesystem),
            inodes: Arc::clone(&basics.inodes),
            tasks: Arc::clone(&basics.tasks),
            life: Arc::clone(&basics.life),
            request_log: Arc::clone(&basics.request_log),
            locks: Arc::clone(locks),
            contents: Arc::clone(contents),
            replies: Arc::clone(replies),
        }
    }
}
