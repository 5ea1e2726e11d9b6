//! Tests the commands that mount and unmount a volume, and how the FUSE daemon starts and ends. Most tests are shell
//! scripts that run on a *stage*: a temporary directory with a lock server and the image file `volume`.

use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use glockwork_testing::needs::has;
use glockwork_testing::net::{free_address, get};
use glockwork_testing::programs::program;
use glockwork_testing::wait::until;
use rustix::process::Signal;

use crate::stage::{Stage, appender, assert_eio, is_mounted, run};

/// Gives a script its own /dev and /sbin, and drops its copies of other tests' mounts, which would keep their daemons
/// from ending. `fails STATUS TEXT COMMAND` expects an error, and `says FILE TEXT` waits for a text.
const PRELUDE: &str = r#"
grep -E ' fuse(blk)?.glockwork ' /proc/mounts | cut -d' ' -f2 | xargs -r umount -cinl || true
mkdir dev bin sbin a b
mount -nt tmpfs none dev
mknod -m 666 dev/null c 1 3
mknod -m 666 dev/fuse c 10 229
ln -s "$PWD/syslog" dev/log
mount -n --bind dev /dev
mount -n --bind "$1" bin
ln -s "$PWD/bin/fs-node" sbin/mount.fuse.glockwork
ln -s "$PWD/bin/fs-node" sbin/umount.fuse.glockwork
mount -nt overlay -o "lowerdir=$PWD/sbin:/sbin" none /sbin
export PATH="$PWD/bin:$PATH" LIBMOUNT_UTAB="$PWD/utab" LIBMOUNT_FSTAB="$PWD/fstab"
fails() {
    status=$1 words=$2; shift 2
    said=$("$@" 2>&1) && return 1 || test $? = "$status"
    echo "$said" | grep -q -e "$words"
}
says() { until grep -qs "$2" "$1"; do sleep 0.1; done 2> /dev/null; }
daemon() { grep -ls '^[0-9]* (fs-node) [^Z]' /proc/[0-9]*/stat | cut -d/ -f3; }
set -x
"#;

/// Runs a script in namespaces that end with it, and with them its mounts and daemons.
#[track_caller]
fn script(stage: &Stage, script: &str) {
    let mut command = stage.command("unshare");
    command.args(["--mount-proc", "--pid", "--kill-child", "sh", "-ec"]);
    command.args([&format!("{PRELUDE}{script}"), "sh"]);
    run(command.arg(program("fs-node").parent().unwrap()));
}

fn listen(stage: &Stage, name: &str) -> UnixDatagram {
    let socket = UnixDatagram::bind(stage.path(name)).unwrap();
    socket
        .set_read_timeout(Some(Duration::from_secs(90)))
        .unwrap();
    socket
}

fn receive(socket: &UnixDatagram) -> String {
    let mut bytes = [0; 1000];
    let length = socket.recv(&mut bytes).unwrap();
    String::from_utf8_lossy(&bytes[..length]).into()
}

#[test]
fn two_mounts_need_no_flags_and_detach_from_their_caller() {
    let Some(stage) = Stage::new() else { return };
    let syslog = listen(&stage, "syslog");
    script(
        &stage,
        r#"
        long="a name with spaces that is too long for the name of a single lock"
        mkdir "$long"
        said=$(fs-node mount volume a 2>&1 7>&1)
        test "$(readlink /proc/$(daemon)/cwd)" = /
        fs-node mount volume "$long"
        echo shared > a/file
        setpriv --reuid 65534 grep shared "$long/file"
        dlm node list | grep "$PWD/$long  *none"
        fails 1 'already mounted' fs-node mount volume a/
        fails 1 'only serves a mount' dlm workload --seconds 1
        fails 1 'busy' fs-node umount a < a/file
        fs-node umount a
        fs-node umount "$long"
        fails 1 'no volume is mounted' fs-node umount b"#,
    );
    let line = receive(&syslog);
    assert!(
        line.starts_with("fs-node: ") && line.contains("is mounted on"),
        "{line}"
    );
    stage.fsck();
}

