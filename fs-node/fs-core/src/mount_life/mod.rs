//! The state machine for the life cycle of a FUSE mount under one session. This module is internal, and can change in
//! any release.
//!
//! A node's locks are valid only while the lock servers keep renewing its lease. If the servers become unreachable, the
//! mount must stop using the volume before the lease expires. It should not lose changes that it has acknowledged, and
//! programs should block instead of failing, as on a hard NFS mount. This state machine therefore decides which
//! requests may run, whether a change may be acknowledged before it is durable, which losses `fsync` has to report, and
//! how a failed mount may rejoin the cluster.
//!
//! | phase | begins when | new requests | what the mount does |
//! |---|---|---|---|
//! | `Running` | the lease is renewed | run | It lists the changes that are not yet durable (`losses.rs`). |
//! | `Saving` | half a lease has passed without a renewal | run | It flushes all changes, and acknowledges a new change only when that change is durable. |
//! | `Paused` | the lease or the session ends | wait | It empties the kernel's caches, because other nodes may change the files. |
//! | `Resuming` | the node has a lease and a disk heartbeat again | wait | It executes the requests to which it has replied [`Early`], so that no `fsync` or unlock overtakes them. |
//! | `Failing` | the node fails during a pause | wait | It reports the failure to each file's state machine. |
//! | `Failed` | all files know of the failure, or the node fails outside a pause | fail | It waits until programs have released the file locks that they have lost (`locks.rs`). |
//!
//! For example, a short outage of the lock servers takes a mount from `Running` through `Saving`, `Paused` and
//! `Resuming` back to `Running`. If the cluster has declared the node dead meanwhile, the mount goes from `Paused` to
//! `Failing` and `Failed` instead. A failed mount *rejoins* with a new instance of this state machine, and programs
//! keep their open files unless there is a [`Loss`].
//!
//! Two kinds of request do not wait here. A request for pages waits in its file's state machine, which has to know the
//! pages that the request has locked. A request that began before the pause continues until it needs the device or a
//! lock server, because its result was correct while the lease was valid.
//!
//! `tests/model/src/mount/life.rs` checks this state machine together with a file's state machine.

mod event;
mod locks;
mod losses;
#[cfg(test)]
mod tests;

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::mem::take;

use glock_core::Tick;

pub use self::event::{Admission, BackgroundJob, Early, Input, Lease, Moment, Output};
use self::locks::Believed;
pub use self::locks::{LockOwner, Taker};
pub use self::losses::{Covers, LOSSES_MAX, Losses, Target, TooManyLosses};

/// How long after a pause new requests wait for the changes of killed programs. Such a change may be waiting for a node
/// that is not fenced, or for a queued request.
const KILLED_US_MAX: u64 = 1_000_000;

/// How long an unmount waits for a pause to end: about twice as long as a default lease and an election take together.
const UNMOUNT_US_MAX: u64 = 10_000_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    Running,
    Saving,
    Paused,
    Resuming {
        since: Tick,
    },
    Failing,
    Failed,
}

/// Why a failed mount has to be replaced by a new mount, which looks like a crash to its programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    Changes,
    LockOfOpenFile,
    OpenFile,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct MountLife {
    phase: Phase,
    /// Whether the mount was started with rejoining enabled. Only then does it track changes and locks.
    rejoins: bool,
    is_barred: bool,
    has_lost_files: bool,
    is_closing: bool,
    /// The time at which an unmount began to wait for the pause to end.
    stuck_at: Option<Tick>,
    gate: Gate,
    /// The number of requests that got an early reply and have not been executed yet, indexed by [`Early`].
    early: [usize; 2],
    /// Whether the kernel may have cached something since its caches were dropped.
    needs_drop: bool,
    /// Which background jobs are running, indexed by [`BackgroundJob`].
    background_jobs: [bool; 3],
    losses: Losses,
    locks: Believed,
}

/// The requests that wait for admission. Their number is bounded by the waiting programs and their open files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Gate {
    queue: VecDeque<(u64, Admission)>,
    /// The admission level for new requests. It is set to `goal` once all queued requests of that level have been
    /// admitted.
    level: Admission,
    goal: Admission,
    /// Whether an [`Output::Admit`] is under way.
    is_admitting: bool,
    closed_at: Option<Tick>,
}

impl Gate {
    fn close(&mut self, now: Tick) {
        (self.level, self.goal) = (Admission::None, Admission::None);
        self.closed_at.get_or_insert(now);
    }

