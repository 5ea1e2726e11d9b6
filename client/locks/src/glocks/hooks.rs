//! Runs the *hooks* of a glock table: the methods of `Objects` that write back, drop or read in the data that is cached
//! under a glock. They may block, so they run on the runtime's blocking threads.
//!
//! A hook that a task or another node waits for gets a thread at once. However, thousands of unused glocks may be freed
//! together, and a thread for each would take more memory than the glocks do. So their hooks are *deferred*: they queue
//! for a small pool of threads. A request for such a glock starts its hook at once, so that the request never waits
//! behind the hook of another glock.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use dlm_core::Tick;
use glock_core::{GlockName, Input, Output, State};

use super::GlockTable;
use super::shard::{Entry, Hook};
use super::table::Effects;
use crate::clock;
use crate::command::Command;

/// How many threads run deferred hooks. There are several, so that their writes overlap on a disk with high latency.
const DEFERRED_THREADS_MAX: usize = 16;

impl Entry {
    /// Steps the glock's state machine, and starts a deferred hook if a task or another node now waits for it.
    pub(super) fn step(
        &mut self,
        now: Tick,
        input: Input,
        outputs: &mut Vec<Output>,
        effects: &mut Effects,
    ) {
        self.is_unwanted = match input {
            // If a demotion was requested, another node may already be waiting for the minimum hold time to expire.
            Input::Free if self.slots.is_empty() && self.glock.demand().is_none() => true,
            // The end of a loan arrives as `Input::Timer`.
            Input::Free | Input::Timer => self.is_unwanted,
            _ => false,
        };
        self.glock.step(now, input, outputs);
        match self.deferred.take_if(|_| !self.is_unwanted) {
            // The session is lost, so nothing may be written. Skip the hook; the state machine then invalidates
            // everything.
            Some(_) if self.glock.is_lost() => self.glock.step(now, Input::HookDone, outputs),
            Some(hook) => effects.hooks.push((self.glock.name(), hook)),
            None => {}
        }
    }
}

impl GlockTable {
    /// Starts a hook on a thread that may block. Its result is the glock's next input.
    pub(super) fn spawn_hook(self: &Arc<Self>, name: GlockName, hook: Hook) {
        let inner = Arc::clone(self);
        self.runtime
            .spawn_blocking(move || inner.run_hooks(name, Some(hook)));
    }

    /// Queues a glock whose entry has a deferred hook.
    pub(super) fn defer(self: &Arc<Self>, name: GlockName) {
        let mut deferred = self.deferred.lock();
        deferred.names.push_back(name);
        if deferred.threads < DEFERRED_THREADS_MAX {
            deferred.threads += 1;
            drop(deferred);
            let inner = Arc::clone(self);
            self.runtime.spawn_blocking(move || inner.run_deferred());
        }
    }

    fn run_deferred(self: &Arc<Self>) {
        loop {
            let mut deferred = self.deferred.lock();
            let Some(name) = deferred.names.pop_front() else {
                deferred.threads -= 1;
                return;
            };
            drop(deferred);
            let hook = (self.shard(name).glocks.get_mut(&name)).and_then(|it| it.deferred.take());
            self.run_hooks(name, hook);
        }
    }

    /// Runs a hook, and then each further hook that the glock's state machine asks for.
    fn run_hooks(self: &Arc<Self>, name: GlockName, mut next: Option<Hook>) {
        while let Some(hook) = next {
            next = self.run_hook(name, hook);
        }
    }

    /// Runs a hook, and returns the glock's next one.
    fn run_hook(self: &Arc<Self>, name: GlockName, hook: Hook) -> Option<Hook> {
        let objects = &*self.objects;
        let run = || match hook {
            Hook::Sync => {
                objects.sync(name);
                (Input::HookDone, None)
            }
            Hook::Invalidate(to) => {
                objects.invalidate(name, to);
                (Input::HookDone, None)
            }
            Hook::Instantiate => {
                let done = objects.instantiate(name);
                (Input::Instantiated { ok: done.is_ok() }, done.err())
            }
        };
        let run_and_step = || {
            let (input, error) = run();
            let mut effects = Effects::default();
            let (mut shard, io) = (self.shard(name), error.as_deref());
            self.step_at(clock::now(), &mut shard, name, input, io, &mut effects);
            drop(shard);
            let next = effects.hooks.pop();
            self.finish(effects);
            next
        };
        // Unwind safety does not matter, because a panic ends the session.
        match catch_unwind(AssertUnwindSafe(run_and_step)) {
            Ok(next) => next.map(|(_, hook)| hook),
            Err(_) => {
                self.abort_after_panic(name);
                None
            }
        }
    }

    pub(super) fn call_wanted(self: &Arc<Self>, name: GlockName, to: State) {
        let call = || self.objects.wanted(name, to);
        if catch_unwind(AssertUnwindSafe(call)).is_err() {
            self.abort_after_panic(name);
        }
    }

    /// Aborts the session after a hook has panicked. Data may still be dirty, so no lock may be released.
    fn abort_after_panic(self: &Arc<Self>, name: GlockName) {
        let why = format!("a hook of glock {name} panicked");
        tracing::error!(target: "dlm_client::glocks::hooks", %name, "{why}; the session ends");
        self.session.send(Command::Abort { why });
        self.step(name, Input::SessionLost);
        self.step(name, Input::HookDone);
    }
}