#[test]
fn mount_errors_reach_the_caller_with_their_exit_status() {
    let Some(stage) = Stage::new() else { return };
    script(
        &stage,
        "
        fails 1 'cannot open the volume' fs-node mount nothing a
        fails 1 'directory that exists' fs-node mount volume nothing
        fails 1 'not a usable directory' fs-node mount volume volume
        fails 2 'no mount option colour' fs-node mount -o colour volume a
        fails 2 'cannot be used with' fs-node mount -o alone --read-only volume a
        fails 2 --insecure fs-node mount --listen 0.0.0.0:0 volume a
        rm /dev/fuse
        fails 1 /dev/fuse fs-node mount volume a",
    );
    stage.fsck();
}

#[test]
fn a_mount_waits_for_its_servers_until_a_signal() {
    let Some(stage) = Stage::new() else { return };
    let steps = r#"
        fails 1 'cannot reach' fs-node mount volume a
        fs-node mount --wait 900 volume a 2> first &
        says first waiting
        kill $!
        while test "$(daemon)"; do sleep 0.1; done
        fs-node mount --wait forever volume a 2> second &
        mounting=$!
        says second waiting
        STATE_DIRECTORY=$PWD/b dlm-server --listen $GLOCKWORK_ENDPOINTS --session-lease-ms 30000 &
        wait $mounting
        fs-node umount a"#;
    script(
        &stage,
        &format!("GLOCKWORK_ENDPOINTS={}{steps}", free_address()),
    );
}

#[test]
fn commands_wait_for_an_unmounted_daemon_and_clear_a_dead_one() {
    let Some(stage) = Stage::new() else { return };
    script(
        &stage,
        r#"
        fs-node mount --alone volume a
        echo kept > a/file
        slow=$(daemon)
        kill -STOP $slow
        umount -ci "$PWD/a"
        fs-node inspect volume 2> inspect &
        fs-node mount --alone volume a 2> mount &
        says inspect waiting
        says mount waiting
        kill -CONT $slow
        wait $!
        wait
        grep kept a/file
        kill -KILL $(daemon)
        fs-node mount --alone volume a/ 2>&1 | grep cleared
        grep kept a/file
        kill -KILL $(daemon)
        fails 1 'has died' fs-node umount a
        fails 1 '' grep "$PWD/a " /proc/mounts"#,
    );
}

#[test]
fn fstab_works_through_the_helpers() {
    let Some(stage) = Stage::new() else { return };
    script(
        &stage,
        r#"
        options=defaults,_netdev,nofail,noatime,nosuid,sync,dirsync,x-systemd.mount-timeout=5,name=tab
        echo "$PWD/volume $PWD/a fuse.glockwork $options,endpoints=$GLOCKWORK_ENDPOINTS,$GLOCKWORK_ENDPOINTS" > fstab
        mount -a
        mount -a
        grep "^$PWD/volume $PWD/a fuse.glockwork rw,sync,dirsync,nosuid,noatime" /proc/mounts
        mount -v -t fuse.glockwork -o ro volume b
        echo shared > a/file
        grep shared b/file
        fails 1 Read-only touch b/file
        fails 1 'cannot add dirsync' mount -o remount,dirsync b
        mount -o remount,async a
        grep "$PWD/a fuse.glockwork rw,dirsync," /proc/mounts
        mount -o remount,rw,sync b
        grep "$PWD/b fuse.glockwork rw,sync," /proc/mounts
        touch b/file
        mount -o remount,ro b
        fails 1 Read-only touch b/file
        fails 1 'no volume is mounted' fs-node mount --remount volume .
        umount b
        dlm node list | grep '^tab '
        umount "$PWD/a"
        mount -t fuse.glockwork -o read-only volume b
        kill -KILL $(daemon)
        umount "$PWD/b" 2>&1 | grep 'warning: .* has died'"#,
    );
    stage.fsck();
}

