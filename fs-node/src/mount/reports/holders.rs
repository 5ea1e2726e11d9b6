//! Tells the lock servers which programs hold or await the mount's locks, and on which files, for `dlm graph`.

use std::collections::{BTreeMap, HashMap};

use dlm_locks::glocks::{Description, User};
use dlm_locks::{GlockType, Owner};

use super::Reports;
use super::processes;
use crate::mount::callers::caller::program_of;
use crate::mount::locks::Requester;

/// The maximum number of holders and waiters in a description. It bounds the reads of `/proc`.
const DESCRIBED_MAX: usize = 1024;

impl Reports {
    /// Adds the programs and paths of glock holders and waiters (`users`), and of fcntl and flock locks.
    pub(crate) fn describe_users(&self, users: &[User], description: &mut Description) {
        let tasks = self.tasks.users.served();
        let mut programs = HashMap::new();
        let mut program = |thread| {
            let name = programs.entry(thread).or_insert_with(|| program_of(thread));
            name.clone()
        };
        let mut files = BTreeMap::new();
        // Skip the holders without a task: every open file has one, on the iopen lock that keeps it from being freed.
        let mut users = Vec::from_iter(users);
        users.retain(|user| user.owner != Owner::default() || !user.granted);
        users.sort_by_key(|user| user.granted);
        for user in users.into_iter().take(DESCRIBED_MAX) {
            let served = tasks.get(&user.owner);
            if let Some(name) = served.and_then(|served| program(served.thread)) {
                description.task(user.owner, &name);
            }
            if matches!(user.name.kind, GlockType::Inode | GlockType::Iopen) {
                let found = served.and_then(|served| served.found.clone());
                let link = files.entry(user.name.number).or_insert(None);
                if let Some((_, found)) = found.filter(|found| found.0 == user.name.number) {
                    *link = Some(found);
                }
            }
        }
        let requesters = self.locks.users(DESCRIBED_MAX);
        let opener = |it: &Requester| {
            self.inodes
                .get(it.inode)?
                .state()
                .busy()
                .openers
                .get(&it.handle?)
                .copied()
        };
        processes::describe(&requesters, opener, description);
        let recent = self.tasks.users.recent_files();
        for number in requesters.iter().map(|it| it.inode).chain(recent) {
            files.entry(number).or_insert(None);
        }
        for (number, link) in files {
            if let Some(path) = self.inodes.path_of(number, link) {
                description.path(number, &path);
            }
        }
    }
}
