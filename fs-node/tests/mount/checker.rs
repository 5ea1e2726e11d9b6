//! The coherence checker for two mounts of one volume: random programs run on both at once, and may see only what one
//! local filesystem could show. A *stage* is a test cluster.
//!
//! Each program makes its calls natively, as a 32-bit program or through io_uring. No call may take longer than 30 s,
//! or than 5 s in a long run without stalls. At the end all files are removed, and the free space must return to its
//! starting value while the mounts stay up.
//!
//! A run is a series of *rounds*. Each has its own seed and plays one *game*, which is a workload in `checker/`.
//! Counters outside the volume show which calls had ended before another began. *Starved* rounds stall threads at
//! random. The checker allows only these deviations, which the kernel forces on a mount:
//!
//! - `sendfile`, `splice`, `copy_file_range`, `RWF_APPEND` and mappings send no request to the FUSE daemon. They may
//!   use an old size until a lock, read, `stat`, `open` or page fault of that file on their mount.
//! - A change of a file also begins with the cached size. If another node has resized the file and nothing has
//!   refreshed that size, a read on the same mount may see zeros until the change returns:
//!   - If the other node has truncated the file, the zeros lie past the new end. A concurrent page fault does not
//!     refresh the size.
//!   - If it has extended the file and the change is a write past the old end, the zeros lie in the old last page and
//!     in the first page written.
//! - A write that begins before its kernel knows of another node's truncation may fail with `EINTR`, or be short. It
//!   can be retried.
//! - Since Linux 6.17, a write that extends the last page may also fail with `EINTR` if the file is changed through a
//!   mapping and the daemon cannot read the write's buffer (`docs/mount-semantics.md`, "Extending a mapped file").
//! - The file position after an append may be wrong.
//! - A rename may fail because of its target although its source is gone by then, since the kernel looks the two up one
//!   after the other. Such a rename changes nothing.
//! - A call may give `ESTALE` if the other mount has changed its name, and changes it again during the call, because
//!   the kernel repeats a call only once. Such a call changes nothing. The run's output shows each case.
//!
//! | variable | effect |
//! |---|---|
//! | `GLOCKWORK_SEED=7` | begins with that round, and repeats its choices, though not its timing |
//! | `GLOCKWORK_AGAIN=1` | plays the same round again and again |
//! | `GLOCKWORK_LONG=1` | runs for an hour on the mounts: a quarter idle, half starved, and a quarter with daemons that cannot see their callers' threads; and ten minutes with `--async-direct-io` |
//! | `GLOCKWORK_SECONDS=100` | runs each test for that long |
//! | `GLOCKWORK_GAME=Names` | plays only that game |
//! | `GLOCKWORK_THREADS=30` | gives each reader of the game `Crowd` that many threads, instead of 300 |
//! | `GLOCKWORK_LOUD=1` | shows all the calls that the programs remember before a violation |

mod appends;
pub(crate) mod calls;
mod crowd;
mod guest;
mod names;
mod nfs;
mod order;
mod program;
mod round;
pub(crate) mod series;
mod shortage;
mod starver;
mod turns;
mod versions;
mod ways;
mod words;

use std::fs;
use std::time::{Duration, Instant};

use glockwork_testing::effort::is_long;
use glockwork_testing::wait::until;

use self::round::Game;
use self::series::{Series, number, plan};
use crate::stage::{Mounted, Plan, Stage, has_root, run, succeeds, umount};

/// The seed of a round picks its game from these.
const GAMES: [Game; 10] = [
    Game::Locks,
    Game::Names,
    Game::Turns,
    Game::Stores,
    Game::Appends,
    Game::Locks,
    Game::Names,
    Game::Turns,
    Game::Words,
    Game::Crowd,
];

