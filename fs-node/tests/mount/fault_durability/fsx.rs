//! Runs fsx on the simulated disk with a volatile write cache (`disk.rs`), and simulates a power failure in the middle
//! of a second run.

use std::fs;
use std::process::Stdio;

use glockwork_testing::needs::has_program;
use glockwork_testing::seeds;
use glockwork_testing::wait::until;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use rustix::process::Signal;

use super::disk::Disk;
use crate::stage::{Plan, Stage, run};

const SETTINGS: &str =
    "flen = 4000000\n[weights]\nfsync = 1\nposix_fallocate = 2\npunch_hole = 2\n";

#[test]
fn what_fsx_has_synced_outlasts_a_power_cut() {
    let plan = Plan {
        watchdog_seconds: 1200,
        ..Plan::default()
    };
    let Some(stage) = Stage::with(plan).filter(|_| has_program("fsx", "fsx --version")) else {
        return;
    };
    let seed = seeds::one_or(std::process::id().into());
    let (disk, mut random) = (Disk::new(&stage), StdRng::seed_from_u64(seed));
    fs::write(stage.path("fsx.toml"), SETTINGS).unwrap();
    let mount = || {
        let mut command =
            stage.mount_command("one", &stage.volume, &["--allow-faults", "--wait", "90"]);
        stage.mount_by("one", command.env("GLOCKWORK_UNFLUSHED", &disk.records))
    };
    let fsx = |file: &str, seed: u32| {
        let mut command = stage.command("fsx");
        command.args(["-f", "fsx.toml", "-P", ".", "-S", &seed.to_string(), file]);
        command
    };
    let mut one = mount();
    for eighths in [8, 6, 4, 2] {
        run(fsx("one/done", random.random()).args(["-N", "1000"]));
        stage.sh(&one.dir, "sync done .");
        let synced = fs::read(one.path("done")).unwrap();
        let mut cut = fsx("one/cut", random.random())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        until("fsx is at work", || {
            fs::metadata(one.path("cut")).is_ok_and(|it| it.len() > 0)
        });
        until("the disk has cached writes", || {
            one.signal(Signal::STOP);
            let has_some = disk.unflushed().len() > 1;
            if !has_some {
                one.signal(Signal::CONT);
            }
            has_some
        });
        stage.bury(one);
        cut.wait().unwrap();
        disk.drop_cache(eighths, &mut random);
        one = mount();
        assert!(
            fs::read(one.path("done")).unwrap() == synced,
            "GLOCKWORK_SEED={seed}"
        );
    }
    stage.finish([one]);
}
