//! Runs the *hooks* of a glock table: the methods of `Objects` that write back, drop or read in the data that is cached
//! under a glock. They may block, so they run on the runtime's blocking threads.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use glock_core::{GlockName, Input, State};

use super::GlockTable;
use super::table::Effects;
use crate::clock;
use crate::command::Command;

#[derive(Clone, Copy)]
pub(super) enum Hook {
    Sync,
    Invalidate(State),
    Instantiate,
}

impl GlockTable {
    /// Starts a hook on a thread that may block. Its result is the glock's next input.
    pub(super) fn spawn_hook(self: &Arc<Self>, name: GlockName, hook: Hook) {
        let inner = Arc::clone(self);
        self.runtime.spawn_blocking(move || {
            let mut next = Some(hook);
            while let Some(hook) = next {
                next = inner.run_hook(name, hook);
            }
        });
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
