//! Checks that the lock service gives mutual exclusion while a stress workload runs. The nodes repeatedly take the same
//! lock. In each round (called a `turn` in the code), the holder writes a record with its fencing token (a `Mark`) to a
//! shared page, and reads the record back.
//!
//! Nodes access the page directly on the volume, without the filesystem's locks or the page cache. Exclusion was
//! violated if a holder finds its record overwritten, or finds a token that is not older than its own.

use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use dlm_admin::nodes::{Errors, Witnessed};
use fs_node_filesystem::{Claim, Node, NodeError, RawPage};

use super::Plan;
use super::files;
use super::progress::Progress;

/// The lock's name.
const LOCK_NAME: &str = "turns";
/// How long a holder waits before it rereads its mark.
const HOLD_TIME: Duration = Duration::from_millis(1);
/// How long a node waits between rounds, so that other nodes can take the lock.
const PAUSE: Duration = Duration::from_millis(20);
/// How long a node waits for the lock before it checks whether to stop.
const WAIT: Duration = Duration::from_millis(200);

/// One node's part in the check.
pub(super) struct ExclusionCheck {
    node: Node,
    page: RawPage,
    run: u64,
    index: u8,
}

/// The record that a holder writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Mark {
    run: u64,
    token: u64,
    node: u64,
}

impl ExclusionCheck {
    /// Prepares the check for the given run. Fails if the shared page's file is unavailable.
    pub(super) fn new(node: &Node, plan: &Plan, run: u64) -> Result<Self, NodeError> {
        Ok(Self {
            node: node.clone(),
            page: node.raw_page(files::exclusion_file(node)?)?,
            run,
            index: plan.node,
        })
    }

    /// Starts a thread that runs rounds of the check until `progress` is stopped.
    pub(super) fn start(self, progress: Arc<Progress>) -> std::io::Result<JoinHandle<Witnessed>> {
        let thread = thread::Builder::new().name("turns".into());
        thread.spawn(move || self.run_until_stopped(&progress))
    }

    fn run_until_stopped(mut self, progress: &Progress) -> Witnessed {
        let mut witnessed = Witnessed::default();
        let mut last = Instant::now();
        let mut record_stall = |witnessed: &mut Witnessed| {
            let pause = last.elapsed().as_micros() as u64;
            witnessed.stall_us = witnessed.stall_us.max(pause);
            last = Instant::now();
        };
        while !progress.stopping() {
            match self.node.claim_within(LOCK_NAME, WAIT) {
                Ok(Some(claim)) => {
                    // A round does not count if the session ends or the volume fails during it.
                    if self.turn(&claim, &mut witnessed.violations).is_some() {
                        record_stall(&mut witnessed);
                        witnessed.grants += 1;
                    }
                    drop(claim);
                    thread::sleep(PAUSE);
                }
                Ok(None) => {}
                Err(_) => break,
            }
        }
        record_stall(&mut witnessed);
        witnessed
    }

    /// Runs one round of the check. Returns `None` if the lock is lost before the write, or the volume fails.
    fn turn(&mut self, claim: &Claim, violations: &mut Errors) -> Option<()> {
        let mine = Mark {
            run: self.run,
            token: claim.token(),
            node: self.index.into(),
        };
        let found = self.read()?;
        if found.run == mine.run && found.token >= mine.token {
            violations.note(|| mine.violation_message(found));
        }
        // Check the lease before writing: once it has expired, another node may hold the lock.
        if claim.is_lost() {
            return None;
        }
        self.write(mine)?;
        thread::sleep(HOLD_TIME);
        let found = self.read()?;
        if found != mine && !claim.is_lost() {
            violations.note(|| mine.violation_message(found));
        }
        Some(())
    }

    fn read(&mut self) -> Option<Mark> {
        self.page.read().ok()?;
        let word = |at: usize| self.page.word(at);
        Some(Mark {
            run: word(0),
            token: word(1),
            node: word(2),
        })
    }

    fn write(&mut self, mark: Mark) -> Option<()> {
        for (at, word) in [mark.run, mark.token, mark.node].into_iter().enumerate() {
            self.page.set_word(at, word);
        }
        self.page.write().ok()
    }
}

impl Mark {
    fn violation_message(self, found: Self) -> String {
        format!(
            "node{} with token {} found data that node{} wrote with token {}",
            self.node, self.token, found.node, found.token
        )
    }
}
