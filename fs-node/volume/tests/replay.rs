//! Compares `fs-node replay` with the kernel's journal replay, on recorded gfs2 images that Linux left dirty.

use std::path::Path;

use fs_core::gfs2::journal::Journal;
use fs_core::gfs2::{Blocks, System};
use glock_core::GlockName;
use glockwork_testing::effort::sample;
use glockwork_testing::{gfs2_utils, recorded};
use glockwork_volume::replay::{JournalState, Overlay, Replay, Report, look};
use glockwork_volume::{Access, Device};

fn run(path: &Path, dry_run: bool, json: bool) -> String {
    let replay = Replay {
        image: path.into(),
        dry_run,
        json,
    };
    let mut out = Vec::new();
    replay.run(&mut out).expect("a replay");
    String::from_utf8(out).expect("a text")
}

/// Finds the journals. The comparison skips their blocks, because we and the kernel write different headers to a
/// journal after replaying it.
fn journals(device: &Device) -> Vec<Journal> {
    let system = System::find(device, device.superblock()).expect("the system's files");
    let journals = system.journals.iter();
    journals
        .map(|&files| Journal::find(device, files).expect("a journal"))
        .collect()
}

/// Parses the kernel's log: for each replay, how many block copies it found and how many it wrote.
fn logged(expected: &serde_json::Value) -> Vec<(u64, u64)> {
    let lines = expected["walk_dmesg"].as_array().expect("lines").iter();
    let lines = lines.filter_map(|line| {
        line.as_str()?
            .split_once(": Replayed ")?
            .1
            .split_once(" of ")
    });
    let number = |text: &str| text.trim_end_matches(" blocks").parse().expect("a number");
    lines
        .map(|(written, found)| (number(found), number(written)))
        .collect()
}

fn replays_as_the_kernel(volume: &str) {
    let before = recorded::image(volume);
    let wanted = recorded::replayed(volume, &before);
    let expected = recorded::expected(volume);
    let directory = recorded::directory();
    let path = directory.path().join("image");
    recorded::write(&before, &path);

    let device = Device::find(&path, Access::Read).expect("a volume");
    let journals = journals(&device);
    let geometry = device.geometry();
    let bytes = geometry.block_bytes();
    let differs = |number: u64, block: &[u8]| {
        let at = number as usize * bytes;
        block != &wanted[at..at + bytes] && !journals.iter().any(|journal| journal.has(number))
    };
    let overlay = Overlay::new(device).expect("an overlay");
    let written = (0..).zip(before.chunks(bytes).zip(wanted.chunks(bytes)));
    let written = written.filter(|(_, (before, wanted))| before != wanted);
    let written = written.map(|(number, _)| number);
    let replayed = overlay.replays().iter().flat_map(|replay| replay.blocks());
    for number in written.chain(replayed) {
        let block = overlay.read(number, GlockName::inode(number));
        let block = block.expect("a block");
        assert!(
            !differs(number, &block),
            "{volume}: block {number} in memory"
        );
    }

    let dry: Report = serde_json::from_str(&run(&path, true, true)).expect("a report");
    let report: Report = serde_json::from_str(&run(&path, false, true)).expect("a report");
    let dirty = report.journals.iter();
    let dirty = dirty.filter(|journal| journal.state == JournalState::Replayed);
    let counts = dirty.map(|one| (u64::from(one.found), u64::from(one.found - one.revoked)));
    assert_eq!(counts.collect::<Vec<_>>(), logged(&expected), "{volume}");
    for (dry, real) in dry.journals.iter().zip(&report.journals) {
        assert_eq!((dry.sequence, dry.blocks), (real.sequence, real.blocks));
    }

    let after = std::fs::read(&path).expect("the volume");
    for (number, block) in (0..).zip(after.chunks(bytes)) {
        assert!(!differs(number, block), "{volume}: block {number}");
    }
    let again = look(&Device::find(&path, Access::Read).expect("a volume"));
    let mut again = again.expect("a report").journals.into_iter();
    assert!(again.all(|journal| journal.state == JournalState::Clean));
    if let Some((code, says)) = gfs2_utils::verdict(&path) {
        let wanted = &expected["fsck_n_after_replay_and_umount"];
        assert_eq!(code, wanted["exit"], "{volume}: {says}");
        assert_eq!(says.is_empty(), wanted["stderr"] == "", "{volume}: {says}");
    }
}

#[test]
fn journals_are_replayed_as_the_kernel_replays_them() {
    for volume in sample(recorded::DIRTY) {
        replays_as_the_kernel(volume);
    }
}

#[test]
fn the_report_says_what_was_done_with_each_journal() {
    let directory = recorded::directory();
    let path = directory.path().join("image");
    recorded::write(&recorded::image("d_jdata_512_1802_j2"), &path);
    let dirty = "\
journal0    dirty     115 blocks, from flushes 16469 to 16478; 90 of 240 copies were revoked
journal1    clean     its last flush is 16383
";
    assert_eq!(run(&path, true, false), dirty);
    let replayed = dirty.replace("dirty   ", "replayed");
    assert_eq!(run(&path, false, false), replayed);
    let clean = run(&path, false, false);
    let states: Vec<&str> = clean
        .lines()
        .filter_map(|line| line.split_whitespace().nth(1))
        .collect();
    assert_eq!(states, ["clean", "clean"]);
}
