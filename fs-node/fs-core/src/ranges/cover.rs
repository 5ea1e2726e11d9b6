//! Computes the *cover* of an owner's fcntl(2) byte-range locks: the blocks that it must lock, and the access (lock
//! mode) to each. A *block* is a node in a fixed tree of nested byte ranges, and has a cluster lock of its own.
//!
//! **Two owners' ranges conflict if and only if their covers conflict**, which means that both lock some block with
//! conflicting accesses.
//!
//! *If the ranges conflict,* both owners lock some byte, and at least one locks it exclusively. Each owner locks as a
//! whole some block that contains this byte. The blocks form a tree, so these two are the same, or one is an ancestor
//! of the other. One owner locks the upper block as a whole. The other locks it either as a whole too, or with an
//! intention lock for its ranges within. At least one of these two locks is exclusive, so they conflict.
//!
//! *If the covers conflict,* the two conflicting locks are on one block, and at least one locks it as a whole. The
//! other owner has a range that covers all or part of that block, and on those bytes the two lock kinds conflict. (An
//! owner with both shared and exclusive parts holds "exclusive within". That conflicts with everything that "shared
//! within" does, and any further conflict is a real one with the exclusive part.)
//!
//! The order in which the locks are taken does not matter, because the theorem is about owners that hold their whole
//! cover.

use alloc::collections::BTreeMap;
use core::ops::Range;

use super::{Access, Block, LockKind, Ranges};

/// The maximum number of blocks that one owner may lock in one file. A lock on the whole file takes one block. A lock
/// on a byte takes one per digit of its offset, plus two. An arbitrary range takes at most 15 per digit of its first
/// offset, and as many for its last. So the limit allows eight worst-case ranges, or hundreds of neighbouring records.
/// It also keeps the requests for one change far below a session's limit on requests in flight.
pub const BLOCKS_MAX: usize = 4096;

/// The ranges need too many blocks, because they are too numerous or badly aligned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooManyBlocks;

/// Returns the blocks to lock for these ranges, each with its access.
///
/// # Errors
/// [`TooManyBlocks`] if there would be more than [`BLOCKS_MAX`].
pub fn cover(ranges: &Ranges) -> Result<BTreeMap<Block, Access>, TooManyBlocks> {
    let mut cover = BTreeMap::new();
    for (range, kind) in ranges.iter() {
        add(Block::WHOLE, &range, kind, &mut cover);
        if cover.len() > BLOCKS_MAX {
            return Err(TooManyBlocks);
        }
    }
    Ok(cover)
}

/// Adds the blocks for the part of `range` that lies in `block`. The two must overlap. The tree's height bounds the
/// recursion.
fn add(block: Block, range: &Range<u64>, kind: LockKind, cover: &mut BTreeMap<Block, Access>) {
    let span = block.span();
    if range.start <= span.start && span.end <= range.end {
        cover.insert(block, Access::whole(kind));
        return;
    }
    let within = Access::within(kind);
    let access = cover.entry(block).or_insert(within);
    *access = access.and(within);
    for child in block.children() {
        let span = child.span();
        if span.start < range.end && range.start < span.end {
            add(child, range, kind, cover);
        }
    }
}

