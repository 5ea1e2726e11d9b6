//! `dlm cluster await-unmounts`, which keeps a host's lock server up while other hosts finish their shutdown.
//!
//! If a UPS shuts all hosts down, the fast hosts would stop their servers first. The cluster would lose its quorum, and
//! a host that is still saving its data could no longer write. So `glockwork-shutdown.service` runs this command after
//! the host's own unmounts, and before its server stops. The command polls the other hosts' services, and waits in two
//! cases:
//!
//! - Another host is shutting down and still has mounts.
//! - Several hosts are shutting down, the remaining servers are no majority, and a remaining host has mounts. That host
//!   may be about to shut down too, so it gets [`STRAGGLER_WAIT_MAX`] to begin.
//!
//! A host counts as shutting down before it asks the others. So of two hosts that leave together, at least one sees the
//! other, and they cannot both rely on each other's server.
//!
//! The wait only prevents a loss of service, and no lock depends on it. The unit's `TimeoutStopSec=` limits it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use glockwork_net::address::connect;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::calls::{CONNECT_WAIT_MAX, PORT, Reply, Request, ShutdownState, call};
use crate::keys::Authority;
use crate::member_list::{Digest, Host};
use crate::store::Store;
use crate::units;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a host that is still running gets to begin its shutdown, after the previous host has begun. UPS monitors
/// poll every few seconds, so the hosts do not all begin at once.
const STRAGGLER_WAIT_MAX: Duration = Duration::from_secs(30);
/// How long a service remembers that a host has announced its shutdown. That host can no longer be asked.
const ANNOUNCEMENT_KEPT: Duration = Duration::from_secs(60);

/// If this host is shutting down, waits until the other hosts can do without its lock server.
pub async fn await_unmounts(store: &Store) -> Result<()> {
    let system = &store.system;
    if !system.is_shutting_down() || !is_serving(store) {
        return Ok(());
    }
    let Some(membership) = store.find()? else {
        return Ok(());
    };
    let (member_list, own) = (membership.member_list, Arc::new(store.authority()?));
    let (began, mut last_wait) = (Instant::now(), None);
    let mut waiter = Waiter::new(&membership.own.name, member_list.servers().len());
    loop {
        // This host's own service is asked too, because it has to learn that the unmounts here are over.
        let calls = JoinSet::from_iter(member_list.hosts.iter().map(|(id, host)| {
            let is_awaited = last_wait
                .as_ref()
                .is_some_and(|wait: &Wait| wait.hosts().contains(&host.name));
            ask(Arc::clone(&own), id.clone(), host.clone(), is_awaited)
        }));
        let states = calls.join_all().await.into_iter().flatten().collect();
        let Some(wait) = waiter.step(began.elapsed(), &states) else {
            break;
        };
        if last_wait.as_ref() != Some(&wait) {
            system.say(&wait.message());
        }
        last_wait = Some(wait);
        sleep(POLL_INTERVAL).await;
    }
    if last_wait.is_some() {
        let seconds = began.elapsed().as_secs();
        system.say(&format!(
            "the lock server can stop now, after waiting {seconds} s for other hosts"
        ));
    }
    Ok(())
}

fn is_serving(store: &Store) -> bool {
    let arguments = ["is-active", units::SERVER];
    store.system.systemctl(&arguments).is_ok()
}

/// Announces the shutdown to a host, and returns that host's name and state, or `None` if it does not respond.
async fn ask(
    own: Arc<Authority>,
    id: Digest,
    host: Host,
    is_awaited: bool,
) -> Option<(String, ShutdownState)> {
    // A host that is off must not delay a reboot by the call's long timeout, but a busy host needs that timeout. The
    // kernel of a busy host still accepts a connection at once.
    if !is_awaited {
        let connected = timeout(CONNECT_WAIT_MAX, connect(&host.address, PORT)).await;
        connected.ok()?.ok()?;
    }
    let reply = call(&own, (&id, &host.address), &Request::ShuttingDown).await;
    let Ok(Reply::Shutdown(state)) = reply else {
        return None;
    };
    Some((host.name, state))
}

