//! Limits of the gfs2 format code, each with its reason.

/// The longest name in a directory: `GFS2_FNAMESIZE`.
pub const NAME_BYTES_MAX: usize = 255;

/// The maximum number of hash bits that index a directory's hash table: `GFS2_DIR_MAX_DEPTH`. At this depth the table
/// has 2¹⁷ pointers and takes 1 MiB. Names whose hashes share all these bits overflow into a chain of leaf blocks.
pub(crate) const HASH_DEPTH_MAX: u16 = 17;

/// A soft limit on the blocks that one transaction changes: a large operation stops at about this many and continues in
/// the next transaction. The smallest journal that `mkfs.gfs2` makes has 8 MiB, or 2048 of the largest blocks. This is
/// an eighth of that, which leaves room for committed blocks that are not yet written in place.
pub const TRANSACTION_BLOCKS_MAX: usize = 256;

/// The maximum number of journals that this code looks for on a volume. No cluster has this many nodes.
pub const JOURNALS_MAX: u32 = 1024;
