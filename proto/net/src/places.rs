//! Divides a limited number of connections among users and hosts, so that none of them can lock out the others.
//!
//! A *place* is the capacity for one connection, and a *party* is a local user or a remote host. A fixed quota per
//! party would be too small for a benchmark, or too large for several untrusted parties. So a party's limit depends on
//! how many places are still free:
//!
//! | places | available to |
//! |---|---|
//! | the first seven eighths | any party; an untrusted party gets at most seven eighths of what the others have left |
//! | the next sixteenth | parties that have only a few connections |
//! | the last sixteenth | root and the process's own user, if they have only a few connections |

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

/// A party counts as having only a few connections if it has less than 1/128 of the places. The threshold is clamped to
/// these bounds.
const FEW_MIN: u64 = 4;
const FEW_MAX: u64 = 32;

/// A user or host whose connections are counted together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Party {
    /// Root or the process's own user, at one of the host's addresses.
    Trusted(IpAddr),
    /// Another user of this host. It is identified by its user id, because it could connect from millions of addresses.
    User(u32),
    /// Local users whom the kernel does not identify.
    Unnamed,
    Host(IpAddr),
}

impl fmt::Display for Party {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Trusted(ip) | Self::Host(ip) => ip.fmt(f),
            Self::User(user) => write!(f, "user {user}"),
            Self::Unnamed => f.write_str("this host"),
        }
    }
}

/// The count of open connections for each party. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Places(Arc<Mutex<Taken>>);

#[derive(Debug, Default)]
struct Taken {
    all: u64,
    by: BTreeMap<Party, u64>,
}

impl Places {
    /// Takes one of `size` places, unless the party has reached its limit.
    pub(crate) fn take(&self, party: Party, size: u64) -> Option<Place> {
        let mut taken = self.0.lock();
        let has = taken.by.get(&party).copied().unwrap_or(0);
        let free = size.saturating_sub(taken.all);
        let has_few = has < (size / 128).clamp(FEW_MIN, FEW_MAX).min(size.div_ceil(2));
        let for_any = free.saturating_sub(size.div_ceil(8));
        let may = match party {
            Party::Trusted(_) => for_any > 0 || has_few && free > 0,
            _ => has < 7 * for_any || has_few && free > size / 16,
        };
        may.then(|| {
            taken.all += 1;
            taken.by.insert(party, has + 1);
            Place(self.clone(), party)
        })
    }
}

/// Counts one connection as open until it is dropped.
#[derive(Debug)]
pub(crate) struct Place(Places, Party);

impl Drop for Place {
    fn drop(&mut self) {
        let mut taken = self.0.0.lock();
        taken.all -= 1;
        if let Some(has @ 2..) = taken.by.remove(&self.1) {
            taken.by.insert(self.1, has - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;
    use std::net::Ipv4Addr;

    use super::*;

    const ROOT: Party = Party::Trusted(IpAddr::V4(Ipv4Addr::LOCALHOST));

    fn grab(places: &Places, party: Party, size: u64) -> Vec<Place> {
        from_fn(|| places.take(party, size)).collect()
    }

    #[test]
    fn one_party_gets_most_places_and_never_all() {
        for size in (2..300).chain([1024, 63_488]) {
            for first in [ROOT, Party::User(1)] {
                let places = Places::default();
                let taken = grab(&places, first, size);
                assert!(taken.len() as u64 >= size * 3 / 4 - 1, "{size}");
                assert!(places.take(Party::User(2), size).is_some(), "{size}");
                drop(taken);
                assert!(places.0.lock().all == 0 && places.0.lock().by.is_empty());
            }
        }
    }

    #[test]
    fn many_users_cannot_take_the_places_reserved_for_root() {
        let (places, size) = (Places::default(), 63_488);
        let all: Vec<_> = (1..1000)
            .map(|user| grab(&places, Party::User(user), size))
            .collect();
        assert!(all[1].len() > 5000 && all[100].len() as u64 == FEW_MAX);
        assert!(all[998].is_empty());
        assert_eq!(grab(&places, ROOT, size).len() as u64, FEW_MAX);
    }
}
