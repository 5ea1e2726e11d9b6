//! Stores the claims (the clients' records of their locks) from which a server rebuilds a lost lock table.
//!
//! A server must not stall, so no single call may visit all claims. They are therefore grouped by resource on arrival.
//! If a session dies or leaves a lockspace, its claims are not searched for and deleted, but *withdrawn*: they stay in
//! place, and later readers skip them.
//!
//! The rebuild handles each resource in one call, which would take too long for a resource with very many holders. But
//! a holder with the same session, mode, fencing token and value as another one affects no decision about the resource.
//! Such a *twin* is stored separately, and restored on its own after the resource.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use super::claim::{Claim, ClaimedState};
use crate::ids::{LockId, LockspaceId, ResourceName, SessionId};
use crate::table::Holding;

pub(super) type Name = (LockspaceId, ResourceName);

/// A claim and its session.
pub(super) type ClaimRef<'a> = (SessionId, &'a Claim);

/// Twins are stored separately only if their resource has more claims than this.
const TWIN_THRESHOLD: usize = 1024;

/// How many of a resource's latest claims are searched for one that a new claim duplicates.
const COMPARED_MAX: usize = 16;

/// The claims of all sessions.
#[derive(Clone, Debug, Default)]
pub(super) struct Claims {
    pub(super) resources: BTreeMap<Name, Vec<StoredClaim>>,
    /// The twins, each with the id of the lock that it duplicates.
    pub(super) twins: VecDeque<(LockId, StoredClaim)>,
    pub(super) sessions: BTreeMap<SessionId, SessionClaims>,
}

/// A claim as it is stored.
#[derive(Clone, Debug)]
pub(super) struct StoredClaim {
    pub(super) session: SessionId,
    /// How many claims its session made before this one.
    number: usize,
    pub(super) claim: Claim,
}

/// One session's claims.
#[derive(Clone, Debug, Default)]
pub(super) struct SessionClaims {
    /// The locks in the order in which they were claimed.
    order: VecDeque<LockId>,
    /// For each lock: its lockspace, its claim's number and, if it is granted, its mode, token and value sequence.
    locks: BTreeMap<LockId, (LockspaceId, usize, Option<Holding>)>,
    /// For each lockspace that the session left: how many claims it had made by then.
    left: BTreeMap<LockspaceId, usize>,
}

impl SessionClaims {
    /// Returns whether the claim with this number is still in force: the session has not left the lockspace since.
    fn is_in_force(&self, lockspace: LockspaceId, number: usize) -> bool {
        self.left.get(&lockspace).is_none_or(|&left| number >= left)
    }

    /// Removes and returns the lock that was claimed first.
    pub(super) fn pop(&mut self) -> Option<LockId> {
        // Frees the map one entry at a time, because dropping it at once could take long.
        self.locks.pop_first();
        self.order.pop_front()
    }
}

impl Claims {
    /// Returns how many locks the session has claimed, or `None` if it has already claimed `lock`.
    pub(super) fn count_before(&self, session: SessionId, lock: LockId) -> Option<usize> {
        match self.sessions.get(&session) {
            Some(claimed) if claimed.locks.contains_key(&lock) => None,
            claimed => Some(claimed.map_or(0, |it| it.order.len())),
        }
    }

    pub(super) fn add(&mut self, session: SessionId, claim: Claim) {
        let claimed = self.sessions.entry(session).or_default();
        let (lockspace, number) = (claim.lockspace, claimed.order.len());
        let is_granted = matches!(claim.stands, ClaimedState::Granted { .. });
        let held = claim.held().filter(|_| is_granted);
        let held = held.map(|mode| (mode, claim.token, claim.value_sequence));
        claimed.order.push_back(claim.lock);
        claimed.locks.insert(claim.lock, (lockspace, number, held));
        let others = self.resources.entry((lockspace, claim.name.clone()));
        let others = others.or_insert_with(|| Vec::with_capacity(1));
        let mut last = others.iter().skip(TWIN_THRESHOLD).rev().take(COMPARED_MAX);
        let original = last.find(|other| {
            other.session == session
                && claimed.is_in_force(lockspace, other.number)
                && are_twins(&claim, &other.claim)
        });
        let stored = StoredClaim {
            session,
            number,
            claim,
        };
        match original {
            Some(original) => self.twins.push_back((original.claim.lock, stored)),
            None => others.push(stored),
        }
    }

    /// Withdraws all claims of a session. The session must not add any afterwards.
    pub(super) fn remove(&mut self, session: SessionId) {
        self.sessions.remove(&session);
    }

    /// Withdraws the claims that a session has made in a lockspace so far.
    pub(super) fn leave(&mut self, session: SessionId, lockspace: LockspaceId) {
        if let Some(claimed) = self.sessions.get_mut(&session) {
            claimed.left.insert(lockspace, claimed.order.len());
        }
    }

    /// Returns a lock's mode, token and value sequence number, if it is claimed as granted.
    pub(super) fn held(&self, session: SessionId, lock: LockId) -> Option<Holding> {
        let claimed = self.sessions.get(&session)?;
        let &(lockspace, number, held) = claimed.locks.get(&lock)?;
        held.filter(|_| claimed.is_in_force(lockspace, number))
    }

    /// Returns those of a resource's claims that were not withdrawn, sorted by session.
    pub(super) fn in_force<'a>(&self, all: &'a [StoredClaim]) -> Vec<ClaimRef<'a>> {
        let in_force = all.iter().filter(|one| {
            let claimed = self.sessions.get(&one.session);
            claimed.is_some_and(|it| it.is_in_force(one.claim.lockspace, one.number))
        });
        let mut in_force: Vec<_> = in_force.map(|one| (one.session, &one.claim)).collect();
        in_force.sort_by_key(|&(session, _)| session);
        in_force
    }
}

/// Returns whether both claims hold the same shareable mode, have no pending operation, and agree in token and value.
fn are_twins(one: &Claim, other: &Claim) -> bool {
    let ClaimedState::Granted {
        mode,
        unanswered: None,
    } = one.stands
    else {
        return false;
    };
    mode.compatible(mode)
        && one.is_sure()
        && (&one.stands, one.granted, one.token) == (&other.stands, other.granted, other.token)
        && (one.value_sequence, &one.value) == (other.value_sequence, &other.value)
}
