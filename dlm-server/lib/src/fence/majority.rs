//! Decides whether the lock servers' Raft leader may fence (power off) a host now.
//!
//! The host may itself run a lock server. Powering it off could then kill the leader in the middle of the fence, or
//! destroy the quorum that must record the fence in the log. So **no server powers off its own host, and no fence takes
//! down the majority of the voters** (the servers that vote in Raft).
//!
//! In this table, *exclusively* means that no other fence that might take down a server runs at the same time.
//!
//! | what the host runs | decision |
//! |---|---|
//! | no voter | The host is fenced concurrently with other hosts. |
//! | a voter without which the running voters are not a majority | The fence waits. |
//! | the leader | Another voter becomes the leader, and fences the host. |
//! | another voter | The host is fenced exclusively. |
//! | possibly a voter, because some voter's host is unknown | The host is fenced exclusively. |
//!
//! In the last case, if the majority is at risk, the fence first waits for the servers that an earlier fence took down
//! to come back.
//!
//! The code calls a host a `machine`, after the key of that name in a `[[fence]]` table.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dlm_core::{ServerId, SessionId};

/// How long to wait for a server that went down during a reboot, if its host is unknown. The wait is limited because
/// the server may have failed for another reason.
const BOOT_MAX: Duration = Duration::from_secs(600);

/// After a server has transferred the leadership to get a session fenced, it does not do so again for this long. Each
/// election restarts all leases, so the leadership must not keep rotating while the fence agents fail.
const HAND_OVER_AGAIN: Duration = Duration::from_secs(180);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Voter {
    pub(super) server: ServerId,
    /// Whether the voter has just responded.
    pub(super) runs: bool,
    /// The index of its host among the `[[fence]]` tables of the settings, if the host is known.
    pub(super) machine: Option<usize>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Fence, concurrently with any other fences.
    Go,
    /// Fence, but not concurrently with another fence that may take down a server.
    GoAlone,
    /// Transfer the leadership to this server, which then fences.
    HandOver(ServerId),
    /// Do not fence now. Holds the reason, for the operator.
    Wait(String),
}

/// What this server remembers of its earlier fences.
#[derive(Debug, Default)]
pub(super) struct Majority {
    /// The servers with an unknown host that were down after a fence, and so may run on the fenced host. Each has the
    /// fenced host's index, and the time until which other fences wait for the server (`None`: no limit).
    missed: BTreeMap<ServerId, (usize, Option<Instant>)>,
    handed_over: BTreeMap<SessionId, Instant>,
}

impl Majority {
    /// Decides whether the leader `us` may fence a host. `voters` must be sorted by id.
    pub(super) fn decide(
        &self,
        now: Instant,
        (session, machine): (SessionId, usize),
        us: ServerId,
        voters: &[Voter],
    ) -> Decision {
        let needed = voters.len() / 2 + 1;
        let is_there = |one: &&Voter| one.machine == Some(machine);
        let rest = voters.iter().filter(|one| one.runs && !is_there(one));
        let rest: Vec<ServerId> = rest.map(|one| one.server).collect();
        let Some(there) = voters.iter().find(is_there) else {
            if voters.len() == 1 || voters.iter().all(|one| one.machine.is_some()) {
                return Decision::Go;
            }
            let is_at_risk =
                rest.len() <= needed && voters.iter().any(|one| one.runs && one.machine.is_none());
            return match self.awaited(now, machine, voters).filter(|_| is_at_risk) {
                Some(ServerId(down)) => Decision::Wait(format!(
                    "server {down} has been down since the last fence, and this host may run another server; start \
                     server {down}, or set `server` in the [[fence]] tables"
                )),
                None => Decision::GoAlone,
            };
        };
        if rest.len() < needed {
            let remedy = match voters.iter().find(|one| !one.runs && !is_there(one)) {
                Some(down) => format!("start server {}", down.server.0),
                None => "power off the host manually, or add servers".into(),
            };
            let there = there.server.0;
            return Decision::Wait(format!(
                "the host runs server {there}, without which no majority would remain; {remedy}"
            ));
        }
        if rest.contains(&us) {
            return Decision::GoAlone;
        }
        let last = self.handed_over.get(&session);
        if last.is_some_and(|&at| now < at + HAND_OVER_AGAIN) {
            return Decision::Wait(
                "the host runs the leader, which will transfer the leadership again within 3 minutes".into(),
            );
        }
        // Choose the next voter by id, so that a third server becomes the leader if two servers have to be fenced.
        Decision::HandOver(*rest.iter().find(|&&one| one > us).unwrap_or(&rest[0]))
    }

    /// Finds a server that is still down after the fence of another host.
    fn awaited(&self, now: Instant, machine: usize, voters: &[Voter]) -> Option<ServerId> {
        let down = voters.iter().filter(|one| !one.runs);
        down.map(|one| one.server).find(|server| {
            let missed = self.missed.get(server);
            missed.is_some_and(|&(with, until)| {
                with != machine && until.is_none_or(|until| now < until)
            })
        })
    }

