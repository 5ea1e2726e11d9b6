//! The transitions of a direct I/O's [`LockSet`]. Each page goes to the policy, which acts through the methods in
//! `lock_set.rs`.

use alloc::vec::Vec;

use super::action::{Action, Event, Trial, Why};
use super::invariants;
use super::lock_set::{AfterGrant, IoPhase, LockSet, Page};

impl LockSet {
    /// Handles one event and appends the resulting actions to `out`.
    ///
    /// # Panics
    /// If the event is not a valid response to the last action, or an invariant is broken. Both are bugs; no input
    /// causes them.
    pub fn step(&mut self, event: Event, out: &mut Vec<Action>) {
        match (&self.phase, event) {
            (IoPhase::Over, Event::End) => {}
            (_, Event::End) => {
                self.release_all(false, out);
                self.phase = IoPhase::Over;
            }
            (_, Event::NeedsExclusive) if self.held.contains_key(&self.target) => {
                self.fall_back(Why::Exclusive, out);
            }
            (IoPhase::Start, Event::Begin) => self.lock_target(AfterGrant::Begin, out),
            (
                IoPhase::Walking,
                Event::Page {
                    mapping,
                    access,
                    resident,
                },
            ) => {
                self.page(
                    Page {
                        mapping,
                        access,
                        resident,
                    },
                    out,
                );
            }
            (IoPhase::Walking, Event::ChunkDone) => self.chunk_done(out),
            (IoPhase::Taking { .. }, Event::Granted) => self.granted(out),
            (&IoPhase::Trying { page, .. }, Event::Granted) => {
                self.held.insert(page.mapping, page.access.state());
                self.phase = IoPhase::Walking;
                self.pin(out);
            }
            (&IoPhase::Trying { page, trial }, Event::Refused) => self.refused(page, trial, out),
            (&IoPhase::Submitting { page, next }, Event::Submitted { bytes }) => {
                self.pinned = false;
                self.note_progress(bytes);
                self.submitted(page, next, out);
            }
            (IoPhase::Prefaulting, Event::Prefaulted { bytes: 0 }) => {
                self.phase = IoPhase::Over;
                out.push(Action::Stop);
            }
            (IoPhase::Prefaulting, Event::Prefaulted { .. }) => {
                self.lock_target(AfterGrant::Rewalk, out);
            }
            (phase, event) => panic!("{event:?} is not a valid response in {phase:?}"),
        }
        invariants::assert(self);
    }

    fn page(&mut self, page: Page, out: &mut Vec<Action>) {
        (self.policy.rules().page)(self, page, out);
    }

    fn refused(&mut self, page: Page, trial: Trial, out: &mut Vec<Action>) {
        if trial == Trial::OneCallback {
            self.stats.trylock_failed += 1;
        }
        (self.policy.rules().refused)(self, page, trial, out);
    }

    fn chunk_done(&mut self, out: &mut Vec<Action>) {
        self.pinned = false;
        self.failed_rounds = 0;
        self.window_is_page = false;
        if !self.policy.rules().keeps_locks {
            self.release_mappings(out);
        }
    }
}
