//! A fast protobuf writer for lock operations and events. It encodes a message back to front, so that each part's
//! length is known when its prefix is written.

/// An upper bound on an encoded operation or event with the longest name or value.
const BYTES_MAX: usize = 512;

pub(super) struct Writer {
    bytes: [u8; BYTES_MAX],
    at: usize,
}

/// The position at which a nested message ends.
#[derive(Clone, Copy)]
pub(super) struct End(usize);

const WORD_BYTES: usize = 8;
/// The varint continuation bit, in each of eight bytes.
const CONTINUED: u64 = 0x8080_8080_8080_8080;

const VARINT: u8 = 0;
const LENGTH: u8 = 2;

impl Writer {
    pub(super) const fn new() -> Self {
        Self {
            bytes: [0; BYTES_MAX],
            at: BYTES_MAX,
        }
    }

    /// Returns the message and starts a new one.
    pub(super) fn take(&mut self) -> &[u8] {
        let at = core::mem::replace(&mut self.at, BYTES_MAX);
        &self.bytes[at..]
    }

    /// Marks the end of the fields that are written next.
    pub(super) const fn end(&self) -> End {
        End(self.at)
    }

    /// Writes a number, unless it is 0.
    pub(super) fn number(&mut self, field: u8, value: impl Into<u64>) {
        let value = value.into();
        if value != 0 {
            self.optional(field, value);
        }
    }

    /// Writes a number, even if it is 0.
    #[inline]
    pub(super) fn optional(&mut self, field: u8, value: impl Into<u64>) {
        self.varint(value.into());
        self.byte(field << 3 | VARINT);
    }

    /// Writes bytes, even if they are empty.
    pub(super) fn bytes(&mut self, field: u8, value: &[u8]) {
        let end = self.end();
        self.at -= value.len();
        self.bytes[self.at..end.0].copy_from_slice(value);
        self.message(field, end);
    }

    /// Wraps all fields since `end` into a nested message.
    #[inline]
    pub(super) fn message(&mut self, field: u8, end: End) {
        self.varint((end.0 - self.at) as u64);
        self.byte(field << 3 | LENGTH);
    }

    fn byte(&mut self, byte: u8) {
        self.at -= 1;
        self.bytes[self.at] = byte;
    }

    #[inline]
    fn varint(&mut self, value: u64) {
        if value < 0x80 {
            return self.byte(value as u8);
        }
        self.long_varint(value);
    }

    /// Writes eight bytes at once. The bytes before the varint are unused, so later writes may overwrite them.
    #[inline(never)]
    fn long_varint(&mut self, value: u64) {
        let groups = (u64::BITS - value.leading_zeros()).div_ceil(7) as usize;
        if groups > WORD_BYTES {
            self.varint(value >> (7 * WORD_BYTES));
            self.bytes[self.at - WORD_BYTES..self.at]
                .copy_from_slice(&(spread(value) | CONTINUED).to_le_bytes());
            self.at -= WORD_BYTES;
            return;
        }
        let word = spread(value) << (8 * (WORD_BYTES - groups)) | CONTINUED >> 8;
        self.bytes[self.at - WORD_BYTES..self.at].copy_from_slice(&word.to_le_bytes());
        self.at -= groups;
    }
}

/// Puts each group of 7 of the lowest 56 bits into a byte of its own.
const fn spread(value: u64) -> u64 {
    let halves = value & 0x0fff_ffff | (value << 4) & 0x0fff_ffff_0000_0000;
    let quarters = halves & 0x0000_3fff_0000_3fff | (halves << 2) & 0x3fff_0000_3fff_0000;
    quarters & 0x007f_007f_007f_007f | (quarters << 1) & 0x7f00_7f00_7f00_7f00
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_of_every_length_are_written_as_prost_writes_them() {
        let patterns = [u64::MAX, 1 << 63, 0x8123_4567_89ab_cdef];
        for value in (0..64).flat_map(|shift| patterns.map(|bits| bits >> shift)) {
            let (mut writer, mut expected) = (Writer::new(), Vec::new());
            writer.varint(value);
            prost::encoding::encode_varint(value, &mut expected);
            assert_eq!(writer.take(), expected, "{value:x}");
        }
    }
}
