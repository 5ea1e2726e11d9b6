//! Tests which users may send node commands, the `dlm` commands that change what a running node does, and what the
//! lock server lets another user do to a volume. `Stage` is the test cluster.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

use glockwork_testing::child::Killed;
use glockwork_testing::programs::program;
use glockwork_testing::wait::until;

use crate::stage::{Stage, fails, outcome, run, succeeds};

const NOBODY: u32 = 65534;

/// Returns a stage with copies of the programs, because other users may not reach the originals.
fn stage(server_user: u32) -> Option<Stage> {
    let stage = Stage::of_user(server_user)?;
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
    let Some(stage) = stage(0) else { return };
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
fn the_lock_server_keeps_another_user_away_from_roots_volume() {
    let Some(stage) = stage(1234) else { return };
    let [one, two] = stage.pair(&[]);
    stage.sh(&one.dir, "mkdir -m 700 private; touch private/secret");
    let _lockers = [&one, &two].map(|mount| {
        let mut flock = stage.command("flock");
        flock.arg("-F").arg(mount.path("private/secret"));
        Killed(flock.args(["sleep", "1000"]).spawn().unwrap())
    });
    until("root sees the file's name", || {
        run(&mut stage.dlm(&["graph"])).contains("secret")
    });
    for look in [
        "dlm graph",
        "dlm graph --json",
        "dlm locks",
        "dlm locks --json",
        "dlm status",
        "dlm status --json",
        "dlm sessions --json",
        "dlm dump",
        "dlm node glocks one",
        "dlm node glocks two",
    ] {
        let (_, said) = outcome(&mut command_of(&stage, NOBODY, look));
        assert!(!said.contains("secret"), "{look}: {said}");
    }
    for refused in [
        "dlm evict one",
        "dlm graph --lockspace glockwork",
        "dlm lock --lockspace glockwork x -- true",
        "dlm lock --lockspace glockwork.nodes x -- true",
        "dlm lock --lockspace glockwork.ranges x -- true",
    ] {
        fails(
            &mut command_of(&stage, NOBODY, refused),
            1,
            "user 65534 may not",
        );
    }
    for allowed in ["dlm lock x -- true", "dlm status --check", "dlm graph"] {
        run(&mut command_of(&stage, NOBODY, allowed));
    }
    run(&mut command_of(
        &stage,
        1234,
        "dlm graph --lockspace glockwork",
    ));
    fs::write(one.path("file"), "works").unwrap();
}

#[test]
fn a_node_obeys_its_own_user_and_root() {
    let Some(stage) = stage(1234) else { return };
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