#[test]
fn the_fstab_line_of_a_gfs2_user_works() {
    let Some(stage) = Stage::new() else { return };
    script(
        &stage,
        r#"
        options=_netdev,lockproto=lock_dlm,locktable=site:renamed,data=ordered,endpoints=$GLOCKWORK_ENDPOINTS
        echo "$PWD/volume $PWD/a fuse.glockwork $options" > fstab
        mount -a
        dlm status | grep -w renamed
        mount -o remount,ro "$PWD/a"
        umount "$PWD/a"
        fails 2 alone fs-node mount -o lockproto=lock_dlm,alone volume a
        mount -t fuse.glockwork -o _netdev,lockproto=lock_nolock volume a 2>&1 | grep 'takes no locks'
        umount "$PWD/a""#,
    );
    stage.fsck();
}

#[test]
fn a_mount_says_that_it_waits_for_a_journal() {
    let Some(stage) = Stage::new() else { return };
    script(
        &stage,
        r#"
        fs-node mkfs -q -j 1 -J 8 -t site:small small 32m
        fs-node mount small a
        fs-node mount small b 2> said &
        says said 'journals of the volume are in use'
        fs-node umount a
        wait $!
        fs-node umount b"#,
    );
}

#[test]
fn other_users_mount_through_fusermount() {
    let is_setuid =
        fs::metadata("/bin/fusermount3").is_ok_and(|file| file.mode() & libc::S_ISUID != 0);
    let found = is_setuid
        .then_some(())
        .ok_or("no fusermount3 with the setuid bit");
    let Some(stage) = has("fusermount", found)
        .then(|| Stage::of_user(65534))
        .flatten()
    else {
        return;
    };
    script(
        &stage,
        r#"
        fs-node mount --alone volume a
        chown 65534 volume a b
        fs-node umount a
        user="setpriv --reuid 65534 --regid 65534 --clear-groups"
        $user fs-node mount --alone volume b
        kill -KILL $(daemon)
        $user fs-node mount --alone volume b
        $user touch b/file
        fails 2 denied ls b
        $user fusermount3 -u b
        $user fs-node mount volume b
        $user rm b/file
        $user fs-node umount b"#,
    );
    stage.fsck();
}

#[test]
fn alone_refuses_a_volume_that_a_cluster_may_have_mounted() {
    let Some(stage) = Stage::new() else { return };
    // To this machine, a copy looks like a volume that another machine has mounted.
    let steps = "
        fs-node mount --name elsewhere volume a
        fails 1 'has it mounted' fs-node mount --alone volume b
        cp --sparse=always volume copy
        fails 1 'by elsewhere' fs-node mount --alone copy b
        fails 1 'no lock server responds' fs-node mount --alone --endpoints $silent copy b
        fs-node mount --alone --no-cluster-check copy b 2>&1 | grep corrupted
        fs-node umount b";
    script(&stage, &format!("silent={}{steps}", free_address()));
}

#[test]
fn a_mount_evades_the_oom_killer_and_warns_of_request_timeouts() {
    let Some(stage) = Stage::new() else { return };
    let steps = r#"
        echo 0 > /proc/self/oom_score_adj
        fs-node mount volume a 2> said
        test "$(cat /proc/$(daemon)/oom_score_adj)" -lt 0 || grep 'memory runs short' said
        fs-node umount a
        setpriv --bounding-set -sys_resource fs-node mount volume a 2> said
        test "$(cat /proc/$(daemon)/oom_score_adj)" -lt 0 || grep 'memory runs short' said
        fs-node umount a
        mount -nt tmpfs none /proc/sys/fs
        mkdir /proc/sys/fs/fuse
        echo 30 > /proc/sys/fs/fuse/max_request_timeout
        fs-node mount volume a 2>&1 | grep '30 s.*fs.fuse.max_request_timeout'
        fs-node umount a"#;
    script(&stage, steps);
}

