//! Parses the volume size on the command line of `fs-node mkfs`.

use std::str::FromStr;

use fs_core::gfs2::disk::Geometry;

/// A size on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// A number without a unit counts blocks, as in `mkfs.gfs2`.
    Blocks(u64),
    /// A number with a unit.
    Bytes(u64),
}

impl Size {
    /// Returns the size in blocks, rounded down.
    #[must_use]
    pub const fn blocks(self, geometry: Geometry) -> u64 {
        match self {
            Self::Blocks(blocks) => blocks,
            Self::Bytes(bytes) => bytes >> geometry.block_shift(),
        }
    }
}

impl FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let what =
            "a size is a number of blocks, or a number of bytes with k, m, g or t, such as 64m";
        let digits = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
        let number: u64 = digits.parse().map_err(|_| what.to_owned())?;
        let shift = match text[digits.len()..].to_ascii_lowercase().as_str() {
            "" => return Ok(Self::Blocks(number)),
            "k" | "kib" => 10,
            "m" | "mib" => 20,
            "g" | "gib" => 30,
            "t" | "tib" => 40,
            _ => return Err(what.into()),
        };
        let bytes = number
            .checked_mul(1 << shift)
            .filter(|&bytes| bytes <= i64::MAX as u64);
        let bytes = bytes.ok_or("a volume must be smaller than 8 EiB")?;
        Ok(Self::Bytes(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_is_blocks_unless_it_has_a_unit() {
        assert_eq!("4096".parse(), Ok(Size::Blocks(4096)));
        assert_eq!("64M".parse(), Ok(Size::Bytes(64 << 20)));
        assert_eq!("2TiB".parse(), Ok(Size::Bytes(2 << 40)));
        for bad in ["", "m", "-1", "3x", "1.5g", "99999999t"] {
            assert!(bad.parse::<Size>().is_err(), "{bad}");
        }
        let geometry = Geometry::new(4096).expect("a size");
        assert_eq!(Size::Bytes(8191).blocks(geometry), 1);
    }
}
