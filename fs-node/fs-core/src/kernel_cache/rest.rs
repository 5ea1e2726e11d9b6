//! A compact representation of [`KernelCache`], the state machine for a mounted file's cached pages. It saves memory
//! while the file is not in use.

use glock_core::{State, Tick};

use super::pages::PageSet;
use super::{KernelCache, Timing};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Rest {
    pub(crate) loan: State,
    pub(crate) held_until: Tick,
    hold_cut: u32,
    /// How many pages at the start of the file may be cached, and how many of them were read.
    filled: u32,
    read: u32,
    had_invalidation: bool,
    is_paused: bool,
    is_lost: bool,
}

impl Default for Rest {
    fn default() -> Self {
        KernelCache::default().rest()
    }
}

impl KernelCache {
    /// Returns the compact representation, which may omit some state. The caller must check that [`Rest::wake`]
    /// restores the state machine exactly.
    pub(crate) fn rest(&self) -> Rest {
        let end = |pages: &PageSet| pages.0.first().map_or(0, |run| run.end as u32);
        Rest {
            loan: self.loan,
            held_until: self.held_until,
            hold_cut: self.hold_cut,
            filled: end(&self.filled),
            read: end(&self.read_lately),
            had_invalidation: self.refilled.is_some(),
            is_paused: self.pause.is_on,
            is_lost: self.is_lost,
        }
    }
}

impl Rest {
    pub(crate) fn wake(self, timing: Timing) -> KernelCache {
        let mut cache = KernelCache::new(timing);
        (cache.loan, cache.held_until) = (self.loan, self.held_until);
        cache.hold_cut = self.hold_cut;
        (cache.pause.is_on, cache.is_lost) = (self.is_paused, self.is_lost);
        cache.filled.add(0..self.filled.into());
        cache.read_lately.add(0..self.read.into());
        cache.refilled = self.had_invalidation.then(|| cache.read_lately.clone());
        cache
    }
}