/// When each host has last told this host's service that it is shutting down. Only hosts of the member list get an
/// entry.
#[derive(Default)]
pub(crate) struct Announcements(Mutex<BTreeMap<Digest, Instant>>);

impl Announcements {
    /// Records the announcement of `caller`, and returns the state of this host, whose id is `own`.
    pub(crate) fn receive(&self, store: &Store, own: &Digest, caller: &Digest) -> ShutdownState {
        let mut all = self.0.lock();
        all.retain(|_, at| at.elapsed() < ANNOUNCEMENT_KEPT);
        all.insert(caller.clone(), Instant::now());
        let knows_of_another_shutdown = all.len() > 1;
        let is_waiting = all.contains_key(own);
        drop(all);
        ShutdownState {
            is_shutting_down: store.system.is_shutting_down(),
            // A mount that remains when its host begins to wait may be ordered to stop after the wait. If it counted,
            // two such hosts would wait for each other.
            has_mounts: !is_waiting && store.system.has_mount_daemons(),
            is_serving: is_serving(store),
            knows_of_another_shutdown,
        }
    }
}

/// Why the server stays up, with the names of the hosts that it waits for.
#[derive(Debug, PartialEq, Eq)]
enum Wait {
    Unmounts(Vec<String>),
    Stragglers(Vec<String>),
}

impl Wait {
    fn hosts(&self) -> &[String] {
        let (Self::Unmounts(hosts) | Self::Stragglers(hosts)) = self;
        hosts
    }

    fn message(&self) -> String {
        let hosts = self.hosts().join(", ");
        match self {
            Self::Unmounts(_) => format!(
                "the lock server stays up until these hosts, which are shutting down, have unmounted: {hosts}"
            ),
            Self::Stragglers(_) => format!(
                "the quorum needs this lock server, so it stays up for {} s in case these hosts shut down too: {hosts}",
                STRAGGLER_WAIT_MAX.as_secs()
            ),
        }
    }
}

/// Decides whether the server stays up. It does no I/O.
struct Waiter {
    own_name: String,
    /// The number of servers in the cluster, including this host's server.
    servers: usize,
    /// The other hosts that have been seen shutting down.
    leaving: BTreeSet<String>,
    /// The end of the wait for stragglers. It is `None` while no other host is known to shut down.
    stragglers_until: Option<Duration>,
}

impl Waiter {
    fn new(own_name: &str, servers: usize) -> Self {
        Self {
            own_name: own_name.into(),
            servers,
            leaving: BTreeSet::new(),
            stragglers_until: None,
        }
    }

