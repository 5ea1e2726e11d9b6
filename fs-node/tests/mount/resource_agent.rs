//! Tests the Pacemaker resource agent beside containers. `tests/hosts/run pacemaker` runs it as it is packaged.

use std::os::unix::fs::symlink;
use std::{env, fs};

use glockwork_testing::wait::until;

use crate::stage::{Mounted, Stage, has_root, outcome, run};

/// Runs an action on a machine whose `stat` is of no use.
fn act(stage: &Stage, mount: &Mounted, action: &str) -> Option<i32> {
    let tools = stage.path("tools");
    if fs::create_dir(&tools).is_ok() {
        symlink(stage.fs_node(&[]).get_program(), tools.join("fs-node")).unwrap();
        symlink("/bin/false", tools.join("stat")).unwrap();
    }
    let mut agent = stage.command("sh");
    agent.args([
        "-c",
        include_str!("../../../deploy/ocf/mount"),
        "mount",
        action,
    ]);
    agent.env(
        "PATH",
        format!("{}:{}", tools.display(), env::var("PATH").unwrap()),
    );
    agent.env("OCF_RESKEY_CRM_meta_timeout", "60000");
    let (code, said) = outcome(agent.env("OCF_RESKEY_directory", &mount.dir));
    println!("{action}: {said}");
    code
}

#[test]
fn stop_ends_a_mount_of_which_containers_have_copies() {
    let Some(stage) = has_root("only root may make a namespace")
        .then(Stage::new)
        .flatten()
    else {
        return;
    };
    let one = stage.mount("one", &[]);
    let contain = |name: &str, script: &str| {
        // Copies of other tests' mounts would keep their daemons from ending.
        let others = "findmnt -rnt fuse.glockwork,fuseblk.glockwork -o TARGET | grep -vxF $0 | xargs -rn1 umount -cil";
        let script = format!("{others}; touch $0/{name}; {script}");
        let child = stage
            .command("unshare")
            .args(["-m", "sh", "-c", &script])
            .arg(&one.dir)
            .spawn();
        until("the container runs", || one.path(name).exists());
        child.unwrap()
    };
    let mut writer = contain("writer", "cd $0; while :; do date >>log; sleep 0.1; done");
    let mut bystander = contain("bystander", "exec sleep 1d");
    until("the container writes", || one.path("log").exists());

    let daemons = run(stage.fs_node(&["ask-mount", "daemon"]).arg(&one.dir));
    assert_eq!(daemons.trim(), one.pid().to_string());
    assert_eq!(act(&stage, &one, "monitor"), Some(0));
    assert_eq!(act(&stage, &one, "stop"), Some(0));
    assert_eq!(act(&stage, &one, "monitor"), Some(7));
    assert!(!writer.wait().unwrap().success());
    assert!(one.wait().success());
    assert_eq!(bystander.try_wait().unwrap(), None);
    bystander.kill().unwrap();
    bystander.wait().unwrap();
    stage.fsck();
}
