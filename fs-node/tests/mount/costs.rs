//! Bounds the cost per file of common workloads, in counts that do not depend on the machine's speed: round trips to
//! the lock server, journal commits and FUSE requests. A *site* is one directory seen through two mounts, and a *side*
//! selects the mount.
//!
//! The bounds leave room for a node's periodic work.

use std::fs::{self, File};

use glockwork_testing::net::{free_address, get};
use glockwork_testing::wait::until;

use crate::site::{Site, together};
use crate::stage::{Mounted, Stage, has_linux, is_linux_before, run};

const FILES: u64 = 600;

const ROUND_TRIPS: &str = "glock_round_trips_total";
const COMMITS: &str = "log_flushes_total";
const REQUESTS: &str = "mount_requests_total";
pub(crate) const READS: &str = "mount_requests_total{kind=\"read\"}";

/// The metrics of two mounts.
pub(crate) struct Meters([String; 2]);

impl Meters {
    pub(crate) fn on_pair(stage: &Stage, flags: &[&str]) -> (Self, [Mounted; 2]) {
        let meters = Self::new();
        let mounts = [0, 1].map(|side| meters.mount(stage, side, flags));
        (meters, mounts)
    }

    pub(crate) fn new() -> Self {
        Self([free_address(), free_address()])
    }

    pub(crate) fn mount(&self, stage: &Stage, side: usize, flags: &[&str]) -> Mounted {
        stage.mount(
            ["one", "other"][side],
            &[flags, &["--http-listen", &self.0[side]]].concat(),
        )
    }

    /// Sums a side's samples whose names begin with `metric`.
    pub(crate) fn read(&self, side: usize, metric: &str) -> u64 {
        let (all, name) = (
            get(&self.0[side], "/metrics").unwrap(),
            format!("glockwork_node_{metric}"),
        );
        let samples = all.lines().filter(|line| line.starts_with(&name));
        samples
            .map(|line| line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap())
            .sum()
    }

    /// Runs `work`, and checks that it has raised each of a side's metrics by its bound at most.
    #[track_caller]
    pub(crate) fn bound(&self, side: usize, bounds: &[(&str, u64)], work: impl FnOnce()) {
        let before = Vec::from_iter(bounds.iter().map(|(metric, _)| self.read(side, metric)));
        work();
        for (&(metric, most), before) in bounds.iter().zip(before) {
            let cost = self.read(side, metric) - before;
            println!("{metric}: {cost} of {most}");
            assert!(cost <= most, "{metric}: {cost} is more than {most}");
            assert!(self.read(side, metric) > 0, "{metric} has no sample");
        }
    }
}

