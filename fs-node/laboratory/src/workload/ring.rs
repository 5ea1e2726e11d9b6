//! The workload `ring`, the smallest that can deadlock or livelock. Each of N nodes does direct I/O on its own file,
//! with a buffer that maps the files of the next M nodes. The demo, `fs-node bench cross` and `dlm workload` all run
//! this code.
//!
//! A store into the buffer would take that file's glock in EX, and so change how the nodes contend. So the first half
//! of a task's region in each file is filled once, with a different sequence number in each part. Each I/O copies a
//! random part of a first half to a random part of a second half, which makes a lost or misplaced transfer visible.

use fs_node_filesystem::internal::drop_glocks;
use rand::Rng;

use super::layout::Span;
use super::step::{Abort, Call};
use super::worker::Worker;

/// One in this many I/Os is checked at once. Another node checks all data after the run.
const IOS_PER_CHECK: u32 = 16;

impl Worker {
    /// Gives each part that is copied its own sequence number.
    pub(super) fn prepare_ring(&mut self) -> Result<(), Abort> {
        for file in 0..=self.plan.mappings {
            for part in 0..self.plan.layout.part_ios / 2 {
                let sequence = self.next_sequence();
                self.write_plain(self.ring_file(file), self.part(part), sequence)?;
            }
        }
        // A node that started with all its glocks would work for one hold time before the contention begins.
        let inodes = (0..self.plan.layout.files).map(|file| self.files.inode(file));
        drop_glocks(&self.node, &Vec::from_iter(inodes));
        Ok(())
    }

    /// Runs one direct I/O. Its buffer has one piece in each mapped file.
    pub(super) fn ring(&mut self) -> Result<(), Abort> {
        let (parts, mappings) = (self.plan.layout.part_ios, self.plan.mappings);
        let [from, to] = [0..parts / 2, parts / 2..parts].map(|half| self.rng.random_range(half));
        let (own, from, to) = (self.ring_file(0), self.part(from), self.part(to));
        let is_read = self.next_is_read();
        let (mut bufs, mut copies) = (Vec::new(), Vec::new());
        for index in 0..mappings {
            let [from, to] = [from, to].map(|part| piece(part, index, mappings));
            let mapped = self.ring_file(index + 1);
            let (source, sink, in_buffer) = match is_read {
                true => (own, mapped, to),
                false => (mapped, own, from),
            };
            let sequence = self.expected.sequence_of(source, from.page);
            self.expected.allow(sink, to, sequence);
            bufs.push(self.mapped_buf(mapped, in_buffer));
            copies.push((sink, to, sequence));
        }
        match is_read {
            true => self.timed_io(Call::DirectRead, own, from, &bufs, mappings)?,
            false => self.timed_io(Call::DirectWrite, own, to, &bufs, mappings)?,
        }
        for &(sink, span, sequence) in &copies {
            self.expected.begin(sink, span, sequence);
            self.expected.commit(sink, span);
        }
        let (sink, span, _) = copies[self.rng.random_range(0..mappings)];
        let first_page = Span { pages: 1, ..span };
        match (self.rng.random_ratio(1, IOS_PER_CHECK), is_read) {
            (false, _) => Ok(()),
            (true, false) => self.check_on_disk(sink, first_page),
            (true, true) => self.check_mapped(sink, first_page),
        }
    }

    /// Returns the file of the node that is `ahead` places after this one.
    const fn ring_file(&self, ahead: usize) -> usize {
        (self.me.node as usize + ahead) % self.plan.layout.nodes
    }

    const fn part(&self, index: usize) -> Span {
        let pages = self.plan.layout.io_pages;
        Span {
            page: index * pages,
            pages,
        }
    }
}

/// Returns piece `index` of a part that is divided into `count` nearly equal pieces.
const fn piece(part: Span, index: usize, count: usize) -> Span {
    let (start, end) = (part.pages * index / count, part.pages * (index + 1) / count);
    Span {
        page: part.page + start,
        pages: end - start,
    }
}

/// One task of a ring that is stepped by its caller, so that the benchmark can time each I/O itself.
pub(crate) struct RingTask(Worker);

impl RingTask {
    /// Writes the task's regions. Errors appear in the tally.
    pub(crate) fn prepare(
        node: &fs_node_filesystem::Node,
        plan: super::Plan,
    ) -> Result<Self, fs_node_filesystem::NodeError> {
        let files = super::files::Files::map(node, &plan.layout)?.into();
        let me = super::layout::Writer {
            node: plan.node,
            task: 0,
        };
        let mut worker = Worker::new(plan, me, node.clone(), files, Default::default());
        if let Err(abort) = worker.prepare() {
            worker.record_abort(abort);
        }
        Ok(Self(worker))
    }

    /// Runs one I/O, and returns the counts and errors so far.
    pub(crate) fn step(&mut self) -> &dlm_admin::nodes::Tally {
        if let Err(abort) = self.0.ring() {
            self.0.record_abort(abort);
        }
        &self.0.tally
    }
}
