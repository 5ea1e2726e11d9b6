//! Detects invalid and conflicting claims. A claim is a client's record of one lock, from which a server rebuilds the
//! lost lock table of a slot (a shard of the resources).
//!
//! An invalid or conflicting claim indicates a faulty client, which must not block the others, so its session is
//! evicted with a warning. Of two conflicting locks, the one with the older fencing token loses, since the newer was
//! granted after the older was gone. All claims of an evicted session are dropped. The server then does not know which
//! locks the session holds, so grants in its lockspaces wait until the cluster removes the session.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::fmt;

use super::claim::{Claim, ClaimedState};
use crate::flags::RequestFlags;
use crate::ids::{Epoch, LockId, LockspaceId, ResourceName, SessionId, Token};
use crate::limits::Limits;
use crate::mode::Mode;
use crate::slot::SlotId;
use crate::table::restore::base;
use crate::value::ValueLength;

/// Why a claim is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimError {
    /// The resource is not in this slot.
    OtherSlot,
    /// The session has not opened the lockspace.
    LockspaceNotOpen,
    /// The lock was claimed before.
    LockTwice,
    /// The token was never issued, or the claimed mode exceeds the granted one.
    Token,
    /// The queue position was never issued.
    Position,
    /// The lock waits although it has `NOQUEUE`.
    Flags,
    /// A value is longer than the lockspace's.
    ValueLength,
    /// The session's locks, or the resources of all sessions, exceed the limit.
    TooMany,
    /// The session had already sent its last batch, or had nothing to claim.
    NotAsked,
}

/// Why a session is to be evicted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EvictReason {
    /// The session is live but did not send its claims in time.
    NoAnswer,
    /// A claim is invalid.
    Fault { lock: LockId, fault: ClaimError },
    /// Two claimed locks conflict, and this session's has the older token.
    Excluded {
        /// The lockspace of the resource.
        lockspace: LockspaceId,
        name: Box<ResourceName>,
        lock: (LockId, Mode, Token),
        /// The session of the other lock, which may be the same session.
        by: SessionId,
        other: (LockId, Mode, Token),
    },
}

impl fmt::Display for EvictReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoAnswer => f.write_str("it did not reassert its locks"),
            Self::Fault { lock, fault } => {
                write!(f, "its claim of lock {} is invalid: {fault:?}", lock.0)
            }
            Self::Excluded {
                lockspace,
                name,
                lock,
                by,
                other,
            } => write!(
                f,
                "lockspace {}, {name}: it claims lock {} in {} under token {}, which conflicts with lock {} \
                 of session {} in {} under token {}",
                lockspace.0, lock.0.0, lock.1, lock.2.0, other.0.0, by.0, other.1, other.2.0
            ),
        }
    }
}

/// The bounds for validating a claim.
pub(super) struct Bounds<'a> {
    pub(super) slot: SlotId,
    pub(super) epoch: Epoch,
    pub(super) limits: &'a Limits,
    pub(super) open: &'a BTreeSet<LockspaceId>,
}

impl Bounds<'_> {
    /// Validates a claim. `before` is the number of locks that its session has already claimed.
    pub(super) fn check(
        &self,
        claim: &Claim,
        before: usize,
        length: ValueLength,
    ) -> Result<(), ClaimError> {
        if SlotId::of(claim.lockspace, &claim.name) != self.slot {
            return Err(ClaimError::OtherSlot);
        }
        if !self.open.contains(&claim.lockspace) {
            return Err(ClaimError::LockspaceNotOpen);
        }
        if before >= self.limits.locks_per_session_max {
            return Err(ClaimError::TooMany);
        }
        // The new epoch issues tokens and queue positions above this number, so no earlier master can have issued any
        // that are higher.
        let new = base(self.epoch);
        if let Some(held) = claim.held() {
            let weaker = claim.granted.is_some_and(|mode| mode.is_down_to(held));
            if !weaker || claim.token.0 == 0 || claim.token.0 > new {
                return Err(ClaimError::Token);
            }
        }
        if claim.serial().is_some_and(|serial| serial > new) {
            return Err(ClaimError::Position);
        }
        let given = match &claim.stands {
            ClaimedState::Converting { given, .. } => given.as_ref(),
            _ => None,
        };
        let waits = matches!(
            claim.stands,
            ClaimedState::Converting { .. } | ClaimedState::Waiting { .. }
        );
        if waits && claim.flags.contains(RequestFlags::NOQUEUE) {
            return Err(ClaimError::Flags);
        }
        let known = claim.value.as_ref().map(|known| &known.bytes);
        let too_long = |value: &crate::ValueBlock| value.as_bytes().len() > length.bytes();
        if given.into_iter().chain(known).any(too_long) {
            return Err(ClaimError::ValueLength);
        }
        Ok(())
    }
}

/// Finds the first of one resource's claims, in descending token order, that conflicts with a newer one, and returns
/// the session to evict. Two claims conflict if their modes are incompatible. They also conflict if both were granted
/// in PR, or both in CW, under different tokens, because locks held together in these modes always share a token.
pub(super) fn excluded(on_one: &[(SessionId, &Claim)]) -> Option<(SessionId, EvictReason)> {
    let held = on_one.iter();
    let mut held: Vec<(SessionId, &Claim, Mode)> = held
        .filter_map(|&(session, claim)| Some((session, claim, claim.held()?)))
        .collect();
    held.sort_by_key(|&(session, claim, _)| (core::cmp::Reverse(claim.token), session, claim.lock));
    // The newest lock of each mode, and the newest that was granted in PR or CW.
    let mut newest: [Option<(SessionId, &Claim)>; Mode::ALL.len()] = [None; Mode::ALL.len()];
    let mut shared: Option<(SessionId, &Claim)> = None;
    for (session, claim, mode) in held {
        let shares = matches!(mode, Mode::Pr | Mode::Cw) && claim.is_sure();
        let excludes = |other: Mode| newest[other as usize].filter(|_| !other.compatible(mode));
        let other_token = shared.filter(|(_, other)| shares && other.token != claim.token);
        let by = Mode::ALL.into_iter().find_map(excludes).or(other_token);
        if let Some((by, other)) = by {
            let other_mode = other.held().unwrap_or(mode);
            let why = EvictReason::Excluded {
                lockspace: claim.lockspace,
                name: Box::new(claim.name.clone()),
                lock: (claim.lock, mode, claim.token),
                by,
                other: (other.lock, other_mode, other.token),
            };
            return Some((session, why));
        }
        newest[mode as usize].get_or_insert((session, claim));
        if shares {
            shared.get_or_insert((session, claim));
        }
    }
    None
}
