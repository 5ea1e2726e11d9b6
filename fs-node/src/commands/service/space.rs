//! Caches how full the volume is, so that a status request gets a reply even while the volume or another node hangs.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use fs_node::{Node, Space};

/// How long a status request waits for new block counts if older ones are cached.
const WAIT_MAX: Duration = Duration::from_millis(500);
/// How long a status request waits if no counts are cached yet. Its caller times out after 5 s.
const FIRST_WAIT_MAX: Duration = Duration::from_secs(3);

/// The volume's total and free space, as last read. At most one thread reads them at a time.
#[derive(Default)]
pub(super) struct LastSpace {
    state: Mutex<State>,
    read: Condvar,
}

#[derive(Default)]
struct State {
    space: Option<Space>,
    reading_since: Option<Instant>,
}

impl LastSpace {
    /// Reads the counts again. If that fails or takes long, returns the cached counts, or zeros.
    pub(super) fn refreshed(self: &Arc<Self>, node: &Node) -> Space {
        let mut state = self.state();
        if state.reading_since.is_none() {
            let (last, node) = (Arc::clone(self), node.clone());
            let reader = thread::Builder::new().name("space".into());
            let reader = reader.spawn(move || last.read(&node));
            state.reading_since = reader.is_ok().then(Instant::now);
        }
        let patience = state.space.map_or(FIRST_WAIT_MAX, |_| WAIT_MAX);
        let spent = state.reading_since.map(|since| since.elapsed());
        let patience = patience.saturating_sub(spent.unwrap_or_default());
        let waited = self
            .read
            .wait_timeout_while(state, patience, |state| state.reading_since.is_some());
        let (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state.space.unwrap_or_default()
    }

    fn read(&self, node: &Node) {
        let space = node.space().ok();
        let mut state = self.state();
        state.space = space.or(state.space);
        state.reading_since = None;
        self.read.notify_all();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
