//! Checks that the availability test's programs keep working on the healthy hosts during a fault. A host is *healthy*
//! if it is running and can reach a majority of the lock servers.

use std::sync::atomic::Ordering::SeqCst;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::network::name;
use super::programs::{PROGRAMS, Programs};

/// A change may get by with cached locks, but this many of a writer's need every master and the other hosts' files.
const CHANGES_MIN: usize = 10;

/// What is asked of the healthy hosts during one fault.
pub(super) struct Watch {
    pub(super) hosts: Vec<usize>,
    pub(super) length: Duration,
    /// Whether to go on after `length`, until each program has shown that it works.
    pub(super) stays: bool,
    /// The longest that a program may take for one change.
    pub(super) wait_max: Duration,
}

impl Watch {
    /// Waits until the fault may end, and returns the longest time that a program went without a change.
    pub(super) fn run(&self, programs: &[Programs; 3]) -> Result<Duration, String> {
        let (began, mut longest) = (Instant::now(), Duration::ZERO);
        let changes = |(host, nth): (usize, usize)| programs[host].changes[nth].load(SeqCst);
        let all = self.hosts.iter().flat_map(|&host| [(host, 0), (host, 1)]);
        let mut all = Vec::from_iter(all.map(|one| (one, changes(one), changes(one), began)));
        loop {
            let mut all_work = true;
            for (one, first, last, changed) in &mut all {
                let waited = changed.elapsed();
                longest = longest.max(waited);
                if changes(*one) != *last {
                    (*last, *changed) = (changes(*one), Instant::now());
                } else if waited > self.wait_max {
                    let (name, program) = (name(one.0), PROGRAMS[one.1]);
                    return Err(format!(
                        "{name} is healthy, but its {program:?} has waited for {waited:.1?}"
                    ));
                }
                all_work &= *last >= *first + CHANGES_MIN && *changed >= began + self.length;
            }
            if began.elapsed() >= self.length && (all_work || !self.stays) {
                return Ok(longest);
            }
            sleep(Duration::from_millis(20));
        }
    }
}
