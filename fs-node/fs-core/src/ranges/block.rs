//! Divides a file's offsets into *blocks*: ranges that each have a cluster lock, from which fcntl(2) locks are built.
//!
//! The blocks form a tree, whose root is the whole file. The root's children group the offsets by their number of
//! hexadecimal digits. Each further level fixes one more leading digit, down to a single byte. So a byte's depth
//! depends on the length of its own offset, not on that of the largest offset. This makes two common locks cheap: a
//! byte of a small file, and a range that extends to the end of the file.

use core::fmt;
use core::ops::Range;
use core::str::FromStr;

/// The first invalid offset, since the kernel's offsets are signed. A range that ends here extends to the end of the
/// file, however much the file grows.
pub const END: u64 = 1 << 63;

/// The number of hexadecimal digits in the largest offset.
const DIGITS_MAX: u8 = 16;

/// All offsets that have a given number of hexadecimal digits and a given prefix. The text form is the prefix, followed
/// by a dot for each free digit: `4..` is 0x400 to 0x4ff. The whole file is `*`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Block {
    /// The number of digits in each offset, or 0 for the whole file.
    digits: u8,
    /// The number of digits in the prefix.
    fixed: u8,
    /// The value of the fixed leading digits.
    prefix: u64,
}

impl Block {
    /// The whole file.
    pub const WHOLE: Self = Self {
        digits: 0,
        fixed: 0,
        prefix: 0,
    };

    /// Returns the block's byte range.
    #[must_use]
    pub const fn span(self) -> Range<u64> {
        let free = 4 * (self.digits - self.fixed) as u32;
        match self {
            Self { digits: 0, .. } => 0..END,
            Self {
                digits: 1,
                fixed: 0,
                ..
            } => 0..1 << 4,
            Self {
                digits: DIGITS_MAX,
                fixed: 0,
                ..
            } => 1 << (free - 4)..END,
            Self { fixed: 0, .. } => 1 << (free - 4)..1 << free,
            _ => self.prefix << free..(self.prefix + 1) << free,
        }
    }

    /// Returns the blocks that this one divides into. A single byte has none.
    pub fn children(self) -> impl Iterator<Item = Self> {
        let numbers = match self {
            Self { digits: 0, .. } => 1..u64::from(DIGITS_MAX) + 1,
            _ if self.fixed == self.digits => 0..0,
            Self { fixed: 0, .. } => {
                // Only the offset 0 starts with the digit 0, and the largest offset starts with 7.
                let first = u64::from(self.digits > 1);
                let last = if self.digits == DIGITS_MAX { 7 } else { 15 };
                first..last + 1
            }
            _ => 0..16,
        };
        numbers.map(move |number| match self.digits {
            0 => Self {
                digits: number as u8,
                ..self
            },
            _ => Self {
                fixed: self.fixed + 1,
                prefix: self.prefix << 4 | number,
                ..self
            },
        })
    }
}

impl fmt::Display for Block {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (digits, fixed) = (usize::from(self.digits), usize::from(self.fixed));
        if digits == 0 {
            return f.write_str("*");
        }
        if fixed > 0 {
            write!(f, "{:x}", self.prefix)?;
        }
        write!(f, "{:.<1$}", "", digits - fixed)
    }
}

/// The text is not a valid block name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoBlock;

impl FromStr for Block {
    type Err = NoBlock;

    fn from_str(text: &str) -> Result<Self, NoBlock> {
        if text == "*" {
            return Ok(Self::WHOLE);
        }
        let prefix = text.trim_end_matches('.');
        let digits = u8::try_from(text.len()).map_err(|_| NoBlock)?;
        if !(1..=DIGITS_MAX).contains(&digits) {
            return Err(NoBlock);
        }
        let mut block = Self {
            digits,
            ..Self::WHOLE
        };
        for digit in prefix.chars() {
            let number = digit.to_digit(16).ok_or(NoBlock)?;
            let number = u64::from(number);
            let is_it = |child: &Self| child.prefix & 15 == number && !digit.is_ascii_uppercase();
            block = block.children().find(is_it).ok_or(NoBlock)?;
        }
        Ok(block)
    }
}

#[cfg(test)]
mod tests {
    use std::string::ToString;
    use std::vec::Vec;

    use super::*;

    /// A block's children cover it without overlap. So any two blocks are either disjoint or nested.
    #[test]
    fn children_partition_their_block() {
        let mut blocks = Vec::from([Block::WHOLE]);
        let mut seen = 0;
        while let Some(block) = blocks.pop() {
            seen += 1;
            assert_eq!(block.to_string().parse(), Ok(block));
            let children: Vec<_> = block.children().collect();
            let Some(first) = children.first() else {
                assert_eq!(block.span().end - block.span().start, 1);
                continue;
            };
            let mut at = first.span().start;
            assert_eq!(at, block.span().start);
            for child in &children {
                assert_eq!(child.span().start, at, "{child}");
                assert!(child.span().end > at);
                at = child.span().end;
            }
            assert_eq!(at, block.span().end, "{block}");
            // Sample only the first, the middle and the last child.
            let some = [0, children.len() / 2, children.len() - 1];
            let deep = block.fixed > 3;
            let some = &some[if deep { 2 } else { 0 }..];
            blocks.extend(some.iter().map(|&index| children[index]));
        }
        assert!(seen > 1000);
    }

    #[test]
    fn block_names_parse_to_their_byte_ranges() {
        let text = |text: &str| text.parse::<Block>().map(Block::span);
        assert_eq!(text("*"), Ok(0..END));
        assert_eq!(text("."), Ok(0..16));
        assert_eq!(text("0"), Ok(0..1));
        assert_eq!(text(".."), Ok(16..256));
        assert_eq!(text("4.."), Ok(0x400..0x500));
        assert_eq!(text("102ab"), Ok(0x102ab..0x102ac));
        assert_eq!(text("7..............."), Ok(7 << 60..END));
        for bad in [
            "",
            "**",
            "00",
            "0.",
            "8...............",
            "4.4",
            "A",
            "+1",
            ".................",
            "x",
        ] {
            assert_eq!(text(bad), Err(NoBlock), "{bad}");
        }
    }
}
