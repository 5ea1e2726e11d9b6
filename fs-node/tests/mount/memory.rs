//! Tests that a daemon in a small cgroup keeps within its memory. With `GLOCKWORK_LONG=1`, it has a million files in
//! 256 MiB. A *stage* is a test cluster.

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::Instant;

use glockwork_testing::effort::is_long;
use glockwork_testing::needs::{has, has_program};

use crate::costs::can_prune;
use crate::far::FarDisk;
use crate::stage::{Mounted, Plan, Stage};

const FILES_PER_DIRECTORY: usize = 1000;

/// A memory cgroup, which is removed when this is dropped.
struct Cgroup(PathBuf);

impl Cgroup {
    fn new(mib: usize) -> Option<Self> {
        let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let version_1 = own.lines().find_map(|it| it.split_once(":memory:"));
        // In version 2, a group with processes cannot have limited children.
        let (parent, limit) = match version_1 {
            Some((_, path)) => (
                format!("/sys/fs/cgroup/memory{path}"),
                "memory.limit_in_bytes",
            ),
            None => ("/sys/fs/cgroup".into(), "memory.max"),
        };
        let group = Self(format!("{parent}/glockwork-test-{}", std::process::id()).into());
        let made = fs::create_dir(&group.0).and_then(|()| {
            fs::metadata(group.0.join(limit))?;
            fs::write(group.0.join(limit), format!("{mib}M"))
        });
        has("cgroup", made).then_some(group)
    }

    fn mount(&self, stage: &Stage, flags: &[&str]) -> Mounted {
        let (inner, mut command) = (
            stage.mount_command("one", &stage.volume, flags),
            stage.command("sh"),
        );
        command.args(["-ec", r#"echo $$ >"$0/cgroup.procs"; exec "$@""#]);
        command
            .arg(&self.0)
            .arg(inner.get_program())
            .args(inner.get_args());
        stage.mount_by("one", &mut command)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

fn anonymous_kib(mount: &Mounted) -> usize {
    let status = fs::read_to_string(format!("/proc/{}/status", mount.pid())).unwrap();
    let line = status.lines().find_map(|it| it.strip_prefix("RssAnon:"));
    line.unwrap()
        .trim()
        .trim_end_matches(" kB")
        .parse()
        .unwrap()
}

/// Makes, lists and removes `files` empty files under a daemon with `mib` MiB, and prints its memory.
pub(crate) fn go_through(stage: &Stage, files: usize, mib: usize) {
    let Some(group) = Cgroup::new(mib) else {
        return;
    };
    let (one, start) = (group.mount(stage, &[]), Instant::now());
    let pass = |verb: &str, work: &dyn Fn(PathBuf)| {
        let mut most = 0;
        for done in (FILES_PER_DIRECTORY..=files).step_by(FILES_PER_DIRECTORY) {
            work(one.path(done.to_string()));
            most = most.max(anonymous_kib(&one));
            if done.is_multiple_of(files / 10) {
                println!(
                    "{:5.0?}: {done} files {verb}, in up to {most} KiB",
                    start.elapsed()
                );
            }
        }
    };
    pass("made", &|directory| {
        fs::create_dir(&directory).unwrap();
        for number in 0..FILES_PER_DIRECTORY {
            File::create_new(directory.join(format!("file{number}"))).unwrap();
        }
    });
    pass("listed", &|directory| {
        let entries = fs::read_dir(directory).unwrap();
        let files = entries.filter(|it| it.as_ref().unwrap().metadata().unwrap().is_file());
        assert_eq!(files.count(), FILES_PER_DIRECTORY);
    });
    pass("removed", &|directory| {
        fs::remove_dir_all(directory).unwrap()
    });
    stage.finish([one]);
}

#[test]
fn many_files_fit_into_a_small_cgroup() {
    let (files, mib) = if is_long() {
        (1_000_000, 256)
    } else {
        (20_000, 64)
    };
    if is_long() && !can_prune() {
        return;
    }
    let plan = Plan {
        size: if is_long() { "8g" } else { "256m" },
        watchdog_seconds: 600 + files as u64 / 200,
        ..Plan::default()
    };
    if let Some(stage) = Stage::with(plan) {
        go_through(&stage, files, mib);
    }
}

#[test]
fn deep_queues_of_large_requests_fit_a_small_daemon() {
    let Some(group) = Cgroup::new(192).filter(|_| has_program("fio", "fio --version")) else {
        return;
    };
    let Some(mut stage) = Stage::small() else {
        return;
    };
    let _disk = FarDisk::for_stage(&mut stage, "1g", &["-j2", "-J8"]);
    let mount = group.mount(&stage, &["--async-direct-io"]);
    stage.sh(&mount.dir, "fallocate -l 128m image
        for way in randread randwrite; do
            fio --name=j --filename=image --rw=$way --bs=1m --direct=1 --ioengine=libaio --iodepth=128 --numjobs=4
        done");
    stage.finish([mount]);
}
