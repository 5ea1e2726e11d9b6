//! The thread behind a request, and what `/proc` knows of it. A thread outside the daemon's PID namespace has no entry.

use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Far more processor time than the kernel needs to apply an answer.
const APPLYING_NANOS: u64 = 1_000_000;
/// How long to wait for a thread that gets no processor.
const RUNNABLE_MAX: Duration = Duration::from_secs(2);
/// The same for one that waits for a page, which may belong to a file that another node has.
const BLOCKED_MAX: Duration = Duration::from_millis(200);
const LOOK: Duration = Duration::from_micros(500);

#[derive(Clone, Copy)]
pub(super) struct Caller {
    pub(super) uid: Option<u32>,
    pub(super) gid: Option<u32>,
    pub(super) pid: u32,
}

impl Caller {
    pub(super) fn is_root(self) -> bool {
        self.uid == Some(0)
    }

    pub(super) fn is_in(self, group: u32) -> bool {
        // A request does not carry the supplementary groups.
        let listed = || {
            let status = self.read("status")?;
            let groups = status
                .lines()
                .find_map(|line| line.strip_prefix("Groups:"))?;
            Some(
                groups
                    .split_whitespace()
                    .any(|one| one.parse() == Ok(group)),
            )
        };
        self.gid == Some(group) || listed() == Some(true)
    }

    /// Waits until the thread has applied the answer that just woke it: it sleeps again, or has run for long enough.
    pub(super) fn await_applied(self) {
        let (since, before) = (Instant::now(), self.nanos_run());
        loop {
            let patience = match self.state() {
                Some('R') => RUNNABLE_MAX,
                Some('D') => BLOCKED_MAX,
                _ => return,
            };
            if since.elapsed() > patience || self.nanos_run() > before + APPLYING_NANOS {
                return;
            }
            sleep(LOOK);
        }
    }

    fn state(self) -> Option<char> {
        self.read("stat")?.rsplit_once(") ")?.1.chars().next()
    }

    fn nanos_run(self) -> u64 {
        let exact = || self.read("schedstat")?.split(' ').next()?.parse().ok();
        // Not every kernel has that file. The user time counts in hundredths of a second.
        let ticks = || {
            self.read("stat")?
                .rsplit_once(") ")?
                .1
                .split(' ')
                .nth(11)?
                .parse::<u64>()
                .ok()
        };
        exact().unwrap_or_else(|| ticks().unwrap_or(0) * 10_000_000)
    }

    fn read(self, file: &str) -> Option<String> {
        let bytes = fs::read(format!("/proc/{0}/task/{0}/{file}", self.pid)).ok()?;
        Some(String::from_utf8_lossy(&bytes).into_owned())
    }
}