/// Recovers an owner's ranges from its locked blocks. This is the inverse of `cover`.
pub fn covered(blocks: impl IntoIterator<Item = (Block, Access)>) -> Ranges {
    let mut ranges = Ranges::default();
    for (block, access) in blocks {
        if matches!(access, Access::Shared | Access::Exclusive) {
            ranges.set(block.span(), access.as_whole());
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use std::vec::Vec;

    use proptest::prelude::*;

    use super::super::END;
    use super::*;

    /// A simple model of an owner: its lock on each interval between two neighbouring `OFFSETS`.
    type Bytes = Vec<Option<LockKind>>;

    /// The offsets at which a range may begin or end: some around block boundaries, and some far from them.
    const OFFSETS: [u64; 24] = [
        0,
        1,
        2,
        15,
        16,
        17,
        31,
        32,
        0xff,
        0x100,
        0x101,
        0x1ff,
        0x200,
        0xffff,
        0x1_0000,
        0x12_3456,
        0x4000_0000,
        0x4000_0002,
        0x4000_0200,
        0xffff_ffff_ffff,
        1 << 60,
        7 << 60,
        END - 1,
        END,
    ];

    type Step = (Range<usize>, Option<LockKind>);

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let kind = prop_oneof![
            Just(None),
            Just(Some(LockKind::Shared)),
            Just(Some(LockKind::Exclusive))
        ];
        let place = (0..OFFSETS.len(), 0..OFFSETS.len());
        let range = place.prop_map(|(a, b)| a.min(b)..a.max(b));
        proptest::collection::vec((range, kind), 1..12)
    }

    /// Applies the same steps to a `Ranges` and to the model.
    fn apply(steps: &[Step]) -> (Ranges, Bytes) {
        let mut ranges = Ranges::default();
        let mut bytes = std::vec![None; OFFSETS.len() - 1];
        for (places, kind) in steps {
            if places.is_empty() {
                ranges.set(OFFSETS[places.start]..OFFSETS[places.start], *kind);
                continue;
            }
            ranges.set(OFFSETS[places.start]..OFFSETS[places.end], *kind);
            bytes[places.clone()].fill(*kind);
        }
        (ranges, bytes)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(400))]

        #[test]
        fn ranges_match_the_byte_model(steps in steps()) {
            let (ranges, bytes) = apply(&steps);
            let mut expected: Vec<(Range<u64>, LockKind)> = Vec::new();
            for (index, kind) in bytes.iter().enumerate() {
                let Some(kind) = *kind else { continue };
                let (start, end) = (OFFSETS[index], OFFSETS[index + 1]);
                match expected.last_mut() {
                    Some((last, same)) if last.end == start && *same == kind => last.end = end,
                    _ => expected.push((start..end, kind)),
                }
            }
            prop_assert_eq!(ranges.iter().collect::<Vec<_>>(), expected);
            prop_assert_eq!(ranges.is_empty(), bytes.iter().all(Option::is_none));
            let cover = cover(&ranges).expect("few blocks");
            prop_assert_eq!(covered(cover), ranges);
        }

        #[test]
        fn covers_conflict_if_and_only_if_bytes_do(one in steps(), other in steps()) {
            let (one, one_bytes) = apply(&one);
            let (other, other_bytes) = apply(&other);
            let clash = |pair: (&Option<LockKind>, &Option<LockKind>)| match pair {
                (Some(one), Some(other)) => one.excludes(*other),
                _ => false,
            };
            let expected = one_bytes.iter().zip(&other_bytes).any(clash);
            let (first, second) = (cover(&one).expect("few"), cover(&other).expect("few"));
            let excludes = |(block, access): (&Block, &Access)| {
                second.get(block).is_some_and(|had| had.excludes(*access))
            };
            prop_assert_eq!(first.iter().any(excludes), expected);
            let in_the_way = one.iter().any(|(range, kind)| other.in_the_way(&range, kind).is_some());
            prop_assert_eq!(in_the_way, expected);
        }
    }

    /// Checks the costs that the documentation states.
    #[test]
    fn cover_sizes_match_the_documented_costs() {
        let blocks = |range: Range<u64>| {
            let mut set = Ranges::default();
            set.set(range, Some(LockKind::Exclusive));
            cover(&set).map(|cover| cover.len())
        };
        assert_eq!(blocks(0..END), Ok(1));
        assert_eq!(blocks(0..1), Ok(3));
        assert_eq!(blocks(0x4000_0000..0x4000_0001), Ok(10));
        // SQLite's read lock, which covers 510 bytes.
        assert_eq!(blocks(0x4000_0002..0x4000_0200), Ok(39));
        assert_eq!(blocks(1 << 20..END), Ok(11 + 1));
        let worst = 0x1111_1111_1111_1111..0x7fff_ffff_ffff_fffe;
        assert!(blocks(worst).expect("one range fits the limit") <= 15 * 16 * 2);
        let mut records = Ranges::default();
        for record in 0..2 * BLOCKS_MAX as u64 {
            records.set(record * 2..record * 2 + 1, Some(LockKind::Exclusive));
        }
        assert_eq!(cover(&records), Err(TooManyBlocks));
    }
}
