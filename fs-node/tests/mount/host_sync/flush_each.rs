//! Tests that a mount which cannot have a sync device flushes each change before it replies.

use std::fs;

use fs_node::Node;
use fs_node::mount::{Mount, MountOptions};
use fs_node::node::{Cancel, Sharing};

use super::{APART, has_loop_devices, small_stage};
use crate::stage::{Stage, run};

/// Starts the mount command in the arguments, holds its periodic flushes, makes changes, and kills the daemon.
const CRASH: &str = r#"
    "$@" 2>log & until grep -qs "is mounted" log; do kill -0 $!; sleep 0.1; done
    touch $!.before-commit; until [ -s $!.before-commit ]; do sleep 0.1; done
    findmnt -nofstype one
    cat /proc/$!/task/*/children | xargs -n1 sh -c 'cat /proc/$0/comm || true'
    mkdir one/directory; seq 9999 >one/directory/new; mv one/directory/new one/directory/file
    kill -KILL $!; wait $! || cat log"#;

/// Runs `set_up` in a new mount namespace, and mounts there under the command `wrapper`. Returns the daemon's log.
fn changes_survive(stage: &Stage, set_up: &str, wrapper: &str) -> String {
    let other = stage.mount("other", &[]);
    let inner = stage.mount_command("one", &stage.volume, &["--name", "one", "--allow-other"]);
    fs::create_dir(stage.path("one")).unwrap();
    let mut command = stage.command("unshare");
    let script = format!("{set_up}{CRASH}");
    command.args(["-m", "sh", "-c", APART, "sh", "sh", "-ec", &script, "sh"]);
    command.args(wrapper.split_whitespace());
    let said = run(command.arg(inner.get_program()).args(inner.get_args()));
    assert!(said.starts_with("fuse.glockwork\n"), "{said}");
    assert!(!said.contains("glockwork-sync\n"), "{said}");
    assert!(said.contains("flushes each change"), "{said}");
    stage.expire("one");
    stage.sh(&other.dir, "seq 9999 | cmp - directory/file");
    said
}

#[test]
fn a_mount_without_loop_devices_flushes_each_change() {
    let Some(stage) = small_stage() else { return };
    changes_survive(&stage, "mount --bind /dev/null /dev/loop-control", "");
}

/// The capabilities stand for a set-user-ID `fusermount3`.
#[test]
fn a_mount_without_root_flushes_each_change() {
    let Some(stage) = has_loop_devices().then(|| Stage::of_user(65534)).flatten() else {
        return;
    };
    let user = "setpriv --reuid 65534 --regid 65534 --clear-groups \
        --inh-caps +sys_admin,+dac_override --ambient-caps +sys_admin,+dac_override";
    let said = changes_survive(
        &stage,
        "export GLOCKWORK_SESSIONS=$PWD/users-sessions",
        user,
    );
    assert!(said.contains("does not run as root"), "{said}");
}

/// A paused container freezes the helper too, so a sync device would block the host's `sync`.
#[test]
fn a_mount_in_a_container_has_no_sync_device() {
    let hidden = "mount -t tmpfs none /sys/fs/cgroup";
    let own_cgroup = format!("{hidden}; (cd /sys/fs/cgroup; touch cgroup.procs cgroup.freeze)");
    for (set_up, wrapper) in [(hidden, "unshare --cgroup"), (&own_cgroup, "")] {
        let Some(stage) = small_stage() else { return };
        let said = changes_survive(&stage, set_up, wrapper);
        assert!(said.contains("pausing this container"), "{said}");
    }
}

#[test]
fn the_librarys_mount_flushes_each_change() {
    let Some(stage) = Stage::small() else { return };
    let (config, at) = (stage.node_config("library"), stage.path("library"));
    let node = Node::start_for_mount(config, Sharing::Alone, &Cancel::default()).unwrap();
    fs::create_dir(&at).unwrap();
    let mount = Mount::start(&node, &at, &MountOptions::default()).unwrap();
    for name in 0..20 {
        stage.sh(&at, &format!("echo data >{name}"));
        assert_eq!(node.unsaved(), None);
    }
    mount.unmount();
    mount.wait().unwrap();
    node.stop().unwrap();
}
