//! Schedules the leader's periodic checks of the fence agents, and interprets their results. This is a pure state
//! machine; `rpc/fence_checks.rs` runs the agents.
//!
//! A check logs in to a power switch or a hypervisor, and such devices lock an account after a few refused logins. The
//! real fence would then fail too. Agents print the same message for a wrong password as for an unreachable device, so
//! every failed query counts as a refused login, and delays all checks that use the same account.
//!
//! An agent that reports a host as off also reports a fence of that host as successful. That is right if the host is
//! off. But if the host is running, the table refers to another machine, and a fence would stop nothing. The evidence
//! for this is a session of the host that existed before one such report, renewed its lease afterwards, and is followed
//! by a second such report.

use std::collections::BTreeMap;
use std::time::Duration;

use dlm_core::SessionId;

use super::{CheckFailure, Power};

const CHECK_EVERY: Duration = Duration::from_secs(600);

/// The interval for a table that has a problem which did not involve a failed login.
const PROBLEM_CHECK_EVERY: Duration = Duration::from_secs(60);

/// The pause of an account after a failed query. It doubles with each further failure. vCenter, for example, locks an
/// account after five failures in three minutes, and `pam_faillock` after three in fifteen minutes.
const LOGIN_PAUSE_MIN: Duration = Duration::from_secs(30 * 60);
const LOGIN_PAUSE_MAX: Duration = Duration::from_secs(24 * 3600);

/// How many renewals show that a host is running. The first may have been sent before the host was switched off.
const RENEWALS_MIN: u32 = 2;

/// The remaining lease of each session of one host, in microseconds.
pub(crate) type Leases = BTreeMap<SessionId, u64>;

/// What a check has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    /// The host is on.
    On,
    /// The agent has responded, but its table may or may not be right.
    Inconclusive,
    /// The agent reports a running host as off.
    WrongMachine,
    Failed(String),
}

/// The checks of all hosts, which are identified by the position of their tables. Times count from any fixed moment.
#[derive(Debug)]
pub(crate) struct Checks {
    hosts: BTreeMap<usize, Host>,
    /// For each account whose last query has failed: the length and the end of its pause.
    pauses: BTreeMap<String, (Duration, Duration)>,
}

#[derive(Debug)]
struct Host {
    account: String,
    due: Duration,
    /// Set while the last report is "off".
    sessions_since_off: Option<BTreeMap<SessionId, Watched>>,
}

#[derive(Debug)]
struct Watched {
    existed_before: bool,
    left_us: Option<u64>,
    renewals: u32,
}

impl Watched {
    const fn new(existed_before: bool) -> Self {
        Self {
            existed_before,
            left_us: None,
            renewals: 0,
        }
    }
}

impl Checks {
    /// Takes each host to check, with the account to which its agent logs in.
    pub(crate) fn new(accounts: impl Iterator<Item = (usize, String)>) -> Self {
        let host = |account| Host {
            account,
            due: Duration::ZERO,
            sessions_since_off: None,
        };
        Self {
            hosts: accounts.map(|(at, account)| (at, host(account))).collect(),
            pauses: BTreeMap::new(),
        }
    }

    /// Returns the host whose check is most overdue.
    pub(crate) fn next(&self, now: Duration) -> Option<usize> {
        let is_paused = |host: &Host| {
            self.pauses
                .get(&host.account)
                .is_some_and(|&(_, end)| now < end)
        };
        let due = self
            .hosts
            .iter()
            .filter(|(_, host)| host.due <= now && !is_paused(host));
        due.min_by_key(|(_, host)| host.due).map(|(&at, _)| at)
    }

    /// Returns whether a host's leases matter at the moment.
    pub(crate) fn watches_leases(&self) -> bool {
        self.hosts
            .values()
            .any(|host| host.sessions_since_off.is_some())
    }

    /// Notes the leases of each host. A host that was reported as off is checked again once it renews a lease, unless
    /// `is_distrusted` says that this is known already.
    pub(crate) fn observe(
        &mut self,
        all: &BTreeMap<usize, Leases>,
        is_distrusted: impl Fn(usize) -> bool,
    ) {
        for (&at, host) in &mut self.hosts {
            let Some(sessions) = &mut host.sessions_since_off else {
                continue;
            };
            let leases = all.get(&at).cloned().unwrap_or_default();
            sessions.retain(|session, _| leases.contains_key(session));
            for (session, left_us) in leases {
                let watched = sessions.entry(session).or_insert(Watched::new(false));
                let before_us = watched.left_us.replace(left_us);
                watched.renewals += u32::from(before_us.is_some_and(|before| left_us > before));
                if watched.renewals >= RENEWALS_MIN && !is_distrusted(at) {
                    host.due = Duration::ZERO;
                }
            }
        }
    }

