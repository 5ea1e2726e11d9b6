//! Acts on the whole mount when its lease is overdue, when it fails or rejoins the cluster, and when a program calls
//! `sync`. It also invalidates the kernel's caches when the node gives up a glock.

mod host_sync;
mod pause;
mod rejoin;
mod revocation;

use std::sync::Arc;

use super::basics::{Basics, Parts};
use super::call::Calls;
use super::contents::Contents;
use super::locks::FileLocks;
use super::names::NameWork;
use super::replies::Replies;
use super::tasks::{Spawn, Tasks};

pub(crate) struct Supervisor {
    parts: Parts,
    calls: Arc<Calls>,
    locks: Arc<FileLocks>,
    contents: Arc<Contents>,
    names: Arc<NameWork>,
    replies: Arc<Replies>,
}

impl std::ops::Deref for Supervisor {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        &self.parts
    }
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
            parts: basics.parts.clone(),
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
