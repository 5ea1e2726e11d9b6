//! The checks that the availability test makes after each round of one or more faults. All three hosts must recover.
//! Each error that a program saw, and each session that was declared dead, must be explained by an injected fault.
//! Violations are recorded in the `ExpectedState`.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::faults::{Fault, Injector, RECOVERY_MAX};
use super::hosts::Unit;
use super::network::{HOSTS, name};
use super::programs::PROGRAMS;
use crate::fault_durability::expected::ExpectedState;

/// The events on a host during one round.
#[derive(Debug, Default, PartialEq)]
struct HostEvents {
    went_down: bool,
    /// The servers' reasons for declaring its sessions dead.
    deaths: Vec<String>,
    errors: Vec<String>,
}

pub(super) struct Checker<'a> {
    injector: &'a Injector<'a>,
    expected: &'a ExpectedState,
    /// The sessions whose death is accounted for. Each server logs it, and does so again after a restart.
    dead: BTreeSet<u64>,
    /// For each host, how many errors have reported the changes that an earlier death had lost.
    reported_losses: [usize; 3],
    pub(super) counts: BTreeMap<String, usize>,
    pub(super) longest_recovery: Duration,
}

impl<'a> Checker<'a> {
    pub(super) const fn new(injector: &'a Injector<'a>, expected: &'a ExpectedState) -> Self {
        Self {
            injector,
            expected,
            dead: BTreeSet::new(),
            reported_losses: [0; 3],
            counts: BTreeMap::new(),
            longest_recovery: Duration::ZERO,
        }
    }

    /// Injects the faults, waits for the recovery, and adds any violation to the expected state's findings.
    pub(super) fn try_round(&mut self, round: &[Fault]) {
        let mut failures = Vec::new();
        for &fault in round {
            failures.extend(self.injector.inject_fault(fault).err());
            self.count(&format!("fault {:?}", fault.kind));
        }
        let (cluster, ended) = (self.injector.cluster, Instant::now());
        cluster.note("the faults are over");
        let mut all_events = <[HostEvents; 3]>::default();
        // An error and its cause must fall into one round, so repeat until a check finds nothing new.
        loop {
            let served = self.await_service(ended + RECOVERY_MAX);
            self.check_power_fences(round);
            if let Err(lack) = served {
                let status = self.injector.run(0, "dlm status");
                cluster.note(&status.unwrap_or_else(|error| error));
                return self.report(round, &format!("after {RECOVERY_MAX:?}, {lack}"));
            }
            if !self.gather(&mut all_events) {
                break;
            }
        }
        cluster.note("all mounts work");
        self.longest_recovery = self.longest_recovery.max(ended.elapsed());
        for (host, events) in all_events.iter().enumerate() {
            self.check_events(round, host, events);
        }
        self.excuse_abandoned_sessions(round);
        for failure in failures {
            cluster.note(failure.trim());
            if all_events.iter().all(|events| events.deaths.is_empty()) {
                self.report(round, &failure);
            }
        }
    }

    /// Accounts for the sessions that this round's victims have left behind. If nobody needs such a session's locks,
    /// it dies many rounds later.
    fn excuse_abandoned_sessions(&mut self, round: &[Fault]) {
        let is_victim = |&host: &usize| round.iter().any(|fault| fault.may_kill(host));
        let table = LazyCell::new(|| self.injector.run(0, "dlm sessions").unwrap_or_default());
        for host in HOSTS.into_iter().filter(is_victim) {
            let own = table.lines().filter_map(|line| {
                let mut words = line.split_whitespace();
                let session: u64 = words.next()?.parse().ok()?;
                (words.next()? == name(host)).then_some(session)
            });
            let mut own = BTreeSet::from_iter(own);
            own.pop_last();
            self.dead.extend(own);
        }
    }

    fn check_power_fences(&mut self, round: &[Fault]) {
        let switched =
            fs::read_to_string(self.injector.cluster.stage.path("switch.log")).unwrap_or_default();
        self.counts
            .insert("power fences".into(), switched.lines().count());
        for name in HOSTS.map(name) {
            if switched.contains(&format!("{name} switches {name} off")) {
                self.report(round, &format!("{name} has switched itself off"));
            }
        }
    }