    /// Forgets the renewals, because a new leader extends all leases by itself.
    pub(crate) fn leadership_ended(&mut self) {
        for host in self.hosts.values_mut() {
            if host.sessions_since_off.take().is_some() {
                host.due = Duration::ZERO;
            }
        }
    }

    /// Handles the result of a check. `leases` has the host's sessions from before the check began.
    pub(crate) fn finished(
        &mut self,
        now: Duration,
        at: usize,
        leases: &Leases,
        result: Result<Power, CheckFailure>,
    ) -> Finding {
        let host = self.hosts.get_mut(&at).expect("the host was due");
        let watched = host.sessions_since_off.take().unwrap_or_default();
        let was_running = watched
            .values()
            .any(|it| it.existed_before && it.renewals >= RENEWALS_MIN);
        if result.is_ok() {
            self.pauses.remove(&host.account);
        }
        let (pause, finding) = match result {
            Ok(Power::On) => (CHECK_EVERY, Finding::On),
            Ok(Power::Unknown) => (CHECK_EVERY, Finding::Inconclusive),
            Ok(Power::Off) => {
                let sessions = leases.keys().map(|&session| (session, Watched::new(true)));
                host.sessions_since_off = Some(sessions.collect());
                match (was_running, leases.is_empty()) {
                    (true, _) => (PROBLEM_CHECK_EVERY, Finding::WrongMachine),
                    (false, false) => (PROBLEM_CHECK_EVERY, Finding::Inconclusive),
                    (false, true) => (CHECK_EVERY, Finding::Inconclusive),
                }
            }
            Err(CheckFailure::Table(why)) => (PROBLEM_CHECK_EVERY, Finding::Failed(why)),
            Err(CheckFailure::Query(why)) => {
                let last = self.pauses.get(&host.account);
                let pause =
                    last.map_or(LOGIN_PAUSE_MIN, |&(last, _)| LOGIN_PAUSE_MAX.min(2 * last));
                self.pauses
                    .insert(host.account.clone(), (pause, now + pause));
                (pause, Finding::Failed(why))
            }
        };
        host.due = now + pause;
        finding
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SESSION: SessionId = SessionId(7);

    #[test]
    fn a_failed_query_pauses_all_checks_of_its_account_and_no_others() {
        let accounts = ["switch", "switch", "switch", "other"].map(String::from);
        let mut checks = Checks::new(accounts.into_iter().enumerate());
        let (mut failures, mut others) = (Vec::new(), 0);
        for now in (0..8 * 3600).map(Duration::from_secs) {
            while let Some(at) = checks.next(now) {
                let result = if at == 3 {
                    others += 1;
                    Ok(Power::On)
                } else {
                    failures.push((at, now.as_secs() / 60));
                    Err(CheckFailure::Query("refused".into()))
                };
                checks.finished(now, at, &Leases::new(), result);
            }
        }
        assert_eq!(failures, [(0, 0), (1, 30), (2, 90), (0, 210), (1, 450)]);
        assert_eq!(others, 48);
    }

    /// Lets the agent report "off" at every check, and returns whether it is found out. `left_us` gives the session's
    /// remaining lease in each second, if it exists.
    fn is_found_out(left_us: impl Fn(u64) -> Option<u64>) -> bool {
        let mut checks = Checks::new([(0, String::new())].into_iter());
        (0..100).any(|second| {
            let leases = Leases::from_iter(left_us(second).map(|left_us| (SESSION, left_us)));
            checks.observe(&[(0, leases.clone())].into(), |_| false);
            let now = Duration::from_secs(second);
            checks.next(now).is_some()
                && checks.finished(now, 0, &leases, Ok(Power::Off)) == Finding::WrongMachine
        })
    }

    #[test]
    fn only_renewals_between_two_reports_of_off_show_a_wrong_machine() {
        let renewing = |second: u64| 5 - second % 2;
        assert!(is_found_out(|second| Some(renewing(second))));
        assert!(is_found_out(
            |second| (second > 20).then(|| renewing(second))
        ));
        assert!(!is_found_out(|_| None));
        assert!(!is_found_out(|second| Some(9_u64.saturating_sub(second))));
        // One renewal was in flight when the host was switched off.
        assert!(!is_found_out(|second| Some(if second == 2 {
            9
        } else {
            0
        })));
        // The host boots, and loses power again just before the next check.
        let until_cut = |second| if second < 25 { renewing(second) } else { 0 };
        assert!(!is_found_out(
            |second| (second > 20).then(|| until_cut(second))
        ));
    }
}
