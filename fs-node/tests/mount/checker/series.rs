//! Runs the coherence checker for two mounts as a series of *rounds*. In each, several programs run one *game* (a
//! random workload) on both mounts. A *violation* is a result that no local filesystem could have given. The series
//! goes on after a violation, so that one run shows several kinds.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{env, fs, process};

use glockwork_testing::seeds;

use super::round::{Game, Round};
use crate::space::await_free_blocks;
use crate::stage::{Mounted, Plan, Stage};

const VIOLATIONS_MAX: usize = 10;
/// The longest time between reports, because a virtual machine that prints nothing for long counts as hung.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// A call can wait for several stalls of up to 5 s each, and for other programs' locks.
const CALL_MAX: Duration = Duration::from_secs(30);

pub(super) struct Series<'a> {
    /// The seed of the next round.
    pub(super) seed: u64,
    /// A call that takes longer is a violation.
    pub(super) call_max: Duration,
    rounds: usize,
    stage: &'a Stage,
    mounts: [PathBuf; 2],
    daemons: Vec<u32>,
    sees_callers: bool,
    /// The free blocks before the first round.
    free_blocks: u64,
    only: Option<Game>,
    /// For each game, the number of system calls in its rounds without a violation, and the longest wait for a call.
    calls: BTreeMap<Game, (usize, Duration)>,
    violations: Vec<(u64, Game)>,
    started: Instant,
    reported: Instant,
}

pub(crate) fn number(variable: &str) -> Option<u64> {
    Some(env::var(variable).ok()?.parse().expect(variable))
}

pub(super) fn first_seed() -> u64 {
    seeds::one_or(10_000 * u64::from(process::id()))
}

/// Returns the settings of a test cluster whose watchdog lets the rounds run for `time`.
pub(super) fn plan(time: Duration) -> Plan {
    Plan {
        watchdog_seconds: Plan::default().watchdog_seconds + 3 * time.as_secs(),
        ..Plan::default()
    }
}

impl<'a> Series<'a> {
    pub(super) fn new(stage: &'a Stage, mounts: [PathBuf; 2], daemons: Vec<u32>) -> Self {
        let seed = first_seed();
        let only = env::var("GLOCKWORK_GAME")
            .ok()
            .filter(|name| !name.is_empty());
        Self {
            seed,
            call_max: CALL_MAX,
            rounds: 0,
            stage,
            free_blocks: rustix::fs::statvfs(&mounts[0]).unwrap().f_bfree,
            mounts,
            daemons,
            sees_callers: true,
            only: only.map(|name| serde_json::from_value(name.into()).expect("a game")),
            calls: BTreeMap::new(),
            violations: Vec::new(),
            started: Instant::now(),
            reported: Instant::now(),
        }
    }

    pub(super) fn on(stage: &'a Stage, mounts: &[Mounted; 2]) -> Self {
        let dirs = mounts.each_ref().map(|mount| mount.dir.clone());
        Self {
            // A daemon with a wrapper process is in a PID namespace of its own.
            sees_callers: mounts.iter().all(|it| it.inner_pid() == it.pid()),
            ..Self::new(stage, dirs, mounts.iter().map(Mounted::inner_pid).collect())
        }
    }

    /// Runs one round. With `starves`, stalls the programs and the daemons.
    pub(super) fn play(&mut self, game: Game, time: Duration, starves: bool) {
        let (seed, game) = (self.seed, self.only.unwrap_or(game));
        self.seed += u64::from(env::var_os("GLOCKWORK_AGAIN").is_none());
        self.rounds += 1;
        let name = format!("round{}", self.rounds);
        let round = Round {
            seed,
            game,
            dirs: (self.mounts.each_ref()).map(|mount| mount.join(&name)),
            daemons: self.daemons.clone(),
            sees_callers: self.sees_callers,
            call_max: self.call_max,
            board: self.stage.path("board"),
        };
        fs::create_dir(&round.dirs[0]).unwrap();
        match round.run(self.stage, time, starves) {
            Ok(diaries) => {
                let (calls, wait_max) = self.calls.entry(game).or_default();
                for diary in diaries {
                    *calls += diary.calls;
                    *wait_max = diary.wait_max.max(*wait_max);
                }
            }
            Err(why) => {
                println!("\nGLOCKWORK_SEED={seed} GLOCKWORK_GAME={game:?}: {why}");
                self.violations.push((seed, game));
            }
        }
        if self.violations.len() == VIOLATIONS_MAX {
            self.finish();
        } else if self.reported.elapsed() > SILENCE_MAX {
            self.report();
        }
    }

    /// Fails if any round has found a violation.
    pub(super) fn finish(&mut self) {
        self.report();
        let violations = &self.violations;
        assert!(violations.is_empty(), "violations in {violations:?}");
    }

    /// Checks that all space becomes free again while the mounts stay up. Each round has ended by removing its files.
    pub(super) fn check_free_space(&self) {
        for mount in &self.mounts {
            await_free_blocks(self.stage, mount, self.free_blocks);
        }
    }

    fn report(&mut self) {
        let (time, calls) = (self.started.elapsed(), &self.calls);
        println!("calls and longest waits after {time:.0?}: {calls:.1?}");
        self.reported = Instant::now();
    }
}
