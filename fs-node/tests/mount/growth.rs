//! Tests `fs-node grow` and `fs-node add-journals`, on mounted and unmounted volumes. A *stage* is a test cluster.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::thread;

use dlm_locks::{Client, ClusterOptions, ConnectOptions};
use glockwork_testing::needs::has;
use glockwork_testing::programs::program;
use glockwork_testing::wait::until;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::stage::{LOCKSPACE, Stage, fails, open_to_write, run, succeeds};

/// Replaces the stage's volume by one of `mib` MiB with this number of journals.
pub(crate) fn make_volume(stage: &Stage, journals: &str, mib: u64) {
    fs::remove_file(&stage.volume).unwrap();
    let mut mkfs = stage.fs_node(&["mkfs", "-q", "-j", journals, "-J", "8", "-t"]);
    mkfs.arg(format!("test:{LOCKSPACE}"));
    run(mkfs.arg(&stage.volume).arg(format!("{mib}m")));
}

pub(crate) fn enlarge(path: &Path, mib: u64) {
    open_to_write(path).set_len(mib << 20).unwrap();
}

pub(crate) fn try_size_mib(dir: &Path) -> std::io::Result<u64> {
    let numbers = rustix::fs::statvfs(dir)?;
    // `statfs` leaves out the reserve, which is 1/32 of a small volume.
    Ok((numbers.f_blocks * numbers.f_frsize / 31 * 32) >> 20)
}

fn size_mib(dir: &Path) -> u64 {
    try_size_mib(dir).unwrap()
}

#[test]
fn a_full_volume_grows_and_gets_a_journal_for_a_third_node() {
    let Some(stage) = Stage::new() else {
        return;
    };
    make_volume(&stage, "2", 32);
    let (Some(first), Some(second)) = (stage.device(), stage.device()) else {
        return;
    };
    let one = stage.mount_from("one", &first.path, &["--quota", "on"]);
    let other = stage.mount_from("other", &second.path, &["--quota", "on"]);
    stage.sh(&one.dir, "! cat /dev/zero > full 2> /dev/null; sync full");
    fails(&mut stage.fs_node(&["add-journals", "one"]), 1, "are free");

    enlarge(&stage.volume, 128);
    run(stage.command("losetup").arg("-c").arg(&first.path));
    let mut grow = stage.fs_node(&["grow", "one"]);
    fails(&mut grow, 1, "other does not see the device's new size");
    run(stage.command("losetup").arg("-c").arg(&second.path));
    assert_eq!(run(&mut grow), "the volume has grown from 32 to 128 MiB\n");
    assert_eq!([size_mib(&one.dir), size_mib(&other.dir)], [127, 127]);
    stage.sh(&other.dir, "seq 300000 > other");
    stage.sh(&one.dir, "seq 300000 | cmp - other; rm other");

    let flags = ["--quota", "on"];
    let third = thread::scope(|scope| {
        let mounting = scope.spawn(|| stage.mount("third", &flags));
        until("the mount says what it needs", || {
            let log = fs::read_to_string(stage.path("third.log"));
            log.is_ok_and(|log| log.contains("fs-node add-journals"))
        });
        // Given a device, the command finds its mount on this host.
        let said = run(stage.fs_node(&["add-journals"]).arg(&first.path));
        assert_eq!(said, "the volume has 3 journals now\n");
        mounting.join().unwrap()
    });
    // Only a node that was mounted all along is left to replay the new journal.
    one.unmount();
    stage.sh(
        &third.dir,
        "mkdir new; seq 300000 > new/file; sync new/file new .",
    );
    stage.bury(third);
    stage.sh(&other.dir, "seq 300000 | cmp - new/file; rm -r new full");
    stage.finish([other]);
    let said = run(stage
        .fs_node(&["quotacheck", "--dry-run"])
        .arg(&stage.volume));
    assert!(said.starts_with("0 of"), "{said}");
}

#[test]
fn growth_is_refused_beside_a_node_of_an_older_version() {
    let Some(stage) = Stage::small() else { return };
    let one = stage.mount("one", &[]);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    // To the others, a node of an earlier version is a session that has only opened the volume's lockspace.
    let old = runtime.block_on(async {
        let (servers, name) = (stage.servers(), "old".into());
        let client = Client::connect(ConnectOptions { servers, name }).await;
        let options = ClusterOptions {
            replayed: true,
            ..ClusterOptions::default()
        };
        let client = client.unwrap();
        client.lockspace_with(LOCKSPACE, options).await.unwrap()
    });
    enlarge(&stage.volume, 96);
    let commands = [["grow", "one"], ["add-journals", "one"]];
    thread::scope(|scope| {
        for words in commands {
            let mut command = stage.fs_node(&words);
            scope.spawn(move || fails(&mut command, 1, "old runs an earlier version"));
        }
    });
    assert_eq!(size_mib(&one.dir), 63);
    runtime.block_on(old.client().clone().close());
    let said = commands.map(|words| run(&mut stage.fs_node(&words)));
    assert!(said[0].contains("to 96 MiB") && said[1].contains("4 journals"));
    stage.finish([one]);
}