    fn check_events(&mut self, round: &[Fault], host: usize, events: &HostEvents) {
        let (cluster, name) = (self.injector.cluster, name(host));
        for why in &events.deaths {
            cluster.note(&format!("{name} was declared dead: {why}"));
            if round.iter().any(|fault| fault.may_kill(host)) {
                self.count("deaths by a fault");
            } else if round.iter().any(Fault::is_outage) {
                self.report(round, &format!("an outage of all has killed {name}: {why}"));
            } else if self.injector.is_strict || round.iter().any(Fault::is_of_link) {
                self.report(round, &format!("{name} was healthy, but has died: {why}"));
            } else {
                self.count("DEATHS WITHOUT A CAUSE, as on a starved machine");
            }
        }
        if !events.errors.is_empty() && !events.went_down && events.deaths.is_empty() {
            let errors: BTreeSet<_> = events.errors.iter().collect();
            self.report(
                round,
                &format!("{name} was never dead, but its programs saw {errors:?}"),
            );
        }
    }

    /// Waits until all hosts are up, each program has made a new change, and the cluster knows no dead session.
    fn await_service(&self, deadline: Instant) -> Result<(), String> {
        let Injector {
            cluster, programs, ..
        } = self.injector;
        let changes = |host: usize| {
            programs[host]
                .changes
                .each_ref()
                .map(|count| count.load(SeqCst))
        };
        let before = HOSTS.map(changes);
        let check = || {
            if let Some(host) = HOSTS.into_iter().find(|&host| !cluster.hosts[host].is_up()) {
                return Err(format!("{} is off", name(host)));
            }
            for (host, nth) in HOSTS.into_iter().flat_map(|host| [(host, 0), (host, 1)]) {
                // Wait for two changes, because the first may have begun before this call.
                if changes(host)[nth] < before[host][nth] + 2 {
                    let (program, errors) = (PROGRAMS[nth], programs[host].errors.lock().unwrap());
                    let (name, last) = (name(host), errors.last());
                    return Err(format!(
                        "the {program:?} on {name} does not work; last error: {last:?}"
                    ));
                }
            }
            let sessions = self.injector.run(0, "dlm sessions --json")?;
            match sessions.contains("\"dead\"") || sessions.contains("\"fenced\"") {
                true => Err(format!("a dead session is left: {sessions}")),
                false => Ok(()),
            }
        };
        loop {
            sleep(Duration::from_millis(200));
            match check() {
                Ok(()) if Instant::now() < deadline => return Ok(()),
                Ok(()) => return Err("errors or deaths go on".into()),
                Err(lack) if Instant::now() >= deadline => return Err(lack),
                Err(_) => {}
            }
        }
    }

    /// Adds the errors, shutdowns and deaths since the last call, and returns whether there were any.
    fn gather(&mut self, all_events: &mut [HostEvents; 3]) -> bool {
        let Injector {
            cluster, programs, ..
        } = self.injector;
        let mut has_news = false;
        for (host, events) in all_events.iter_mut().enumerate() {
            let mut errors = std::mem::take(&mut *programs[host].errors.lock().unwrap());
            // The first `fsync` of a file that has lost changes may come many rounds later.
            let log = fs::read_to_string(cluster.log(host, Unit::Mount)).unwrap();
            let due = log.matches("fsync fails, because").count() - self.reported_losses[host];
            let reports = errors.extract_if(.., |error| error.ends_with("(os error 5)"));
            self.reported_losses[host] += reports.take(due).count();
            let went_down = cluster.hosts[host].went_down.swap(false, SeqCst);
            has_news |= went_down || !errors.is_empty();
            events.errors.extend(errors);
            events.went_down |= went_down;
        }
        for server in HOSTS {
            let log = fs::read_to_string(cluster.log(server, Unit::Server)).unwrap();
            for (session, host, why) in log.lines().filter_map(death) {
                if self.dead.insert(session) {
                    all_events[host].deaths.push(why.into());
                    has_news = true;
                }
            }
        }
        has_news
    }

    fn count(&mut self, what: &str) {
        *self.counts.entry(what.into()).or_default() += 1;
    }

    fn report(&self, round: &[Fault], finding: &str) {
        let kinds: Vec<_> = round.iter().map(|fault| fault.kind).collect();
        self.expected.report(format!("{kinds:?}: {finding}"));
    }
}

/// Reads the session, its host and the reason from a server's line about a death.
fn death(line: &str) -> Option<(u64, usize, &str)> {
    let (before, after) = line.split_once(" is dead: ")?;
    let session = before.rsplit(' ').next()?.parse().ok()?;
    let mut hosts = HOSTS.into_iter();
    let host = hosts.find(|&host| after.contains(&format!("node={:?}", name(host))))?;
    Some((session, host, after.split(';').next()?))
}
