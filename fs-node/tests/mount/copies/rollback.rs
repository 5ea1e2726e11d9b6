//! Tests that mounts withdraw if their storage loses completed writes, and only then. The tests imitate such a loss by
//! writing an earlier copy of the image over the image.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use dlm_admin::internal::volumes;
use fs_core::gfs2::generation::Marks;
use fs_core::rollback::Count;
use glockwork_testing::lease_faults::LeaseFaults;
use glockwork_testing::wait::until;
use glockwork_volume::{Access, Device};
use rustix::process::Signal;

use super::{RECORDED, copy};
use crate::pause::{self, cut_off};
use crate::rejoin::await_purge;
use crate::stage::{Mounted, Stage, assert_eio, fails, outcome, run, succeeds, umount};

const OLD_COPY: &str = "is an old copy";
const BLOCK_BYTES: usize = 4096;

/// Returns the offset of the block with a journal's generation mark and write counter.
fn mark_offset(stage: &Stage, journal: usize) -> u64 {
    let device = Device::find(&stage.volume, Access::Read).unwrap();
    let marks = Marks::find(&device, device.superblock().master.address).unwrap();
    marks.address(journal).unwrap() * BLOCK_BYTES as u64
}

fn counter(stage: &Stage, image: &str, journal: usize) -> Count {
    let (image, mut block) = (File::open(stage.path(image)).unwrap(), [0; BLOCK_BYTES]);
    image
        .read_exact_at(&mut block, mark_offset(stage, journal))
        .unwrap();
    Count::decode(&block).unwrap_or_default()
}

/// Runs `work` while no mount runs.
fn suspended(mounts: &[&Mounted], work: impl FnOnce()) {
    mounts.iter().for_each(|mount| mount.suspend());
    work();
    mounts.iter().for_each(|mount| mount.signal(Signal::CONT));
}

/// Makes the image `old`, which lacks the file `lost`. The first mount, which has journal 0, writes that file.
fn copy_and_write(stage: &Stage, mounts: &[&Mounted]) {
    stage.save(mounts[0], "kept");
    suspended(mounts, || copy(stage, "old"));
    // The first increase may have begun before the copy was made.
    let before = counter(stage, "old", 0).value;
    until("the writes are counted", || {
        stage.save(mounts[0], "lost");
        counter(stage, "volume", 0).flushed > before + 1
    });
}

fn restore(stage: &Stage, image: &str) {
    stage.overwrite(0, &fs::read(stage.path(image)).unwrap());
}

fn assert_withdraws(mount: &Mounted) {
    mount.await_log(&format!("withdrawn: the disk {OLD_COPY}"), 1);
    assert_eio(fs::write(mount.path("late"), "late"), mount.name());
}

/// Unmounts a mount that has withdrawn, and checks that it has not used the old copy meanwhile.
fn end(mount: Mounted) {
    umount(&mount.dir);
    mount.await_log(&format!("had failed: the disk {OLD_COPY}"), 1);
    let log = mount.log();
    assert!(
        !log.contains("replayed a journal") && !log.contains("joined again"),
        "{log}"
    );
    assert_eq!(mount.wait().code(), Some(1));
}

/// Repairs the volume as the manual says.
fn repair(stage: &Stage) {
    until("fsck.gfs2 finds no more errors", || {
        succeeds(stage.command("fsck.gfs2").arg("-y").arg(&stage.volume))
    });
}

#[test]
fn all_mounts_withdraw_from_an_old_copy_which_can_be_mounted_after_a_repair() {
    let Some(stage) = Stage::small() else { return };
    let flags = ["--fenced", "--rejoin"];
    let [one, idle] = stage.pair(&flags);
    copy_and_write(&stage, &[&one, &idle]);
    suspended(&[&one, &idle], || restore(&stage, "old"));
    assert_withdraws(&one);
    assert_withdraws(&idle);
    // Other hosts see these reports. They appear only once the sessions need no fence.
    until("both mounts report the cause and the next step", || {
        let status = run(&mut stage.dlm(&["status", "--json"]));
        let status: serde_json::Value = serde_json::from_str(&status).unwrap();
        let reports = status["mounts_in_trouble"]
            .as_array()
            .cloned()
            .unwrap_or_default();
        let failures = reports.iter().filter_map(|it| it["failure"].as_str());
        failures
            .filter(|it| it.contains(OLD_COPY) && it.contains("fsck.gfs2"))
            .count()
            == 2
    });
    [one, idle].into_iter().for_each(end);
    fails(
        &mut stage.mount_command("one", &stage.volume, &flags),
        1,
        OLD_COPY,
    );
    let rescue = stage.mount("rescue", &["--read-only"]);
    assert_eq!(stage.sh(&rescue.dir, "cat *"), "kept\n");
    rescue.unmount();

    repair(&stage);
    let [one, other] = stage.pair(&flags);
    stage.save(&one, "new");
    assert_eq!(
        stage.sh(&other.dir, "cat kept new; ls"),
        "kept\nnew\nkept\nnew\n"
    );
    stage.finish([one, other]);
}

