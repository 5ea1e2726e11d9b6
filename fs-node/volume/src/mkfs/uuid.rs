//! Generates, parses and prints a volume's UUID.

use std::fmt;
use std::io;
use std::str::FromStr;

use rustix::rand::{GetRandomFlags, getrandom};

use super::MkfsError;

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
        bytes[6] = bytes[6] & 0x0f | 0x40;
        bytes[8] = bytes[8] & 0x3f | 0x80;
        Ok(Self(bytes))
    }
}

impl FromStr for Uuid {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let what = "a UUID looks like 1b4e28ba-2fa1-11d2-883f-b9a761bde3fb";
        let digits: String = text.chars().filter(|&letter| letter != '-').collect();
        let number = u128::from_str_radix(&digits, 16).map_err(|_| what)?;
        let uuid = Self(number.to_be_bytes());
        match uuid.to_string().eq_ignore_ascii_case(text) {
            true => Ok(uuid),
            false => Err(what),
        }
    }
}

impl fmt::Display for Uuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&crate::inspect::uuid(self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uuid_text_round_trips() {
        let text = "1b4e28ba-2fa1-11d2-883f-b9a761bde3fb";
        let uuid: Uuid = text.parse().expect("a UUID");
        assert_eq!(uuid.0[..2], [0x1b, 0x4e]);
        assert_eq!(uuid.to_string(), text);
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
}