#[test]
fn an_unmounted_volume_grows_and_bad_requests_change_nothing() {
    let Some(stage) = Stage::small() else { return };
    let said = |words: &[&str]| run(&mut stage.fs_node(words));
    assert!(said(&["grow", "volume"]).contains("fills its device of 64 MiB"));
    enlarge(&stage.volume, 400);
    for (words, code, why) in [
        (&["grow", "nowhere"][..], 1, "cannot be found"),
        (&["grow", "."], 1, "no volume is mounted there"),
        (&["grow", "--size", "100", "volume"], 2, "such as 20g"),
        (&["grow", "--size", "32m", "volume"], 1, "cannot shrink"),
        (&["grow", "--size", "1g", "volume"], 1, "has only 400 MiB"),
        (&["add-journals", "-j", "0", "volume"], 2, "1..=1023"),
        (&["add-journals", "-J", "4", "volume"], 2, "8m to 1g"),
        (&["add-journals", "-J", "64", "volume"], 1, "are free"),
    ] {
        fails(&mut stage.fs_node(words), code, why);
    }
    assert!(said(&["grow", "--size", "80m", "volume"]).contains("from 64 to 80 MiB"));
    assert!(said(&["grow", "volume"]).contains("from 80 to 400 MiB"));
    assert!(said(&["add-journals", "-j", "2", "-J", "9", "volume"]).ends_with("5 journals now\n"));
    stage.fsck();

    let reader = stage.mount("reader", &["-o", "ro"]);
    fails(&mut stage.fs_node(&["grow", "reader"]), 1, "read-only");
    let Some(device) = stage.device() else { return };
    let mut beside = stage.fs_node(&["grow"]);
    fails(beside.arg(&device.path), 1, "one of its mount points");
    stage.finish([reader]);
}

/// A write with its offset, or `None` for a flush.
type Event = Option<(u64, Vec<u8>)>;

/// Runs a command on the volume, and returns the writes and flushes of all its threads.
fn record(stage: &Stage, command: &str) -> Vec<Event> {
    let mut strace = stage.command("strace");
    strace.args(["-fqq", "-xx", "-s", "2000000", "-o", "calls", "-y"]);
    // Without AIO, each write of a batch is a call of its own.
    strace.args([
        "--trace=pwritev,fdatasync,io_setup",
        "--inject=io_setup:error=EAGAIN",
        "--signal=none",
    ]);
    run(strace.arg(program("fs-node")).args([command, "volume"]));
    let calls = fs::read_to_string(stage.path("calls")).unwrap();
    let volume = String::from_iter("/volume".bytes().map(|byte| format!("\\x{byte:02x}"))) + ">";
    let calls = calls.lines().filter(|line| line.contains(&volume));
    let event = |line: &str| {
        let [_, data, rest] = line.split('"').collect::<Vec<_>>()[..] else {
            assert!(line.contains("fdatasync"), "{line:.200}");
            return None;
        };
        let offset = rest
            .split_once("], 1, ")
            .unwrap()
            .1
            .split([')', ' '])
            .next();
        let byte = |at: usize| u8::from_str_radix(&data[at + 2..at + 4], 16).unwrap();
        let data = (0..data.len()).step_by(4).map(byte).collect();
        Some((offset.unwrap().parse().unwrap(), data))
    };
    calls.map(event).collect()
}

/// Crashes a command after each of its writes, and cuts the power before each of its flushes. The next node must leave
/// a sound volume. Its output or that of `inspect` must contain one of `results`: the old state or the new one.
fn crash_everywhere(command: &str, results: [&str; 2]) {
    let Some(stage) = Stage::small() else { return };
    let traces = succeeds(Command::new("strace").args(["-o", "/dev/null", "true"]));
    if !has("strace", traces.then_some(()).ok_or("strace cannot trace")) {
        return;
    }
    make_volume(&stage, "1", 32);
    let mut before = fs::read(&stage.volume).unwrap();
    before.truncate(before.iter().rposition(|&byte| byte != 0).unwrap() + 1);
    // At 11 GiB, the resource group index no longer fits into its inode's block.
    let mib = if command == "grow" { 11 << 10 } else { 32 };
    enlarge(&stage.volume, mib);
    let events = record(&stage, command);
    let (mut random, mut flushed) = (StdRng::seed_from_u64(1), 0);
    let (mut seen, mut is_durable) = ([false; 2], false);
    for (end, event) in events.iter().enumerate() {
        // The headers of new groups are all alike, and no node reads them yet.
        if event.as_ref().is_some_and(|(at, _)| *at > 512 << 20) {
            continue;
        }
        let file = File::create(&stage.volume).unwrap();
        file.write_all_at(&before, 0).unwrap();
        file.set_len(mib << 20).unwrap();
        for (nth, write) in events[..=end].iter().enumerate() {
            let Some((at, data)) = write else { continue };
            let is_safe = event.is_some() || nth < flushed;
            let piece = if is_safe { data.len() } else { 512 };
            for (at, bytes) in (*at..).step_by(piece).zip(data.chunks(piece)) {
                if is_safe || random.random() {
                    file.write_all_at(bytes, at).unwrap();
                }
            }
        }
        println!("after event {end} of {}", events.len());
        let mut said = run(&mut stage.fs_node(&["grow", "--no-cluster-check", "volume"]));
        said += &run(&mut stage.fs_node(&["inspect", "--no-cluster-check", "volume"]));
        let result = results.iter().position(|words| said.contains(words));
        seen[result.unwrap_or_else(|| panic!("{said}"))] = true;
        assert!(result == Some(1) || !is_durable, "a durable change is gone");
        if event.is_none() {
            (flushed, is_durable) = (end, seen[1]);
        }
        stage.fsck();
    }
    assert_eq!(seen, [true; 2]);
}

#[test]
fn growing_survives_a_crash_at_every_write() {
    crash_everywhere("grow", ["from 32 to 11264 MiB", "of 11264 MiB already"]);
}

#[test]
fn adding_a_journal_survives_a_crash_at_every_write() {
    crash_everywhere("add-journals", ["journals      1,", "journals      2,"]);
}