#[test]
fn a_mount_waits_for_its_predecessors_fence_and_logs_that() {
    let Some(stage) = Stage::new() else {
        return;
    };
    let [one, other] = stage.pair(&["--fenced"]);
    stage.kill_and_expire(other);
    // With the saved session file, the next mount could prove that the old daemon has ended, and need no fence.
    fs::remove_dir_all(stage.path("sessions")).unwrap();
    // `again` takes the last journal and waits for the dead node's name. `third` waits for a journal.
    let waiting = [("again", "other"), ("third", "third")].map(|(dir, name)| {
        fs::create_dir(stage.path(dir)).unwrap();
        let flags = ["--fenced", "--name", name, "--wait", "forever"];
        let mut command = stage.mount_command(dir, &stage.volume, &flags);
        let log = stage.path(&format!("{dir}.log"));
        let daemon = command.stderr(appender(&log)).spawn().unwrap();
        until("the daemon logs its wait", || {
            fs::read_to_string(&log)
                .unwrap()
                .contains("dlm fence confirm")
        });
        (dir, daemon)
    });
    // Each of these waits ends after a minute.
    std::thread::sleep(Duration::from_secs(65));
    run(&mut stage.dlm(&["fence", "confirm", "other"]));
    for (dir, _) in &waiting {
        until("the volume is mounted", || is_mounted(&stage.path(dir)));
    }
    for (dir, mut daemon) in waiting {
        run(&mut stage.fs_node(&["umount", dir]));
        assert!(daemon.wait().unwrap().success());
    }
    stage.finish([one]);
}

#[test]
fn sigint_and_sigterm_unmount_and_keep_the_data_of_open_files() {
    let Some(stage) = Stage::new() else { return };
    for signal in [Signal::INT, Signal::TERM] {
        let one = stage.mount("one", &[]);
        let mut file = appender(&one.path("file"));
        file.write_all(b"kept ").unwrap();
        one.signal(signal);
        assert!(one.wait().success() && !is_mounted(&stage.path("one")));
    }
    let one = stage.mount("one", &[]);
    assert_eq!(fs::read(one.path("file")).unwrap(), b"kept kept ");
    stage.finish([one]);
}

#[test]
fn a_failed_mount_stays_and_says_why() {
    let Some(stage) = Stage::new() else { return };
    let (systemd, http) = (listen(&stage, "systemd"), &free_address());
    let mut command = stage.fs_node(&["mount", "--foreground", "--name=one"]);
    command.args(["--http-listen", http, "volume", "one"]);
    let one = stage.mount_by("one", command.env("NOTIFY_SOCKET", stage.path("systemd")));
    assert_eq!(receive(&systemd), "READY=1\n");
    fs::write(one.path("file"), "data").unwrap();
    let metrics = || get(http, "/metrics").unwrap();
    assert!(metrics().contains("glockwork_node_mount_requests_total{kind=\"write\"} 1"));

    run(&mut stage.dlm(&["node", "withdraw", "one", "--why", "a drill"]));
    assert!(receive(&systemd).contains("a drill"));
    assert!(one.log().contains("fsid=glockwork: withdrawn: "));
    assert_eio(fs::read(one.path("file")), "read");
    assert!(get(http, "/health").unwrap().contains("a drill"));
    assert!(metrics().contains("glockwork_node_mount_failed 1"));
    until("the list says why", || {
        run(&mut stage.dlm(&["node", "list"])).contains("a drill")
    });

    let said = stage.fs_node(&["umount", "one"]).output().unwrap().stderr;
    assert!(String::from_utf8_lossy(&said).contains("a drill"));
    assert_eq!(one.wait().code(), Some(1));
    stage.expire("one");
    stage.finish([stage.mount("one", &[])]);
}

#[test]
fn a_node_with_a_mount_runs_workloads_and_exits_if_it_is_lost() {
    let Some(stage) = Stage::new().filter(|_| has("uffd", fs_node::userfaultfd_available())) else {
        return;
    };
    let [one, _other] = ["one", "other"].map(|name| {
        stage.mount_by(
            name,
            &mut stage.fs_node(&["run", "--volume=volume", "--name", name, "--mount", name]),
        )
    });
    assert_eq!(stage.sh(&one.dir, "ls -A"), "");
    run(&mut stage.dlm(&["workload", "--seconds", "1"]));
    assert_ne!(stage.sh(&one.dir, "ls -A"), "");
    run(&mut stage.dlm(&["node", "withdraw", "one"]));
    assert_eq!(one.wait().code(), Some(1));
    assert!(!is_mounted(&stage.path("one")));
}
