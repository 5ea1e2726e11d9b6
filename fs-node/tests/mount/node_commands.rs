//! Tests which users may send node commands, the `dlm` commands that change what a running node does. `Stage` is the
//! test cluster.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

use glockwork_testing::programs::program;
use glockwork_testing::wait::until;

use crate::stage::{Stage, fails, has_root, run, succeeds};

const NOBODY: u32 = 65534;

/// Returns a stage with copies of the programs, because other users may not reach the originals.
fn stage() -> Option<Stage> {
    let stage = has_root("another user runs this").then(Stage::new)??;
    for name in ["dlm", "fs-node"] {
        // If this process made the copy, another test's child could inherit it open, and `execve` would fail.
        run(stage.command("cp").arg(program(name)).arg(name));
    }
    Some(stage)
}

fn command_of(stage: &Stage, user: u32, line: &str) -> Command {
    let mut words = line.split(' ');
    let mut command = stage.command(stage.path(words.next().unwrap()));
    command.args(words).uid(user).gid(user);
    command
}

#[track_caller]
fn is_refused(stage: &Stage, user: u32, line: &str) {
    let refusal = format!("user {user} may not send commands to this node");
    fails(&mut command_of(stage, user, line), 1, &refusal);
}

#[test]
fn another_user_may_look_at_roots_mount_and_change_nothing() {
    let Some(stage) = stage() else { return };
    let one = stage.mount("one", &["--quota", "on"]);
    for node_command in [
        "dlm node withdraw one",
        "dlm node set-quota one --user 7 --limit 4k",
        "dlm node store one fail",
        "dlm workload --seconds 1",
    ] {
        is_refused(&stage, NOBODY, node_command);
    }
    for look in [
        "dlm node list",
        "dlm node glocks one",
        "dlm node quotas one",
    ] {
        run(&mut command_of(&stage, NOBODY, look));
    }
    run(&mut stage.dlm(&["node", "set-quota", "one", "--user", "7", "--limit", "1g"]));
    fs::write(one.path("file"), "works").unwrap();
    stage.finish([one]);
}

#[test]
fn a_node_obeys_its_own_user_and_root() {
    let Some(stage) = stage() else { return };
    fs::set_permissions(&stage.volume, PermissionsExt::from_mode(0o666)).unwrap();
    // These capabilities let the user open /dev/fuse and mount.
    let mut command = stage.command("setpriv");
    let rights = "+sys_admin,+dac_override";
    command.arg("--reuid=1234");
    command.args(["--inh-caps", rights, "--ambient-caps", rights]);
    command.args("./fs-node mount --foreground --name one --quota on volume one".split(' '));
    fs::create_dir(stage.path("one")).unwrap();
    let mut daemon = command.spawn().unwrap();
    let node_command = "dlm node set-quota one --user 7 --limit 1g";
    until("the node obeys its user", || {
        assert_eq!(daemon.try_wait().unwrap(), None);
        succeeds(&mut command_of(&stage, 1234, node_command))
    });
    run(&mut command_of(&stage, 0, node_command));
    is_refused(&stage, NOBODY, node_command);
    daemon.kill().unwrap();
    daemon.wait().unwrap();
}
