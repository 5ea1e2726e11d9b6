//! Switches a busy lock server to `SCHED_BATCH`, so that it handles its clients' frames (messages) in batches.
//!
//! A woken server usually takes the CPU from a client on the same host, handles that one frame and sleeps again. Under
//! `SCHED_BATCH` it preempts no other program: it runs once a CPU is free, and then finds many frames. With few clients
//! there is nothing to batch, and their requests would only wait for other programs' time slices to end. So the server
//! uses this policy only while it is busy.

use std::cell::Cell;
use std::fs;

use dlm_core::Tick;

use crate::machine::StreamId;

/// The server counts as busy if this many streams send between two ticks, and frames come at this mean interval or
/// less.
const STREAMS_MIN: u32 = 12;
const FRAME_EVERY_US_MAX: u64 = 100;

thread_local! {
    static IS_ALLOWED: Cell<bool> = const { Cell::new(false) };
}

/// Lets the next event loop that starts on this thread change the thread's scheduling policy. A server that is embedded
/// in another program's runtime must not call this.
pub(crate) fn allow() {
    // A seccomp filter may raise SIGSYS on the scheduler call, as the filter of our systemd unit does.
    let status = fs::read_to_string("/proc/thread-self/status").unwrap_or_default();
    IS_ALLOWED.set(status.lines().any(|line| line == "Seccomp:\t0"));
}

#[derive(Debug)]
pub(super) struct Batching {
    is_allowed: bool,
    is_on: bool,
    since: Tick,
    frames: u64,
    /// A bit for each stream that has sent since the last tick, by its id modulo 64.
    streams: u64,
}

impl Batching {
    pub(super) fn new(now: Tick) -> Self {
        Self {
            is_allowed: IS_ALLOWED.take(),
            is_on: false,
            since: now,
            frames: 0,
            streams: 0,
        }
    }

    pub(super) const fn frame(&mut self, stream: StreamId) {
        self.frames += 1;
        self.streams |= 1 << (stream.0 % u64::BITS as u64);
    }

    /// Chooses the policy from the load since the last tick.
    pub(super) fn tick(&mut self, now: Tick) {
        let is_busy = self.streams.count_ones() >= STREAMS_MIN
            && now.since(self.since) <= self.frames * FRAME_EVERY_US_MAX;
        (self.since, self.frames, self.streams) = (now, 0, 0);
        self.switch(is_busy);
    }

    fn switch(&mut self, on: bool) {
        if self.is_allowed && self.is_on != on {
            let (from, to) = match on {
                true => (libc::SCHED_OTHER, libc::SCHED_BATCH),
                false => (libc::SCHED_BATCH, libc::SCHED_OTHER),
            };
            // Do not override another policy that an administrator has set.
            self.is_allowed = policy() == from && set_policy(to);
            self.is_on = on;
        }
    }
}

impl Drop for Batching {
    fn drop(&mut self) {
        self.switch(false);
    }
}

fn policy() -> libc::c_int {
    // SAFETY: the call only reads the calling thread's policy.
    unsafe { libc::sched_getscheduler(0) }
}

/// Sets the calling thread's policy, and keeps its nice value. Returns whether the kernel agreed.
fn set_policy(policy: libc::c_int) -> bool {
    // SAFETY: the parameters are plain integers, which these policies require to be zero, and they outlive the call.
    unsafe { libc::sched_setscheduler(0, policy, &std::mem::zeroed()) == 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batching(is_allowed: bool) -> Batching {
        IS_ALLOWED.set(is_allowed);
        Batching::new(Tick(0))
    }

    /// Returns the policy after 10 ms with the given numbers of frames and streams.
    fn after(batching: &mut Batching, frames: u64, streams: u64) -> libc::c_int {
        (0..frames).for_each(|frame| batching.frame(StreamId(frame % streams)));
        batching.tick(batching.since.plus(10_000));
        policy()
    }

    #[test]
    fn only_many_frames_on_many_streams_change_the_policy() {
        assert!(set_policy(libc::SCHED_OTHER));
        let mut batching = batching(true);
        assert_eq!(after(&mut batching, 1000, 11), libc::SCHED_OTHER);
        assert_eq!(after(&mut batching, 99, 64), libc::SCHED_OTHER);
        assert_eq!(after(&mut batching, 100, 12), libc::SCHED_BATCH);
        assert_eq!(after(&mut batching, 0, 1), libc::SCHED_OTHER);
        assert_eq!(after(&mut batching, 100, 12), libc::SCHED_BATCH);
        drop(batching);
        assert_eq!(policy(), libc::SCHED_OTHER);
    }

    #[test]
    fn the_policy_stays_without_permission_or_if_an_administrator_set_it() {
        assert!(set_policy(libc::SCHED_OTHER));
        assert_eq!(after(&mut batching(false), 100, 12), libc::SCHED_OTHER);
        assert!(set_policy(libc::SCHED_BATCH));
        let mut batching = batching(true);
        for frames in [100, 0] {
            assert_eq!(after(&mut batching, frames, 12), libc::SCHED_BATCH);
        }
    }

    #[test]
    fn a_thread_with_any_seccomp_filter_is_left_alone() {
        let (code, k) = (libc::BPF_RET as u16, libc::SECCOMP_RET_ALLOW);
        let mut rule = libc::sock_filter {
            code,
            jt: 0,
            jf: 0,
            k,
        };
        let program = libc::sock_fprog {
            len: 1,
            filter: &raw mut rule,
        };
        rustix::thread::set_no_new_privs(true).unwrap();
        let mode = libc::c_ulong::from(libc::SECCOMP_MODE_FILTER);
        // SAFETY: the kernel copies the program, which allows every call, and applies it to this thread only.
        let set = unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program) };
        assert_eq!(set, 0);
        allow();
        assert!(!IS_ALLOWED.get());
    }
}
