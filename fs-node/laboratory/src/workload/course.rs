//! The course of one task of a workload: it prepares its files, and then runs operations until it is stopped.

use fs_node_filesystem::UserBuf;

use super::Group;
use super::layout::Span;
use super::names::Names;
use super::stamp::{Stamp, page_of};
use super::step::{Abort, Call, Stopwatch};
use super::worker::Worker;

/// A task gives up after this many failed operations, because further failures would add no information.
const FAILURES_MAX: u32 = 3;

impl Worker {
    /// Rewrites the task's regions, so that any task may read them. Sequence numbers continue from the largest found.
    pub(super) fn prepare(&mut self) -> Result<Names, Abort> {
        if self.plan.group == Group::Counters {
            self.prepare_counters()?;
            return Ok(Names::default());
        }
        let names = self.prepare_names()?;
        if !self.plan.has_regions() {
            return Ok(names);
        }
        let whole = Span {
            page: 0,
            pages: self.plan.layout.region_pages(),
        };
        for file in 0..self.plan.layout.files {
            let buf = UserBuf::of(&mut self.check_buffer);
            self.untimed_io(Call::DirectRead, file, whole, &[buf])?;
            for page in whole.range() {
                let words = page_of(&self.check_buffer, page);
                let number = self.plan.layout.stamp_page(page);
                let found = words.iter().enumerate();
                let newest = found
                    .filter_map(|(index, &word)| Stamp::sequence_at(word, self.me, number, index))
                    .max();
                self.sequence = self.sequence.max(newest.unwrap_or(0));
            }
        }
        let sequence = self.next_sequence();
        (0..self.plan.layout.files).try_for_each(|file| self.write_plain(file, whole, sequence))?;
        if self.plan.group == Group::Ring {
            self.prepare_ring()?;
        }
        Ok(names)
    }

    /// Runs operations until the task is stopped, is interrupted, or has failed too often.
    pub(super) fn run(&mut self, mut names: Names) {
        let mut failures = 0;
        self.stopwatch = Stopwatch::start();
        while !self.progress.stopping() && failures < FAILURES_MAX {
            let done = match self.plan.group {
                Group::Ring => self.ring(),
                Group::Cross => self.cross(),
                Group::SameFile => self.same_file(),
                Group::Counters => self.counters(),
                Group::Mixed => self.mixed(),
                Group::Everything => self.everything(&mut names),
                part @ (Group::Append | Group::Spool | Group::Tree | Group::Unlinked) => {
                    self.namespace_operation(&mut names, part)
                }
            };
            match done {
                Ok(()) => {}
                Err(Abort::Failed) => failures += 1,
                Err(abort) => {
                    self.record_abort(abort);
                    break;
                }
            }
        }
        self.stopwatch.stop(&mut self.tally.latency_us);
        self.end_names(names);
    }
}
