//! Ends an injection by strace without a side effect.
//!
//! strace replaces a system call's result by giving the call the number -1, and writing the result when the call has
//! returned. If strace ends in between, the call fails with `ENOSYS`, which no device returns, and the mount withdraws.
//! A daemon writes disk heartbeats and flushes its journal in the background, so a test cannot avoid that moment by
//! waiting for its own calls.

use std::{fs, thread};

use glockwork_testing::child::Killed;
use glockwork_testing::wait::until;
use rustix::process::{Pid, Signal, kill_process};

/// An strace that is attached to a process. Dropping it kills strace at a moment when it has changed no call.
pub(crate) struct Injection {
    pub(crate) strace: Killed,
    pub(crate) pid: u32,
    pub(crate) replaces_results: bool,
}

impl Injection {
    /// Returns /proc's line on the system call of each thread of the process.
    fn calls(&self) -> Vec<String> {
        let threads = fs::read_dir(format!("/proc/{}/task", self.pid));
        let call = |thread: fs::DirEntry| {
            let read = |name| fs::read_to_string(thread.path().join(name)).ok();
            let call = read("syscall")?;
            // A thread that has ended has the number -1 too.
            (!read("status")?.contains("State:\tZ")).then_some(call)
        };
        let threads = threads.into_iter().flatten().flatten();
        threads.filter_map(call).collect()
    }

    fn has_call(&self, start: &str) -> bool {
        self.calls().iter().any(|it| it.starts_with(start))
    }

    fn has_state(&self, state: char) -> bool {
        let status = fs::read_to_string(format!("/proc/{}/status", self.strace.0.id()));
        status.unwrap().contains(&format!("State:\t{state}"))
    }
}

impl Drop for Injection {
    fn drop(&mut self) {
        if !self.replaces_results || thread::panicking() {
            return;
        }
        let signal = |signal| kill_process(Pid::from_child(&self.strace.0), signal).unwrap();
        // strace exits with the process.
        let has_ended = || self.has_state('Z');
        until("strace is stopped between two injections", || {
            signal(Signal::STOP);
            until("strace and the process stand still", || {
                has_ended() || self.has_state('T') && !self.has_call("running")
            });
            let is_injecting = !has_ended() && self.has_call("-1 ");
            if is_injecting {
                signal(Signal::CONT);
            }
            !is_injecting
        });
    }
}
