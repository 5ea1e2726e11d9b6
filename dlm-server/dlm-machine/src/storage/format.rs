//! A file name and a checksum function that several parts of a lock server's on-disk storage share.

/// The name of the *draft* file, in which a new server keeps its identity until its cluster is founded. A directory
/// with a draft and no identity file belongs to a new server, and is not damaged.
pub const DRAFT_FILE: &str = "founding";

/// Continues an FNV-1a digest from `before`, eight bytes at a time. It detects accidents, not tampering.
pub fn digest(before: u64, bytes: &[u8]) -> u64 {
    let mut hash = before ^ 0xcbf2_9ce4_8422_2325;
    let mut put = |number: u64| {
        hash = (hash ^ number).wrapping_mul(0x0100_0000_01b3);
        hash ^= hash >> 29;
    };
    for eight in bytes.chunks(8) {
        let mut padded = [0; 8];
        padded[..eight.len()].copy_from_slice(eight);
        put(u64::from_le_bytes(padded));
    }
    put(bytes.len() as u64);
    hash
}
