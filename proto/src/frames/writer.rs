//! Encodes a message back to front, so that each part's length is known when its prefix is written.

/// More than an operation or an event takes with the longest name or value in it.
const BYTES_MAX: usize = 512;

pub(super) struct Writer {
    bytes: [u8; BYTES_MAX],
    at: usize,
}

/// The position at which a nested message ends.
#[derive(Clone, Copy)]
pub(super) struct End(usize);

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

    #[inline(never)]
    fn long_varint(&mut self, mut value: u64) {
        let groups = (u64::BITS - value.leading_zeros()).div_ceil(7) as usize;
        self.at -= groups;
        let places = &mut self.bytes[self.at..self.at + groups];
        for place in places.iter_mut() {
            *place = value as u8 | 0x80;
            value >>= 7;
        }
        places[groups - 1] &= 0x7f;
    }
}
