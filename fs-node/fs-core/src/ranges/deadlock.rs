//! Deadlock detection for fcntl(2) byte-range locks across nodes, and the choice of a victim.
//!
//! As in the kernel, a range request overtakes waiters. So an owner waits only for *holders*, never for another
//! waiter's place in a queue. It also waits for only one cluster lock at a time. Both facts make this search simpler
//! and stricter than the lock manager's own, which can assume neither.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::Access;

/// An owner of locks anywhere in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Owner {
    /// The owner's session with the lock manager.
    pub session: u64,
    /// The owner's number within the session.
    pub task: u64,
}

/// One lock in a listing from the lock manager.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    pub name: Vec<u8>,
    pub owner: Owner,
    /// The lock's number in the session.
    pub lock: u64,
    /// The fencing token of the lock's last grant.
    pub token: u64,
    pub held: Option<Access>,
    /// The access that it waits for.
    pub wanted: Option<Access>,
    /// How long it has waited, in microseconds.
    pub waited_us: u64,
}

impl Claim {
    /// Checks whether `other` is the same wait or hold, seen at another time.
    fn is_same_as(&self, other: &Self) -> bool {
        let of = |claim: &Self| {
            let Self {
                owner, lock, token, ..
            } = *claim;
            (owner, lock, token, claim.held, claim.wanted)
        };
        of(self) == of(other) && self.name == other.name
    }

    /// Returns a sort key by waiting time. In a tie, the owner with the larger number is the younger.
    const fn age(&self) -> (u64, core::cmp::Reverse<Owner>) {
        (self.waited_us, core::cmp::Reverse(self.owner))
    }
}

/// Checks whether `me` is a deadlock's victim: it is part of a cycle of waits, and began to wait last.
///
/// So exactly one owner in each cycle gives up, without coordination. `before` and `now` are two listings of all locks,
/// neither of them atomic. Only locks that are the same in both count, since a real deadlock persists.
#[must_use]
pub fn gives_up(before: &[Claim], now: &[Claim], me: Owner) -> bool {
    let mut known: BTreeMap<(Owner, u64), &Claim> = BTreeMap::new();
    known.extend(
        before
            .iter()
            .map(|claim| ((claim.owner, claim.lock), claim)),
    );
    let is_unchanged = |claim: &&Claim| {
        let before = known.get(&(claim.owner, claim.lock));
        before.is_some_and(|before| before.is_same_as(claim))
    };
    let mut holds: BTreeMap<&[u8], Vec<&Claim>> = BTreeMap::new();
    let mut waits: BTreeMap<Owner, &Claim> = BTreeMap::new();
    for claim in now.iter().filter(is_unchanged) {
        if claim.held.is_some() {
            holds.entry(&claim.name).or_default().push(claim);
        }
        if claim.wanted.is_some() {
            waits.insert(claim.owner, claim);
        }
    }
    let Some(own) = waits.get(&me) else {
        return false;
    };
    // Search for a path from `me` back to `me`, through owners that have waited longer.
    let mut seen = BTreeSet::new();
    let mut next = Vec::from([*own]);
    while let Some(waiting) = next.pop() {
        let Some(wanted) = waiting.wanted else {
            continue;
        };
        for holder in holds.get(waiting.name.as_slice()).into_iter().flatten() {
            let is_in_the_way = holder.held.is_some_and(|held| held.excludes(wanted));
            if !is_in_the_way || holder.owner == waiting.owner {
                continue;
            }
            if holder.owner == me {
                return true;
            }
            if let Some(&waits) = waits.get(&holder.owner)
                && waits.age() > own.age()
                && seen.insert(holder.owner)
            {
                next.push(waits);
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn owner(task: u64) -> Owner {
        Owner { session: 1, task }
    }

    fn claim(name: &str, task: u64, held: Option<Access>, wanted: Option<(Access, u64)>) -> Claim {
        Claim {
            name: name.into(),
            owner: owner(task),
            lock: name.len() as u64 * 100 + task,
            token: 7,
            held,
            wanted: wanted.map(|(access, _)| access),
            waited_us: wanted.map_or(0, |(_, waited)| waited),
        }
    }

    const EX: Option<Access> = Some(Access::Exclusive);
    const PR: Option<Access> = Some(Access::Shared);

    const fn wants(waited_us: u64) -> Option<(Access, u64)> {
        Some((Access::Exclusive, waited_us))
    }

    /// Returns the owners that give up as a deadlock's victim.
    fn victims(before: &[Claim], now: &[Claim]) -> Vec<u64> {
        let gives = |&task: &u64| gives_up(before, now, owner(task));
        (1..9).filter(gives).collect()
    }

    #[test]
    fn only_the_last_waiter_of_a_cycle_is_the_victim() {
        let mut seen = Vec::from([
            claim("a", 1, EX, None),
            claim("bb", 2, EX, None),
            claim("ccc", 3, EX, None),
            claim("bb", 1, None, wants(300)),
            claim("ccc", 2, None, wants(100)),
        ]);
        assert_eq!(victims(&seen, &seen), []);
        seen.push(claim("a", 3, None, wants(200)));
        assert_eq!(victims(&seen, &seen), [2]);
        // An owner that waits from outside the cycle is not a victim.
        seen.push(claim("a", 4, None, wants(10)));
        assert_eq!(victims(&seen, &seen), [2]);
        // A lock counts only if it is the same in both listings.
        assert_eq!(victims(&seen[1..], &seen), []);
        let mut moved = seen.clone();
        moved[0].token += 1;
        assert_eq!(victims(&moved, &seen), []);
    }

    #[test]
    fn two_shared_holders_that_both_upgrade_deadlock() {
        let seen = [
            claim("a", 1, PR, wants(10)),
            claim("a", 2, PR, wants(10)),
            claim("a", 3, None, wants(5)),
        ];
        assert_eq!(victims(&seen, &seen), [2]);
        assert_eq!(victims(&seen[1..], &seen[1..]), []);
    }
}
