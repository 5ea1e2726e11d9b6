//! The string type of the lock servers' replicated state, for names, addresses and failure reasons: printable, and of
//! bounded length.

use alloc::string::String;
use alloc::sync::Arc;
use core::fmt;

/// 1 to `BYTES_MAX` bytes of UTF-8 without control characters, so it is printed unescaped. Clones share the bytes,
/// because the map of the lock table's 256 shards has a server's address for each.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Text<const BYTES_MAX: usize>(Arc<str>);

/// The maximum length of the name of a session or a lockspace (fs/dlm's `DLM_LOCKSPACE_LEN`).
pub const NAME_BYTES_MAX: usize = 64;

/// The maximum length of an address: up to 253 for a domain name, plus a port.
pub const ENDPOINT_BYTES_MAX: usize = 260;

/// The maximum length of a stored reason: a line or two of a command's output.
pub const REASON_BYTES_MAX: usize = 200;

/// The human-readable name of a session or a lockspace.
pub type Name = Text<NAME_BYTES_MAX>;

/// The address of a server.
pub type Endpoint = Text<ENDPOINT_BYTES_MAX>;

/// A human-readable reason for a failure.
pub type Reason = Text<REASON_BYTES_MAX>;

/// The reason why a text is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TextRefusal {
    /// It is empty or too long.
    Length {
        /// The length of the text in bytes.
        bytes: usize,
        /// The maximum length in bytes.
        bytes_max: usize,
    },
    /// It contains a control character.
    Character,
}

impl fmt::Display for TextRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Length { bytes, bytes_max } => {
                write!(f, "the text has {bytes} bytes; give 1 to {bytes_max}")
            }
            Self::Character => f.write_str("the text has a control character; remove it"),
        }
    }
}

impl core::error::Error for TextRefusal {}

impl<const BYTES_MAX: usize> Text<BYTES_MAX> {
    /// Validates `text` and stores it unchanged.
    ///
    /// # Errors
    /// [`TextRefusal`].
    pub fn new(text: impl Into<String>) -> Result<Self, TextRefusal> {
        let text = text.into();
        let bytes = text.len();
        if bytes == 0 || bytes > BYTES_MAX {
            return Err(TextRefusal::Length {
                bytes,
                bytes_max: BYTES_MAX,
            });
        }
        if text.chars().any(char::is_control) {
            return Err(TextRefusal::Character);
        }
        Ok(Self(text.into()))
    }

    /// Converts any text: replaces control characters with `?`, truncates it if it is too long, and turns an empty text
    /// into `?`. Use it for program-generated text, for which a refusal would not help.
    #[must_use]
    pub fn lossy(text: &str) -> Self {
        let mut taken = String::new();
        for each in text.chars() {
            let each = if each.is_control() { '?' } else { each };
            if taken.len() + each.len_utf8() > BYTES_MAX {
                break;
            }
            taken.push(each);
        }
        if taken.is_empty() {
            taken.push('?');
        }
        Self(taken.into())
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl<const BYTES_MAX: usize> From<Text<BYTES_MAX>> for String {
    fn from(text: Text<BYTES_MAX>) -> Self {
        text.as_str().into()
    }
}

impl<const BYTES_MAX: usize> fmt::Display for Text<BYTES_MAX> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl<const BYTES_MAX: usize> fmt::Debug for Text<BYTES_MAX> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_bounded_and_printable() {
        assert_eq!(Name::new("nœud 1").unwrap().as_str(), "nœud 1");
        assert!(Name::new("x".repeat(64)).is_ok());
        assert_eq!(
            Name::new("x".repeat(65)),
            Err(TextRefusal::Length {
                bytes: 65,
                bytes_max: 64
            })
        );
        assert!(Name::new("").is_err());
        assert_eq!(Name::new("a\n"), Err(TextRefusal::Character));
    }

    #[test]
    fn lossy_conversion_always_gives_a_valid_text() {
        for text in ["", "node 1", "a\nb", &"é".repeat(40), &"x".repeat(300)] {
            let taken = Name::lossy(text);
            assert_eq!(Name::new(taken.as_str()), Ok(taken));
        }
        assert_eq!(Name::lossy("a\nb").as_str(), "a?b");
        assert_eq!(Name::lossy(&"é".repeat(40)).as_str(), "é".repeat(32));
    }
}
