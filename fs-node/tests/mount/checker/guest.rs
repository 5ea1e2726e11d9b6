//! Runs the coherence checker for two mounts in an emulated machine with an old kernel, which lacks some of the ways to
//! invalidate its caches. With `GLOCKWORK_LONG=1` it runs for ten minutes, beside the kernel's NFS server and client. A
//! *game* is one of the checker's random workloads, and a *stage* is a test cluster.

use std::time::{Duration, Instant};
use std::{env, thread};

use glockwork_testing::effort::is_long;

use super::nfs::{self, Export};
use super::round::Game;
use super::series::{Series, first_seed, number, plan};
use crate::direct::lost_reads::check_lost_reads;
use crate::direct::read_past_a_store;
use crate::ends::{MODES, compare};
use crate::last_page::{append_and_mark, every_append_during_a_write_back};
use crate::locks::directories::{check_directory_locks, has_programs};
use crate::memory::go_through;
use crate::old_kernel::run_in_guest;
use crate::site::{Site, together};
use crate::sizes::store_past_the_cached_end;
use crate::stage::{Mounted, Stage, outcome};

const WITH_NFS: &str = "GLOCKWORK_TEST_NFS";
/// The time for running each workload once. Booting, mounting and starting the programs take about as long again.
const SECONDS: u64 = 40;

#[test]
fn two_mounts_pass_on_an_old_kernel() {
    in_guest("two_mounts", check_inside);
}

#[test]
fn the_ends_of_files_are_right_on_an_old_kernel() {
    in_guest("the_ends", || {
        let (stage, mounts) = set_up(Duration::from_secs(900));
        every_append_during_a_write_back(&mounts);
        compare(&mounts[0].dir, &mounts[1].dir, &MODES);
        compare(&mounts[1].dir, &mounts[0].dir, &MODES[..1]);
        append_and_mark(&Site::new(&stage, &mounts, "site"), 100);
        store_past_the_cached_end(&Site::new(&stage, &mounts, "stores"), 100);
        stage.finish(mounts);
    });
}

#[test]
fn directory_locks_are_refused_on_an_old_kernel() {
    in_guest("directory_locks", || {
        check_directory_locks(&stage(Duration::from_secs(900)));
    });
}

#[test]
fn lost_reads_are_reported_on_an_old_kernel() {
    in_guest("lost_reads", || {
        let (stage, mounts) = set_up(Duration::from_secs(900));
        check_lost_reads(&stage, &mounts);
        stage.finish(mounts);
    });
}

/// `GLOCKWORK_SECONDS` sets its length. It prints the mounts' requests while one is slow.
#[test]
fn appends_beside_a_mapping_never_stall_on_an_old_kernel() {
    in_guest("appends_beside", || {
        let time = Duration::from_secs(number("GLOCKWORK_SECONDS").expect("the host sets it"));
        let ((stage, mounts), since) = (set_up(time), Instant::now());
        together::<2, _>(|thread, goes_on| match thread {
            0 => {
                for round in (0..u32::MAX).take_while(|_| since.elapsed() < time) {
                    println!("round {round} begins after {:.0?}", since.elapsed());
                    append_and_mark(&Site::new(&stage, &mounts, &round.to_string()), 100);
                }
            }
            _ => {
                while goes_on(true) {
                    thread::sleep(Duration::from_secs(30));
                    let lists = mounts
                        .each_ref()
                        .map(|it| outcome(stage.fs_node(&["requests"]).arg(&it.dir)).1)
                        .concat();
                    // The host gives up on a guest that prints nothing. The stage's watchdog ends a real stall.
                    println!("{} lines of requests", lists.lines().count());
                    let mut ages = lists
                        .lines()
                        .filter_map(|line| line.split_whitespace().next()?.parse::<f64>().ok());
                    if ages.any(|seconds| seconds > 5.0) {
                        println!("{lists}");
                    }
                }
            }
        });
        stage.finish(mounts);
    });
}

/// This kernel cannot evict unused inodes on request, so the daemon keeps them all.
#[test]
fn many_files_fit_into_a_small_cgroup_on_an_old_kernel() {
    in_guest("many_files", || {
        let stage = stage(Duration::from_secs(1500));
        let script = "mount -t cgroup2 none /sys/fs/cgroup; echo +memory >/sys/fs/cgroup/cgroup.subtree_control";
        stage.sh(&stage.path(""), script);
        // That is twice what fills the caches. An emulated machine makes only some dozen files a second.
        go_through(&stage, 10_000, 64);
    });
}

/// Runs the test of this file whose name begins with `test` again in a guest, where it calls `inside`.
fn in_guest(test: &str, inside: fn()) {
    let seconds =
        number("GLOCKWORK_SECONDS").unwrap_or_else(|| if is_long() { 600 } else { SECONDS });
    let (seed, game) = (first_seed(), env::var("GLOCKWORK_GAME").unwrap_or_default());
    let mut variables =
        format!("GLOCKWORK_SEED={seed} GLOCKWORK_SECONDS={seconds} GLOCKWORK_GAME={game}");
    let mut modules: &[&str] = &[];
    if is_long() {
        modules = &nfs::MODULES;
        variables += &format!(" {WITH_NFS}=1");
    }
    let test = format!("checker::guest::{test}");
    run_in_guest(&test, modules, &variables, inside);
}

fn stage(time: Duration) -> Stage {
    Stage::with(plan(time)).expect("FUSE")
}

fn set_up(time: Duration) -> (Stage, [Mounted; 2]) {
    let stage = stage(time);
    let mounts = [
        stage.mount("one", &[]),
        stage.mount("other", &["--async-direct-io"]),
    ];
    assert!(mounts.iter().all(has_programs));
    (stage, mounts)
}

/// Runs in the guest. Starting anything takes seconds there, so it runs few rounds, all on one cluster.
fn check_inside() {
    let time = Duration::from_secs(number("GLOCKWORK_SECONDS").expect("the host sets it"));
    let (stage, mounts) = set_up(time);
    read_past_a_store(&Site::new(&stage, &mounts, "site"));
    let mut series = Series::on(&stage, &mounts);
    let nfs = env::var_os(WITH_NFS).map(|_| Export::start(&stage, &mounts));
    let (start, part) = (Instant::now(), time.min(Duration::from_secs(SECONDS)) / 10);
    while start.elapsed() < time {
        // Old kernels differ most in how write-back meets an invalidation.
        series.play(Game::Stores, 3 * part, false);
        series.play(Game::Stores, 2 * part, true);
        for game in [
            Game::Locks,
            Game::Turns,
            Game::Appends,
            Game::Words,
            Game::Names,
            Game::Crowd,
        ] {
            let starves = series.seed.is_multiple_of(2);
            series.play(game, part, starves);
        }
    }
    series.finish();
    // The programs of the checker ignore the result of `close`.
    assert!(!mounts.iter().any(|it| it.log().contains("lost its data")));
    // The NFS client has files of its own.
    if nfs.is_none() {
        series.check_free_space();
    }
    nfs.into_iter().for_each(Export::finish);
    stage.finish(mounts);
}
