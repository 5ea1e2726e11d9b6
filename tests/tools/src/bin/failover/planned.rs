//! `failover --planned`: measures how long a lock gets no grants while its *slot* (hash partition) moves to another
//! server, because a server returns or is removed. A `Stage` is the servers with competing clients, and its *pulse* is
//! the times of their grants.

use std::time::Duration;

use dlm_core::link::SlotMap;
use serde_json::json;
use tests::process::{PATIENCE, Stage, StageOptions, TestResult, now_us, within};
use tokio::time::sleep;

use super::table::progress;

/// How many locks the clients hold throughout, so that the moving slots are not empty.
const LOCKS: usize = 10_000;

/// The longest acceptable pause for one move.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// How long a server is away before it comes back.
const AWAY: Duration = Duration::from_secs(2);

/// The measurements of one round of moves.
struct Moves {
    what: &'static str,
    /// The longest time without a grant, for each lock that moved.
    gaps: Vec<Duration>,
    /// The longest time without a grant among the locks that did not move.
    stayed: Duration,
    took_us: u64,
}

/// Prints the cost of the moves. Returns whether all pauses were acceptable and nothing was lost.
pub(super) async fn run(times: usize, as_json: bool) -> bool {
    let mut passed = true;
    for time in 1..=times {
        progress(&format!(
            "{time} of {times}: a server comes back, another goes"
        ));
        passed &= within(8 * PATIENCE, "planned moves", run_once(as_json)).await;
    }
    passed
}

async fn run_once(as_json: bool) -> bool {
    let options = StageOptions {
        locks_per_server: 6,
        keep: LOCKS / 3,
        ..StageOptions::default()
    };
    let mut stage = Stage::start(options).await;
    let back = measure_return(&mut stage).await;
    let removal = measure_removal(&mut stage).await;
    let result = stage.verify().await;
    progress("");
    let mut passed = result.is_clean();
    for moves in [back, removal] {
        passed &= moves.gaps.iter().all(|gap| *gap <= PAUSE_MAX);
        moves.print_results(&result, as_json);
    }
    passed
}

/// Kills a server, lets the others take over, and measures how it gets its slots back after a restart.
async fn measure_return(stage: &mut Stage) -> Moves {
    let victim = stage.follower().await;
    stage.servers.kill(victim).await;
    sleep(AWAY).await;
    stage.until_all_served().await;
    let before = stage.map().await;
    let from_us = now_us();
    stage.servers.restart(victim);
    stage.until_balanced().await;
    measure(stage, "a server came back", &before, from_us).await
}

/// Measures the removal of a server.
async fn measure_removal(stage: &mut Stage) -> Moves {
    let victim = stage.follower().await;
    let others = stage.servers.numbers().filter(|other| *other != victim);
    let asked = others.last().expect("another server");
    let before = stage.map().await;
    let from_us = now_us();
    let endpoint = stage.servers.endpoint(asked);
    let number = victim.to_string();
    let removed = stage
        .servers
        .dlm(&endpoint, &["server", "remove", &number])
        .await;
    let removed = removed.expect("an answer");
    assert!(removed.status.success(), "{removed:?}");
    stage.until_drained(victim).await;
    measure(stage, "a server was removed", &before, from_us).await
}

async fn measure(stage: &Stage, what: &'static str, before: &SlotMap, from_us: u64) -> Moves {
    let until_us = now_us();
    // Wait for the first grants after the last move.
    sleep(Duration::from_millis(500)).await;
    let after = stage.map().await;
    let pulse = stage.pulse();
    let (mut gaps, mut stayed) = (Vec::new(), Duration::ZERO);
    for lock in stage.locks() {
        let gap = pulse.longest_gap(lock, from_us, until_us).0;
        if stage.master_of(before, lock) == stage.master_of(&after, lock) {
            stayed = stayed.max(gap);
        } else {
            gaps.push(gap);
        }
    }
    gaps.sort_unstable();
    Moves {
        what,
        gaps,
        stayed,
        took_us: until_us - from_us,
    }
}

impl Moves {
    fn print_results(&self, result: &TestResult, as_json: bool) {
        let middle = self.gaps.get(self.gaps.len() / 2).copied();
        let (middle, longest) = (middle.unwrap_or_default(), self.gaps.last().copied());
        let longest = longest.unwrap_or_default();
        if as_json {
            let document = json!({
                "moves": self.what,
                "took_us": self.took_us,
                "moved_locks": self.gaps.len(),
                "no_grant_middle_us": middle.as_micros() as u64,
                "no_grant_us": longest.as_micros() as u64,
                "no_grant_elsewhere_us": self.stayed.as_micros() as u64,
                "locks_lost": result.locks_lost,
                "violation": result.violation,
                "sessions_over": result.lost,
            });
            println!("{document}");
            return;
        }
        println!(
            "{}: {LOCKS} locks, {} ms in all; {} contended locks moved and had no grant for {} ms in the \
             middle, {} ms at most; those that stayed, {} ms at most; {} locks lost, {} sessions over",
            self.what,
            self.took_us / 1000,
            self.gaps.len(),
            middle.as_millis(),
            longest.as_millis(),
            self.stayed.as_millis(),
            result.locks_lost,
            result.lost.len()
        );
        if let Some(violation) = &result.violation {
            println!("    WRONG: {violation}");
        }
    }
}
