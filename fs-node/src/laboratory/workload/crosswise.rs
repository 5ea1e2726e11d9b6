//! The smallest workload that can deadlock or livelock: each of two nodes writes its own file with direct I/O, from a
//! mapping of the other node's file. The demo runs it. `fs-node bench cross` does the same writes without the checks.
//!
//! A store into the buffer would take that file's glock in EX, and so change how the nodes contend. So the buffer is
//! filled once, with a different sequence number in each part. Each write copies a random part, which makes a lost or
//! misplaced write visible.

use fs_node::internal::drop_glocks;
use rand::Rng;

use super::layout::{Layout, Span};
use super::transfer::{Abort, Call};
use super::worker::Worker;

/// Two files of 1 MiB, and writes of 64 KiB.
pub(crate) const LAYOUT: Layout = Layout {
    nodes: 2,
    tasks: 1,
    files: 2,
    io_pages: 16,
    part_ios: 8,
};

/// One in this many writes is read back at once. The demo checks the whole volume afterwards.
const WRITES_PER_CHECK: u32 = 16;

impl Worker {
    /// Gives each part of the buffer its own sequence number.
    pub(super) fn prepare_crosswise(&mut self) -> Result<(), Abort> {
        let (_, source) = self.crosswise_files();
        for index in 0..LAYOUT.part_ios {
            let sequence = self.next_sequence();
            self.write_plain(source, part(index), sequence)?;
        }
        // A node that started with both glocks would write for one hold time before the contention begins.
        drop_glocks(&self.node, &[self.files.inode(0), self.files.inode(1)]);
        Ok(())
    }

    pub(super) fn write_crosswise(&mut self) -> Result<(), Abort> {
        let (target, source) = self.crosswise_files();
        let [from, to] = [(); 2].map(|()| part(self.rng.random_range(0..LAYOUT.part_ios)));
        let sequence = self.expected.sequence_of(source, from.page);
        self.expected.allow(target, to, sequence);
        self.timed_io(
            Call::DirectWrite,
            target,
            to,
            &[self.mapped_buf(source, from)],
            1,
        )?;
        self.expected.begin(target, to, sequence);
        self.expected.commit(target, to);
        if self.rng.random_ratio(1, WRITES_PER_CHECK) {
            self.check_on_disk(target, to)?;
        }
        Ok(())
    }

    /// Returns the file that this node writes, and the file that it maps.
    fn crosswise_files(&self) -> (usize, usize) {
        let node = usize::from(self.me.node);
        (node, 1 - node)
    }
}

const fn part(index: usize) -> Span {
    Span {
        page: index * LAYOUT.io_pages,
        pages: LAYOUT.io_pages,
    }
}
