//! `failover --recover`: kills the server that masters a third of many locks, and measures the time until all are
//! served again. Its *slots* (hash partitions of the lock names) get new masters, to which the clients *re-assert*
//! (report) their locks. A `Stage` is the servers together with client processes that compete for locks.

use std::time::Duration;

use serde_json::json;
use tests::process::{
    Masters, PATIENCE, Stage, StageOptions, TestResult, not_served, now_us, slots_of, within,
};
use tokio::time::sleep;

use super::table::progress;

/// How many clients hold the locks.
const CLIENTS: usize = 4;

/// The interval at which the surviving servers are asked for their slot maps.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The times of a recovery's stages, in microseconds after the kill.
#[derive(Clone, Copy, Debug, Default)]
struct Timings {
    /// The slots have new masters, and clients begin to re-assert their locks.
    moved_us: u64,
    /// All slots are served.
    served_us: u64,
}

/// Prints the recovery times. Returns whether re-asserting took at most a second and nothing was lost.
pub(super) async fn run(locks: usize, times: usize, as_json: bool) -> bool {
    let mut passed = true;
    for time in 1..=times {
        for leads in [false, true] {
            progress(&format!("{time} of {times}: {locks} locks"));
            let what = "a recovery";
            passed &= within(8 * PATIENCE, what, run_once(locks, leads, as_json)).await;
        }
    }
    passed
}

async fn run_once(locks: usize, leads: bool, as_json: bool) -> bool {
    let options = StageOptions {
        contenders: CLIENTS,
        locks_per_server: 1,
        keep: locks.div_ceil(CLIENTS),
        ..StageOptions::default()
    };
    let mut stage = Stage::start(options).await;
    let victim = stage.server(leads).await;
    let share = share(&stage, victim).await;
    let hot = stage.locks_of(&stage.map().await, victim);
    let mut survivors = Vec::new();
    for server in stage.servers.numbers().filter(|other| *other != victim) {
        survivors.extend(Masters::at(&stage.servers.endpoint(server)).await);
    }
    progress("the server is killed");
    let from_us = now_us();
    stage.servers.kill(victim).await;
    let timings = poll_until_served(&mut survivors, victim, from_us).await;
    stage.servers.restart(victim);
    stage.until_all_granted("after the recovery").await;
    let pulse = stage.pulse();
    let gap = pulse.longest_gap_of(&hot, from_us, from_us + timings.served_us);
    stage.servers.ready().await;
    progress("everybody is asked what is left");
    let result = stage.verify().await;
    progress("");
    print_results((locks, share, leads), timings, gap, &result, as_json)
}

/// Returns the number of locks that a server reports for itself.
async fn share(stage: &Stage, victim: usize) -> u64 {
    let status = stage.servers.status(victim).await.unwrap_or_default();
    let servers = status["cluster"]["servers"].as_array().cloned();
    let its = servers.unwrap_or_default().into_iter();
    let mut its = its.filter(|one| one["server"].as_u64() == Some(victim as u64));
    its.next()
        .and_then(|one| one["report"]["locks"].as_u64())
        .unwrap_or_default()
}

/// Polls the surviving servers until any of them reports that all slots are served.
async fn poll_until_served(survivors: &mut [Masters], victim: usize, from_us: u64) -> Timings {
    let mut timings = Timings::default();
    loop {
        for survivor in &mut *survivors {
            let Some(map) = survivor.map().await else {
                continue;
            };
            if slots_of(&map, victim) > 0 {
                continue;
            }
            let after_us = now_us() - from_us;
            if timings.moved_us == 0 {
                timings.moved_us = after_us;
            }
            if not_served(&map) == 0 {
                timings.served_us = after_us;
                return timings;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn print_results(
    (locks, share, leads): (usize, u64, bool),
    timings: Timings,
    gap: Duration,
    result: &TestResult,
    as_json: bool,
) -> bool {
    let ms = |us: u64| us / 1000;
    let asserted_us = timings.served_us - timings.moved_us;
    if as_json {
        let document = json!({
            "locks": locks,
            "share": share,
            "leader": leads,
            "moved_us": timings.moved_us,
            "served_us": timings.served_us,
            "reasserted_us": asserted_us,
            "no_grant_us": gap.as_micros() as u64,
            "locks_lost": result.locks_lost,
            "violation": result.violation,
            "sessions_over": result.lost,
        });
        println!("{document}");
    } else {
        let who = if leads { "the leader" } else { "a server" };
        println!(
            "{locks} locks, {who} with {share} of them killed: new masters after {} ms, all served after {} ms \
             (re-asserted in {} ms), no grant for {} ms; {} locks lost, {} sessions over",
            ms(timings.moved_us),
            ms(timings.served_us),
            ms(asserted_us),
            gap.as_millis(),
            result.locks_lost,
            result.lost.len()
        );
        if let Some(violation) = &result.violation {
            println!("    WRONG: {violation}");
        }
    }
    result.is_clean() && asserted_us <= 1_000_000
}
