//! Decides which local programs the agent (this host's lock daemon) trusts, and limits the file descriptors and `Hold`
//! streams of each user. A `Hold` stream is a gRPC stream that holds one lock.
//!
//! The agent needs descriptors for its journal, its watchdog and its servers, and the watchdog resets the host if the
//! agent runs out of descriptors. So callers may use only a part of the descriptors, and untrusted users only a part of
//! the callers' share.

use std::collections::HashMap;
use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

use glockwork_net::log::warn;
use parking_lot::Mutex;
use rustix::process::{Resource, geteuid, getrlimit};
use rustix::thread::CapabilitySet;

/// The limit for one untrusted user in each [`Quota`]. All untrusted users together get [`FULL_USERS`] times as much.
const USER_MAX: usize = 2048;
/// How many untrusted users can reach their limit at the same time.
const FULL_USERS: usize = 4;

/// The agent reserves a quarter of its descriptors for itself, within these bounds.
const RESERVE_MIN: usize = 64;
const RESERVE_MAX: usize = 2048;

/// The minimum time between two warnings about a reached limit.
const WARNING_PAUSE: Duration = Duration::from_secs(60);

/// The user id of an untrusted caller, or `None` for a trusted one.
pub(crate) type Account = Option<u32>;

/// Returns whether this is root, or the agent's own user.
pub(crate) fn is_privileged(user: u32) -> bool {
    user == 0 || user == geteuid().as_raw()
}

pub(crate) fn account(user: u32, is_contained: bool) -> Account {
    (is_contained || !is_privileged(user)).then_some(user)
}

/// What `/proc` says about a calling process.
#[derive(Clone)]
pub(crate) struct Program {
    pub(crate) name: String,
    pub(crate) looks_contained: bool,
}

impl Program {
    pub(crate) fn of(process: u32) -> Self {
        let name = fs::read_to_string(format!("/proc/{process}/comm"));
        Self {
            name: name.unwrap_or_default().trim().to_owned(),
            looks_contained: looks_contained(process),
        }
    }
}

/// Returns whether a process is in a PID namespace below the agent's, and lacks the capability that the kernel's dlm
/// demands for creating and releasing lockspaces. This detects an unprivileged container that has the agent's whole
/// directory mounted.
fn looks_contained(process: u32) -> bool {
    let field = |status: &str, name: &str| {
        let value = status.lines().find_map(|line| line.strip_prefix(name));
        value.map(|value| value.trim().to_owned())
    };
    let depth = |status: &str| Some(field(status, "NSpid:")?.split_whitespace().count());
    let inspect = || {
        let status = fs::read(format!("/proc/{process}/status")).ok()?;
        let status = String::from_utf8_lossy(&status);
        let capabilities = u64::from_str_radix(&field(&status, "CapEff:")?, 16).ok()?;
        Some(
            capabilities & CapabilitySet::SYS_ADMIN.bits() == 0
                && depth(&status)? > depth(&fs::read_to_string("/proc/self/status").ok()?)?,
        )
    };
    inspect().unwrap_or(false)
}

#[derive(Default)]
struct Counts {
    all: usize,
    untrusted: usize,
    users: HashMap<u32, usize>,
    warned: Option<Instant>,
}

/// Counts and limits the callers' use of one resource: descriptors or streams.
#[derive(Clone)]
pub(crate) struct Quota {
    kind: &'static str,
    total: fn() -> usize,
    counts: Arc<Mutex<Counts>>,
}

/// Counts as one unit of a quota until it is dropped.
pub(crate) struct Permit(Quota, Account);

impl Quota {
    /// Counts connections and pipes. It reads the limit anew each time, so that `prlimit` helps a running agent.
    pub(crate) fn of_descriptors() -> Self {
        Self::new("connections and open lockspaces", || {
            let limit = getrlimit(Resource::Nofile).current;
            let limit = limit.map_or(usize::MAX, |limit| limit as usize);
            limit.saturating_sub((limit / 4).clamp(RESERVE_MIN, RESERVE_MAX))
        })
    }

    /// Counts `Hold` streams, of which one connection can have many.
    pub(crate) fn of_streams() -> Self {
        Self::new("Hold streams", || usize::MAX)
    }

    fn new(kind: &'static str, total: fn() -> usize) -> Self {
        let counts = Arc::default();
        Self {
            kind,
            total,
            counts,
        }
    }

    /// Returns a permit, unless a limit is reached.
    pub(crate) fn take(&self, account: Account) -> Option<Permit> {
        let total = (self.total)();
        let user_max = USER_MAX.min(total / 2 / FULL_USERS);
        let permit = self.inherit(account);
        let mut counts = self.counts.lock();
        let (who, limit) = match account {
            Some(user) if counts.users[&user] > user_max => (format!("user {user} has"), user_max),
            Some(_) if counts.untrusted > FULL_USERS * user_max => {
                ("ordinary users have".to_owned(), FULL_USERS * user_max)
            }
            _ if counts.all > total => ("programs have".to_owned(), total),
            _ => return Some(permit),
        };
        if counts.warned.is_none_or(|at| at.elapsed() > WARNING_PAUSE) {
            counts.warned = Some(Instant::now());
            drop(counts);
            warn(&format!(
                "{who} {limit} {}, and the agent refuses more; see docs/limits.md",
                self.kind
            ));
        }
        None
    }

    /// Returns a permit regardless of the limits, for a use that this agent or an earlier one has already admitted.
    pub(crate) fn inherit(&self, account: Account) -> Permit {
        let mut counts = self.counts.lock();
        counts.all += 1;
        if let Some(user) = account {
            counts.untrusted += 1;
            *counts.users.entry(user).or_default() += 1;
        }
        Permit(self.clone(), account)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut counts = self.0.counts.lock();
        counts.all -= 1;
        if let Some(user) = self.1 {
            counts.untrusted -= 1;
            if let Some(more @ 2..) = counts.users.remove(&user) {
                counts.users.insert(user, more - 1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotas_reserve_room_for_other_users_and_for_root() {
        let quota = Quota::new("things", || 80);
        let fill = |account| Vec::from_iter(std::iter::from_fn(|| quota.take(account)));
        for _ in 0..2 {
            let taken = [Some(1), Some(2), Some(3), Some(4), Some(5), None].map(fill);
            assert_eq!(taken.each_ref().map(Vec::len), [10, 10, 10, 10, 0, 40]);
        }
        assert!(quota.counts.lock().users.is_empty());
    }
}
