//! Chooses the files at random for the stress workloads that provoke deadlocks. Each operation does I/O on one file, the *target*, with
//! a buffer that is mapped from others, and so needs the locks of all of them. The nodes' waits then form a ring.
//!
//! Node `i` of `n` reads and writes the files `f` with `f % n == i`. Its buffers are mappings of other nodes' files,
//! mostly the next node's: node 0 holds one of its files and needs one of node 1, which holds that and needs one of
//! node 2, and so on back to node 0. Since the ring wraps from the last file to the first, the second lock follows the
//! lock order (by inode number) for some operations and out of order for others.
//!
//! In a buffer list (an iovec), all tasks of a node put the files in the same order, which differs between nodes. So
//! every deadlock spans nodes, and no single kernel's lock manager would see it.

use rand::Rng;
use rand::rngs::SmallRng;

use super::layout::{Layout, Span};

/// Where one piece of a buffer list lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BufferKind {
    /// In the mapping of a file.
    Mapped(usize),
    /// In plain memory.
    Plain,
}

/// One piece of a buffer list: some pages of the I/O's range, and the memory for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Piece {
    pub(crate) kind: BufferKind,
    pub(crate) span: Span,
}

/// One node's view of the ring.
#[derive(Clone, Debug)]
pub(crate) struct Picker {
    files: usize,
    own: Vec<usize>,
    foreign: Vec<usize>,
}

/// Files in one list: more than two, so that one I/O needs a chain of locks.
const LIST_FILES: usize = 3;

impl Picker {
    pub(crate) fn new(layout: &Layout, node: usize) -> Self {
        let around = (1..=layout.files).map(|step| (node + step) % layout.files);
        let (own, mut foreign): (Vec<_>, Vec<_>) =
            around.partition(|file| file % layout.nodes == node % layout.nodes);
        // A lone node owns all files, so it uses them as both targets and buffers.
        if foreign.is_empty() {
            foreign.clone_from(&own);
        }
        Self {
            files: layout.files,
            own,
            foreign,
        }
    }

    /// Picks a file to do I/O on.
    pub(crate) fn target(&self, rng: &mut SmallRng) -> usize {
        self.own[rng.random_range(0..self.own.len())]
    }

    /// Picks the file whose mapping is the buffer for an I/O on `target`: mostly the next one in the ring.
    pub(crate) fn neighbour(&self, target: usize, rng: &mut SmallRng) -> usize {
        let others = self.others(target);
        if rng.random_ratio(1, 4) {
            return others[rng.random_range(0..others.len())];
        }
        (1..=self.files)
            .map(|step| (target + step) % self.files)
            .find(|file| others.contains(file))
            .expect("the list of others is not empty")
    }

    /// Builds a buffer list over `span` for an I/O on `target`: mappings of up to three other files, with plain memory
    /// in between if the range has enough pages.
    pub(crate) fn list(&self, target: usize, span: Span, rng: &mut SmallRng) -> Vec<Piece> {
        let mut files = self.others(target);
        while files.len() > LIST_FILES.min(span.pages) {
            files.remove(rng.random_range(0..files.len()));
        }
        let mut kinds: Vec<BufferKind> = files.into_iter().map(BufferKind::Mapped).collect();
        if kinds.len() < span.pages {
            kinds.insert(1, BufferKind::Plain);
        }
        split_span(span, kinds, rng)
    }

    fn others(&self, target: usize) -> Vec<usize> {
        let foreign = self.foreign.iter().copied();
        foreign.filter(|&file| file != target).collect()
    }
}

/// Splits `span` into non-empty pieces of random lengths, one for each of the `kinds`.
pub(crate) fn split_span(span: Span, kinds: Vec<BufferKind>, rng: &mut SmallRng) -> Vec<Piece> {
    let pieces = kinds.len();
    assert!(
        (1..=span.pages).contains(&pieces),
        "a piece has at least a page"
    );
    let mut page = span.page;
    let mut parts = Vec::with_capacity(pieces);
    for (left, kind) in (1..=pieces).rev().zip(kinds) {
        let rest = span.page + span.pages - page;
        let pages = if left == 1 {
            rest
        } else {
            rng.random_range(1..=rest - (left - 1))
        };
        let span = Span { page, pages };
        parts.push(Piece { kind, span });
        page += pages;
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use rand::SeedableRng;

    #[test]
    fn three_nodes_and_six_files_close_the_ring_in_both_orders() {
        let mut rng = SmallRng::seed_from_u64(1);
        let (mut above, mut below) = (0, 0);
        for node in 0..3 {
            let picker = Picker::new(&Layout::of_two_parts(3, 1, 6, 8), node);
            for _ in 0..100 {
                let target = picker.target(&mut rng);
                assert_eq!(target % 3, node);
                let buffer = picker.neighbour(target, &mut rng);
                assert_ne!(buffer % 3, node, "another node's file");
                if buffer > target {
                    above += 1
                } else {
                    below += 1
                }
            }
        }
        assert!(
            above > 50 && below > 20,
            "{above} in order, {below} out of order"
        );
    }

    proptest! {
        #[test]
        fn a_buffer_list_covers_its_range_with_other_files_in_the_nodes_order(
            nodes in 1_usize..6, more in 0_usize..6, pages in 1_usize..12, seed: u64,
        ) {
            let layout = Layout::of_two_parts(nodes, 1, (nodes + more).max(2), 8);
            let mut rng = SmallRng::seed_from_u64(seed);
            for node in 0..nodes {
                let picker = Picker::new(&layout, node);
                let target = picker.target(&mut rng);
                let span = Span { page: 3, pages };
                let pieces = picker.list(target, span, &mut rng);
                let covered: Vec<usize> = pieces.iter().flat_map(|p| p.span.range()).collect();
                prop_assert_eq!(covered, span.range().collect::<Vec<_>>());
                let files: Vec<usize> = pieces
                    .iter()
                    .filter_map(|piece| match piece.kind {
                        BufferKind::Mapped(file) => Some(file),
                        BufferKind::Plain => None,
                    })
                    .collect();
                prop_assert!(!files.is_empty() && !files.contains(&target));
                let order = picker.others(target);
                let ranks: Vec<_> =
                    files.iter().map(|file| order.iter().position(|f| f == file)).collect();
                prop_assert!(ranks.is_sorted() && ranks.iter().all(Option::is_some));
            }
        }
    }
}
