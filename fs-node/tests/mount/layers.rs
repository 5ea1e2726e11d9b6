//! Tests that mounts inside a shared volume, and overlays on it, as containers make them, survive other nodes' changes.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;

use glockwork_testing::needs::has;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

use crate::site::on_two_mounts;
use crate::stage::{Stage, run};

/// The start of every script. A new mount namespace inherits other tests' mounts, which would keep their daemons from
/// exiting, so it unmounts those. It also defines `disturb`, which changes each given directory through the mount
/// `other`, and checks that the mount `one` sees the change.
const PRELUDE: &str = r#"
grep -E ' fuse(blk)?.glockwork ' /proc/mounts | cut -d' ' -f2 | grep -vF "$PWD/" | xargs -r umount -cinl || true
disturb() {
    for dir; do
        ls -l "one/$dir" "other/$dir" >/dev/null
        touch "other/$dir/new"
        test -e "one/$dir/new"
        mv "other/$dir/new" "other/$dir/newer"
        rm "one/$dir/newer"
    done
}
set -x"#;

/// Runs a script beside the mounts `one` and `other`, in a mount namespace whose end removes the script's mounts.
fn run_in_namespace(script: &str) {
    let Some(stage) = Stage::new() else { return };
    let unshare = |script: &str| {
        let mut command = stage.command("unshare");
        command.args(["-m", "sh", "-ec", &format!("{PRELUDE}\n{script}")]);
        command
    };
    if script.contains("-t overlay") {
        let probe = "mkdir a b; mount -t tmpfs a a; mkdir a/1 a/2; mount -t overlay -o lowerdir=a/1:a/2 b b";
        let works = unshare(probe).output().unwrap().status.success();
        if !has("overlay", works.then_some(()).ok_or("it does not mount")) {
            return;
        }
    }
    let mounts = stage.pair(&[]);
    run(&mut unshare(script));
    stage.finish(mounts);
}

#[test]
fn mounts_inside_the_volume_outlive_the_other_nodes_changes() {
    run_in_namespace(
        r#"mkdir -p one/root/tmp one/root/etc one/unrelated
        touch one/root/etc/hosts
        echo bound >hosts
        mount -t tmpfs tmpfs one/root/tmp
        mount --bind hosts one/root/etc/hosts
        echo precious >one/root/tmp/file
        for dir in unrelated . root root/etc; do
            disturb $dir
            test "$(cat one/root/tmp/file) $(cat one/root/etc/hosts)" = "precious bound"
        done
        # This changes the mount points themselves.
        touch other/root/tmp/hidden other/root/etc/hosts
        chmod 700 other/root/tmp other/root
        test "$(ls one/root/tmp) $(cat one/root/etc/hosts)" = "file bound""#,
    );
}

#[test]
fn an_overlay_keeps_its_lower_layer_through_the_other_nodes_changes() {
    run_in_namespace(
        r#"mkdir -p one/images/first/etc one/images/first/bin one/unrelated local root
        echo hello >one/images/first/etc/motd
        cp /bin/sh one/images/first/bin
        mount -t tmpfs tmpfs local
        mkdir local/upper local/work
        mount -t overlay -o lowerdir=one/images/first,upperdir=local/upper,workdir=local/work overlay root
        for dir in unrelated . images images/first images/first/etc; do
            test "$(root/bin/sh -c 'cat root/etc/motd; ls root/etc')" = "$(printf 'hello\nmotd')"
            disturb $dir
        done
        echo again >>root/etc/motd
        test "$(cat root/etc/motd other/images/first/etc/motd | xargs)" = "hello again hello""#,
    );
}

#[test]
fn the_volume_is_the_upper_layer_of_an_overlay() {
    run_in_namespace(
        r#"mkdir -p lower/kept lower/emptied one/box/upper one/box/work root
        for name in changed removed moved kept/file emptied/file; do echo $name >lower/$name; done
        view() { (cd root; find . -type f | sort | xargs grep -H . | xargs); }
        wanted='./changed:changed ./changed:more ./emptied/new:new ./kept/file:kept/file ./kept/here:moved'

        mount -t overlay -o lowerdir=lower,upperdir=one/box/upper,workdir=one/box/work overlay root
        echo more >>root/changed
        rm root/removed
        disturb . box
        mv root/moved root/kept/here
        rm -r root/emptied
        mkdir root/emptied
        echo new >root/emptied/new
        ls -lR other/box/upper >/dev/null
        test "$(view)" = "$wanted"
        umount root

        # The container moves to the other node.
        test "$(stat -c %F,%t,%T other/box/upper/moved)" = "character special file,0,0"
        mount -t overlay -o lowerdir=lower,upperdir=other/box/upper,workdir=other/box/work overlay root
        test "$(view)" = "$wanted""#,
    );
}

/// The kernel uses these files without an open handle. The daemon would free them after a second.
#[test]
fn a_removed_file_stays_in_its_bind_mount_and_below_an_overlay() {
    run_in_namespace(
        r#"mkdir one/image one/upper one/work root
        for name in edited removed moved linked image/jar; do echo $name >one/$name; done
        ln one/linked one/second
        for name in edited removed moved linked; do touch $name; mount --bind one/$name $name; done
        cat other/edited other/removed other/moved
        mount -t overlay -o lowerdir=one/image,upperdir=one/upper,workdir=one/work overlay root
        exec 3<root/jar
        chmod 600 root/jar
        sed -i s/e/E/ one/edited
        mv one/moved one/image/elsewhere
        rm root/jar one/removed one/image/elsewhere one/linked one/second
        sleep 3
        for name in $(seq 40); do echo other >one/$name; done
        test "$(cat edited removed moved linked - <&3 | xargs)" = "edited removed moved linked image/jar""#,
    );
}

#[test]
fn both_nodes_see_the_whiteout_of_a_rename() {
    on_two_mounts(|site| {
        site.sh(0, "mkdir below; echo first >first; echo second >second");
        let rename = |from, to, flags| {
            let [from, to] = [from, to].map(|name| site.path(0, name));
            renameat_with(CWD, from, CWD, to, RenameFlags::WHITEOUT | flags)
        };
        let caller = File::open(site.path(0, "first"))
            .unwrap()
            .metadata()
            .unwrap();
        for (name, flags) in [
            ("first", RenameFlags::NOREPLACE),
            ("second", RenameFlags::empty()),
        ] {
            assert_eq!(site.read(name), format!("{name}\n").as_bytes());
            assert_eq!(
                rename(name, "below", RenameFlags::NOREPLACE),
                Err(Errno::EXIST)
            );
            assert_eq!(rename(name, "below/file", flags), Ok(()));
            assert_eq!(site.read("below/file"), format!("{name}\n").as_bytes());
            for side in [0, 1] {
                let found = fs::symlink_metadata(site.path(side, name)).unwrap();
                assert_eq!((found.mode(), found.rdev()), (libc::S_IFCHR, 0));
                assert_eq!((found.uid(), found.gid()), (caller.uid(), caller.gid()));
            }
        }
    });
}
