//! Slots: the shards of a cluster's lock resources. Each is served by one server, its master.
//!
//! Clients and servers each compute a resource's slot, so the function is part of the protocol. Its exact definition:
//!
//! 1. `h` is 0xcbf29ce484222325. For each byte of the lockspace's base, which is its id shifted right by 20
//!    bits (four bytes, the lowest first), then for each byte of the name:
//!    `h = (h xor byte) * 0x100000001b3`, modulo 2^64. That is FNV-1a.
//! 2. `h = h xor (h >> 32)`, then `h = h * 0x9e3779b97f4a7c15` modulo 2^64: the low bits of FNV-1a alone
//!    do not depend on the high bits of the input.
//! 3. The slot is the number in the eight highest bits of `h`.
//!
//! The id's lowest 20 bits, which count reopenings, are left out. So a reopened lockspace has its resources in the same
//! slots, and their fencing tokens keep growing.
//!
//! The function has no seed. A client can put many resources into one slot, but the only effect is that one server
//! masters them all. Within a slot, the table finds them through a seeded hash.

use core::fmt;

use crate::ids::{LockspaceId, ResourceName};

/// The number of slots, fixed for a cluster's lifetime. Many more slots than servers let the survivors share a lost
/// server's load evenly, but each slot costs a few messages in every recovery. With 64 servers, each has four.
pub const SLOTS: u16 = 256;

/// One of [`SLOTS`] slots, counted from 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SlotId(u8);

// The slot is a byte, and step 3 above takes eight bits.
const _: () = assert!(SLOTS as usize == u8::MAX as usize + 1);

const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0100_0000_01b3;
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

impl SlotId {
    /// Returns the slot with this number, if there is one.
    #[must_use]
    pub fn new(number: u32) -> Option<Self> {
        u8::try_from(number).ok().map(Self)
    }

    /// Computes a resource's slot.
    #[must_use]
    pub fn of(lockspace: LockspaceId, name: &ResourceName) -> Self {
        let base = lockspace.base().number().to_le_bytes();
        let bytes = base.iter().chain(name.as_bytes());
        let hash = bytes.fold(FNV_OFFSET, |hash, &byte| {
            (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME)
        });
        let hash = (hash ^ (hash >> 32)).wrapping_mul(SPREAD);
        Self((hash >> 56) as u8)
    }

    #[must_use]
    pub const fn number(self) -> u32 {
        self.0 as u32
    }

    /// Returns the slot's index in a list of all slots.
    #[must_use]
    pub const fn index(self) -> usize {
        self.0 as usize
    }

    /// Returns all slots in order.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..=u8::MAX).map(Self)
    }
}

impl fmt::Debug for SlotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SlotId({})", self.0)
    }
}

impl fmt::Display for SlotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{GENERATION_BITS, GENERATION_MAX};
    use std::vec;

    fn slot(lockspace: u32, name: &[u8]) -> u32 {
        let name = ResourceName::new(name).expect("a name");
        SlotId::of(LockspaceId(lockspace), &name).number()
    }

    /// The values were computed by hand from the definition at the top of this file. Changing them breaks every client.
    #[test]
    fn the_slot_function_gives_the_values_that_the_protocol_fixes() {
        let known = [
            (0, &b""[..], 92),
            (1 << 20, &b"a"[..], 87),
            (1 << 20 | 1, &b"b"[..], 23),
            (2 << 20 | 0xfffff, &b"a"[..], 42),
            (0xfffff, &b""[..], 92),
            (u32::MAX, &[0xff; 64][..], 164),
            (7 << 20 | 1, &b"       2           102ab"[..], 34),
        ];
        for (lockspace, name, expected) in known {
            assert_eq!(slot(lockspace, name), expected, "{lockspace} {name:?}");
        }
    }

    #[test]
    fn a_reopened_lockspace_keeps_its_slots() {
        for number in 0..100_u32 {
            let name = number.to_le_bytes();
            let first = slot(3 << GENERATION_BITS | 1, &name);
            assert_eq!(slot(3 << GENERATION_BITS | GENERATION_MAX, &name), first);
        }
    }

    #[test]
    fn glock_names_spread_evenly() {
        let mut counts = vec![0_u32; SLOTS.into()];
        let each = 1000;
        for number in 0..u32::from(SLOTS) * each {
            let name = std::format!("{:8x}{:16x}", 2, 0x102ab + number);
            counts[slot(7 << GENERATION_BITS | 1, name.as_bytes()) as usize] += 1;
        }
        // Six standard deviations of a uniformly random assignment.
        let (least, most) = (each - 190, each + 190);
        assert!(
            counts.iter().all(|count| (least..most).contains(count)),
            "{counts:?}"
        );
    }

    #[test]
    fn slot_ids_cover_exactly_the_number_of_slots() {
        assert_eq!(SlotId::all().count(), usize::from(SLOTS));
        assert_eq!(SlotId::new(u32::from(SLOTS)), None);
        assert!(SlotId::all().all(|slot| SlotId::new(slot.number()) == Some(slot)));
    }
}
