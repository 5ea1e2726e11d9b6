//! The format and the pace of *write counters*, which reveal that the storage has lost completed writes.
//!
//! Storage can go back in time under running nodes, for example when it fails over to a replica that lags. Every block
//! is then valid in itself, but the nodes' caches describe a newer volume, so their next writes would corrupt it.
//!
//! Each journal therefore has a counter on the disk, which the journal's owner increases after it has written. The
//! counter never decreases, not even when the journal gets another owner. So a node that reads a lower value than one
//! that was completely written knows that the disk is an old copy. No race between nodes can cause that.
//!
//! Storage may lose unflushed writes when it restarts. That harms a node that keeps running, but not the volume if their
//! node has crashed too. So other nodes rely only on the last value that the owner has flushed, which it stores as well.
//!
//! The counter is stored twice, in unused bytes of the journal's `inum_range` inode (the *first copy*) and of the
//! journal's own inode (the *second copy*). With only one copy, an increase could hide a rollback:
//!
//! 1. The node reads 7, which is what it expects.
//! 2. The storage goes back to a state in which the counter was 3.
//! 3. The node writes 8.
//!
//! With two copies, the node reads the second copy next, and finds 3 there.
//!
//! The counters reveal only that the whole disk has gone back, and not that single blocks have. A mount that has no
//! lease, or that runs alone, withdraws without marking the disk as an old copy.

use core::time::Duration;

/// The byte offset of the counter in an inode's block. It lies in `di_reserved`, before the volume's generation, and
/// consists of three big-endian numbers: the two fields of [`Count`], and a checksum.
const COUNTER_AT: usize = 192;

/// The limits of the interval at which a writing node increases its counter.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const INTERVAL_MAX: Duration = Duration::from_secs(10);

/// The interval is at least this many times as long as a check takes, so that a slow disk has time for other requests.
const INTERVAL_PER_CHECK: u32 = 25;

/// One copy of a write counter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Count {
    pub value: u64,
    /// An earlier value, which was durable when this value was written.
    pub flushed: u64,
}

impl Count {
    /// Reads the counter in an inode's block, which is zero until it is first written. Returns `None` for other bytes,
    /// such as those of a read that has raced with a write.
    #[must_use]
    pub fn decode(block: &[u8]) -> Option<Self> {
        let number =
            |at: usize| u64::from_be_bytes(block[at..][..8].try_into().expect("eight bytes"));
        let [value, flushed, checksum] = [0, 8, 16].map(|at| number(COUNTER_AT + at));
        Some(Self { value, flushed }).filter(|count| count.checksum() == checksum)
    }

    pub fn encode(self, block: &mut [u8]) {
        let numbers = [self.value, self.flushed, self.checksum()].map(u64::to_be_bytes);
        block[COUNTER_AT..][..24].copy_from_slice(numbers.as_flattened());
    }

    const fn checksum(self) -> u64 {
        self.value ^ self.flushed.rotate_left(32)
    }
}

/// Adapts the frequency of checks to the speed of the disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pace {
    /// How long the last two checks took.
    durations: [Duration; 2],
}

impl Pace {
    /// Records how long a check took.
    pub const fn record(&mut self, took: Duration) {
        self.durations = [self.durations[1], took];
    }

    /// Returns the time between two increases. One slow check does not count, because it may have waited for a failover.
    #[must_use]
    pub fn interval(&self) -> Duration {
        let usual = self.durations[0].min(self.durations[1]);
        (usual.saturating_mul(INTERVAL_PER_CHECK)).clamp(INTERVAL_MIN, INTERVAL_MAX)
    }

    /// Returns how long after the start of a check writes may begin without another check. It is longer than the
    /// interval, so that the writes of a busy node never wait.
    #[must_use]
    pub fn validity(&self) -> Duration {
        self.interval() * 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_torn_read_returns_the_old_value_the_new_value_or_none() {
        let (mut old, mut new) = ([0; 512], [0; 512]);
        assert_eq!(Count::decode(&old), Some(Count::default()));
        let counts =
            [(0x1ff, 0xff), (0x200, 0x100)].map(|(value, flushed)| Count { value, flushed });
        counts[0].encode(&mut old);
        counts[1].encode(&mut new);
        for (front, back) in [(old, new), (new, old)] {
            for at in COUNTER_AT..=COUNTER_AT + 24 {
                let found = Count::decode(&[&front[..at], &back[at..]].concat());
                assert!(found.is_none_or(|found| counts.contains(&found)), "{at}");
            }
        }
    }

    #[test]
    fn only_a_disk_that_stays_slow_is_checked_less_often() {
        let mut pace = Pace::default();
        let intervals = [1, 30_000, 1, 20, 20, 30_000, 30_000].map(|ms| {
            pace.record(Duration::from_millis(ms));
            pace.interval().as_millis()
        });
        assert_eq!(intervals, [100, 100, 100, 100, 500, 500, 10_000]);
    }
}
