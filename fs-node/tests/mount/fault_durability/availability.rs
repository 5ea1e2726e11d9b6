//! The availability test: three hosts, each with a lock server and a mount, must recover from every fault without an
//! operator. No program may see an error, unless its node was declared dead or its host went down.
//!
//! The `Injector` injects faults in rounds, and checks that the healthy hosts keep working meanwhile. After each round,
//! `checker.rs` checks the recovery. The `ExpectedState` records acknowledged writes and violations.
//!
//! Together, the three tests inject each kind of fault once. `GLOCKWORK_LONG=1` injects 67 faults in each test, and
//! `GLOCKWORK_FAULT_COUNT` sets another number. `GLOCKWORK_SEED=7` repeats the faults of a run, though not their timing.
//!
//! If `GLOCKWORK_LONG` or `GLOCKWORK_FAULT_COUNT` sets the number of faults, the run is *strict*, and needs an otherwise
//! idle computer. In a strict run, the lock servers have their default lease. A healthy host must be served within two
//! session leases plus the duration of the fence, and must never be declared dead. In other runs, the servers have a
//! lease of one second, and a healthy host must be served within a minute, during which the fault stays in place.
//!
//! `GLOCKWORK_STRETCH` is for slow computers, and a run that uses it is never strict. For example, a value of 3 triples
//! the leases and the durations of the faults, but not the time that is allowed for recovery.

mod checker;
mod faults;
mod guest;
mod healthy;
mod hosts;
mod network;
mod programs;

use std::env;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use glockwork_testing::effort::is_long;
use glockwork_testing::needs::has_netns;
use glockwork_testing::seeds;
use glockwork_testing::wait::until;
use rand::SeedableRng;
use rand::rngs::StdRng;

use self::checker::Checker;
use self::faults::{DEVICE_MIB, Fault, Injector};
use self::hosts::{Cluster, Fence, Host, Unit};
use self::programs::{PROGRAMS, Programs};
use super::expected::ExpectedState;
use crate::growth::enlarge;
use crate::site::together;
use crate::stage::{Plan, Stage};

#[test]
fn a_cluster_without_a_fence_comes_back() {
    run_test(Fence::None);
}

#[test]
fn a_cluster_with_power_fences_comes_back() {
    run_test(Fence::Power);
}

#[test]
fn a_cluster_with_confirmations_comes_back() {
    run_test(Fence::Confirmation);
}

fn run_test(fence: Fence) {
    let seed = seeds::one_or(std::process::id().into());
    let random = |stream: usize| {
        StdRng::seed_from_u64(seed ^ ((stream as u64) << 32) ^ ((fence as u64) << 40))
    };
    let given = env::var("GLOCKWORK_FAULT_COUNT").ok();
    let given = given.map(|count| count.parse().expect("GLOCKWORK_FAULT_COUNT is a number"));
    let count = given.or_else(|| is_long().then_some(67));
    let rounds = faults::draw(&mut random(0), fence, count);
    let is_strict = count.is_some() && faults::stretch().is_none();
    let Some(mut stage) = Stage::with(Plan {
        servers: 0,
        size: "128m",
        watchdog_seconds: 600 + 90 * rounds.len() as u64,
        ..Plan::default()
    }) else {
        return;
    };
    // The hosts never really reboot, so they can attest for a killed node only if its writes have ended with it.
    let _disk = (fence == Fence::Confirmation && stage.volume.is_file())
        .then(|| stage.move_to_tmpfs(2 * DEVICE_MIB as u32));
    if stage.volume.is_file() {
        enlarge(&stage.volume, DEVICE_MIB);
    }
    let Some(cluster) = has_netns()
        .then(|| Cluster::new(&stage, fence, faults::lease(), !is_strict))
        .flatten()
    else {
        return;
    };
    let (expected, programs) = (ExpectedState::new(), <[Programs; 3]>::default());
    let injector = Injector {
        cluster: &cluster,
        programs: &programs,
        expected: &expected,
        is_strict,
        volume_mib: AtomicU64::new(DEVICE_MIB / 2),
    };
    // Three threads act as the hosts, six as their programs, and one injects the faults. `goes_on` returns true until
    // that last thread has ended.
    together::<10, _>(|thread, goes_on| {
        let (host, goes_on) = (thread % 3, || goes_on(true));
        match thread {
            0..3 => cluster.run(host, goes_on),
            3..9 => {
                let (program, place) = (PROGRAMS[thread / 3 - 1], (host, &cluster.hosts[host]));
                programs[host].run(program, place, &expected, &mut random(thread), goes_on);
            }
            _ => try_rounds(&injector, &expected, &rounds),
        }
    });
    super::conclude(&stage, &expected, seed);
}

fn try_rounds(injector: &Injector<'_>, expected: &ExpectedState, rounds: &[Vec<Fault>]) {
    let Injector {
        cluster, programs, ..
    } = injector;
    let (hosts, root) = (&cluster.hosts, &cluster.hosts[0].dir);
    let want_programs = |on| {
        programs
            .iter()
            .for_each(|one| one.are_wanted.store(on, SeqCst))
    };
    until("all hosts have mounted", || {
        hosts.iter().all(Host::is_mounted) && expected.prepare(root).is_ok()
    });
    want_programs(true);
    let mut checker = Checker::new(injector, expected);
    // A round without faults checks that the cluster works at all.
    checker.try_round(&[]);
    for round in rounds.iter().take_while(|_| !expected.has_findings()) {
        checker.try_round(round);
    }
    want_programs(false);
    let (counts, longest) = (&checker.counts, checker.longest_recovery);
    cluster.note(&format!(
        "the longest recovery took {longest:.1?}; {counts:#?}"
    ));
    if expected.has_findings() {
        return;
    }
    // Remount, so that the check reads the device and not a cache.
    let unmount = || hosts.each_ref().map(|host| host.stop(Unit::Mount, || ())) == [true; 3];
    unmount();
    until("the volume is checked and all journals are closed", || {
        hosts.iter().for_each(|host| host.start(Unit::Mount));
        until("all hosts have mounted", || {
            hosts.iter().all(Host::is_mounted)
        });
        let checked = expected.check_all(root);
        unmount() && checked.is_ok()
    });
}
