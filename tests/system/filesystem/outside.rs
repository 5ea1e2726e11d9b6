//! Inspects and manipulates a `Stage` from outside its nodes.

use std::fs::File;
use std::time::{Duration, Instant};

use dlm_admin::graph::GraphSnapshot;
use dlm_admin::inspect::{self, ServerStatus};

use super::stage::Stage;

/// Waits for a condition. The timeout is far longer than a loaded machine needs.
pub(crate) fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let end = Instant::now() + Duration::from_secs(90);
    while !is_so() {
        assert!(Instant::now() < end, "waited in vain until: {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

impl Stage {
    /// Opens the volume for a test to damage it.
    pub(crate) fn image(&self) -> File {
        File::options()
            .write(true)
            .open(self.volume())
            .expect("the volume")
    }

    pub(crate) fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(work)
    }

    pub(crate) fn status(&self) -> ServerStatus {
        self.block_on(inspect::status(&self.servers()))
            .expect("a status")
    }

    /// Returns a lock graph for which every session has reported its tasks.
    pub(crate) fn graph(&self) -> GraphSnapshot {
        let looks = (0..100).map(|_| self.block_on(inspect::graph(&self.servers())));
        let whole = looks.flatten().find(|graph| graph.silent.is_empty());
        whole.expect("a graph")
    }
}
