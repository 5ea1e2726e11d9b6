//! Generates file names for the tests of gfs2's hashed directories, including names whose hashes collide.

use fs_core::gfs2::disk::name_hash;

/// The property that a series of names shares.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// No special property.
    Plain,
    /// One byte.
    Short,
    /// 255 bytes.
    Long,
    SameHash,
    /// The same hash except for its last bit, and thus the same position in a listing.
    SamePosition,
    /// The same hash bits that index the largest hash table.
    SameLeaf,
}

pub(crate) const KINDS: [Kind; 6] = [
    Kind::Plain,
    Kind::Short,
    Kind::Long,
    Kind::SameHash,
    Kind::SamePosition,
    Kind::SameLeaf,
];

/// Returns the `nth` name of a kind. Short names repeat after 253.
pub(crate) fn name(kind: Kind, nth: u32) -> Vec<u8> {
    const HASH: u32 = 0x9abc_def0;
    match kind {
        Kind::Plain => format!("file {nth}").into(),
        Kind::Short => {
            let bytes = (1..=255).filter(|byte| !b"/.".contains(byte));
            vec![
                bytes
                    .clone()
                    .nth(nth as usize % 253)
                    .expect("253 bytes are valid"),
            ]
        }
        Kind::Long => format!("{nth:0>255}").into(),
        Kind::SameHash => with_hash(nth, HASH),
        Kind::SamePosition => with_hash(nth, 0x1234_5678 | nth & 1),
        Kind::SameLeaf => with_hash(nth, HASH ^ nth.wrapping_mul(0x9e37_79b9) >> 17),
    }
}

/// Returns a name with this hash, different for each `number`.
fn with_hash(number: u32, hash: u32) -> Vec<u8> {
    let tries = (0..).map(|nth| {
        let start = format!("{number}-{nth}-");
        let end = end_for(start.as_bytes(), hash).to_le_bytes();
        [start.as_bytes(), &end].concat()
    });
    let mut names = tries.filter(|name| !name.contains(&0) && !name.contains(&b'/'));
    names.next().expect("most candidates are valid names")
}

/// Computes the four bytes to append to `start` to get `hash`. A CRC is linear: each of their bits always flips the
/// same bits of the hash.
fn end_for(start: &[u8], hash: u32) -> u32 {
    let of = |end: u32| name_hash(&[start, &end.to_le_bytes()].concat());
    let top = |value: u32| 31 - value.leading_zeros() as usize;
    // Gaussian elimination: for each hash bit, find a change with that highest bit, and the suffix bits that cause it.
    let mut changes = [(0, 0); 32];
    for bit in 0..32 {
        let (mut change, mut end) = (of(1 << bit) ^ of(0), 1 << bit);
        while changes[top(change)].0 != 0 {
            let (other, its_end) = changes[top(change)];
            (change, end) = (change ^ other, end ^ its_end);
        }
        changes[top(change)] = (change, end);
    }
    let (mut missing, mut found) = (of(0) ^ hash, 0);
    while missing != 0 {
        let (change, end) = changes[top(missing)];
        (missing, found) = (missing ^ change, found ^ end);
    }
    found
}

#[test]
fn generated_names_have_the_property_of_their_kind() {
    let hash = |kind, nth| name_hash(&name(kind, nth));
    for nth in 0..300 {
        assert_eq!(hash(Kind::SameHash, nth), hash(Kind::SameHash, 0));
        assert_eq!(hash(Kind::SamePosition, nth) >> 1, 0x1234_5678 >> 1);
        assert_eq!(
            hash(Kind::SameLeaf, nth) >> 15,
            hash(Kind::SameHash, 0) >> 15
        );
        assert_eq!(name(Kind::Long, nth).len(), 255);
    }
    for kind in KINDS {
        let names: std::collections::BTreeSet<_> = (0..253).map(|nth| name(kind, nth)).collect();
        assert_eq!(names.len(), 253, "{kind:?}");
    }
}
