//! Decodes the resource names of byte-range locks. A node locks a range as several *blocks*, and names each after the
//! file's number and the block's offsets in hexadecimal, with a dot for each free digit: `1b3c 7.` is the bytes 0x70 to
//! 0x7f, and `1b3c *` the whole file.

use std::fmt;

use serde::Serialize;

/// The suffix that is appended to a volume's name to form the lockspace of its range locks.
pub const SUFFIX: &str = ".ranges";

/// The largest offset in a file.
const LAST: u64 = i64::MAX as u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct Bytes {
    pub(crate) first: u64,
    /// `None` if the range has no end.
    pub(crate) last: Option<u64>,
}

impl Bytes {
    pub(crate) fn of_block(block: &str) -> Option<Self> {
        let filled = |digit| u64::from_str_radix(&block.replace('.', digit), 16).ok();
        let (first, last) = match (block, block.trim_end_matches('.')) {
            ("*", _) => (0, LAST),
            (".", _) => (0, 15),
            // Offsets have no leading zeros, so a block of only free digits starts at the first offset with that many
            // digits.
            (_, "") => (filled("f")? / 16 + 1, filled("f")?),
            (_, prefix) if prefix.contains(['.', '+']) => return None,
            _ => (filled("0")?, filled("f")?),
        };
        let last = (last < LAST).then_some(last);
        Some(Self { first, last })
    }
}

impl fmt::Display for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.last {
            Some(last) => write!(f, "bytes {}-{last}", self.first),
            None => write!(f, "bytes {}-end", self.first),
        }
    }
}

/// Finds the resource name that listings show as `inode 0x1b3c bytes 112-127`.
pub(crate) fn name_of(shown: &str) -> Option<String> {
    let (inode, bytes) = shown.strip_prefix("inode 0x")?.split_once(' ')?;
    let (first, _) = bytes.strip_prefix("bytes ")?.split_once('-')?;
    let digits = format!("{:x}", first.parse::<u64>().ok()?);
    let blocks = (0..=digits.len()).map(|fixed| format!("{:.<1$}", &digits[..fixed], digits.len()));
    let is_it = |block: &String| Bytes::of_block(block).is_some_and(|it| it.to_string() == bytes);
    let block = blocks.chain(["*".into()]).find(is_it)?;
    Some(format!("{inode} {block}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_is_shown_as_its_bytes_and_found_by_them() {
        for (block, bytes) in [
            ("*", "bytes 0-end"),
            (".", "bytes 0-15"),
            ("0", "bytes 0-0"),
            ("..", "bytes 16-255"),
            ("7.", "bytes 112-127"),
            ("................", "bytes 1152921504606846976-end"),
        ] {
            assert_eq!(Bytes::of_block(block).unwrap().to_string(), bytes);
            let name = name_of(&format!("inode 0x1b3c {bytes}"));
            assert_eq!(name, Some(format!("1b3c {block}")));
        }
        for other in ["", "door", ".7", "+7", "................."] {
            assert_eq!(Bytes::of_block(other), None, "{other}");
        }
    }
}
