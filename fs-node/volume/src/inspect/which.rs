//! Parses the argument of `fs-node inspect` that selects an inode.

use std::ffi::OsString;
use std::fmt;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use clap::builder::{OsStringValueParser, TypedValueParser, ValueParserFactory};

use super::text::Escaped;

/// An inode, selected by number or by path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Which {
    Number(u64),
    /// The path from the volume's root, with a leading slash.
    Path(Vec<u8>),
}

/// The argument is neither a number nor an absolute path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an inode is named by its number, or by its path from the volume's root, such as /a/b")]
pub struct NoInodeName;

impl TryFrom<OsString> for Which {
    type Error = NoInodeName;

    fn try_from(text: OsString) -> Result<Self, NoInodeName> {
        if text.as_bytes().starts_with(b"/") {
            return Ok(Self::Path(text.into_vec()));
        }
        let text = text.to_str().ok_or(NoInodeName)?;
        let number = match text.strip_prefix("0x") {
            Some(digits) => u64::from_str_radix(digits, 16),
            None => text.parse(),
        };
        number.map(Self::Number).map_err(|_| NoInodeName)
    }
}

impl ValueParserFactory for Which {
    type Parser = clap::builder::ValueParser;

    fn value_parser() -> Self::Parser {
        OsStringValueParser::new().try_map(Self::try_from).into()
    }
}

impl fmt::Display for Which {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => write!(f, "inode {number}"),
            Self::Path(path) => Escaped(path).fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inodes_are_named_by_number_or_path() {
        for (text, which) in [
            ("17", Ok(Which::Number(17))),
            ("0x1f", Ok(Which::Number(31))),
            ("/", Ok(Which::Path(b"/".into()))),
            ("/a/17", Ok(Which::Path(b"/a/17".into()))),
            ("a", Err(NoInodeName)),
            ("-1", Err(NoInodeName)),
            ("", Err(NoInodeName)),
        ] {
            assert_eq!(Which::try_from(OsString::from(text)), which, "{text}");
        }
    }
}
