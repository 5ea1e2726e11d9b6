//! The on-disk format of gfs2's extended attributes. A block holds a list of records, one for each attribute.

use super::fields::{put_u32, u32_at};

/// The namespace of an attribute: `GFS2_EATYPE_*`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum AttributeClass {
    /// `user.`
    User = 1,
    /// `system.`: POSIX ACLs.
    System = 2,
    /// `security.`
    Security = 3,
    /// `trusted.`, since format 1802.
    Trusted = 4,
}

impl AttributeClass {
    pub const ALL: [Self; 4] = [Self::User, Self::System, Self::Security, Self::Trusted];

    /// Returns the prefix of attribute names in this namespace. The prefix is not stored on disk.
    #[must_use]
    pub const fn prefix(self) -> &'static str {
        match self {
            Self::User => "user.",
            Self::System => "system.",
            Self::Security => "security.",
            Self::Trusted => "trusted.",
        }
    }

    /// Decodes `ea_type`. Returns `None` for 0, which marks a free record, and for unknown numbers.
    #[must_use]
    pub fn of_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|&class| class as u8 == number)
    }
}

/// `gfs2_ea_header`: the header of a record. The name follows it. After the name comes either the value itself or,
/// aligned to 8 bytes, pointers to the blocks that hold the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AttributeHeader {
    /// Bytes to the next record.
    pub length: u32,
    /// The value's length in bytes.
    pub data_length: u32,
    /// The name's length in bytes, without the namespace prefix.
    pub name_length: u8,
    /// An [`AttributeClass`]'s number, or 0 if the record is free.
    pub class: u8,
    /// Whether this is the last record in its block.
    pub last: bool,
    /// The number of blocks that hold the value, or 0 if the value is stuffed into the record, after the name.
    pub pointers: u8,
}

impl AttributeHeader {
    /// The size of the header.
    pub const BYTES: usize = 16;

    /// Reads the header at byte `at`.
    ///
    /// # Panics
    /// If `block` is too short.
    #[must_use]
    pub fn decode(block: &[u8], at: usize) -> Self {
        Self {
            length: u32_at(block, at),
            data_length: u32_at(block, at + 4),
            name_length: block[at + 8],
            class: block[at + 9],
            last: block[at + 10] & 1 != 0,
            pointers: block[at + 11],
        }
    }

    /// Writes the header at byte `at`.
    ///
    /// # Panics
    /// If `block` is too short.
    pub fn encode(&self, block: &mut [u8], at: usize) {
        put_u32(block, at, self.length);
        put_u32(block, at + 4, self.data_length);
        block[at + 8] = self.name_length;
        block[at + 9] = self.class;
        block[at + 10] = u8::from(self.last);
        block[at + 11] = self.pointers;
        put_u32(block, at + 12, 0);
    }
}