    /// Admits one queued request at a time, so that they keep their order, and a new pause can stop the rest.
    fn open(&mut self, goal: Admission, out: &mut Vec<Output>) {
        self.goal = goal;
        if self.is_admitting {
            return;
        }
        let next = self.queue.iter().position(|&(_, needs)| needs <= goal);
        if let Some((id, _)) = next.and_then(|at| self.queue.remove(at)) {
            self.is_admitting = true;
            return out.push(Output::Admit(id));
        }
        self.level = goal;
        if goal == Admission::All {
            self.closed_at = None;
        }
    }
}

impl MountLife {
    #[must_use]
    pub fn new(rejoins: bool) -> Self {
        Self {
            rejoins,
            ..Self::default()
        }
    }

    pub fn step(&mut self, now: Moment, input: Input, out: &mut Vec<Output>) {
        self.follow_lease(now);
        match input {
            Input::Look => {}
            Input::Tick {
                has_recent_heartbeat,
            } => self.tick(now, has_recent_heartbeat, out),
            Input::Done(job) => self.background_jobs[job as usize] = false,
            Input::Arrived { needs, .. } if needs <= self.gate.level => out.push(Output::Proceed),
            Input::Arrived { id, needs } => self.gate.queue.push_back((id, needs)),
            Input::Admitted => {
                self.gate.is_admitting = false;
                self.gate.open(self.gate.goal, out);
            }
            Input::Cancelled(id) => self.gate.queue.retain(|queued| queued.0 != id),
            Input::Answered => self.needs_drop |= self.is_paused(),
            Input::Impatient(Early::WriteBack) if !self.is_paused() => {}
            Input::Impatient(early) => {
                self.early[early as usize] += 1;
                out.push(Output::Proceed);
            }
            Input::CarriedOut(early) => self.early[early as usize] -= 1,
            // The lease is read after the change, so either this step or the next `BackgroundJob::Save` flushes the
            // change.
            Input::Changed(_) if now.lease != Lease::Renewed => out.push(Output::SaveChange),
            Input::Closing => self.is_closing = true,
            Input::Failed => self.fail(),
            Input::FilesFailed => {
                self.phase = Phase::Failed;
                self.gate.open(Admission::All, out);
            }
            Input::Barred => self.is_barred = true,
            Input::AdoptionFailed => self.has_lost_files = true,
            _ if !self.rejoins => {}
            Input::Changed(target) | Input::Unsaved(target) => self.list(target, out),
            Input::WriteBackFailed(target) if now.lease == Lease::Ended || self.has_failed() => {
                self.losses.fail(target.clone());
                out.push(Output::Copy(target));
            }
            // Any other error is reported to `fsync` by the kernel or by the file's own state.
            Input::WriteBackFailed(_) => {}
            Input::Saved { last, covers } => out.extend(
                self.losses
                    .save(last, &covers)
                    .into_iter()
                    .map(Output::Copy),
            ),
            Input::Synced {
                target,
                handle,
                process,
            } => {
                if self.losses.tell(&target, handle, process) {
                    out.extend([Output::Report, Output::Copy(target)]);
                }
            }
            Input::Discarded(target) => {
                out.extend(self.losses.discard(&target).then_some(Output::Copy(target)))
            }
            Input::Locked {
                inode,
                owner,
                range,
                taker,
            } => self.locks.grant((inode, owner), range, taker),
            Input::Unlocked {
                inode,
                owner,
                range,
            } => self.locks.unlock((inode, owner), range),
            Input::Closed { inode, handle } => self.locks.release(inode, handle),
        }
    }

    fn follow_lease(&mut self, now: Moment) {
        match self.phase {
            Phase::Paused | Phase::Failing | Phase::Failed => {}
            _ if !lets_requests_run(now.lease) => {
                (self.phase, self.needs_drop) = (Phase::Paused, true);
                self.gate.close(now.time);
            }
            Phase::Resuming { .. } if self.gate.closed_at.is_some() => {}
            _ if now.lease == Lease::Renewed => self.phase = Phase::Running,
            _ => self.phase = Phase::Saving,
        }
    }

    fn tick(&mut self, now: Moment, has_recent_heartbeat: bool, out: &mut Vec<Output>) {
        if self.phase == Phase::Paused {
            self.tick_in_pause(now, has_recent_heartbeat, out);
        }
        // Flush again on each tick, because programs keep storing into memory mappings.
        if now.lease == Lease::Unrenewed
            && matches!(self.phase, Phase::Saving | Phase::Resuming { .. })
        {
            self.start(BackgroundJob::Save, out);
        }
        if let Phase::Resuming { since } = self.phase {
            match self.early {
                [0, 0] => {
                    // The kernel saw the killed programs' changes fail, so it may have cached older data since.
                    if self.gate.level == Admission::AllButLocks {
                        out.push(Output::Refresh);
                    }
                    self.gate.open(Admission::All, out);
                }
                [0, _] if now.time.since(since) > KILLED_US_MAX => {
                    self.gate.open(Admission::AllButLocks, out)
                }
                _ => {}
            }
        }
    }

