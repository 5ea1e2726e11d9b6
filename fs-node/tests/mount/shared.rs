//! Runs the test workloads of `contents.rs`, `names.rs` and `programs.rs` on two mounts of one volume: each alone, and
//! several at once while lock servers die. A *stage* is a test cluster. A *site* is a directory on both mounts.

use std::fs::{self, File};
use std::time::{Duration, Instant};
use std::{io, thread};

use glockwork_testing::effort::is_long;

use crate::site::{NO_HOLD, Site, on_two_mounts, on_two_mounts_with, together};
use crate::stage::{Plan, Stage};
use crate::{contents, names, programs};

type Workload = fn(&Site<'_>);

macro_rules! workloads {
    ($($module:ident::$name:ident($flags:expr),)*) => {
        const WORKLOADS: &[(&str, Workload)] = &[$((stringify!($name), $module::$name)),*];
        $(
            #[test]
            fn $name() {
                on_two_mounts_with($flags, $module::$name);
            }
        )*
    };
}

workloads! {
    contents::atomic_additions_all_count(&[]),
    contents::writes_and_stores_share_a_page(NO_HOLD),
    contents::appended_records_stay_whole(NO_HOLD),
    contents::readers_and_a_writer_take_turns(&[]),
    contents::writers_take_turns(&[]),
    contents::open_files_follow_the_other_node(&[]),
    contents::followers_of_a_log_read_no_zeros(&[]),
    contents::a_seek_finds_a_store_into_a_hole(&[]),
    names::changes_show_at_once(&[]),
    names::one_node_wins_each_name(NO_HOLD),
    names::a_replaced_file_is_never_missing(&[]),
    names::an_unlinked_file_stays_open_elsewhere(&[]),
    programs::fio_crosses_with_psync(&[]),
    programs::fio_crosses_with_libaio(&[]),
    programs::fio_crosses_with_io_uring(&[]),
    programs::sqlite_commits_with_a_journal(&[]),
    programs::sqlite_commits_with_a_write_ahead_log(&[]),
    programs::git_shares_a_repository(&[]),
}

#[test]
fn changes_show_at_once_without_the_name_cache() {
    on_two_mounts_with(&["--no-name-cache"], names::changes_show_at_once);
}

/// A node frees in the background, so a program that uses the file at once can be done before the first attempt.
#[test]
fn an_open_file_outlasts_all_attempts_of_its_remover_to_free_it() {
    let Some(stage) = Stage::new() else { return };
    let [one, other] = stage.pair(&[]);
    let text = "old ".repeat(5_000);
    for removal in ["rm file", "touch new; mv new file"] {
        fs::write(one.path("file"), &text).unwrap();
        let file = File::open(other.path("file")).unwrap();
        let given_up = stage.stop_at(&one, &["orphan-left-to-others"]);
        stage.sh(&one.dir, removal);
        given_up.await_arrival();
        drop(given_up);
        assert!(io::read_to_string(file).unwrap() == text, "{removal}");
    }
    stage.finish([one, other]);
}

#[test]
fn the_last_close_frees_an_unlinked_file() {
    on_two_mounts(names::the_last_close_frees_an_unlinked_file);
}

#[test]
fn a_reused_inode_number_is_a_new_file() {
    on_two_mounts(names::a_reused_inode_number_is_a_new_file);
}

#[test]
fn workloads_outlive_lock_servers() {
    if is_long() {
        outlive_servers::<{ WORKLOADS.len() + 1 }>(30, Duration::from_secs(20));
    } else {
        outlive_servers::<4>(1, Duration::from_secs(2));
    }
}

/// Repeats the first workloads, each on a thread, while the last thread kills one server in each period.
fn outlive_servers<const THREADS: usize>(kills: usize, period: Duration) {
    let plan = Plan {
        servers: 3,
        size: "1g",
        watchdog_seconds: 300 + kills as u64 * period.as_secs(),
        ..Plan::default()
    };
    let Some(stage) = Stage::with(plan) else {
        return;
    };
    let mounts = stage.pair(&[]);
    together::<THREADS, _>(|index, goes_on| {
        let (start, mut rounds) = (Instant::now(), 0);
        if index == THREADS - 1 {
            while rounds < kills && goes_on(false) {
                thread::sleep(period / 2);
                stage.crash_server(rounds % 3, || thread::sleep(period / 2));
                rounds += 1;
            }
            return println!("killed {rounds} servers in {:.0?}", start.elapsed());
        }
        let (name, workload) = WORKLOADS[index];
        while goes_on(rounds > 0) {
            workload(&Site::new(&stage, &mounts, name));
            fs::remove_dir_all(mounts[rounds % 2].path(name)).unwrap();
            rounds += 1;
        }
        println!("{name}: {rounds} rounds");
    });
    stage.finish(mounts);
}
