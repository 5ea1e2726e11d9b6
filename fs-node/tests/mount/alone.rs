//! Tests mounts without a lock server: `--alone`, and `--read-only`, which is used to *rescue* the files of a crashed
//! or damaged volume. A *stage* is a test cluster.

mod kernel;

use std::fs::{self, File};
use std::process::Command;
use std::thread;

use glockwork_testing::needs::has_installed;
use glockwork_testing::programs::program;
use glockwork_testing::repository;
use glockwork_volume::{Access, Device};
use rustix::process::Signal;

use crate::stage::{Mounted, Plan, Stage, fails, run, umount};

/// Mounts on `two`, prints the file `kept`, and unmounts.
const VISIT: &str = r#"mkdir -p two; "$0" mount --alone volume two; cat two/kept; "$0" umount two"#;

/// Makes a stage without lock servers.
fn lone() -> Option<Stage> {
    Stage::with(Plan {
        servers: 0,
        size: "64m",
        ..Plan::default()
    })
}

fn mount(stage: &Stage, flag: &str) -> Mounted {
    let mut command = stage.fs_node(&["mount", "--foreground", flag, "volume", "one"]);
    stage.mount_by("one", command.env_remove("GLOCKWORK_ENDPOINTS"))
}

/// Leaves a dirty journal with the file `kept`, and a file without a name.
fn crash(stage: &Stage) {
    let one = mount(stage, "--alone");
    let _open = File::create(one.path("open")).unwrap();
    stage.sh(
        &one.dir,
        "seq 9999 >open; rm open; echo safe >kept; sync kept .",
    );
    one.kill();
}

/// Prepares a script that runs in its own mount and host name namespaces. `$0` is `fs-node`.
fn in_namespaces(stage: &Stage, script: &str) -> Command {
    let mut command = stage.command("unshare");
    // A copy of another test's mount would keep its daemon from ending.
    let script = format!("umount -acil -t fuse.glockwork,fuseblk.glockwork || true\n{script}");
    command
        .args(["-mu", "sh", "-ec", &script])
        .arg(program("fs-node"));
    command
}

#[test]
fn a_killed_mount_is_rescued_and_then_replayed() {
    let Some(stage) = lone() else { return };
    crash(&stage);
    let image = fs::read(&stage.volume).unwrap();
    let one = mount(&stage, "--read-only");
    assert_eq!(
        stage.sh(&one.dir, "ls; flock kept cat kept"),
        "kept\nsafe\n"
    );
    // The node refuses even if the kernel does not.
    for script in ["true", "mount -i -o remount,rw \"$PWD\""] {
        stage.sh(&one.dir, script);
        for name in ["new", "kept"] {
            let error = fs::write(one.path(name), "x").unwrap_err();
            assert_eq!(error.raw_os_error(), Some(libc::EROFS));
        }
    }
    one.unmount();
    assert!(
        fs::read(&stage.volume).unwrap() == image,
        "the volume has changed"
    );
    let one = mount(&stage, "--alone");
    assert_eq!(stage.sh(&one.dir, "ls; cat kept"), "kept\nsafe\n");
    stage.finish([one]);
}

#[test]
fn a_volume_is_not_used_both_with_and_without_a_lock_server() {
    let Some(stage) = Stage::new() else { return };
    fs::create_dir(stage.path("two")).unwrap();
    let second = |way| stage.fs_node(&["mount", "--foreground", way, "volume", "two"]);
    let all_refuse = |commands: Vec<Command>, why| {
        for mut command in commands {
            fails(&mut command, 1, why);
        }
    };
    let one = stage.mount("one", &[]);
    all_refuse(vec![second("--alone"), second("--read-only")], "mounted");
    one.unmount();
    for way in ["--alone", "--read-only"] {
        let one = mount(&stage, way);
        let replay = stage.fs_node(&["replay", "volume"]);
        all_refuse(
            vec![second("--alone"), second("-orw"), replay],
            "unmount it first",
        );
        one.unmount();
    }
    stage.fsck();
}

#[test]
fn a_crashed_lone_mount_blocks_only_other_hosts_until_a_replay() {
    const REBOOT: &str = "echo new >boot; mount --bind boot /proc/sys/kernel/random/boot_id";
    const RENAME: &str = "hostname elsewhere";
    let Some(stage) = Stage::new() else { return };
    for change in [REBOOT, RENAME] {
        crash(&stage);
        umount(&stage.path("one"));
        let mut visit = in_namespaces(&stage, &format!("{change}; {VISIT}"));
        assert_eq!(run(&mut visit), "safe\n");
    }
    crash(&stage);
    umount(&stage.path("one"));
    let elsewhere = |script: &str| in_namespaces(&stage, &format!("{REBOOT}; {RENAME}; {script}"));
    for script in [VISIT, &VISIT.replace("--alone", "")] {
        fails(&mut elsewhere(script), 1, "another host has it mounted");
    }
    let replayed = format!("\"$0\" replay volume >&2; {VISIT}");
    assert_eq!(run(&mut elsewhere(&replayed)), "safe\n");
}

