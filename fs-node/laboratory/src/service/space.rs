//! Caches how full the volume is, so that a status request gets a reply even while the volume or another node hangs.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use fs_node_filesystem::{Node, Space};
use parking_lot::{Condvar, Mutex};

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
        let mut state = self.state.lock();
        if state.reading_since.is_none() {
            let (last, node) = (Arc::clone(self), node.clone());
            let reader = thread::Builder::new().name("space".into());
            let reader = reader.spawn(move || last.read(&node));
            state.reading_since = reader.is_ok().then(Instant::now);
        }
        let patience = state.space.map_or(FIRST_WAIT_MAX, |_| WAIT_MAX);
        let spent = state.reading_since.map(|since| since.elapsed());
        let patience = patience.saturating_sub(spent.unwrap_or_default());
        let is_reading = |state: &mut State| state.reading_since.is_some();
        self.read.wait_while_for(&mut state, is_reading, patience);
        state.space.unwrap_or_default()
    }

    fn read(&self, node: &Node) {
        let space = node.space().ok();
        let mut state = self.state.lock();
        state.space = space.or(state.space);
        state.reading_since = None;
        self.read.notify_all();
    }
}