#[test]
fn a_rejoin_checks_the_disk_that_the_device_name_refers_to_now() {
    let Some(stage) = pause::stage() else { return };
    let [one, other] = stage.pair(&["--rejoin"]);
    copy_and_write(&stage, &[&one, &other]);
    cut_off(&stage, &one);
    await_purge(&stage);
    other.unmount();
    fs::rename(stage.path("old"), &stage.volume).unwrap();
    run(&mut stage.dlm(&["fault", "heal"]));
    assert_withdraws(&one);
    end(one);
}

#[test]
fn the_up_to_date_disk_can_be_mounted_without_a_repair() {
    let Some(stage) = Stage::small() else { return };
    let one = stage.mount("one", &[RECORDED]);
    copy_and_write(&stage, &[&one]);
    suspended(&[&one], || {
        copy(&stage, "new");
        restore(&stage, "old");
    });
    assert_withdraws(&one);
    end(one);
    restore(&stage, "new");
    // The disk still names its owner, whose heartbeat a new mount would watch for a lease.
    LeaseFaults::new(&stage.path("")).end_ownership();
    let one = stage.mount("one", &[RECORDED]);
    assert_eq!(stage.sh(&one.dir, "cat *"), "kept\nlost\n");
    stage.finish([one]);
}

#[test]
fn a_write_checks_the_disk_itself_if_the_last_check_is_old() {
    for flags in [&[][..], &["--alone"], &["--async-direct-io"]] {
        let Some(stage) = Stage::small() else { return };
        let one = stage.mount("one", flags);
        stage.sh(&one.dir, "head -c 64k /dev/zero >data; sync data");
        copy_and_write(&stage, &[&one]);
        let background = stage.stop_at(&one, &["counters-checked"]);
        background.await_arrival();
        suspended(&[&one], || restore(&stage, "old"));
        let overwrite = "dd if=/dev/zero of=one/data bs=4k count=1 oflag=direct conv=notrunc";
        until("a write fails", || {
            !succeeds(stage.command("sh").args(["-c", overwrite]))
        });
        drop(background);
        assert_withdraws(&one);
        end(one);
    }
}

#[test]
fn an_idle_mount_notices_the_lost_writes_of_a_mount_that_has_left() {
    let Some(stage) = Stage::small() else { return };
    let [one, idle] = stage.pair(&[]);
    copy_and_write(&stage, &[&one, &idle]);
    one.unmount();
    // The first check may have begun before the last write.
    for _ in 0..2 {
        stage.stop_at(&idle, &["counters-checked"]).await_arrival();
    }
    suspended(&[&idle], || restore(&stage, "old"));
    assert_withdraws(&idle);
    end(idle);
}

#[test]
fn a_mount_that_was_cut_off_does_not_rejoin_on_an_old_copy() {
    let Some(stage) = pause::stage() else { return };
    let [one, other] = stage.pair(&["--rejoin"]);
    copy_and_write(&stage, &[&one, &other]);
    cut_off(&stage, &one);
    await_purge(&stage);
    other.unmount();
    restore(&stage, "old");
    run(&mut stage.dlm(&["fault", "heal"]));
    assert_withdraws(&one);
    end(one);
}

/// The mount has checked the disk, and its new node has yet to reach the servers when the storage goes back.
#[test]
fn a_rejoin_that_has_begun_writes_nothing_to_an_old_copy() {
    let Some(stage) = pause::stage() else { return };
    let [one, other] = stage.pair(&["--rejoin"]);
    copy_and_write(&stage, &[&one, &other]);
    let [connecting, giving_up] =
        ["before-connecting", "before-giving-up-old-copy"].map(|it| stage.stop_at(&one, &[it]));
    cut_off(&stage, &one);
    await_purge(&stage);
    other.unmount();
    run(&mut stage.dlm(&["fault", "heal"]));
    connecting.await_arrival();
    restore(&stage, "old");
    drop(connecting);
    assert_withdraws(&one);
    // An unmount that follows the report immediately must end with the same cause.
    giving_up.await_arrival();
    umount(&one.dir);
    one.await_log(&format!("had failed: the disk {OLD_COPY}"), 1);
    drop(giving_up);
    assert_eq!(one.wait().code(), Some(1));
    run(stage.command("cmp").args(["volume", "old"]));
}

