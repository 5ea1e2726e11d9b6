//! Glock names: 24 bytes, as gfs2 puts them on the wire.

use core::fmt;

use dlm_core::ResourceName;

/// The kind of object that a glock protects. The numbers are gfs2's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum GlockType {
    /// Singletons (mount, live, freeze, rename…).
    Nondisk = 1,
    /// An inode's data and metadata.
    Inode = 2,
    /// A resource group.
    Rgrp = 3,
    /// Superblock and the like.
    Meta = 4,
    /// Held by each node that has the inode open.
    Iopen = 5,
    /// A BSD flock.
    Flock = 6,
    /// A user's or group's quota.
    Quota = 8,
    /// A journal.
    Journal = 9,
}

impl GlockType {
    /// All types, ordered by number.
    pub const ALL: [Self; 8] = [
        Self::Nondisk,
        Self::Inode,
        Self::Rgrp,
        Self::Meta,
        Self::Iopen,
        Self::Flock,
        Self::Quota,
        Self::Journal,
    ];

    /// Returns whether glocks of this type have a value ([`GlockValue`](super::GlockValue)).
    #[must_use]
    pub const fn has_value(self) -> bool {
        matches!(self, Self::Inode | Self::Rgrp | Self::Quota)
    }
}

/// A glock's name: type and number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GlockName {
    /// The kind of object.
    pub kind: GlockType,
    /// The object's number. For an inode, this is its block number.
    pub number: u64,
}

impl GlockName {
    /// Returns the name of the glock for the inode `number`.
    #[must_use]
    pub const fn inode(number: u64) -> Self {
        Self {
            kind: GlockType::Inode,
            number,
        }
    }

    /// Parses a resource name. Returns `None` unless it has exactly a glock's format: other spellings of the same two
    /// numbers belong to other applications.
    #[must_use]
    pub fn of_resource(name: &ResourceName) -> Option<Self> {
        let text = core::str::from_utf8(name.as_bytes()).ok()?;
        let (kind, number) = text.split_at_checked(8)?;
        let hexadecimal = |text: &str| u64::from_str_radix(text.trim_start(), 16).ok();
        let kind = hexadecimal(kind)?;
        let glock = Self {
            kind: GlockType::ALL
                .into_iter()
                .find(|&each| each as u64 == kind)?,
            number: hexadecimal(number)?,
        };
        (glock.resource() == *name).then_some(glock)
    }

    /// Returns the resource's name in the lockspace: 24 bytes of ASCII, the type in columns 0 to 7 and the number in
    /// columns 8 to 23, both in lowercase hexadecimal, right-aligned, space-padded.
    #[must_use]
    pub fn resource(self) -> ResourceName {
        let mut text = [b' '; 24];
        put_hex(&mut text[..8], self.kind as u64);
        put_hex(&mut text[8..], self.number);
        ResourceName::new(&text).expect("24 bytes are a valid name")
    }
}

/// Writes a number into the end of `field`. This runs for every request, and `format!` takes twenty times as long.
fn put_hex(field: &mut [u8], mut number: u64) {
    for place in field.iter_mut().rev() {
        *place = b"0123456789abcdef"[(number & 15) as usize];
        number >>= 4;
        if number == 0 {
            return;
        }
    }
}

impl fmt::Display for GlockName {
    /// Formats the name as gfs2's dumps do: type in decimal, a slash, number in hexadecimal.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{:x}", self.kind as u8, self.number)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn the_wire_name_has_gfs2s_columns() {
        let name = GlockName::inode(0x102ab).resource();
        assert_eq!(name.as_bytes(), b"       2           102ab");
        assert_eq!(name.as_bytes().len(), 24);
        let name = GlockName::inode(u64::MAX).resource();
        assert_eq!(name.as_bytes(), b"       2ffffffffffffffff");
        let name = GlockName::inode(0).resource();
        assert_eq!(name.as_bytes(), b"       2               0");
    }

    #[test]
    fn names_round_trip_and_sort_like_their_bytes() {
        let numbers = [0, 9, 0xa, 0x10, 0x102ab, u64::MAX];
        let names = GlockType::ALL.map(|kind| numbers.map(|number| GlockName { kind, number }));
        let names = names.concat();
        assert!(names.is_sorted());
        let resources: Vec<_> = names.iter().map(|name| name.resource()).collect();
        assert!(resources.is_sorted());
        let read: Vec<_> = resources
            .iter()
            .filter_map(GlockName::of_resource)
            .collect();
        assert_eq!(read, names);
    }
}
