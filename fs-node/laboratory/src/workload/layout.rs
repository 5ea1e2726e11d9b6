//! How a stress workload divides its files among its tasks, so that each task can verify its own data.
//!
//! Every file has one region for each task of each node, and only the owner writes it. A region has two or more parts,
//! each the size of one I/O. Every word that a task writes is a *stamp*, which encodes the writer, the position and a
//! sequence number. The position counts from the start of the part, so the same words are valid in any part of any
//! file. Data can thus be copied between files and parts without new stamps.

use std::fmt;

/// Bytes in a page, which is also the unit of all I/O here.
pub(crate) const PAGE_BYTES: usize = 4096;

/// The workload's geometry, the same on all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    /// How many nodes.
    pub(crate) nodes: usize,
    /// Tasks on each node.
    pub(crate) tasks: usize,
    /// How many files.
    pub(crate) files: usize,
    /// Pages in one I/O.
    pub(crate) io_pages: usize,
    /// The number of parts in a region, at least 2.
    pub(crate) part_ios: usize,
}

/// A range of pages within a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    /// The first page, counted from the region's start.
    pub(crate) page: usize,
    pub(crate) pages: usize,
}

impl Span {
    pub(crate) const fn range(self) -> std::ops::Range<usize> {
        self.page..self.page + self.pages
    }

    pub(crate) const fn bytes(self) -> usize {
        self.pages * PAGE_BYTES
    }
}

impl Layout {
    pub(crate) const fn of(workload: &dlm_admin::nodes::Workload) -> Self {
        Self {
            nodes: workload.nodes,
            tasks: workload.tasks,
            files: workload.files,
            io_pages: workload.io_pages,
            part_ios: workload.part_ios,
        }
    }

    /// Returns the layout with the smallest regions.
    #[cfg(test)]
    pub(crate) const fn of_two_parts(
        nodes: usize,
        tasks: usize,
        files: usize,
        io_pages: usize,
    ) -> Self {
        Self {
            nodes,
            tasks,
            files,
            io_pages,
            part_ios: 2,
        }
    }

    pub(crate) const fn region_pages(&self) -> usize {
        self.part_ios * self.io_pages
    }

    /// Returns all writers, in the order of their regions.
    pub(crate) fn writers(&self) -> impl Iterator<Item = Writer> + use<> {
        let tasks = self.tasks;
        (0..self.nodes * tasks).map(move |i| Writer {
            node: (i / tasks) as u8,
            task: (i % tasks) as u8,
        })
    }

    /// Returns the size of each file.
    pub(crate) const fn inode_bytes(&self) -> u64 {
        (self.nodes * self.tasks * self.region_pages() * PAGE_BYTES) as u64
    }

    /// Returns the byte offset of a page of `writer`'s region, which is the same in every file.
    pub(crate) const fn offset(&self, writer: Writer, page: usize) -> usize {
        let region = writer.node as usize * self.tasks + writer.task as usize;
        (region * self.region_pages() + page) * PAGE_BYTES
    }

    /// Returns the page number that stamps carry at `page` of a region.
    pub(crate) const fn stamp_page(&self, page: usize) -> u16 {
        (page % self.io_pages) as u16
    }
}

/// One task of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Writer {
    /// The node's index.
    pub(crate) node: u8,
    /// The task's index on that node.
    pub(crate) task: u8,
}

impl fmt::Display for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node{}/task{}", self.node, self.task)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regions_tile_the_file_without_overlap() {
        let layout = Layout::of_two_parts(3, 2, 6, 4);
        let mut pages = Vec::new();
        for writer in layout.writers() {
            for page in 0..layout.region_pages() {
                pages.push(layout.offset(writer, page));
            }
        }
        let whole: Vec<usize> = (0..layout.inode_bytes() as usize / PAGE_BYTES)
            .map(|page| page * PAGE_BYTES)
            .collect();
        assert_eq!(pages, whole);
    }

    #[test]
    fn both_parts_carry_the_same_page_numbers() {
        let layout = Layout::of_two_parts(2, 1, 2, 4);
        assert_eq!(layout.stamp_page(1), 1);
        assert_eq!(layout.stamp_page(5), 1);
        assert_eq!(
            Span { page: 3, pages: 2 }.range().collect::<Vec<_>>(),
            [3, 4]
        );
    }
}
