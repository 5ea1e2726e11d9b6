//! Helpers for tests that run threads on two mounts of one volume. A *site* is one directory, seen through both mounts.
//! A *side* is a numbered thread that works in it.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::PathBuf;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{array, fs, thread};

use crate::stage::{Mounted, Stage};

/// Without a minimum hold time, glocks (cached cluster locks) move between the nodes as often as they can.
pub(crate) const NO_HOLD: &[&str] = &["--hold-ms", "0"];

/// Runs a workload on two mounts of a new test cluster, and then checks the volume.
pub(crate) fn on_two_mounts(workload: impl FnOnce(&Site<'_>)) {
    on_two_mounts_with(&[], workload);
}

/// Works like [`on_two_mounts`], with these flags for `fs-node mount`.
pub(crate) fn on_two_mounts_with(flags: &[&str], workload: impl FnOnce(&Site<'_>)) {
    let Some(stage) = Stage::new() else { return };
    let mounts = stage.pair(flags);
    workload(&Site::new(&stage, &mounts, "site"));
    stage.finish(mounts);
}

/// Even sides are on one node, odd sides on the other.
pub(crate) struct Site<'a> {
    pub(crate) stage: &'a Stage,
    dirs: [PathBuf; 2],
}

impl<'a> Site<'a> {
    pub(crate) fn new(stage: &'a Stage, mounts: &[Mounted; 2], name: &str) -> Self {
        let dirs = mounts.each_ref().map(|mount| mount.path(name));
        fs::create_dir(&dirs[0]).unwrap();
        Self { stage, dirs }
    }

    pub(crate) fn path(&self, side: usize, name: &str) -> PathBuf {
        self.dirs[side % 2].join(name)
    }

    #[track_caller]
    pub(crate) fn sh(&self, side: usize, script: &str) -> String {
        self.stage.sh(&self.dirs[side % 2], script)
    }

    /// Reads a file, on whose content both nodes must agree.
    #[track_caller]
    pub(crate) fn read(&self, name: &str) -> Vec<u8> {
        let [one, other] = [0, 1].map(|side| fs::read(self.path(side, name)).unwrap());
        assert!(one == other, "the nodes disagree about {name}");
        one
    }
}

/// Tells a thread whether to continue. The argument says whether the thread has done its minimum amount of work.
type GoesOn<'a> = &'a dyn Fn(bool) -> bool;

/// Runs `work` on a thread for each side. `goes_on` returns true until all have done their minimum, so they compete.
pub(crate) fn together<const SIDES: usize, T: Send>(
    work: impl Fn(usize, GoesOn<'_>) -> T + Sync,
) -> [T; SIDES] {
    let start = Barrier::new(SIDES);
    let done = [const { AtomicBool::new(false) }; SIDES];
    let run = |side: usize| {
        let goes_on = |is_done| {
            done[side].fetch_or(is_done, Ordering::Relaxed);
            !done.iter().all(|flag| flag.load(Ordering::Relaxed))
        };
        start.wait();
        let result = catch_unwind(AssertUnwindSafe(|| work(side, &goes_on)));
        for (index, flag) in done.iter().enumerate() {
            flag.fetch_or(index == side || result.is_err(), Ordering::Relaxed);
        }
        result.unwrap_or_else(|panic| resume_unwind(panic))
    };
    thread::scope(|scope| {
        let threads = array::from_fn(|side| scope.spawn(move || run(side)));
        threads.map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
    })
}
