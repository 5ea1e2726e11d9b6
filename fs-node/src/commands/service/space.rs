//! How full the volume is, for a status that has to come even while the volume or another node hangs.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use fs_node::{Node, Space};

/// How long a status waits for new numbers if it has older ones.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// The numbers that were read last. At most one thread reads new ones.
#[derive(Default)]
pub(super) struct LastSpace {
    state: Mutex<State>,
    read: Condvar,
}

#[derive(Default)]
struct State {
    space: Option<Space>,
    is_reading: bool,
}

impl LastSpace {
    /// Reads the numbers anew, and returns the last ones if that fails or takes long.
    pub(super) fn refreshed(self: &Arc<Self>, node: &Node) -> Space {
        let mut state = self.state();
        if !state.is_reading {
            let (last, node) = (Arc::clone(self), node.clone());
            let reader = thread::Builder::new().name("space".into());
            state.is_reading = reader.spawn(move || last.read(&node)).is_ok();
        }
        let patience = state.space.map_or(Duration::MAX, |_| WAIT_MAX);
        let waited = self
            .read
            .wait_timeout_while(state, patience, |state| state.is_reading);
        let (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state.space.unwrap_or_default()
    }

    fn read(&self, node: &Node) {
        let space = node.space().ok();
        let mut state = self.state();
        state.space = space.or(state.space);
        state.is_reading = false;
        self.read.notify_all();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
