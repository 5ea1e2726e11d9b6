//! Measures how long a lock was unavailable during a failover test. Each client process appends the times of its grants
//! to its own *pulse* file, and the test finds the longest gap between grants.
//!
//! Times come from the machine's boot clock, which all processes share.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Returns the microseconds since boot.
#[must_use]
pub fn now_us() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    // Neither part is negative.
    now.tv_sec.unsigned_abs() * 1_000_000 + now.tv_nsec.unsigned_abs() / 1000
}

/// A process's file of grant times, open for appending.
#[derive(Debug)]
pub struct PulseFile(File);

impl PulseFile {
    /// Opens the file, or creates it.
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        Ok(Self(file))
    }

    /// Records that `lock` was granted just now.
    pub fn granted(&mut self, lock: &str) -> io::Result<()> {
        self.0
            .write_all(format!("{} {lock}\n", now_us()).as_bytes())
    }
}

/// The sorted grant times of each lock, over all clients.
#[derive(Clone, Debug, Default)]
pub struct Pulse(BTreeMap<String, Vec<u64>>);

impl Pulse {
    /// Reads and merges the files. Ignores an incomplete last line.
    #[must_use]
    pub fn read(files: &[PathBuf]) -> Self {
        let mut grants: BTreeMap<String, Vec<u64>> = BTreeMap::new();
        for file in files {
            let text = fs::read_to_string(file).unwrap_or_default();
            let whole = text.rfind('\n').map_or("", |end| &text[..end]);
            for line in whole.lines() {
                if let Some((at, lock)) = line.split_once(' ')
                    && let Ok(at) = at.parse()
                {
                    grants.entry(lock.to_owned()).or_default().push(at);
                }
            }
        }
        grants.values_mut().for_each(|times| times.sort_unstable());
        Self(grants)
    }

    /// Counts the grants of `lock` in the interval.
    #[must_use]
    pub fn count(&self, lock: &str, from_us: u64, until_us: u64) -> usize {
        let times = self.0.get(lock).map_or(&[][..], Vec::as_slice);
        times
            .iter()
            .filter(|&&at| from_us <= at && at < until_us)
            .count()
    }

    /// Counts the grants of all locks in the interval.
    #[must_use]
    pub fn total(&self, from_us: u64, until_us: u64) -> usize {
        let locks = self.0.keys();
        locks.map(|lock| self.count(lock, from_us, until_us)).sum()
    }

    /// Returns the length and start of the longest gap between grants of `lock` that overlaps the interval. A gap may
    /// reach back to the last grant before the interval, and on to the first one after it.
    #[must_use]
    pub fn longest_gap(&self, lock: &str, from_us: u64, until_us: u64) -> (Duration, u64) {
        let times = self.0.get(lock).map_or(&[][..], Vec::as_slice);
        let before = times.iter().rev().find(|&&at| at < from_us);
        let after = times.iter().find(|&&at| at >= until_us);
        let within = times.iter().filter(|&&at| from_us <= at && at < until_us);
        let first = *before.unwrap_or(&from_us);
        let last = *after.unwrap_or(&until_us);
        let mut longest = (0, first);
        let mut at = first;
        for &next in within.chain([&last]) {
            longest = longest.max((next.saturating_sub(at), at));
            at = next;
        }
        (Duration::from_micros(longest.0), longest.1)
    }

    /// Returns the length of the longest gap of any of the `locks`, or zero if there are none.
    #[must_use]
    pub fn longest_gap_of(&self, locks: &[String], from_us: u64, until_us: u64) -> Duration {
        let gap = |lock: &String| self.longest_gap(lock, from_us, until_us).0;
        locks.iter().map(gap).max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pulse(text: &str) -> Pulse {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("pulse");
        fs::write(&file, text).unwrap();
        Pulse::read(&[file, dir.path().join("none")])
    }

    #[test]
    fn the_longest_gap_may_extend_beyond_the_interval() {
        let pulse = pulse("10 a\n20 a\n50 a\n60 a\n15 b\n70 a\n8");
        let gap = |from, until| {
            let (gap, at) = pulse.longest_gap("a", from, until);
            (gap.as_micros(), at)
        };
        assert_eq!(gap(15, 65), (30, 20));
        assert_eq!(gap(30, 40), (30, 20));
        assert_eq!(gap(51, 65), (10, 60));
        // Without a later grant, the gap lasts until the end of the interval.
        assert_eq!(gap(60, 200), (130, 70));
        assert_eq!(pulse.longest_gap("c", 5, 9).0.as_micros(), 4);
        assert_eq!(pulse.count("a", 20, 60), 2);
    }

    #[test]
    fn a_recorded_grant_is_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pulse");
        let before = now_us();
        PulseFile::open(&path).unwrap().granted("x").unwrap();
        let pulse = Pulse::read(&[path]);
        assert_eq!(pulse.count("x", before, now_us() + 1), 1);
    }
}
