//! Recovers a resource's lock value block after the server that stored it is lost. The value is recovered from the
//! claims, which are the clients' records of their locks. A claim includes the client's copy of the value, if any, and
//! the value's sequence number, which increases with each store.
//!
//! A lock in a mode above CR excludes all other writers, so the value cannot have changed since that lock's last reply.
//! The sequence number in that reply is therefore current, and so is any copy with that number. Without such a lock, a
//! writer may have changed the value and then unlocked, so the newest copy is kept but marked invalid (as in fs/dlm's
//! `recover_lvb`). If there is no copy, the value is set to zeros and marked invalid. A value is therefore never lost
//! without being marked invalid.
//!
//! A lock with a pending unlock is a special case. If it was the resource's last lock, the resource may have been freed
//! and recreated, which restarts the sequence numbers. The number in that lock's claim then cannot be compared with the
//! other claims. The claim is therefore ignored when deciding whether the value is valid, and its copy is used only for
//! a value that is marked invalid.

use super::claim::{Claim, ClaimedState, KnownValue};
use crate::mode::Mode;
use crate::resource::queue::Stored;
use crate::value::{ValueBlock, ValueLength};

/// Returns the value recovered from these claims, if any, and whether it is invalid.
pub(super) fn value_of<'a>(
    claims: impl Iterator<Item = &'a Claim> + Clone,
    length: ValueLength,
) -> (Option<Stored>, bool) {
    let is_unlocked = |claim: &&Claim| matches!(claim.stands, ClaimedState::Unlocked { .. });
    let remaining = claims.clone().filter(|claim| !is_unlocked(claim));
    let strong = remaining.clone().filter(keeps_writers_out);
    if let Some(last) = strong.map(|claim| claim.value_sequence).max()
        && last == highest_sequence(remaining.clone())
    {
        if last == 0 {
            return (None, false);
        }
        let known = remaining.filter_map(|claim| claim.value.as_ref());
        let mut current = known.filter(|known| known.sequence == last);
        if let Some(first) = current.next() {
            let (sequence, value) = (last, padded(first, length));
            let agreed =
                current.all(|other| padded(other, length) == value && other.valid == first.valid);
            return (Some(Stored { sequence, value }), !(agreed && first.valid));
        }
    }
    let sequence = highest_sequence(claims.clone()).saturating_add(1);
    let known = claims.filter_map(|claim| claim.value.as_ref());
    let newest = known.max_by_key(|known| known.sequence);
    let value = newest.map_or_else(|| ValueBlock::zeros(length), |known| padded(known, length));
    (Some(Stored { sequence, value }), true)
}

/// Pads a value to its stored length. A client that stored a short value may claim it unpadded.
fn padded(known: &KnownValue, length: ValueLength) -> ValueBlock {
    let claimed = &known.bytes;
    claimed
        .clone()
        .fitted(length)
        .unwrap_or_else(|| claimed.clone())
}

/// Returns whether the claim's sequence number is certainly current. The lock's mode must be above CR, so that no other
/// lock can have stored a value. The number must also include the lock's own stores. It does for a pending
/// down-conversion, but not for a conversion that may have been granted in a weaker mode (`ALTPR`, `ALTCW`).
fn keeps_writers_out(claim: &&Claim) -> bool {
    let counts_own_store = matches!(
        claim.stands,
        ClaimedState::Granted {
            unanswered: Some(_),
            ..
        }
    );
    claim.held() > Some(Mode::Cr) && (claim.is_sure() || counts_own_store)
}

/// Returns the highest value sequence number in the claims.
fn highest_sequence<'a>(claims: impl Iterator<Item = &'a Claim>) -> u64 {
    let sequences = claims.map(|claim| {
        let known = claim.value.as_ref().map_or(0, |known| known.sequence);
        known.max(claim.value_sequence)
    });
    sequences.max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::RequestFlags;
    use crate::ids::{LockId, LockspaceId, Owner, ResourceName, Token};

    fn claim(mode: Mode, value_sequence: u64, known: Option<(u64, &[u8])>) -> Claim {
        Claim {
            lock: LockId(1),
            lockspace: LockspaceId(1),
            name: ResourceName::new(b"r").expect("a name"),
            owner: Owner(0),
            flags: RequestFlags::VALBLK,
            stands: ClaimedState::Granted {
                mode,
                unanswered: None,
            },
            granted: Some(mode),
            token: Token(1),
            orphan: false,
            uses_values: true,
            value_sequence,
            value: known.map(|(sequence, bytes)| KnownValue {
                sequence,
                bytes: ValueBlock::new(bytes).expect("a value"),
                valid: true,
            }),
        }
    }

    fn recovered(claims: &[Claim]) -> (std::string::String, bool) {
        let (stored, invalid) = value_of(claims.iter(), ValueLength::new(8).expect("a length"));
        let text = stored.map(|stored| std::format!("{:?}", stored.value));
        (text.unwrap_or_default(), invalid)
    }

    #[test]
    fn a_value_stays_valid_if_a_surviving_lock_excluded_writers() {
        let reader = claim(Mode::Pr, 3, Some((3, b"c")));
        let late = claim(Mode::Nl, 2, Some((2, b"b")));
        let padded = |text: &str| std::format!("\"{text}{}\"", "\\x00".repeat(7));
        assert_eq!(recovered(&[late.clone(), reader]), (padded("c"), false));
        // The holder did not read the value, but another lock did.
        let holder = claim(Mode::Cw, 2, None);
        assert_eq!(recovered(&[holder, late]), (padded("b"), false));
        assert_eq!(recovered(&[claim(Mode::Ex, 0, None)]), ("".into(), false));
    }

    #[test]
    fn a_value_is_invalid_if_a_writer_may_have_been_lost() {
        let claims = [
            claim(Mode::Nl, 2, Some((2, b"b"))),
            claim(Mode::Cr, 3, Some((3, b"c"))),
        ];
        assert_eq!(
            recovered(&claims),
            (r#""c\x00\x00\x00\x00\x00\x00\x00""#.into(), true)
        );
    }

    #[test]
    fn a_lost_value_is_always_marked_invalid() {
        let zeros = r#""\x00\x00\x00\x00\x00\x00\x00\x00""#;
        assert_eq!(recovered(&[claim(Mode::Nl, 0, None)]), (zeros.into(), true));
        let old = claim(Mode::Pr, 5, Some((2, b"b")));
        let known = r#""b\x00\x00\x00\x00\x00\x00\x00""#;
        assert_eq!(recovered(&[old]), (known.into(), true));
    }

    #[test]
    fn the_highest_claimed_sequence_does_not_wrap() {
        let claims = [claim(Mode::Nl, u64::MAX, None)];
        let (stored, _) = value_of(claims.iter(), ValueLength::new(8).expect("a length"));
        assert_eq!(stored.map(|stored| stored.sequence), Some(u64::MAX));
    }

    #[test]
    fn conflicting_claims_invalidate_the_value() {
        let claims = [b"a", b"b"].map(|bytes| claim(Mode::Pr, 3, Some((3, bytes))));
        assert!(recovered(&claims).1);
        // One lock stored the value unpadded, and the other read it padded.
        let stored = claim(Mode::Pr, 3, Some((3, b"a")));
        let read = claim(Mode::Pr, 3, Some((3, b"a\0\0\0\0\0\0\0")));
        assert!(!recovered(&[stored, read]).1);
    }
}