    /// Records the servers that are down after the fence agent of `machine` has run. A server that was already down
    /// before may also be on that host, so after a reboot it gets the time `patience` to come back.
    pub(super) fn fenced(
        &mut self,
        now: Instant,
        (machine, reboots): (usize, bool),
        patience: Duration,
        (before, after): (&[Voter], &[Voter]),
    ) {
        for down in after
            .iter()
            .filter(|one| !one.runs && one.machine.is_none())
        {
            if before
                .iter()
                .any(|one| one.server == down.server && one.runs)
            {
                let until = reboots.then(|| now + BOOT_MAX);
                self.missed.insert(down.server, (machine, until));
            } else if reboots {
                let fresh = (machine, Some(now + patience));
                let known = self.missed.entry(down.server).or_insert(fresh);
                if known.1.is_some_and(|until| until <= now) && known.0 == machine {
                    *known = fresh;
                }
            }
        }
        let is_back = |server: &ServerId| after.iter().any(|one| one.server == *server && one.runs);
        self.missed.retain(|server, _| !is_back(server));
    }

    pub(super) fn handed_over(&mut self, now: Instant, session: SessionId) {
        self.handed_over.retain(|_, at| now < *at + HAND_OVER_AGAIN);
        self.handed_over.insert(session, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SESSION: SessionId = SessionId(7);
    const MINUTE: Duration = Duration::from_secs(60);

    /// Parses voters, numbered from 1: `r` is running and `d` is down. Each is on the host with its number, or on an
    /// unknown host if the letter is a capital.
    fn voters(text: &str) -> Vec<Voter> {
        let voter = |(kind, number): (char, usize)| Voter {
            server: ServerId(number as u64),
            runs: kind.eq_ignore_ascii_case(&'r'),
            machine: kind.is_lowercase().then_some(number),
        };
        text.chars().zip(1..).map(voter).collect()
    }

    fn decide(majority: &Majority, now: Instant, machine: usize, text: &str) -> Decision {
        majority.decide(now, (SESSION, machine), ServerId(1), &voters(text))
    }

    fn waits(decision: &Decision, words: &str) -> bool {
        matches!(decision, Decision::Wait(why) if why.contains(words) && why.len() <= 200)
    }

    #[test]
    fn no_fence_takes_down_the_leader_or_the_majority() {
        let decide = |machine, text| decide(&Majority::default(), Instant::now(), machine, text);
        for (machine, text, decision) in [
            (9, "rrd", Decision::Go),
            (9, "R", Decision::Go),
            (9, "rrR", Decision::GoAlone),
            (3, "RRD", Decision::GoAlone),
            (2, "rrr", Decision::GoAlone),
            (3, "rrd", Decision::GoAlone),
            (2, "rrrrd", Decision::GoAlone),
            (1, "rrr", Decision::HandOver(ServerId(2))),
            (1, "rdrrr", Decision::HandOver(ServerId(3))),
        ] {
            assert_eq!(decide(machine, text), decision, "{machine} of {text}");
        }
        for (machine, text, words) in [
            (1, "r", "manually"),
            (2, "rr", "manually"),
            (1, "rrd", "start server 3"),
            (2, "rrd", "start server 3"),
        ] {
            assert!(waits(&decide(machine, text), words), "{machine} of {text}");
        }
    }

    #[test]
    fn the_lead_does_not_rotate_while_agents_fail() {
        let (mut majority, now) = (Majority::default(), Instant::now());
        majority.handed_over(now, SESSION);
        assert!(waits(&decide(&majority, now, 1, "rrr"), "leader"));
        let later = decide(&majority, now + HAND_OVER_AGAIN, 1, "rrr");
        assert_eq!(later, Decision::HandOver(ServerId(2)));
    }

    #[test]
    fn a_server_that_is_down_after_a_fence_holds_up_the_next_if_its_machine_is_unknown() {
        let now = Instant::now();
        for (before, reboots, minutes) in [("RRR", true, 10), ("RDR", true, 1), ("RRR", false, 999)]
        {
            let mut majority = Majority::default();
            let seen = (&voters(before)[..], &voters("RDR")[..]);
            majority.fenced(now, (2, reboots), MINUTE, seen);
            let end = now + minutes * MINUTE;
            assert!(waits(
                &decide(&majority, end - MINUTE, 3, "RDR"),
                "start server 2"
            ));
            assert_eq!(
                decide(&majority, end, 3, "RDR") == Decision::GoAlone,
                reboots
            );
            for (machine, text) in [(2, "RDR"), (3, "RRR"), (3, "RRD"), (3, "RDRRR")] {
                assert_eq!(decide(&majority, now, machine, text), Decision::GoAlone);
            }
        }
    }
}