pub(crate) fn on_metered_mounts(flags: &[&str], workload: impl FnOnce(&Site<'_>, &Meters)) {
    let Some(stage) = Stage::new() else { return };
    let (meters, mounts) = Meters::on_pair(&stage, flags);
    workload(&Site::new(&stage, &mounts, "site"), &meters);
    stage.finish(mounts);
}

fn fill(site: &Site<'_>, side: usize, prefix: &str) {
    for number in 0..FILES {
        fs::write(site.path(side, &format!("{prefix}{number}")), [1; 5000]).unwrap();
    }
}

/// Returns how often the kernel asks for a directory's attributes because of the changes to its files' names. Linux 6.18
/// forgets the permissions at each such change, and 7.3 keeps them (`fuse_dir_changed`).
fn searches() -> u64 {
    if is_linux_before(7, 3) { FILES } else { 0 }
}

#[test]
fn a_new_file_costs_no_round_trip_and_no_commit() {
    on_metered_mounts(&[], |site, meters| {
        let bounds = [
            (ROUND_TRIPS, FILES / 3),
            (COMMITS, FILES / 10),
            (REQUESTS, 15 * FILES / 2 + searches()),
        ];
        meters.bound(0, &bounds, || fill(site, 0, "file"));
    });
}

#[test]
fn ls_l_on_the_other_node_batches_its_lock_requests() {
    on_metered_mounts(&[], |site, meters| {
        fill(site, 0, "file");
        meters.bound(
            1,
            &[(ROUND_TRIPS, FILES / 3), (REQUESTS, 9 * FILES / 2)],
            || {
                assert_eq!(
                    site.sh(1, "ls -l | grep -c ' 5000 '").trim(),
                    FILES.to_string()
                );
            },
        );
    });
}

/// `rsync` and `git status` know the names already.
#[test]
fn stat_of_each_file_without_a_listing_batches_its_lock_requests() {
    on_metered_mounts(&[], |site, meters| {
        let name = |number| format!("{}/{number}", number / 100);
        for number in 0..FILES {
            fs::create_dir_all(site.path(0, &name(number)).parent().unwrap()).unwrap();
            fs::write(site.path(0, &name(number)), [1; 5000]).unwrap();
        }
        meters.bound(1, &[(ROUND_TRIPS, FILES / 3)], || {
            for number in 0..FILES {
                let found = fs::metadata(site.path(1, &name(number)));
                assert_eq!(found.unwrap().len(), 5000);
            }
        });
    });
}

#[test]
fn polling_a_few_files_does_not_lock_their_neighbours() {
    on_metered_mounts(&[], |site, meters| {
        site.sh(0, "touch $(seq 100)");
        meters.bound(1, &[("lock_messages_total", 50)], || {
            for number in (1..=5).cycle().take(200) {
                fs::metadata(site.path(1, &number.to_string())).unwrap();
            }
        });
    });
}

#[test]
fn a_first_read_on_the_other_node_costs_one_round_trip() {
    on_metered_mounts(&[], |site, meters| {
        fill(site, 0, "file");
        site.sh(1, "ls -l");
        meters.bound(
            1,
            &[(ROUND_TRIPS, 3 * FILES / 2), (COMMITS, FILES / 10)],
            || {
                site.sh(1, "cat file* >/dev/null");
            },
        );
    });
}

#[test]
fn a_listing_that_stats_few_files_does_not_lock_the_rest() {
    on_metered_mounts(&[], |site, meters| {
        fill(site, 0, "file");
        meters.bound(1, &[("lock_messages_total", FILES / 4)], || {
            for entry in fs::read_dir(site.path(1, "")).unwrap().take(3) {
                assert_eq!(entry.unwrap().metadata().unwrap().len(), 5000);
            }
        });
    });
}

#[test]
fn a_listing_prefetches_at_most_four_locks_for_each_file_that_it_stats() {
    on_metered_mounts(&[], |site, _| {
        fill(site, 0, "file");
        let locks = || {
            run(&mut site.stage.dlm(&["locks"]))
                .matches("other")
                .count()
        };
        let mut listing = fs::read_dir(site.path(1, "")).unwrap();
        let (before, used) = (locks(), 22);
        for entry in listing.by_ref().take(used) {
            entry.unwrap().metadata().unwrap();
        }
        let taken = locks().saturating_sub(before);
        assert!((2 * used..=5 * used).contains(&taken), "{taken}");
    });
}

#[test]
fn removals_on_the_other_node_batch_their_lock_requests() {
    on_metered_mounts(&[], |site, meters| {
        site.sh(0, "mkdir tree");
        fill(site, 0, "tree/file");
        // The node frees the files in the background, which takes up to two round trips for each if it keeps up.
        meters.bound(
            1,
            &[
                (ROUND_TRIPS, 5 * FILES / 2),
                (REQUESTS, 3 * FILES + searches()),
            ],
            || {
                site.sh(1, "rm -r tree");
            },
        );
    });
}

#[test]
fn two_nodes_that_fill_one_directory_do_not_commit_for_every_file() {
    on_metered_mounts(&["--hold-ms", "2000"], |site, meters| {
        meters.bound(0, &[(COMMITS, FILES / 4)], || {
            together::<2, _>(|side, _| fill(site, side, &format!("{side}.")));
        });
        assert_eq!(
            fs::read_dir(site.path(0, "")).unwrap().count() as u64,
            2 * FILES
        );
    });
}

#[test]
fn a_first_read_on_the_other_node_leaves_the_writers_pages_cached() {
    on_metered_mounts(&[], |site, meters| {
        site.sh(
            0,
            "head -c 1M /dev/urandom >file; cat file >/dev/null; touch -a -d 2020-01-01 file",
        );
        let before = meters.read(0, READS);
        site.sh(1, "cat file >/dev/null; cat file >/dev/null");
        site.read("file");
        assert_eq!(meters.read(0, READS), before);
    });
}

pub(crate) fn can_prune() -> bool {
    has_linux(6, 18)
}

#[test]
fn a_node_evicts_unused_inodes_above_its_limit() {
    if !can_prune() {
        return;
    }
    on_metered_mounts(&["--inodes-max", "100"], |site, meters| {
        site.sh(0, "echo text >open");
        let open = File::open(site.path(0, "open")).unwrap();
        fill(site, 0, "file");
        until("the eviction", || meters.read(0, "mount_inodes") <= 100);
        assert_eq!(std::io::read_to_string(open).unwrap(), "text\n");
        assert_eq!(site.read("file0"), [1; 5000]);
    });
}
