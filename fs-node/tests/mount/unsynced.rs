//! Tests that a mount writes changes to the device even if no program syncs them, so that they survive a killed daemon.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use glockwork_testing::wait::within;

use crate::costs::Meters;
use crate::page::{PAGE_BYTES, Page};
use crate::stage::{Stage, open_to_write};

/// The node promises to write within 5 s. This leaves room for a busy machine, and ends before any other timer of the
/// node or the kernel.
const PATIENCE: Duration = Duration::from_secs(15);

/// Makes a durable file of one block, and returns that block's byte offset on the volume.
fn durable_block(stage: &Stage, path: &Path) -> u64 {
    let block = [b'f'; PAGE_BYTES];
    fs::write(path, block).unwrap();
    File::open(path).unwrap().sync_all().unwrap();
    let volume = fs::read(&stage.volume).unwrap();
    let nth = volume.chunks(PAGE_BYTES).position(|found| found == block);
    (nth.expect("the block is on the volume") * PAGE_BYTES) as u64
}

/// Changes a file's first word twice, so that the second change meets a page that was written back. Kills the daemon
/// once the device has the second change, and reads the file on a new mount. `stores` uses a mapping.
fn survives(flags: &[&str], stores: bool) {
    let Some(stage) = Stage::small() else { return };
    let one = stage.mount("one", flags);
    let path = one.path("file");
    let at = durable_block(&stage, &path);
    // Both stay open, because a close writes dirty pages back.
    let page = stores.then(|| Page::map(&path));
    let file = open_to_write(&path);
    let volume = File::open(&stage.volume).unwrap();
    for word in [1_u64, 2] {
        match &page {
            Some(page) => page.word().store(word, SeqCst),
            None => file.write_all_at(&word.to_ne_bytes(), 0).unwrap(),
        }
        within(PATIENCE, "the device has the change", || {
            let mut found = [0; 8];
            volume.read_exact_at(&mut found, at).unwrap();
            found == word.to_ne_bytes()
        });
    }
    stage.kill_and_expire(one);
    drop((page, file));
    let next = stage.mount("one", flags);
    assert_eq!(
        fs::read(next.path("file")).unwrap()[..8],
        2_u64.to_ne_bytes()
    );
    stage.finish([next]);
}

#[test]
fn an_overwrite_survives_without_a_sync() {
    survives(&["--alone"], false);
}

#[test]
fn a_store_on_a_lone_node_survives_without_a_sync() {
    survives(&["--alone"], true);
}

#[test]
fn a_store_in_a_cluster_survives_without_a_sync() {
    survives(&[], true);
}

/// The periodic save would need 5 s for each round.
#[test]
fn a_mount_saves_as_soon_as_the_writing_pauses() {
    const ROUNDS: u32 = 10;
    let Some(stage) = Stage::small() else { return };
    let (meters, mounts) = Meters::on_pair(&stage, &[]);
    let path = mounts[0].path("file");
    let (at, volume) = (
        durable_block(&stage, &path),
        File::open(&stage.volume).unwrap(),
    );
    let file = open_to_write(&path);
    let end = Instant::now() + ROUNDS * Duration::from_secs(3);
    let left = || end.saturating_duration_since(Instant::now());
    for round in 0..ROUNDS as u8 {
        let commits = meters.read(0, "log_flushes_total");
        fs::create_dir(mounts[0].path(round.to_string())).unwrap();
        within(left(), "the journal has the name", || {
            meters.read(0, "log_flushes_total") > commits
        });
        file.write_all_at(&[round], 0).unwrap();
        within(left(), "the device has the overwrite", || {
            let mut found = [0];
            volume.read_exact_at(&mut found, at).unwrap();
            found == [round]
        });
    }
    drop(file);
    stage.finish(mounts);
}
