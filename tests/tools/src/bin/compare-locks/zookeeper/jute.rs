//! Jute, ZooKeeper's encoding: numbers are big-endian, and everything else has a length prefix.

use std::io;

/// A message under construction.
#[derive(Default)]
pub(super) struct Writer(Vec<u8>);

impl Writer {
    pub(super) fn int(mut self, number: i32) -> Self {
        self.0.extend_from_slice(&number.to_be_bytes());
        self
    }

    pub(super) fn long(mut self, number: i64) -> Self {
        self.0.extend_from_slice(&number.to_be_bytes());
        self
    }

    pub(super) fn flag(mut self, flag: bool) -> Self {
        self.0.push(flag.into());
        self
    }

    /// Appends a string or a buffer.
    pub(super) fn bytes(self, bytes: &[u8]) -> Self {
        let mut writer = self.int(bytes.len() as i32);
        writer.0.extend_from_slice(bytes);
        writer
    }

    /// Appends the message, with its length prefix, to a send buffer.
    pub(super) fn end(self, messages: &mut Vec<u8>) {
        messages.extend_from_slice(&(self.0.len() as i32).to_be_bytes());
        messages.extend_from_slice(&self.0);
    }
}

/// The unread rest of a message.
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    fn take<const BYTES: usize>(&mut self) -> io::Result<[u8; BYTES]> {
        let (taken, rest) = self
            .0
            .split_first_chunk()
            .ok_or(io::ErrorKind::InvalidData)?;
        self.0 = rest;
        Ok(*taken)
    }

    pub(super) fn int(&mut self) -> io::Result<i32> {
        self.take().map(i32::from_be_bytes)
    }

    pub(super) fn long(&mut self) -> io::Result<i64> {
        self.take().map(i64::from_be_bytes)
    }

    pub(super) fn bytes(&mut self) -> io::Result<&'a [u8]> {
        let length = usize::try_from(self.int()?).unwrap_or_default();
        let bytes = self.0.split_at_checked(length);
        let (bytes, rest) = bytes.ok_or(io::ErrorKind::InvalidData)?;
        self.0 = rest;
        Ok(bytes)
    }

    pub(super) fn text(&mut self) -> io::Result<&'a str> {
        std::str::from_utf8(self.bytes()?).map_err(io::Error::other)
    }
}
