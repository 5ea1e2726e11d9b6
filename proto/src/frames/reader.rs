//! A fast reader for a protobuf message whose fields are in the order of their numbers, as common encoders write them.
//!
//! A method returns `None` if the bytes are unexpected. They may still be valid: protobuf allows fields in any order,
//! and repeated. The caller then falls back to prost.

/// The unread part of a message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reader<'a>(&'a [u8]);

const VARINT: u8 = 0;
const LENGTH: u8 = 2;

/// The length of the longest varint, in bytes.
const LONGEST: usize = 10;

impl<'a> Reader<'a> {
    pub(super) const fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// Succeeds if all bytes were read.
    pub(super) fn end(self) -> Option<()> {
        self.0.is_empty().then_some(())
    }

    /// Returns the next field's number, if that field has a length prefix.
    pub(super) fn peek_field(&self) -> Option<u8> {
        let &key = self.0.first()?;
        (key & 0x87 == LENGTH).then_some(key >> 3)
    }

    /// Reads a number, which is 0 if the field is absent.
    pub(super) fn number(&mut self, field: u8) -> Option<u64> {
        Some(self.optional(field)?.unwrap_or(0))
    }

    /// Reads a 32-bit number, which is 0 if the field is absent.
    pub(super) fn number_u32(&mut self, field: u8) -> Option<u32> {
        self.number(field)?.try_into().ok()
    }

    /// Reads an optional number.
    pub(super) fn optional(&mut self, field: u8) -> Option<Option<u64>> {
        match self.skip_key(field << 3 | VARINT) {
            true => self.varint().map(Some),
            false => Some(None),
        }
    }

    /// Reads optional bytes.
    pub(super) fn bytes(&mut self, field: u8) -> Option<Option<&'a [u8]>> {
        if !self.skip_key(field << 3 | LENGTH) {
            return Some(None);
        }
        let length = usize::try_from(self.varint()?).ok()?;
        let (bytes, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(Some(bytes))
    }

    /// Reads an optional nested message.
    pub(super) fn message(&mut self, field: u8) -> Option<Option<Self>> {
        Some(self.bytes(field)?.map(Self))
    }

    fn skip_key(&mut self, key: u8) -> bool {
        match self.0 {
            [first, rest @ ..] if *first == key => {
                self.0 = rest;
                true
            }
            _ => false,
        }
    }

    #[inline]
    fn varint(&mut self) -> Option<u64> {
        let (&first, rest) = self.0.split_first()?;
        if first < 0x80 {
            self.0 = rest;
            return Some(first.into());
        }
        let (value, length) = long_varint(self.0);
        self.0 = self.0.get(length..).filter(|_| length > 0)?;
        Some(value)
    }
}

/// Decodes a varint, and returns it with its length. The length is 0 if the varint is truncated or too large.
/// This is not a method: passing the reader's address would force it out of registers for every field.
fn long_varint(bytes: &[u8]) -> (u64, usize) {
    let mut value = 0;
    for (at, &byte) in bytes.iter().take(LONGEST).enumerate() {
        value |= u64::from(byte & 0x7f) << (7 * at);
        if byte < 0x80 {
            // Only one bit of the tenth byte fits into 64 bits.
            let fits = at + 1 < LONGEST || byte < 2;
            return (value, if fits { at + 1 } else { 0 });
        }
    }
    (0, 0)
}
