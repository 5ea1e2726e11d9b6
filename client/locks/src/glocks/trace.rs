//! Records how a node's tasks wait for glocks and hold them, for the trace that `dlm workload` saves.
//!
//! A busy node has millions of such events, so a recording has a limit. Keeping only the first events would miss a
//! fault late in the run, and keeping a random sample would tear apart the steps of each operation. So the recording is
//! divided into *windows* of equal length. A window keeps all events until most of its share is used. After that it
//! keeps only long events, such as a wait for a dead node's lock, and counts the others.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use dlm_core::{Owner, Tick};
use glock_core::{GlockName, State};
use glockwork_proto::wire::{TraceGap, TraceKind};
use parking_lot::Mutex;

use crate::clock;
use crate::limits::TRACE_EVENTS_MAX;

const WINDOWS: u64 = 40;

/// The first length from which an event counts as long. It doubles this many times while a window uses the rest of its
/// share, so that there is room for an event of half a minute.
const LONG_US: u64 = 1_000;
const DOUBLINGS: u64 = 16;

#[derive(Clone, Copy, Debug)]
pub(super) struct Event {
    pub(super) kind: TraceKind,
    pub(super) owner: Owner,
    pub(super) name: GlockName,
    pub(super) state: Option<State>,
    pub(super) from: Tick,
}

/// A glock table's current recording, if any.
#[derive(Debug, Default)]
pub(super) struct Recorder {
    is_on: AtomicBool,
    buffer: Mutex<Buffer>,
}

#[derive(Debug, Default)]
struct Buffer {
    /// Counts the recordings, so that an earlier recording can tell that it was replaced.
    number: u64,
    began: Tick,
    window_us: u64,
    share: u64,
    /// The current window, and the number of events that it has kept.
    window: u64,
    kept: u64,
    /// The events that were not fetched yet, with their lengths.
    events: Vec<(Event, u64)>,
    gaps: BTreeMap<u64, TraceGap>,
}

pub(super) struct Collected {
    pub(super) began: Tick,
    /// The events, with their lengths.
    pub(super) events: Vec<(Event, u64)>,
    pub(super) gaps: Vec<TraceGap>,
}

impl Recorder {
    /// Returns the current time if a recording is running.
    #[inline]
    pub(super) fn now(&self) -> Option<Tick> {
        self.is_on.load(Ordering::Relaxed).then(clock::now)
    }

    /// Starts a recording in place of any earlier one, and returns its number.
    pub(super) fn start(&self, length_us: u64, events_max: u64) -> u64 {
        let mut buffer = self.buffer.lock();
        *buffer = Buffer {
            number: buffer.number + 1,
            began: clock::now(),
            window_us: length_us / WINDOWS,
            share: events_max.min(TRACE_EVENTS_MAX) / WINDOWS,
            ..Buffer::default()
        };
        self.is_on.store(true, Ordering::Relaxed);
        buffer.number
    }

    /// Ends the recording with this number, unless another has replaced it.
    pub(super) fn stop(&self, number: u64) {
        let mut buffer = self.buffer.lock();
        if buffer.number == number {
            self.is_on.store(false, Ordering::Relaxed);
            *buffer = Buffer {
                number,
                ..Buffer::default()
            };
        }
    }

    /// Takes what the recording with this number has collected, unless another has replaced it.
    pub(super) fn take(&self, number: u64) -> Option<Collected> {
        let mut buffer = self.buffer.lock();
        (buffer.number == number).then(|| Collected {
            began: buffer.began,
            events: std::mem::take(&mut buffer.events),
            gaps: std::mem::take(&mut buffer.gaps).into_values().collect(),
        })
    }

    /// Records an event that has ended at `now`.
    pub(super) fn add(&self, event: Event, now: Tick) {
        self.buffer.lock().add(event, now);
    }
}

impl Buffer {
    fn add(&mut self, event: Event, now: Tick) {
        let (now_us, length_us) = (now.since(self.began), now.since(event.from));
        let window = (now_us / self.window_us.max(1)).min(WINDOWS - 1);
        if window > self.window {
            (self.window, self.kept) = (window, 0);
        }
        if self.has_room_for(length_us) {
            self.kept += 1;
            return self.events.push((event, length_us));
        }
        let gap = self.gaps.entry(self.window).or_default();
        if gap.events == 0 {
            gap.from_us = now_us;
        }
        (gap.to_us, gap.events) = (now_us, gap.events + 1);
    }

    fn has_room_for(&self, length_us: u64) -> bool {
        let reserve = self.share / 4;
        match self.kept.checked_sub(self.share - reserve) {
            None => true,
            Some(used) => used < reserve && length_us >= LONG_US << (used * DOUBLINGS / reserve),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_events_is_bounded_and_counted_and_hides_no_long_wait() {
        let mut buffer = Buffer {
            window_us: 1_000_000,
            share: 400,
            ..Buffer::default()
        };
        let event = |from_us| Event {
            kind: TraceKind::Wait,
            owner: Owner(1),
            name: GlockName::inode(1),
            state: Some(State::Ex),
            from: Tick(from_us),
        };
        // The recording outlasts its windows.
        let all: u64 = 50 * 10_000;
        for number in 0..all {
            let now_us = 100 * number;
            let length_us = match number {
                99_999 => 5_000_000,
                _ => number % 7 * 500,
            };
            buffer.add(event(now_us.saturating_sub(length_us)), Tick(now_us));
        }
        let kept = buffer.events.len() as u64;
        assert!((300 * WINDOWS..=400 * WINDOWS).contains(&kept), "{kept}");
        let left_out: u64 = buffer.gaps.values().map(|gap| gap.events).sum();
        assert_eq!((kept + left_out, buffer.gaps.len() as u64), (all, WINDOWS));
        assert!(buffer.events.iter().any(|&(_, us)| us == 5_000_000));
    }
}
