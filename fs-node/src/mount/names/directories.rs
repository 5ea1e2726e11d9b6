//! Prevents the kernel from using dentries that another node has made stale. This file drives the state machine
//! [`fs_core::kernel_names::KernelNames`], whose module explains the rules.
//!
//! 1. Another node locks a directory. The daemon invalidates the directory's cached attributes.
//! 2. Before the kernel uses a dentry in that directory, it needs the attributes for a permission check, and sends
//!    GETATTR. This request is called a *search*.
//! 3. The daemon delays its reply until a *check* has found the stale dentries, and a *sweep* has made the kernel drop
//!    them.

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use dlm_locks::Owner;
use fs_core::gfs2::directory;
use fs_core::gfs2::disk::Inum;
use fs_core::kernel_names::{Input, KernelNames, Name, Need, Output, Verdict};
use parking_lot::MutexGuard;

use super::NameWork;
use super::state::NAME_LIFETIME;
use crate::mount::call::Call;
use crate::mount::callers::caller::{Caller, OwnThread, has_applied};
use crate::mount::connection::own_calls::NO_NAME;
use crate::mount::tasks::{Pool, Spawn};
use crate::mount::threads::POLL_INTERVAL;

/// A lookup this soon after a change of the directory is not cached, because the next change is likely to remove the
/// name.
const BUSY: Duration = Duration::from_millis(10);

const PAUSE_MAX: Duration = Duration::from_millis(50);

impl NameWork {
    pub(crate) fn dentries(&self) -> MutexGuard<'_, KernelNames> {
        self.dentries.machine.lock()
    }

    /// Steps the state machine, if other nodes can change names. The caller must not have any inode's state locked.
    pub(crate) fn step_names(self: &Arc<Self>, input: Input<'_>) {
        if self.is_shared {
            let mut outputs = Vec::new();
            self.dentries().step(self.tasks.now(), input, &mut outputs);
            self.act_on_names(outputs);
        }
    }

    /// Calls `waiter` once the state machine lets a request on `directory` proceed, or fails the request. `waiter` must
    /// not block.
    pub(crate) fn await_names(
        self: &Arc<Self>,
        (directory, need): (u64, Need),
        waiter: impl FnOnce(Verdict) + Send + 'static,
    ) {
        let id = self.tasks.new_id();
        self.dentries.waiters.lock().insert(id, Box::new(waiter));
        self.step_names(Input::Wait(id, directory, need));
    }

    pub(super) fn act_on_names(self: &Arc<Self>, outputs: Vec<Output>) {
        for output in outputs {
            match output {
                Output::DropAttributes(number) => self.contents.drop_attributes(number),
                Output::Check(number) => {
                    self.spawn(Pool::Helpers, move |this, owner| this.check(owner, number));
                }
                Output::Sweep(number, names) => {
                    self.spawn(Pool::Helpers, move |this, _| this.sweep(number, names));
                }
                Output::Release(id, verdict) => {
                    let waiter = self.dentries.waiters.lock().remove(&id);
                    waiter.expect("each wait is released once")(verdict);
                }
            }
        }
    }

    /// Carries out [`Output::Check`]. A name that cannot be read counts as stale.
    fn check(self: &Arc<Self>, owner: Owner, number: u64) {
        let call = self.calls.begin(Caller::default(), number);
        let read = call.and_then(|call| call.for_task(owner).read_dinode());
        if self.life.check_serving().is_err() {
            // Drop no dentry. It may be valid again after a rejoin, and dropping it would detach a mount on it.
            self.step_names(Input::Checked(number, Vec::new()));
            return self.step_names(Input::Revoked(number));
        }
        let is_stale = |(name, inum): &(Name, Inum)| {
            let volume = &*self.filesystem.volume;
            let found = (read.as_ref().ok()).map(|it| directory::look_up(volume, &it.1, name));
            !matches!(found, Some(Ok(Some(found))) if found.inum == *inum)
        };
        let cached = self.dentries().cached(number);
        let stale = cached.into_iter().filter(is_stale).map(|(name, _)| name);
        self.step_names(Input::Checked(number, stale.collect()));
    }

    /// Executes [`Output::Sweep`] on another thread, and tells the state machine if that thread blocks on a lock.
    fn sweep(self: &Arc<Self>, number: u64, names: Vec<Name>) {
        let (sender, events) = channel();
        self.spawn(Pool::Helpers, move |this, _| {
            let _ = sender.send(OwnThread::current());
            let drop_name = |name: &[u8]| {
                this.request_log.await_kernel(number, "drop a name", || {
                    this.connection.kernel().drop_name(number, name)
                })
            };
            if names.is_empty() {
                return drop_name(&NO_NAME);
            }
            this.counters.invalidations.count("names");
            names.iter().for_each(|name| drop_name(name));
        });
        let (thread, since) = (events.recv().unwrap_or_default(), Instant::now());
        let pause = || (since.elapsed() / 2).clamp(POLL_INTERVAL, PAUSE_MAX);
        while events.recv_timeout(pause()) == Err(RecvTimeoutError::Timeout) {
            if thread.is_stuck(since) {
                self.confirm_applied();
                self.step_names(Input::Stuck(number));
            }
        }
        self.step_names(Input::Swept(number));
    }

    /// Checks in `/proc` which callers have *applied* their last reply, which means that they have woken up and updated
    /// the dentry. A caller's next request would prove that too, but the caller may never send another request.
    pub(crate) fn confirm_applied(self: &Arc<Self>) {
        let unapplied = self.dentries().unapplied();
        for asker in unapplied.into_iter().filter(|it| has_applied(it.thread)) {
            self.step_names(Input::Applied(asker));
        }
    }
}

impl NameWork {
    /// Records a name that a lookup has found, and returns the dentry's timeout. The caller holds the directory's
    /// glock, and replies next.
    pub(super) fn note_found(
        self: &Arc<Self>,
        call: &Call,
        name: &[u8],
        inum: Inum,
        is_in_doubt: bool,
    ) -> Duration {
        let state = call.inode.state();
        let is_busy = state.changed_at.is_some_and(|at| at.elapsed() < BUSY);
        let is_stable = self.options.name_cache && !is_busy && !state.is_contended();
        drop(state);
        let (place, mut names, mut outputs) =
            ((call.inode.number, name), self.dentries(), Vec::new());
        let may_cache = is_stable && !is_in_doubt && names.may_cache(place, inum.address);
        let asker = call.caller.asker().filter(|_| may_cache);
        names.step(
            self.tasks.now(),
            Input::Found(place, inum, asker),
            &mut outputs,
        );
        drop(names);
        self.act_on_names(outputs);
        asker.map_or(Duration::ZERO, |_| NAME_LIFETIME)
    }
}