#[test]
fn a_lone_mount_survives_a_stop_longer_than_a_lease() {
    let Some(stage) = lone() else { return };
    let one = mount(&stage, "--alone");
    one.signal(Signal::STOP);
    thread::sleep(std::time::Duration::from_secs(6));
    one.signal(Signal::CONT);
    stage.sh(&one.dir, "echo late >file; sync file");
    stage.finish([one]);
}

#[test]
fn a_rescue_needs_no_superblock() {
    let Some(stage) = lone() else { return };
    for block_bytes in ["4096", "1024"] {
        fs::remove_file(&stage.volume).unwrap();
        let mut mkfs = stage.fs_node(&["mkfs", "-q", "-j", "2", "-J", "8", "-b", block_bytes]);
        run(mkfs.args(["volume", "64m"]));
        // The root outgrows its inode, and the last file is only in the journal.
        let one = mount(&stage, "--alone");
        stage.sh(&one.dir, "seq 200 | xargs mkdir; seq 9999 >7/old");
        one.unmount();
        crash(&stage);
        stage.overwrite(0, &[0; 17 * 4096]);
        let image = fs::read(&stage.volume).unwrap();
        let mut alone = stage.fs_node(&["mount", "--alone", "volume", "."]);
        fails(&mut alone, 1, "fs-node mount --read-only");

        let one = mount(&stage, "--read-only");
        let said = stage.sh(&one.dir, "seq 9999 | cmp - 7/old; ls | wc -l; cat kept");
        assert_eq!(said, "201\nsafe\n");
        assert!(one.log().contains("no superblock"), "{}", one.log());
        one.unmount();
        assert!(fs::read(&stage.volume).unwrap() == image);
    }
    let empty = File::create(&stage.volume).unwrap();
    empty.set_len(1 << 40).unwrap();
    let mut rescue = stage.fs_node(&["mount", "--read-only", "volume", "one"]);
    fails(&mut rescue, 1, "the right device");
}

/// Runs the shell commands in docs/troubleshooting.md.
#[test]
fn the_manual_rescues_a_damaged_volume() {
    let Some(stage) = lone() else { return };
    let page = fs::read_to_string(repository("docs/troubleshooting.md")).unwrap();
    let lines = page.lines().filter_map(|line| line.strip_prefix("   # "));
    let script = Vec::from_iter(lines).join("\n");
    let script = (script
        .replace("/dev/shared", "volume")
        .replace("/mnt", "one"))
    .replace("/backup", "backup")
    .replace("fs-node", "\"$0\"");
    crash(&stage);
    stage.overwrite(16 * 4096, &[0; 4096]);
    fs::create_dir(stage.path("backup")).unwrap();
    run(in_namespaces(&stage, &script).env_remove("GLOCKWORK_ENDPOINTS"));
    let one = mount(&stage, "--alone");
    assert_eq!(stage.sh(&one.dir, "ls; cat kept"), "kept\nsafe\n");
    stage.finish([one]);
}

#[test]
fn a_rescue_needs_no_system_file() {
    let Some(stage) = lone() else { return };
    let one = mount(&stage, "--alone");
    stage.sh(&one.dir, "mkdir in; seq 9999 >in/kept");
    one.unmount();
    let device = Device::find(&stage.volume, Access::Read).unwrap();
    let files = device.system().unwrap();
    let journal = files.journals[0].journal;
    for block in [
        journal,
        files.group_index,
        files.statfs,
        files.journal_index,
    ] {
        stage.overwrite(block * 4096, &[0; 4096]);
        let one = mount(&stage, "--read-only");
        stage.sh(&one.dir, "seq 9999 | cmp - in/*");
        assert!(one.log().contains("may be missing"), "{}", one.log());
        one.unmount();
    }
}

#[test]
fn a_mount_needs_no_userfaultfd() {
    const DENIED: &str = r#"[ ! -e /dev/userfaultfd ] || mount --bind /dev/null /dev/userfaultfd
        strace -fo calls --seccomp-bpf -e trace=userfaultfd -e inject=userfaultfd:error=EPERM sh -ec "$1" "$0"
        grep -q INJECTED calls"#;
    let Some(stage) = Stage::new().filter(|_| has_installed("strace", "strace")) else {
        return;
    };
    let script = VISIT.replace("cat", "seq 9999 >two/kept; tail -1");
    assert_eq!(run(in_namespaces(&stage, DENIED).arg(script)), "9999\n");
    stage.fsck();
}
