//! Runs the durability test on the oldest kernel, where `sync` and `syncfs` reach a mount only through its loop device.
//!
//! An emulated machine is too slow for the faults that depend on a short lease, so the test only kills daemons.

use std::sync::atomic::Ordering::SeqCst;

use glockwork_testing::effort::is_long;
use glockwork_testing::seeds;
use glockwork_testing::wait::within;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::checker;
use super::expected::MOUNT_SYNCS;
use super::faults::{Fault, PATIENCE};
use crate::checker::series::number;
use crate::old_kernel::run_in_guest;
use crate::stage::{Plan, Stage};

const KILLS: &str = "GLOCKWORK_TEST_KILLS";

#[test]
fn no_acknowledged_byte_is_lost_on_an_old_kernel() {
    let seed = seeds::one_or(std::process::id().into());
    let kills = if is_long() { 20 } else { 3 };
    let variables = format!("GLOCKWORK_SEED={seed} {KILLS}={kills}");
    run_in_guest("fault_durability::guest::", &[], &variables, kill_daemons);
}

fn kill_daemons() {
    let (seed, kills) = (seeds::one_or(0), number(KILLS).expect("the host sets it"));
    let plan = Plan {
        session_lease_ms: 15_000,
        can_skip: false,
        watchdog_seconds: 900 + 120 * kills,
        ..Plan::default()
    };
    let stage = Stage::with(plan).expect("FUSE");
    checker(&stage, 3, seed, |injector, goes_on| {
        let mut random = StdRng::seed_from_u64(seed);
        for kill in (1..=kills).take_while(|_| goes_on()) {
            let before = MOUNT_SYNCS.load(SeqCst);
            within(PATIENCE, "sync and syncfs acknowledge changes", || {
                MOUNT_SYNCS.load(SeqCst) >= before + 10
            });
            println!("kill {kill}");
            injector.inject_fault(Fault::kill(random.random_range(0..3)));
        }
        injector.await_progress();
    });
}
