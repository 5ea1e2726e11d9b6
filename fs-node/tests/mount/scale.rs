//! Tests that the cost of an operation does not grow with the volume or the file, except for a named few, which hold
//! nobody up. The cost is the waits for a far disk (`far.rs`), and the lock messages.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use glockwork_testing::needs::has_program;
use glockwork_testing::wait::until;

use crate::costs::Meters;
use crate::far::{Counts, FarDisk};
use crate::stage::{Stage, run, umount};
use crate::stops::Stop;

const FLAGS: &[&str] = &["--async-direct-io"];

/// What an operation's cost may follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Grows {
    Never,
    WithFile,
    WithVolume,
}

/// Scripts for the directory that has the mounts `one` and `other`. The large file has `$MIB` MiB.
const OPERATIONS: &[(Grows, &str)] = &[
    (
        Grows::WithFile,
        "fallocate -l ${MIB}m one/image; sync one/image; stat other/image",
    ),
    (
        Grows::Never,
        "df one other; stat one/image other/image; ls -l one other; du other",
    ),
    (
        Grows::Never,
        "dd if=other/image of=/dev/null bs=1M count=2 skip=$((MIB - 9))",
    ),
    (
        Grows::Never,
        "dd if=one/image of=/dev/null bs=4k count=2 skip=$((MIB * 99)) iflag=direct",
    ),
    (
        Grows::Never,
        "dd if=/dev/zero of=other/image bs=4k count=2 seek=$((MIB * 77)) conv=notrunc,fsync",
    ),
    (
        Grows::Never,
        "dd if=/dev/zero of=one/image bs=4k count=2 seek=$((MIB * 55)) conv=notrunc oflag=direct",
    ),
    (
        Grows::Never,
        "py 'm = mmap.mmap(f, 0); m[-1] = 1; m.flush()'",
    ),
    (Grows::Never, "seq 9999 >>other/image; sync other/image"),
    (
        Grows::Never,
        "chmod 600 one/image; chown 1 other/image; touch one/image; chattr +A one/image",
    ),
    (
        Grows::Never,
        "py 'os.setxattr(f, \"user.a\", b\"b\"); os.listxattr(f); os.lockf(f, os.F_LOCK, 0)'",
    ),
    (
        Grows::Never,
        "flock one/image true; ln one/image one/link; mv other/link other/moved; rm one/moved",
    ),
    (
        Grows::Never,
        "mkdir other/d; seq 9999 >other/d/f; ln -s f one/d/l; cat other/d/l; rm -r one/d",
    ),
    (
        Grows::Never,
        "truncate -s +1t one/image; truncate -s ${MIB}m other/image",
    ),
    (Grows::Never, "py 'os.lseek(f, 0, os.SEEK_DATA)'"),
    (Grows::WithFile, "py 'os.lseek(f, 0, os.SEEK_HOLE)'"),
    (
        Grows::Never,
        "fallocate -p -o 9m -l 1m one/image; fallocate -o 9m -l 1m other/image",
    ),
    (Grows::Never, "$NODE freeze $VOLUME -- true"),
    (
        Grows::Never,
        "$NODE freeze $VOLUME >/dev/null 2>&1; $NODE thaw $VOLUME",
    ),
    (Grows::Never, "$NODE add-journals -J 8 one"),
    (
        Grows::Never,
        "truncate -s +128m $VOLUME; $NODE grow one | grep grown; df other",
    ),
    (
        Grows::Never,
        "$DLM status; $DLM node list; $DLM graph; $DLM node glocks one",
    ),
    (Grows::WithVolume, "fstrim one"),
    (
        Grows::Never,
        "seq 9999 >other/after-fstrim; sync other/after-fstrim",
    ),
    (Grows::WithVolume, "! fallocate -l 1t one/too-large"),
    (
        Grows::Never,
        "seq 9999 >other/after-enospc; sync other/after-enospc",
    ),
    (Grows::WithFile, "fallocate -p -l $((MIB / 2))m one/image"),
    (Grows::WithFile, "truncate -s $((MIB * 3 / 4))m other/image"),
    // A freeze waits until removed files are freed.
    (
        Grows::WithFile,
        "rm one/image; $NODE freeze $VOLUME -- true",
    ),
];

