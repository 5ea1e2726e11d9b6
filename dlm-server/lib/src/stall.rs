//! Detects that the thread of the lock server's event loop has stalled permanently.
//!
//! A watchdog thread counts how many of its checks find no heartbeat, instead of measuring the time since the last
//! heartbeat. So SIGSTOP, a frozen container or a suspended host, which stop both threads, count as one check however
//! long they last.

use std::fs::File;
use std::io::{self, Seek};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use procfs::FromRead;
use procfs::process::Stat;

const LOOK_EVERY: Duration = Duration::from_secs(1);

/// How long the thread may be blocked: two default session leases. By design it should never block.
const BLOCKED_MAX: Duration = Duration::from_secs(10);

/// How long one step may take while the thread computes or waits for a CPU.
const BUSY_MAX: Duration = Duration::from_secs(60);

/// Watches the thread that polls this future, until the future is dropped. A stall makes another thread call `stalled`.
pub(crate) async fn watch(stalled: fn(Duration)) -> io::Error {
    let heartbeat = Arc::new(AtomicBool::new(true));
    let heard = Arc::downgrade(&heartbeat);
    let stat = File::open("/proc/thread-self/stat").ok();
    let watcher = thread::Builder::new().name("watchdog".into());
    let watcher = watcher.spawn(move || {
        let mut silence = Silence::default();
        while let Some(heartbeats) = heard
            .upgrade()
            .map(|heartbeat| heartbeat.swap(false, Ordering::Relaxed))
        {
            if heartbeats {
                silence = Silence::default();
            } else if silence.extend(stat.as_ref().is_some_and(is_blocked)) {
                stalled(silence.total);
            }
            thread::sleep(LOOK_EVERY);
        }
    });
    if let Err(error) = watcher {
        return error;
    }
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        heartbeat.store(true, Ordering::Relaxed);
    }
}

/// Reads the thread's state. The file stays open, because a stalled server may have no free file descriptor.
fn is_blocked(mut stat: &File) -> bool {
    stat.rewind().is_ok() && Stat::from_read(stat).is_ok_and(|stat| stat.state != 'R')
}

#[derive(Default)]
struct Silence {
    total: Duration,
    blocked: Duration,
}

impl Silence {
    /// Counts a check that found no heartbeat, and returns whether a limit is reached.
    fn extend(&mut self, is_blocked: bool) -> bool {
        self.total += LOOK_EVERY;
        if is_blocked {
            self.blocked += LOOK_EVERY;
        }
        self.blocked >= BLOCKED_MAX || self.total >= BUSY_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_thread_gets_more_time_than_a_blocked_one() {
        assert!(!is_blocked(&File::open("/proc/thread-self/stat").unwrap()));
        for (blocked, limit) in [(true, BLOCKED_MAX), (false, BUSY_MAX)] {
            let mut silence = Silence::default();
            while !silence.extend(blocked) {}
            assert_eq!(silence.total, limit);
        }
    }
}
