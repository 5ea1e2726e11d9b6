//! The event queue, ordered by time and then by insertion.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::frame::Frame;

/// An event at a host.
#[derive(Debug)]
pub(super) enum Due {
    Arrives(Frame),
    /// A write is done, and all before it.
    Written(u64),
    /// The processor is free to handle queued input.
    Turn,
    /// The alarm, unless it was set to another time.
    Wake,
}

/// Time in nanoseconds, sequence number, host, and event.
#[derive(Debug)]
struct Entry(u64, u64, usize, Due);

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        (self.0, self.1) == (other.0, other.1)
    }
}

impl Eq for Entry {}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.0, self.1).cmp(&(other.0, other.1))
    }
}

/// The pending events.
#[derive(Debug, Default)]
pub(super) struct Agenda {
    entries: BinaryHeap<Reverse<Entry>>,
    said: u64,
}

impl Agenda {
    pub(super) fn at(&mut self, ns: u64, place: usize, due: Due) {
        self.said += 1;
        self.entries.push(Reverse(Entry(ns, self.said, place, due)));
    }

    /// Pops the next event that is due by `until_ns`, with its time and host.
    pub(super) fn next(&mut self, until_ns: u64) -> Option<(u64, usize, Due)> {
        let first = self.entries.peek()?;
        if first.0.0 > until_ns {
            return None;
        }
        let Reverse(Entry(ns, _, place, due)) = self.entries.pop()?;
        Some((ns, place, due))
    }
}