/// Scripts for the unmounted volume. Those that grow hold nobody up, because no node may have it mounted.
const OFFLINE: &[(Grows, &str)] = &[
    (Grows::Never, "$NODE inspect $VOLUME"),
    (Grows::Never, "$NODE replay $VOLUME"),
    (
        Grows::Never,
        "$NODE mount --alone $VOLUME one; $NODE umount one",
    ),
    (
        Grows::Never,
        "$NODE mount --read-only $VOLUME one; $NODE umount one",
    ),
    (Grows::Never, "$NODE add-journals -J 8 $VOLUME"),
    (
        Grows::Never,
        "truncate -s +128m $VOLUME; $NODE grow $VOLUME | grep grown",
    ),
    (Grows::WithVolume, "$NODE quotacheck $VOLUME"),
];

const MKFS: &str = "$NODE mkfs -q -O -j2 -J16 -r32 $VOLUME";

/// An operation, with its waits and its lock messages.
type Cost = (Grows, &'static str, [u64; 2]);

const PYTHON: &str =
    "py() { exec python3 -c \"import mmap, os; f = os.open('other/image', os.O_RDWR); $1\"; }";

fn far_stage(size: &str) -> Option<(FarDisk, Stage)> {
    has_program("python3", "python3 --version").then_some(())?;
    FarDisk::with_stage(size, &["-j2", "-J16", "-r32"])
}

fn run_script(stage: &Stage, script: &str, file_mib: u32) {
    let mut shell = stage.command("sh");
    shell.args(["-ec", &format!("{PYTHON}; {script}")]);
    shell
        .env("MIB", file_mib.to_string())
        .env("VOLUME", &stage.volume);
    shell.env("NODE", stage.fs_node(&[]).get_program());
    run(shell.env("DLM", stage.dlm(&[]).get_program()));
}

fn costs(volume: &str, file_mib: u32) -> Option<Vec<Cost>> {
    let ((disk, stage), meters) = (far_stage(volume)?, Meters::new());
    let messages = |side| meters.read(side, "lock_messages_total");
    let spent = || [disk.counts().waits, messages(0) + messages(1)];
    let [one, other] = [0, 1].map(|side| meters.mount(&stage, side, FLAGS));
    let mut costs = vec![(Grows::Never, "mount", spent())];
    for &(grows, script) in OPERATIONS {
        let before = spent();
        run_script(&stage, script, file_mib);
        let after = spent();
        costs.push((grows, script, [after[0] - before[0], after[1] - before[1]]));
    }
    let mut count = |grows, name, cost: Counts| costs.push((grows, name, [cost.waits, 0]));
    count(Grows::Never, "umount", disk.cost(|| other.unmount()));
    stage.bury(one);
    // The search for the dead node's removed files runs beside all else, and an unmount cuts it short.
    let recover = || stage.mount("one", &["--wait", "90"]).unmount();
    count(
        Grows::WithVolume,
        "mount and umount after a death",
        disk.cost(recover),
    );
    for &(grows, script) in OFFLINE {
        count(
            grows,
            script,
            disk.cost(|| run_script(&stage, script, file_mib)),
        );
    }
    disk.while_near(|| stage.fsck());
    count(
        Grows::WithVolume,
        MKFS,
        disk.cost(|| run_script(&stage, MKFS, file_mib)),
    );
    Some(costs)
}

#[test]
fn only_the_named_operations_cost_more_at_ten_times_the_size() {
    let Some(base) = costs("4g", 200) else { return };
    let mut grown = Vec::new();
    for (with, larger) in [
        (Grows::WithVolume, costs("40g", 200)),
        (Grows::WithFile, costs("4g", 2000)),
    ] {
        for (&(may, name, small), (.., large)) in base.iter().zip(larger.unwrap()) {
            println!("{with:?}: {small:?} to {large:?}: {name}");
            // A node's periodic work falls into any operation. A visit to each group or leaf would cost 1,000.
            let has_grown = (0..2).any(|nth| large[nth] > 2 * small[nth] + 100);
            grown.extend((has_grown && may != with).then_some((with, name)));
        }
    }
    assert!(grown.is_empty(), "{grown:?}");
}

#[test]
fn a_long_operation_lets_others_work_and_ends_with_its_program() {
    let Some((disk, stage)) = far_stage("32g") else {
        return;
    };
    let mounts = stage.pair(FLAGS);
    let sh = |script: &str| stage.sh(&stage.path(""), script);
    disk.while_near(|| {
        sh("fallocate -l 16g one/image; sync one/image; touch other/image one/image")
    });
    for script in [
        "py 'os.lseek(f, 0, os.SEEK_HOLE)'",
        "exec fstrim other",
        "exec fallocate -o 16g -l 12g other/image",
        "exec fallocate -p -o 1m -l 16g other/image",
        "exec truncate -s 1m other/image",
        // These two find the rest of that truncation.
        "exec truncate -s 2m other/image",
        "exec fallocate -l 2m other/image",
    ] {
        // The seek, which is the shortest, reads 33 MiB in all. The others visit over 300 resource groups.
        let before = disk.counts();
        disk.with_delay(Duration::from_millis(100), || {
            let mut long = stage.start(&format!("{PYTHON}; {script}"));
            until("the operation has begun", || {
                (disk.counts() - before).waits > 15
            });
            sh("chmod 600 one/image");
            assert!(long.try_wait().unwrap().is_none(), "{script}");
            long.kill().unwrap();
            long.wait().unwrap();
        });
        let cost = disk.counts() - before;
        // On a disk that is a millisecond away, the other node has so waited for a quarter of a second at most.
        assert!(
            cost.read_bytes < 30 << 20 && cost.waits < 250,
            "{script}: {cost:?}"
        );
    }
    disk.while_near(|| {
        sh("rm one/image");
        stage.finish(mounts);
    });
}

/// Starts a script, and kills it once it has waited for the disk so many times.
fn kill_after(stage: &Stage, disk: &FarDisk, waits: u64, script: &str) {
    let before = disk.counts();
    let mut program = stage.start(script);
    until("the operation is under way", || {
        (disk.counts() - before).waits > waits
    });
    assert!(program.try_wait().unwrap().is_none(), "{script}");
    program.kill().unwrap();
    program.wait().unwrap();
}

#[test]
fn a_write_to_a_half_truncated_file_frees_only_its_gap() {
    let Some((disk, stage)) = far_stage("18g") else {
        return;
    };
    let [one, other] = stage.pair(FLAGS);
    let sh = |script: &str| stage.sh(&stage.path(""), script);
    let mib = || fs::metadata(stage.path("other/log")).unwrap().blocks() >> 11;
    disk.while_near(|| sh("fallocate -o 1m -l 16g one/log
        for at in $(seq 2 40 2000); do seq 99999 | dd of=one/log bs=1M seek=$at conv=notrunc; done
        sync one/log; touch other/log; fstrim other; truncate -s 2097153 copy; printf 1 | dd of=copy bs=1M seek=2"));
    let write_at = |mib: u64| {
        sh(&format!(
            "for file in copy other/log; do
                seq 9999 >>$file
                echo hole | dd of=$file conv=notrunc
                echo gap | dd of=$file bs=1k seek=$(({mib} * 1024 + 1)) conv=notrunc
            done"
        ))
    };
    // Otherwise the nodes would free the rest in the background, and the writes' share could not be told from that.
    let stops = [&one, &other].map(|it| stage.stop_at(it, &["before-truncating"]));
    let whole = mib();
    let end = disk.with_delay(Duration::from_millis(30), || {
        kill_after(&stage, &disk, 15, "exec truncate -s 2097153 one/log");
        // A truncation frees the lowest offsets first, so this gap has 200 MiB of old blocks.
        let left = mib();
        let end = whole - left + 200;
        write_at(end);
        let freed = left - mib();
        assert!((150..250).contains(&freed), "{freed} of {left} MiB");
        kill_after(
            &stage,
            &disk,
            60,
            "exec dd if=/dev/zero of=other/log bs=4k seek=4M count=1 conv=notrunc",
        );
        assert!(mib() > 4 << 10, "{} MiB", mib());
        end
    });
    stops.iter().for_each(Stop::await_arrival);
    drop(stops);
    write_at(end + 50);
    disk.while_near(|| {
        until("the rest is freed", || mib() < 9);
        sh(&format!(
            "truncate -s {}m copy one/log; cmp copy one/log",
            end + 100
        ));
        stage.finish([one, other]);
    });
}

#[test]
fn a_search_for_space_ends_with_its_program() {
    let Some((disk, stage)) = far_stage("32g") else {
        return;
    };
    let one = disk.while_near(|| {
        let first = stage.mount("one", &[]);
        let bytes = first.free_bytes() / 1000 * 997;
        stage.sh(
            &first.dir,
            &format!("touch file; fallocate -l {bytes} filler; ! cat /dev/zero >rest"),
        );
        first.unmount();
        stage.mount("one", &[])
    });
    let write = "exec dd if=/dev/zero of=one/file bs=64k count=9 conv=notrunc";
    let before = disk.counts();
    disk.with_delay(Duration::from_millis(500), || {
        kill_after(&stage, &disk, 14, write)
    });
    let killed = disk.counts() - before;
    // A whole search reads the headers of all 1,024 groups several times.
    assert!((64..1024).contains(&killed.requests), "{killed:?}");
    disk.while_near(|| stage.finish([one]));
}

#[test]
fn a_large_removal_keeps_no_small_one_waiting_and_gives_its_space_to_another_node() {
    let Some((disk, stage)) = far_stage("9g") else {
        return;
    };
    let [one, other] = stage.pair(FLAGS);
    disk.while_near(|| {
        stage.sh(&other.dir, "fallocate -l 8g old; sync old");
        stage.sh(
            &one.dir,
            "stat old; mkdir spool; cd spool; seq 300 | xargs touch",
        );
    });
    let free = || one.free_bytes();
    until("the allocation is published", || free() < 1 << 30);
    let before = free();
    disk.with_delay(Duration::from_millis(60), || {
        fs::remove_file(one.path("old")).unwrap();
        until("the freeing has begun", || free() > before);
        fs::remove_dir_all(one.path("spool")).unwrap();
        assert!(free() < 8 << 30);
    });
    let mut new = stage
        .command("fallocate")
        .args(["-l", "8g"])
        .arg(other.path("new"))
        .spawn()
        .unwrap();
    // That takes longer than a node waits for a freeing without progress.
    disk.with_delay(Duration::from_millis(60), || {
        until("half is freed", || free() > 5 << 30)
    });
    disk.while_near(|| {
        assert!(new.wait().unwrap().success());
        stage.finish([one, other]);
    });
}

#[test]
fn an_unmount_leaves_the_rest_of_a_large_removal_to_the_next_mount() {
    let Some((disk, stage)) = far_stage("17g") else {
        return;
    };
    let one = disk.while_near(|| {
        let first = stage.mount("one", FLAGS);
        stage.sh(&first.dir, "fallocate -l 16g old");
        first.unmount();
        stage.mount("one", FLAGS)
    });
    // The block map alone takes 128 waits.
    disk.with_delay(Duration::from_millis(500), || {
        fs::remove_file(one.path("old")).unwrap();
        umount(&one.dir);
        one.await_log("only partly freed", 1);
    });
    disk.while_near(|| {
        assert!(one.wait().success());
        let one = stage.mount("one", FLAGS);
        until("the rest is freed", || one.free_bytes() > 16 << 30);
        stage.finish([one]);
    });
}

#[test]
fn a_new_mount_finds_the_rest_of_a_nearly_full_volume_with_few_messages() {
    let Some((disk, stage)) = far_stage("8g") else {
        return;
    };
    disk.while_near(|| {
        let mount = stage.mount("one", &[]);
        stage.sh(&mount.dir, "fallocate -l 7750m filler");
        mount.unmount();
    });
    let (meters, mounts) = Meters::on_pair(&stage, &[]);
    for (side, mount) in mounts.iter().enumerate() {
        let before = meters.read(side, "lock_messages_total");
        stage.sh(
            &mount.dir,
            &format!("seq 9999 >a{side}; fallocate -l 1m b{side}"),
        );
        let messages = meters.read(side, "lock_messages_total") - before;
        assert!(messages < 60, "{messages}");
    }
    disk.while_near(|| stage.finish(mounts));
}

/// Each round moves blocks of the image to another file, and fills one of its holes.
#[test]
fn a_node_sees_each_change_of_a_block_map_that_it_has_cached() {
    let Some(stage) = Stage::new() else { return };
    let mounts = stage.pair(FLAGS);
    stage.sh(&stage.path(""), "head -c 8M /dev/urandom | tee copy >one/image; truncate -s 16m copy one/image; at=0
        for node in one other other one; do
            at=$((at + 1))
            for file in copy $node/image; do
                fallocate -p -o ${at}m -l 64k $file; sync $file; seq 99999 >$file.$at
                seq $at 9999 | dd of=$file bs=1M seek=$((8 + at)) conv=notrunc
            done
            for reader in $node one other; do dd if=$reader/image bs=1M iflag=direct | cmp - copy; done
        done");
    stage.finish(mounts);
}