/// If a host is both a node and the storage server, its crash loses the unflushed writes that others have read.
#[test]
fn the_unflushed_writes_of_a_crashed_node_may_be_lost() {
    let Some(stage) = Stage::small() else { return };
    let [one, other] = stage.pair(&[]);
    copy_and_write(&stage, &[&one, &other]);
    one.suspend();
    let await_checks = || {
        for _ in 0..2 {
            stage.stop_at(&other, &["counters-checked"]).await_arrival();
        }
    };
    await_checks();
    let (offset, last) = (mark_offset(&stage, 0), counter(&stage, "volume", 0));
    let mut block = fs::read(&stage.volume).unwrap()[offset as usize..][..BLOCK_BYTES].to_vec();
    let durable = Count {
        value: last.flushed,
        flushed: 0,
    };
    durable.encode(&mut block);
    stage.overwrite(offset, &block);
    stage.kill_and_expire(one);
    await_checks();
    stage.save(&other, "new");
    let one = stage.mount("one", &[]);
    assert_eq!(stage.sh(&one.dir, "cat *"), "kept\nlost\nnew\n");
    stage.finish([one, other]);
}

/// Mounts of earlier versions raise the generation, but have no write counters.
#[test]
fn mounts_withdraw_if_only_the_generation_goes_back_and_a_claim_accepts_the_disk() {
    const GENERATION_AT: u64 = 224;
    let Some(stage) = Stage::small() else { return };
    let one = stage.mount("one", &[RECORDED]);
    stage.save(&one, "kept");
    let background = stage.stop_at(&one, &["counters-checked"]);
    background.await_arrival();
    // The mount raises the generation after the thaw.
    run(&mut stage.fs_node(&["freeze", "volume"]));
    stage.overwrite(mark_offset(&stage, 0) + GENERATION_AT, &[0; 8]);
    outcome(&mut stage.fs_node(&["thaw", "volume"]));
    assert_withdraws(&one);
    drop(background);
    end(one);

    repair(&stage);
    fails(
        &mut stage.mount_command("one", &stage.volume, &[RECORDED]),
        1,
        "fs-node add --replace",
    );
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let table = runtime.block_on(volumes::list(&stage.servers())).unwrap();
    let claim = table.records[0]
        .id
        .wrapping_add(table.records[0].generation);
    let one = stage.mount("one", &[&format!("--recorded={claim}")]);
    assert_eq!(stage.sh(&one.dir, "cat *"), "kept\n");
    stage.finish([one]);
}

#[test]
fn freezes_new_journals_crashes_and_rejoins_look_like_no_loss() {
    let Some(stage) = pause::stage() else { return };
    let flags = [RECORDED, "--rejoin"];
    let [one, other] = stage.pair(&flags);
    let third = stage.mount("third", &flags);
    run(stage.fs_node(&["add-journals"]).arg(&other.dir));
    let fourth = stage.mount("fourth", &flags);
    for _ in 0..3 {
        for mount in [&one, &other, &third, &fourth] {
            stage.save(mount, mount.name());
        }
        // After each thaw, all mounts raise the generation at once.
        run(&mut stage.fs_node(&["freeze", "volume", "--", "true"]));
    }
    // The replay of this journal must not reset the counter of the journal that its node has added.
    stage.kill_and_expire(other);
    stage.save(&fourth, "after-replay");
    cut_off(&stage, &one);
    await_purge(&stage);
    run(&mut stage.dlm(&["fault", "heal"]));
    one.await_log(": joined again", 1);
    for mount in [&one, &third, &fourth] {
        stage.stop_at(mount, &["counters-checked"]).await_arrival();
        stage.save(mount, "last");
    }
    for log in stage.logs() {
        let log = fs::read_to_string(log).unwrap();
        assert!(!log.contains(OLD_COPY), "{log}");
    }
    stage.finish([one, third, fourth]);
}
