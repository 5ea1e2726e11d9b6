//! The timers of a table of glocks (cached cluster locks), for deadlines such as a delayed demotion. One task serves
//! them all from a heap.
//!
//! A glock arms each deadline only once, so a timer that fired early would leave its demotion undone for ever. The heap
//! therefore holds the deadlines on the glocks' own clock, and never converts them to another one.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dlm_core::Tick;
use glock_core::{GlockName, Input};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::GlockTable;
use crate::clock;
use crate::command::Command;

impl GlockTable {
    /// Arms a timer for a glock. Earlier timers still fire, which is harmless.
    pub(super) fn arm(&self, at: Tick, name: GlockName) {
        // This fails only if the runtime has stopped, and the session with it.
        let _ = self.timers.send((at, name));
    }
}

/// Aborts the session if the timer task ends before its table, by a panic or with its runtime. Otherwise delayed
/// demotions would never happen.
pub(super) struct TimerGuard(pub(super) Weak<GlockTable>);

impl Drop for TimerGuard {
    fn drop(&mut self) {
        if let Some(inner) = self.0.upgrade()
            && !inner.closed.load(Ordering::Acquire)
        {
            let why = "its glocks' timer has stopped".to_owned();
            inner.session.send(Command::Abort { why });
        }
    }
}

/// Steps each glock when its timer expires, until the table is dropped.
pub(super) async fn run(table: TimerGuard, mut armed: mpsc::UnboundedReceiver<(Tick, GlockName)>) {
    let mut times = BinaryHeap::<Reverse<(Tick, GlockName)>>::new();
    loop {
        let wait_us = times.peek().map(|Reverse((at, _))| at.since(clock::now()));
        tokio::select! {
            timer = armed.recv() => match timer {
                Some(timer) => times.push(Reverse(timer)),
                None => return,
            },
            () = sleep(Duration::from_micros(wait_us.unwrap_or(0))), if wait_us.is_some() => {
                let Some(inner) = table.0.upgrade() else { return };
                let now = clock::now();
                while let Some(&Reverse((at, name))) = times.peek()
                    && at <= now
                {
                    times.pop();
                    inner.step(name, Input::Timer);
                }
            }
        }
    }
}