    fn tick_in_pause(&mut self, now: Moment, has_recent_heartbeat: bool, out: &mut Vec<Output>) {
        if !self.background_jobs[BackgroundJob::DropAttributes as usize]
            && take(&mut self.needs_drop)
        {
            out.push(Output::WakeFiles);
            self.start(BackgroundJob::DropAttributes, out);
        }
        if lets_requests_run(now.lease) {
            if has_recent_heartbeat {
                (self.phase, self.stuck_at) = (Phase::Resuming { since: now.time }, None);
                return out.push(Output::WakeFiles);
            }
            self.start(BackgroundJob::Beat, out);
        }
        if self.is_closing
            && now.time.since(*self.stuck_at.get_or_insert(now.time)) > UNMOUNT_US_MAX
        {
            out.push(Output::GiveUp);
        }
    }

    fn fail(&mut self) {
        self.phase = if self.is_paused() {
            Phase::Failing
        } else {
            Phase::Failed
        };
        self.locks.lose();
    }

    fn start(&mut self, job: BackgroundJob, out: &mut Vec<Output>) {
        if !self.background_jobs[job as usize] {
            self.background_jobs[job as usize] = true;
            out.push(Output::Start(job));
        }
    }

    fn list(&mut self, target: Target, out: &mut Vec<Output>) {
        if self.losses.change(&target) {
            out.push(Output::Copy(target));
        }
        if self.losses.is_full() {
            out.push(Output::SaveAll);
        }
    }

    /// Returns whether the files' state machines are paused.
    #[must_use]
    pub const fn is_paused(&self) -> bool {
        matches!(self.phase, Phase::Paused | Phase::Failing)
    }

    #[must_use]
    pub const fn has_failed(&self) -> bool {
        matches!(self.phase, Phase::Failing | Phase::Failed)
    }

    #[must_use]
    pub const fn is_closing(&self) -> bool {
        self.is_closing
    }

    /// Returns whether only write-backs are still served.
    #[must_use]
    pub const fn has_stopped(&self) -> bool {
        self.has_failed() || self.is_closing
    }

    /// Returns the time at which requests began to be queued for admission, or `None` if all requests are admitted.
    #[must_use]
    pub const fn closed_at(&self) -> Option<Tick> {
        self.gate.closed_at
    }

    /// Counts the write-backs that were acknowledged early, and have not been applied yet.
    #[must_use]
    pub const fn early_write_backs(&self) -> usize {
        self.early[Early::WriteBack as usize]
    }

    #[must_use]
    pub const fn last_change(&self) -> u64 {
        self.losses.last()
    }

    #[must_use]
    pub const fn losses(&self) -> &Losses {
        &self.losses
    }

    #[must_use]
    pub const fn may_rejoin(&self) -> bool {
        self.rejoins && !self.is_barred
    }

    /// Returns the inode and the `Taker` of a lock that its program has to release before the mount rejoins.
    #[must_use]
    pub fn lost_lock(&self) -> Option<(u64, Taker)> {
        self.locks.any()
    }

    /// Decides how a failed and idle mount with these open inodes rejoins. It can rejoin in place if the result is
    /// `None`. Otherwise it has to be replaced.
    #[must_use]
    pub fn loss(&self, open: &[u64]) -> Option<Loss> {
        if self.has_lost_files {
            Some(Loss::OpenFile)
        } else if self.losses.has_unsaved() {
            Some(Loss::Changes)
        } else {
            open.iter()
                .any(|&inode| self.locks.had_lock(inode))
                .then_some(Loss::LockOfOpenFile)
        }
    }

    /// Takes over the list of changes from a failed or killed predecessor, before the first request. The changes that
    /// the predecessor had not flushed count as lost. `suspects` are the processes that are running now.
    pub fn inherit(
        &mut self,
        losses: Losses,
        suspects: BTreeSet<u32>,
    ) -> Result<(), TooManyLosses> {
        self.losses = losses;
        self.losses.lose(suspects)
    }
}

/// Returns false for a session that has ended, so that requests wait until the mount has failed. Otherwise an unlock
/// could run first, and hide that its lock was lost.
const fn lets_requests_run(lease: Lease) -> bool {
    matches!(lease, Lease::Renewed | Lease::Unrenewed)
}
