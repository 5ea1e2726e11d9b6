//! Lets the thread that reads the FUSE requests poll `/dev/fuse` for a moment before it sleeps.
//!
//! A program that makes one call after another sends its next request a few microseconds after it has got a reply. If
//! the daemon has gone to sleep by then, the kernel has to wake its CPU, which on a virtual machine can take longer
//! than serving the request. Polling avoids that wake-up, but it wastes CPU time if no request comes, and it slows down
//! any thread that is waiting for a CPU. So, like KVM's halt polling, it adapts:
//!
//! - The thread does not poll if the host has more runnable threads than the daemon has CPUs. It checks that only when a
//!   poll begins, because the threads that pass one request on are briefly runnable together.
//! - After a poll without a request, the thread skips some polls. Their number doubles with each further failure.
//!
//! A poll only follows a request, so an idle mount never polls.

use std::fs::File;
use std::num::NonZeroUsize;
use std::os::unix::fs::FileExt;
use std::thread::{available_parallelism, yield_now};
use std::time::{Duration, Instant};

/// If polls keep failing, the thread polls after one of this many requests.
const SKIPS_MAX: u32 = 64;

/// Decides from the results of earlier polls whether to poll.
#[derive(Default)]
pub(super) struct Backoff {
    /// How many polls the next failure will skip.
    penalty: u32,
    skips: u32,
}

impl Backoff {
    /// Returns whether to poll after this request. If so, the caller must [`note`](Self::note) the result.
    pub(super) const fn is_due(&mut self) -> bool {
        let is_due = self.skips == 0;
        self.skips = self.skips.saturating_sub(1);
        is_due
    }

    /// A single failure skips nothing, because even a busy program pauses now and then.
    pub(super) fn note(&mut self, has_found_request: bool) {
        if has_found_request {
            self.penalty /= 4;
        } else {
            self.skips = self.penalty;
            self.penalty = (2 * self.penalty + 1).min(SKIPS_MAX - 1);
        }
    }
}

pub(super) struct Poller {
    time_max: Duration,
    /// The CPUs that the daemon's affinity and cgroup allowed at the time of the mount.
    cpus: usize,
    load: File,
}

impl Poller {
    /// Returns `None` if polling is turned off, or if no CPU could ever be seen to be free.
    pub(super) fn new(time_max: Duration) -> Option<Self> {
        let cpus = available_parallelism().map_or(1, NonZeroUsize::get);
        if time_max.is_zero() || cpus == 1 {
            return None;
        }
        let load = File::open("/proc/loadavg").ok()?;
        Some(Self {
            time_max,
            cpus,
            load,
        })
    }

    /// Polls until `has_request`, and returns whether that happened before the poll had to end.
    pub(super) fn poll(&self, has_request: impl Fn() -> bool) -> bool {
        if has_request() {
            return true;
        }
        if !self.has_free_cpu() {
            return false;
        }
        let began = Instant::now();
        while began.elapsed() < self.time_max {
            // The kernel may have woken the program, or any other thread, on this CPU.
            yield_now();
            if has_request() {
                return true;
            }
        }
        false
    }

    /// Returns whether each runnable thread of the host, including this one, can have one of the daemon's CPUs.
    fn has_free_cpu(&self) -> bool {
        let mut text = [0; 128];
        let length = self.load.read_at(&mut text, 0).unwrap_or(0);
        runnable_threads(&text[..length]).is_some_and(|threads| threads <= self.cpus)
    }
}

/// Parses `/proc/loadavg`, whose fourth field has the form `RUNNABLE/EXISTING` (proc_loadavg(5)).
fn runnable_threads(text: &[u8]) -> Option<usize> {
    let field = str::from_utf8(text).ok()?.split(' ').nth(3)?;
    field.split_once('/')?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::io::Write;

    use super::*;

    /// Returns how many of `requests` are followed by a poll. `succeeds` gets the number of the request.
    fn polls(backoff: &mut Backoff, requests: u32, succeeds: impl Fn(u32) -> bool) -> u32 {
        let mut polls = 0;
        for request in 0..requests {
            if backoff.is_due() {
                backoff.note(succeeds(request));
                polls += 1;
            }
        }
        polls
    }

    #[test]
    fn polling_becomes_rare_while_it_fails_and_resumes_when_it_pays() {
        let mut backoff = Backoff::default();
        assert_eq!(polls(&mut backoff, 1000, |request| request % 5 != 0), 1000);
        assert!(polls(&mut backoff, 100 * SKIPS_MAX, |_| false) < 110);
        assert!(polls(&mut backoff, 1000, |_| true) > 1000 - SKIPS_MAX);
    }

    /// Polls on two CPUs with this content of `/proc/loadavg`. Returns the result, and how often it looked for a
    /// request.
    fn poll(load: &str, time_max: Duration, request_at: u32) -> (bool, u32) {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(load.as_bytes()).unwrap();
        let poller = Poller {
            time_max,
            cpus: 2,
            load: file,
        };
        let looks = Cell::new(0);
        let has_request = || {
            looks.set(looks.get() + 1);
            looks.get() == request_at
        };
        (poller.poll(has_request), looks.get())
    }

    #[test]
    fn a_poll_ends_with_a_request_with_its_time_or_without_a_free_cpu() {
        let (free, busy) = ("9.00 9.00 9.00 2/167 4759\n", "0.00 0.00 0.00 3/167 4759\n");
        assert_eq!(poll(free, Duration::MAX, 20), (true, 20));
        assert!(!poll(free, Duration::from_micros(50), u32::MAX).0);
        for load in [busy, "", "0.00 0.00 0.00 many"] {
            assert_eq!(poll(load, Duration::MAX, 20), (false, 1), "{load:?}");
        }
    }

    #[test]
    fn a_maximum_of_zero_turns_polling_off() {
        assert!(Poller::new(Duration::ZERO).is_none());
    }

    #[test]
    fn the_running_kernel_counts_this_thread_as_runnable() {
        let text = std::fs::read("/proc/loadavg").unwrap();
        assert!(runnable_threads(&text).is_some_and(|threads| threads > 0));
    }
}
