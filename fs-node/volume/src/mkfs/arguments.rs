//! The values on the command line of `fs-node mkfs` that need parsing: the volume's size, its UUID, and the extended
//! options after `-o`.

use std::str::FromStr;
use std::{fmt, io};

use fs_core::gfs2::disk::Geometry;
use fs_core::gfs2::format::Options;
use glockwork_common::size;
use rustix::rand::{GetRandomFlags, getrandom};
use uuid::Builder;
use uuid::fmt::Hyphenated;

use super::MkfsError;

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
        if !text.ends_with(char::is_alphabetic) {
            return text.parse().map(Self::Blocks).map_err(|_| what.into());
        }
        match size::bytes(text).map_err(|_| what)? {
            bytes if bytes > i64::MAX as u64 => Err("a volume must be smaller than 8 EiB".into()),
            bytes => Ok(Self::Bytes(bytes)),
        }
    }
}

/// Parses a size in which a bare number counts MiB.
///
/// # Errors
/// One line that describes a valid size.
pub fn mebibytes(text: &str) -> Result<u32, &'static str> {
    let number = match text.parse() {
        Ok(Size::Blocks(bare)) => Some(bare),
        Ok(Size::Bytes(bytes)) if bytes.is_multiple_of(1 << 20) => Some(bytes >> 20),
        _ => None,
    };
    let number = number.and_then(|number| number.try_into().ok());
    number.ok_or("give whole MiB, written like 64, 64m or 1g")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Uuid(pub [u8; 16]);

impl Uuid {
    /// Generates a random (version 4) UUID.
    ///
    /// # Errors
    /// [`MkfsError::Random`].
    pub fn random() -> Result<Self, MkfsError> {
        let mut bytes = [0; 16];
        let read = getrandom(&mut bytes, GetRandomFlags::empty());
        let read = read.map_err(|error| MkfsError::Random(error.into()))?;
        // `getrandom` should never return a short read for so few bytes.
        if read != bytes.len() {
            return Err(MkfsError::Random(io::ErrorKind::UnexpectedEof.into()));
        }
        Ok(Self(
            Builder::from_random_bytes(bytes).into_uuid().into_bytes(),
        ))
    }
}

impl FromStr for Uuid {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let what = "a UUID looks like 1b4e28ba-2fa1-11d2-883f-b9a761bde3fb";
        let uuid: Hyphenated = text.parse().map_err(|_| what)?;
        Ok(Self(uuid.into_uuid().into_bytes()))
    }
}

impl fmt::Display for Uuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", uuid::Uuid::from_bytes(self.0))
    }
}

/// An extended option. The keys are those of `mkfs.gfs2`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extended {
    /// `format=`: 1801, or 1802.
    Format(u32),
    /// `sunit=`: the stripe unit, which is the number of consecutive bytes on one member device.
    StripeUnit(u64),
    /// `swidth=`: the bytes in a full stripe.
    StripeWidth(u64),
    /// `align=`: whether resource groups are aligned to stripes.
    Align(bool),
    /// `root_inherit_jdata`: whether the data of all files go through the journal.
    JournaledData(bool),
}

impl FromStr for Extended {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (key, value) = text.split_once('=').unwrap_or((text, "1"));
        let bytes = || match value.parse()? {
            Size::Blocks(bytes) | Size::Bytes(bytes) => Ok::<u64, String>(bytes),
        };
        let choice = || match value {
            "0" => Ok(false),
            "1" => Ok(true),
            _ => Err(format!("{key} must be 0 or 1")),
        };
        Ok(match key {
            "format" => Self::Format(
                value
                    .parse()
                    .map_err(|_| "format must be a number".to_owned())?,
            ),
            "sunit" => Self::StripeUnit(bytes()?),
            "swidth" => Self::StripeWidth(bytes()?),
            "align" => Self::Align(choice()?),
            "root_inherit_jdata" => Self::JournaledData(choice()?),
            _ => {
                return Err(
                    "the options are format, sunit, swidth, align and root_inherit_jdata".into(),
                );
            }
        })
    }
}

/// The requested alignment of resource groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Alignment {
    /// Align to the stripe that the device reports.
    Device,
    /// Do not align.
    None,
    /// Align to this stripe, given in bytes.
    Bytes { unit: u64, width: u64 },
}

/// Applies the extended options to `options`, except for the alignment, which it returns.
pub(super) fn apply_extended(all: &[Extended], options: &mut Options) -> Alignment {
    let (mut unit, mut width, mut aligned) = (None, None, true);
    for &one in all {
        match one {
            Extended::Format(format) => options.format = format,
            Extended::StripeUnit(bytes) => unit = Some(bytes),
            Extended::StripeWidth(bytes) => width = Some(bytes),
            Extended::Align(align) => aligned = align,
            Extended::JournaledData(journaled) => options.journaled_data = journaled,
        }
    }
    match (unit, width) {
        _ if !aligned => Alignment::None,
        (None, None) => Alignment::Device,
        // If only one of `sunit` and `swidth` is given, the other becomes 0, and the layout rejects the stripe.
        _ => Alignment::Bytes {
            unit: unit.unwrap_or(0),
            width: width.unwrap_or(0),
        },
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
        assert_eq!("1.5g".parse(), Ok(Size::Bytes(3 << 29)));
        for bad in ["", "m", "-1", "3x", "1.5", "99999999t"] {
            assert!(bad.parse::<Size>().is_err(), "{bad}");
        }
        let geometry = Geometry::new(4096).expect("a size");
        assert_eq!(Size::Bytes(8191).blocks(geometry), 1);
    }

    #[test]
    fn uuid_text_round_trips() {
        let text = "1b4e28ba-2fa1-11d2-883f-b9a761bde3fb";
        let uuid: Uuid = text.parse().expect("a UUID");
        assert_eq!(uuid.0[..2], [0x1b, 0x4e]);
        assert_eq!(uuid.to_string(), text);
        let ascending = Uuid(std::array::from_fn(|at| at as u8)).to_string();
        assert_eq!(ascending, "00010203-0405-0607-0809-0a0b0c0d0e0f");
        for bad in ["", "42", "1b4e28ba2fa111d2883fb9a761bde3fb", &text[1..]] {
            assert!(bad.parse::<Uuid>().is_err(), "{bad}");
        }
    }

    #[test]
    fn random_uuids_are_version_4() {
        let one = Uuid::random().expect("a random number");
        assert_eq!(one.to_string().as_bytes()[14], b'4');
        assert_ne!(one, Uuid::random().expect("another"));
    }

    #[test]
    fn extended_options_parse_as_in_mkfs_gfs2() {
        for (text, option) in [
            ("format=1801", Extended::Format(1801)),
            ("sunit=65536", Extended::StripeUnit(65536)),
            ("swidth=1m", Extended::StripeWidth(1 << 20)),
            ("align=0", Extended::Align(false)),
            ("root_inherit_jdata", Extended::JournaledData(true)),
        ] {
            assert_eq!(text.parse(), Ok(option));
        }
        for bad in [
            "",
            "format=",
            "align=2",
            "root_inherit_jdata=",
            "sunit=x",
            "other=1",
        ] {
            assert!(bad.parse::<Extended>().is_err(), "{bad}");
        }
    }
}
