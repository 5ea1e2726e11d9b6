//! A claim: a client's record of one lock. If the lock's master (the server that had it in memory) is lost, the new
//! master rebuilds the lock table from the clients' claims.
//!
//! A client claims its locks in request order. If an operation is still pending (it was sent, but has no reply yet),
//! the client cannot know whether the lost master applied it, and so whether another client has since been granted a
//! conflicting lock. The client therefore claims only the mode that it holds in both cases:
//!
//! | pending operation | the claim |
//! |---|---|
//! | a request | [`ClaimedState::Waiting`] |
//! | an up-conversion | [`ClaimedState::Converting`] that holds the old mode |
//! | a request with `NOQUEUE` | none; the request is resent |
//! | an up-conversion with `NOQUEUE` | [`ClaimedState::Granted`] in the [`surely_held`] mode; the conversion is resent |
//! | a request with `ORPHAN` | none; the request is resent |
//! | a down-conversion | [`ClaimedState::Granted`] in the new mode, with the operation |
//! | an unlock | [`ClaimedState::Unlocked`] |
//! | a conversion from PR to CW or back | [`ClaimedState::Converting`] that holds CR |
//! | an up-conversion with `CONVDEADLK` | [`ClaimedState::Converting`] that holds NL |
//! | an up-conversion from PW with `ALTPR`, `ALTCW` | [`ClaimedState::Converting`] that holds the alternative mode |
//! | a cancel | as if the cancel had not been sent; the cancel is resent |
//!
//! A waiting operation that has only received its queue position ([`Output::Queued`](crate::Output::Queued)) counts as
//! pending, and its claim carries the position. The new master replies to every operation that a claim names.

use crate::flags::RequestFlags;
use crate::ids::{LockId, LockspaceId, OpId, Owner, ResourceName, Token};
use crate::mode::Mode;
use crate::value::ValueBlock;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The lock's id within its session.
    pub lock: LockId,
    /// The lockspace of its resource.
    pub lockspace: LockspaceId,
    pub name: ResourceName,
    /// The task that made the last request or conversion.
    pub owner: Owner,
    /// The flags of the last request or conversion, and of every unlock and cancel since.
    pub flags: RequestFlags,
    /// Whether the lock is held, waits or is being unlocked.
    pub stands: ClaimedState,
    /// The mode in the last reply. The claimed mode is the same or weaker.
    pub granted: Option<Mode>,
    /// The fencing token of that mode's grant; zero if there is none.
    pub token: Token,
    /// Whether its owner has ended and it was not adopted.
    pub orphan: bool,
    /// Whether any operation on it carried `VALBLK`.
    pub uses_values: bool,
    /// The sequence number of the resource's value block, which increases with each change. This is the number in the
    /// last reply, plus one if a pending operation stores or invalidates the value.
    pub value_sequence: u64,
    /// The value that was last read or stored through this lock.
    pub value: Option<KnownValue>,
}

/// A client's copy of a value that it read or stored, with the sequence number and validity from the reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownValue {
    pub sequence: u64,
    pub bytes: ValueBlock,
    pub valid: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClaimedState {
    /// It is held.
    Granted {
        mode: Mode,
        /// The down-conversion to this mode, if it has no reply yet.
        unanswered: Option<OpId>,
    },
    /// It is held and wants another mode.
    Converting {
        /// The mode that it holds whatever the conversion's outcome.
        held: Mode,
        wanted: Mode,
        /// The conversion.
        op: OpId,
        /// Its queue position, if the client received one.
        serial: Option<u64>,
        /// The value that came with the conversion, from PW or EX.
        given: Option<ValueBlock>,
    },
    /// It waits for its first grant.
    Waiting {
        wanted: Mode,
        /// The request.
        op: OpId,
        /// Its queue position, if the client received one.
        serial: Option<u64>,
    },
    /// The client has sent an unlock, and has no reply yet.
    Unlocked {
        /// The unlock.
        op: OpId,
        /// The waiting operation that the unlock ends.
        ends: Option<OpId>,
    },
}

/// Returns the mode that a lock certainly holds while a conversion from `held` to `wanted` is pending. This is the
/// strongest mode that is covered both by `held` and by every mode that may have been granted. If all modes that may
/// have been granted are stronger than `held`, the result is `held`. If the lock may have been demoted, the result is
/// NL.
///
/// A down-conversion ([`Mode::is_down_to`]) does not use this function, and is claimed in its new mode. A conversion
/// with `NOQUEUE` claims the returned mode too, and is resent.
#[must_use]
pub fn surely_held(held: Mode, wanted: Mode, flags: RequestFlags) -> Mode {
    if flags.contains(RequestFlags::CONVDEADLK) {
        return Mode::Nl;
    }
    let alternatives = [
        (RequestFlags::ALTPR, Mode::Pr),
        (RequestFlags::ALTCW, Mode::Cw),
    ];
    let alternatives = alternatives
        .into_iter()
        .filter(|&(flag, _)| flags.contains(flag));
    let alternatives = alternatives.map(|(_, mode)| mode);
    let may_be = || alternatives.clone().chain([held, wanted]);
    let in_common = |mode: &Mode| may_be().all(|other| other.is_down_to(*mode));
    Mode::ALL
        .into_iter()
        .rev()
        .find(in_common)
        .unwrap_or(Mode::Nl)
}

impl Claim {
    /// Returns the mode that the lock claims to hold.
    #[must_use]
    pub const fn held(&self) -> Option<Mode> {
        match self.stands {
            ClaimedState::Granted { mode, .. } => Some(mode),
            ClaimedState::Converting { held, .. } => Some(held),
            ClaimedState::Waiting { .. } | ClaimedState::Unlocked { .. } => None,
        }
    }

    /// Returns whether the claimed mode equals the mode in the last reply, so that the token was issued for the claimed
    /// mode. If not, a pending conversion has weakened the claim, and the token belongs to the earlier, stronger mode.
    pub(super) fn is_sure(&self) -> bool {
        self.granted == self.held()
    }

    /// Returns the queue position, if the lock waits and the client received one.
    #[must_use]
    pub const fn serial(&self) -> Option<u64> {
        match self.stands {
            ClaimedState::Converting { serial, .. } | ClaimedState::Waiting { serial, .. } => {
                serial
            }
            ClaimedState::Granted { .. } | ClaimedState::Unlocked { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use RequestFlags as F;

    #[test]
    fn surely_held_is_the_mode_common_to_all_outcomes() {
        let none = F::empty();
        for (held, wanted, flags, expected) in [
            (Mode::Pr, Mode::Ex, none, Mode::Pr),
            (Mode::Pr, Mode::Cw, none, Mode::Cr),
            (Mode::Cw, Mode::Pr, none, Mode::Cr),
            (Mode::Pr, Mode::Ex, F::CONVDEADLK, Mode::Nl),
            (Mode::Pw, Mode::Ex, F::ALTPR, Mode::Pr),
            (Mode::Cw, Mode::Ex, F::ALTPR, Mode::Cr),
            (Mode::Nl, Mode::Ex, F::ALTPR, Mode::Nl),
        ] {
            let surely = surely_held(held, wanted, flags);
            assert_eq!(surely, expected, "{held} to {wanted} {flags:?}");
        }
    }
}