#[test]
fn a_local_directory_passes() {
    round::play_if_asked();
    let time = time(6, 60);
    let Some(stage) = Stage::with(plan(time)) else {
        return;
    };
    let [local, one, other] = ["local", "one", "other"].map(|name| stage.path(name));
    fs::create_dir(&local).unwrap();
    let dirs = [one, other];
    for dir in &dirs {
        fs::create_dir(dir).unwrap();
        run(stage.command("mount").arg("--bind").args([&local, dir]));
    }
    let mut series = Series::new(&stage, dirs.clone(), Vec::new());
    play(&mut series, time / 2, false);
    play(&mut series, time / 2, true);
    series.finish();
    dirs.iter().for_each(|dir| umount(dir));
}

#[test]
fn two_mounts_pass() {
    check_mounts(time(12, 900), false, |stage| stage.pair(&[]));
}

#[test]
fn two_starved_mounts_pass() {
    check_mounts(time(20, 1800), true, |stage| stage.pair(&[]));
}

#[test]
fn two_starved_mounts_that_see_no_caller_pass() {
    check_mounts(time(12, 900), true, |stage| stage.unseeing_pair(&[]));
}

#[test]
fn two_mounts_with_async_direct_io_pass() {
    check_mounts(time(12, 600), false, |stage| {
        stage.pair(&["--async-direct-io"])
    });
}

#[test]
fn two_mounts_of_a_volume_that_keeps_running_full_pass() {
    check_shortage(|stage| stage.pair(&[]));
}

#[test]
fn two_mounts_that_see_no_caller_pass_under_a_quota() {
    check_shortage(|stage| {
        let mounts = stage.unseeing_pair(&["--quota", "on"]);
        let mut limit = stage.dlm(&["node", "set-quota", "one", "--limit", "2m", "--user"]);
        limit.arg(shortage::OWNER.to_string());
        until("the node takes orders", || succeeds(&mut limit));
        mounts
    });
}

/// Plays until the time is over and enough writes have found no room.
fn check_shortage(mount: fn(&Stage) -> [Mounted; 2]) {
    let time = time(6, 120);
    let small = || {
        Stage::with(Plan {
            size: "48m",
            ..plan(time)
        })
    };
    let Some(stage) = has_root("only root may give files away")
        .then(small)
        .flatten()
    else {
        return;
    };
    let mounts = mount(&stage);
    let (mut series, start, mut refused) = (Series::on(&stage, &mounts), Instant::now(), 0);
    let mut round_time = Duration::from_secs(6);
    while refused < 20 || start.elapsed() < time {
        series.play(Game::Shortage, round_time, false);
        series.finish();
        refused += shortage::refused_writes(&stage.path("board"));
        // Each round begins with empty files, so on a slow machine a short one never uses the room up.
        if refused < 20 {
            round_time *= 2;
        }
    }
    series.check_free_space();
    stage.finish(mounts);
}

fn time(short_seconds: u64, long_seconds: u64) -> Duration {
    let usual = if is_long() {
        long_seconds
    } else {
        short_seconds
    };
    Duration::from_secs(number("GLOCKWORK_SECONDS").unwrap_or(usual))
}

fn check_mounts(time: Duration, starves: bool, mount: fn(&Stage) -> [Mounted; 2]) {
    let Some(stage) = Stage::with(plan(time)) else {
        return;
    };
    let mounts = mount(&stage);
    let mut series = Series::on(&stage, &mounts);
    // Only a long run has the machine to itself.
    if is_long() && !starves {
        series.call_max = Duration::from_secs(5);
    }
    play(&mut series, time, starves);
    series.finish();
    series.check_free_space();
    stage.finish(mounts);
}

/// Plays rounds until the time is over and each game has had its turn.
fn play(series: &mut Series<'_>, time: Duration, starves: bool) {
    let round_time = (time / 12).min(Duration::from_secs(if starves { 3 } else { 1 }));
    let (start, mut rounds) = (Instant::now(), 0);
    while rounds < GAMES.len() || start.elapsed() < time {
        series.play(
            GAMES[series.seed as usize % GAMES.len()],
            round_time,
            starves,
        );
        rounds += 1;
    }
}