    /// Takes the states of the hosts that have responded in one round. Returns `None` if the server may stop.
    fn step(&mut self, now: Duration, states: &BTreeMap<String, ShutdownState>) -> Option<Wait> {
        if states.values().any(|it| it.knows_of_another_shutdown) {
            self.stragglers_until
                .get_or_insert(now + STRAGGLER_WAIT_MAX);
        }
        let (mut unmounting, mut stragglers, mut servers_staying) = (Vec::new(), Vec::new(), 0);
        for (name, state) in states.iter().filter(|(name, _)| **name != self.own_name) {
            if state.is_shutting_down {
                if self.leaving.insert(name.clone()) {
                    self.stragglers_until = Some(now + STRAGGLER_WAIT_MAX);
                }
                if state.has_mounts {
                    unmounting.push(name.clone());
                }
            } else {
                servers_staying += usize::from(state.is_serving);
                if state.has_mounts {
                    stragglers.push(name.clone());
                }
            }
        }
        let keeps_quorum = servers_staying > self.servers / 2;
        let expects_more = self.stragglers_until.is_some_and(|end| now < end);
        if !unmounting.is_empty() {
            Some(Wait::Unmounts(unmounting))
        } else if !keeps_quorum && expects_more && !stragglers.is_empty() {
            Some(Wait::Stragglers(stragglers))
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: ShutdownState = ShutdownState {
        is_shutting_down: false,
        has_mounts: false,
        is_serving: true,
        knows_of_another_shutdown: false,
    };
    const RUNNING: ShutdownState = ShutdownState {
        has_mounts: true,
        ..IDLE
    };
    const SAVING: ShutdownState = ShutdownState {
        is_shutting_down: true,
        ..RUNNING
    };
    const UNMOUNTED: ShutdownState = ShutdownState {
        is_shutting_down: true,
        ..IDLE
    };
    /// A running host to which another host has announced its shutdown.
    const TOLD: ShutdownState = ShutdownState {
        knows_of_another_shutdown: true,
        ..RUNNING
    };

    /// Runs a round of the host `a`, in which the `others` respond.
    fn step(waiter: &mut Waiter, seconds: u64, others: &[(&str, ShutdownState)]) -> Option<Wait> {
        let states = others.iter().chain(&[("a", UNMOUNTED)]);
        let states = states.map(|&(name, state)| (name.to_owned(), state));
        waiter.step(Duration::from_secs(seconds), &states.collect())
    }

    fn unmount_of(host: &str) -> Option<Wait> {
        Some(Wait::Unmounts(vec![host.into()]))
    }

    fn straggler(host: &str) -> Option<Wait> {
        Some(Wait::Stragglers(vec![host.into()]))
    }

    #[test]
    fn a_host_that_reboots_alone_does_not_wait_even_if_the_quorum_is_lost() {
        let others = [("b", RUNNING), ("c", RUNNING)];
        for servers in 1..=5 {
            for responding in 0..=others.len() {
                let waiter = &mut Waiter::new("a", servers);
                assert_eq!(step(waiter, 0, &others[..responding]), None);
            }
        }
    }

    #[test]
    fn a_rolling_reboot_does_not_wait() {
        let others = [("b", RUNNING), ("c", TOLD)];
        assert_eq!(step(&mut Waiter::new("a", 3), 0, &others), None);
    }

    #[test]
    fn a_server_stays_until_the_slowest_host_has_unmounted_or_died() {
        for last in [&[("c", UNMOUNTED)][..], &[]] {
            let waiter = &mut Waiter::new("a", 3);
            let others = [("b", UNMOUNTED), ("c", SAVING)];
            assert_eq!(step(waiter, 0, &others), unmount_of("c"));
            assert_eq!(step(waiter, 200, &others), unmount_of("c"));
            assert_eq!(step(waiter, 201, last), None);
        }
    }

    #[test]
    fn the_server_that_the_quorum_needs_waits_for_a_host_that_begins_late() {
        let waiter = &mut Waiter::new("a", 3);
        assert_eq!(step(waiter, 0, &[("c", TOLD)]), straggler("c"));
        assert_eq!(step(waiter, 29, &[("c", RUNNING)]), straggler("c"));
        assert_eq!(step(waiter, 31, &[("c", SAVING)]), unmount_of("c"));
    }

    #[test]
    fn two_waiting_hosts_do_not_extend_each_others_wait() {
        let waiter = &mut Waiter::new("a", 3);
        let others = [("b", UNMOUNTED), ("c", TOLD)];
        assert_eq!(step(waiter, 0, &others), straggler("c"));
        assert_eq!(step(waiter, 30, &others), None);
    }

    #[test]
    fn nobody_waits_for_a_running_host_without_mounts() {
        let others = [("b", UNMOUNTED), ("c", IDLE)];
        assert_eq!(step(&mut Waiter::new("a", 3), 0, &others), None);
    }

    #[test]
    fn each_of_five_hosts_gets_its_own_time_to_begin() {
        let three_stay = [("c", TOLD), ("d", TOLD), ("e", TOLD)];
        assert_eq!(step(&mut Waiter::new("a", 5), 0, &three_stay), None);

        let waiter = &mut Waiter::new("a", 5);
        assert!(step(waiter, 0, &three_stay[1..]).is_some());
        let others = [("d", UNMOUNTED), ("e", TOLD)];
        assert_eq!(step(waiter, 25, &others), straggler("e"));
        assert_eq!(step(waiter, 50, &others), straggler("e"));
        assert_eq!(step(waiter, 55, &others), None);
    }
}
