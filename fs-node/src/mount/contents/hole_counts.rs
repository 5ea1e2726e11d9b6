//! Counts the pages of holes that programs have mapped, and for which write-back may need blocks. `holes.rs` decides
//! whether a page fault may add to them.

use std::collections::HashMap;
use std::mem::take;
use std::ops::Range;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// The log gets each message about a file once in this time, and at most `LOGGED_MAX` such messages.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
const LOGGED_MAX: usize = 64;

#[derive(Default)]
pub(super) struct Holes {
    pub(super) state: Mutex<State>,
    pub(super) dropped: Condvar,
    logged: Mutex<Vec<(Instant, u64, Event)>>,
}

#[derive(Default)]
pub(super) struct State {
    /// The unbacked pages that may take a store, by file.
    pub(super) counted: HashMap<u64, Counted>,
    pub(super) blocks: u64,
    /// The other unbacked pages. They are counted when their file is opened for reading and writing.
    pub(super) read_only: HashMap<u64, Unbacked>,
}

#[derive(Default)]
pub(super) struct Counted {
    /// The pages that no thread is dropping yet, oldest first.
    kept: Vec<Unbacked>,
    pub(super) blocks: u64,
}

/// A range of a file, and the most blocks that the write-back of its unbacked pages can need.
pub(super) struct Unbacked {
    pub(super) bytes: Range<u64>,
    pub(super) blocks: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Event {
    RefusedPage,
    LostWriteBack,
}

impl Counted {
    /// Takes the older half of the pages, unless a thread is still dropping others.
    pub(super) fn take_older_half(&mut self) -> Option<Vec<Unbacked>> {
        let (mut sum, mut count) = (0, 1);
        for (index, unbacked) in self.kept.iter().enumerate() {
            sum += unbacked.blocks;
            if 2 * sum <= self.blocks {
                count = index + 1;
            }
        }
        (sum == self.blocks).then(|| self.kept.drain(..count).collect())
    }
}

impl State {
    pub(super) fn blocks_of(&self, number: u64) -> u64 {
        self.counted.get(&number).map_or(0, |it| it.blocks)
    }

    pub(super) fn count(&mut self, number: u64, unbacked: Unbacked) {
        let file = self.counted.entry(number).or_default();
        file.blocks += unbacked.blocks;
        self.blocks += unbacked.blocks;
        file.kept.push(unbacked);
    }

    pub(super) fn release(&mut self, number: u64, blocks: u64) {
        self.blocks -= blocks;
        if let Some(file) = self.counted.get_mut(&number) {
            file.blocks -= blocks;
            if file.blocks == 0 {
                self.counted.remove(&number);
            }
        }
    }
}

impl Holes {
    /// Notes that the kernel caches no page of a file.
    pub(super) fn forget(&self, number: u64) {
        let mut state = self.state.lock();
        state.read_only.remove(&number);
        if let Some(kept) = state.counted.get_mut(&number).map(|it| take(&mut it.kept)) {
            state.release(number, kept.iter().map(|it| it.blocks).sum());
            self.dropped.notify_all();
        }
    }

    /// Notes unbacked pages of a file that cannot be mapped for writing.
    pub(super) fn note_read_only(&self, number: u64, Unbacked { bytes, blocks }: Unbacked) {
        let mut state = self.state.lock();
        let (known, count) = (state.read_only.remove(&number))
            .map_or_else(|| (bytes.clone(), 0), |it| (it.bytes, it.blocks));
        let bytes = known.start.min(bytes.start)..known.end.max(bytes.end);
        let blocks = count.saturating_add(blocks);
        state.read_only.insert(number, Unbacked { bytes, blocks });
    }

    pub(super) fn has_read_only(&self, number: u64) -> bool {
        self.state.lock().read_only.contains_key(&number)
    }

    pub(super) fn may_log(&self, number: u64, event: Event) -> bool {
        let mut logged = self.logged.lock();
        logged.retain(|it| it.0.elapsed() < LOG_INTERVAL);
        let is_new = logged.iter().all(|it| (it.1, it.2) != (number, event));
        let may_log = is_new && logged.len() < LOGGED_MAX;
        if may_log {
            logged.push((Instant::now(), number, event));
        }
        may_log
    }
}
