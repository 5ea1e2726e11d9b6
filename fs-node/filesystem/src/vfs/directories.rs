//! Takes and gives up the EX state of directory glocks, so that a dead node blocks as few paths as possible.
//!
//! Every path leads through the root and a few other directories, whose glocks all nodes need in SH. A dead node can
//! block these glocks in two ways:
//!
//! - It has the glock in SH, and a writer that waits for EX makes all readers queue. So the writer lets the readers
//!   pass. This file drives the state machine [`DirectoryWait`], whose module explains the rules.
//! - It has the glock in EX, because it has changed the directory last. So a node writes its changes back and demotes
//!   the glock to SH soon after its last change.

mod state;

use std::thread::sleep;
use std::time::{Duration, Instant};

use dlm_admin::inspect::{self, ClusterSession};
use dlm_locks::glocks::{GlockError, Holder};
use dlm_locks::{GlockName, HolderFlags, Owner, State};
use fs_core::directory_wait::{DirectoryWait, Event, Step};
use tokio::time::timeout;

pub(crate) use self::state::SharedDirectories;
use super::Filesystem;
use crate::error::IoError;
use crate::trylock::Trylock;
use crate::{glock_request, locked};

/// How long a writer waits for the servers' report on the other nodes.
const NODES_WAIT_MAX: Duration = Duration::from_secs(1);

/// A directory counts as idle this long after its last change.
const IDLE_AFTER: Duration = Duration::from_millis(500);

/// The maximum number of idle directories that are demoted at once, because each demotion writes to the device.
const DEMOTED_MAX: usize = 16;

/// The maximum number of directories, apart from the root, that wait for their demotion. Further directories stay in EX.
const CHANGED_MAX: usize = 1024;

impl Filesystem {
    /// Takes a directory's glock in EX. If that takes long, lets the directory's readers pass meanwhile.
    pub(super) fn hold_directory_alone(
        &self,
        owner: Owner,
        number: u64,
    ) -> Result<Holder, IoError> {
        let Some(shared) = &self.directories else {
            return self.hold(owner, number, State::Ex);
        };
        let was_cached = self.has_exclusively(number);
        let holder = self.wait_beside_readers(shared, owner, number);
        locked(&shared.writers).remove(&owner);
        let holder = holder?;
        self.note_directory_change(number, was_cached);
        Ok(holder)
    }

    /// Takes the glock of an inode of any type in EX. Treats a directory as [`Self::hold_directory_alone`] does, if the
    /// node has the inode cached. A mount has always just read the inode.
    pub(super) fn hold_to_change(&self, owner: Owner, number: u64) -> Result<Holder, IoError> {
        let is_directory = || {
            let reader = self.hold_with(owner, number, State::Sh, HolderFlags::NOBLOCK);
            reader.is_ok() && self.volume.inode(number).is_ok_and(|it| it.is_directory())
        };
        if self.glocks.cached(GlockName::inode(number)) == State::Sh && is_directory() {
            return self.hold_directory_alone(owner, number);
        }
        self.hold(owner, number, State::Ex)
    }

    pub(super) fn has_exclusively(&self, number: u64) -> bool {
        self.glocks.cached(GlockName::inode(number)) == State::Ex
    }

    fn wait_beside_readers(
        &self,
        shared: &SharedDirectories,
        owner: Owner,
        number: u64,
    ) -> Result<Holder, IoError> {
        let (name, began) = (GlockName::inode(number), Instant::now());
        let request = |flags| glock_request(name, State::Ex, flags, owner);
        // If the session is lost, the first request reports that.
        let lease = (self.retirement.client.lease()).map_or(Duration::ZERO, |lease| lease.whole);
        let (mut wait, mut step) = DirectoryWait::begin(lease.as_micros() as u64);
        loop {
            let event = match step {
                Step::Wait(us) => {
                    let within = Duration::from_micros(us);
                    match self
                        .glocks
                        .lock_within(request(HolderFlags::empty()), within)
                    {
                        Err(GlockError::TimedOut) => Event::TimedOut {
                            is_shared: self.glocks.cached(name) == State::Sh,
                        },
                        held => return Ok(held?),
                    }
                }
                Step::Pause(us) => {
                    // The servers declare an unresponsive node dead only if its locks are needed. They remember a
                    // failed trylock for longer than the pause lasts.
                    match self.glocks.lock(request(Trylock::Needed.quiet())) {
                        Err(GlockError::TryFailed) => sleep(Duration::from_micros(us)),
                        held => return Ok(held?),
                    }
                    Event::Done
                }
                Step::Share => self.hold(owner, number, State::Sh).map(|_| Event::Done)?,
                Step::AskServers => Event::Nodes {
                    are_alive: self.are_nodes_alive(shared),
                },
            };
            self.check_caller(owner)?;
            locked(&shared.writers).insert(owner, name);
            step = wait.step(began.elapsed().as_micros() as u64, event);
        }
    }

    /// Lists the tasks that wait for a glock. These include a directory's writers that are letting its readers pass.
    pub fn glock_waiters(&self) -> Vec<(Owner, GlockName, State)> {
        let mut waiters = self.glocks.waiters();
        if let Some(shared) = &self.directories {
            let writers = locked(&shared.writers);
            waiters.extend((writers.iter()).map(|(&owner, &name)| (owner, name, State::Ex)));
        }
        waiters
    }

    /// Returns whether the servers confirm that no session in the volume's lockspace is unresponsive or dead.
    fn are_nodes_alive(&self, shared: &SharedDirectories) -> bool {
        let servers = self.retirement.client.servers();
        let asking = async { timeout(NODES_WAIT_MAX, inspect::cluster(servers)).await };
        let Ok(Ok(status)) = shared.runtime.block_on(asking) else {
            return false;
        };
        let is_node = |session: &&ClusterSession| session.lockspaces.contains(&shared.lockspace);
        let mut nodes = status.sessions.iter().filter(is_node);
        nodes.all(|node| node.is_live() && !node.is_silent())
    }

    /// Records that a task has taken a directory's glock in EX. `was_cached` says whether the node already had EX.
    ///
    /// A directory that has been in EX since this node created it is not recorded. No other node has used it, and
    /// demoting every new directory would slow down programs such as `tar`.
    pub(super) fn note_directory_change(&self, number: u64, was_cached: bool) {
        let Some(shared) = &self.directories else {
            return;
        };
        let mut changed = locked(&shared.changed);
        let is_new = !was_cached && changed.len() < CHANGED_MAX;
        if is_new || number == self.root() || changed.contains_key(&number) {
            changed.insert(number, Instant::now());
        }
    }

    /// Begins to demote the directories that this node has stopped changing from EX to SH. Never waits.
    pub(crate) fn share_idle_directories(&self) {
        let Some(shared) = &self.directories else {
            return;
        };
        let mut changed = locked(&shared.changed);
        changed.retain(|&number, at| at.elapsed() < IDLE_AFTER || self.has_exclusively(number));
        let idle = changed.iter().filter(|(_, at)| at.elapsed() >= IDLE_AFTER);
        let mut idle =
            Vec::from_iter(idle.map(|(&number, &at)| (number != self.root(), at, number)));
        idle.sort_unstable();
        let mut requests = Vec::new();
        for (_, _, number) in idle.into_iter().take(DEMOTED_MAX) {
            changed.remove(&number);
            let name = GlockName::inode(number);
            requests.push(glock_request(name, State::Sh, HolderFlags::EXACT, Owner(0)));
        }
        drop(changed);
        self.glocks.fetch(&requests, Duration::ZERO);
    }
}
