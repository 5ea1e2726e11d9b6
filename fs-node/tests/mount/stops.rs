//! Holds a daemon's threads at its *stop points* (`stop_points.rs`), which only a debug build has.

use std::fs::{self, File};
use std::path::PathBuf;
use std::thread;

use glockwork_testing::wait::until;

use crate::stage::{Mounted, Stage};

/// Dropping it lets the threads go on, and fails the test if none has arrived.
#[must_use]
pub(crate) struct Stop(Vec<PathBuf>);

impl Stage {
    /// Holds every thread that comes to one of these points from now on.
    pub(crate) fn stop_at(&self, mount: &Mounted, points: &[&str]) -> Stop {
        self.stop_process_at(mount.inner_pid(), points)
    }

    /// Works like [`Self::stop_at`], for any command of `fs-node` that this stage has started.
    pub(crate) fn stop_process_at(&self, pid: u32, points: &[&str]) -> Stop {
        let path = |point| self.path(&format!("{pid}.{point}"));
        let paths = Vec::from_iter(points.iter().map(path));
        for path in &paths {
            File::create_new(path).expect("no other stop has this point");
        }
        Stop(paths)
    }
}

impl Stop {
    pub(crate) fn arrivals(&self) -> u64 {
        self.0
            .iter()
            .flat_map(fs::metadata)
            .map(|it| it.len())
            .sum()
    }

    pub(crate) fn is_reached(&self) -> bool {
        self.arrivals() > 0
    }

    #[track_caller]
    pub(crate) fn await_arrival(&self) {
        until(&format!("a thread comes to {:?}", self.0), || {
            self.is_reached()
        });
    }
}

impl Drop for Stop {
    fn drop(&mut self) {
        let is_reached = self.is_reached();
        for path in &self.0 {
            let _ = fs::remove_file(path);
        }
        assert!(
            is_reached || thread::panicking(),
            "no thread has come to {:?}",
            self.0
        );
    }
}
