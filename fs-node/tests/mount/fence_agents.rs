//! One of `ClusterLabs`' fence agents, unmodified, fences a node.

use std::fs;

use glockwork_testing::needs::has;
use glockwork_testing::programs::program;
use glockwork_testing::wait::until;

use crate::stage::{Plan, Stage, run};

#[test]
fn a_fence_agent_switches_off_a_dead_node_and_no_dead_lock_holder() {
    if !has("fence-agents", fs::metadata("/usr/sbin/fence_dummy")) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let plug = |name: &str| dir.path().join(name);
    let power = |name: &str| fs::read_to_string(plug(name)).unwrap();
    let tables = ["one", "other"].map(|name| {
        fs::write(plug(name), "on").unwrap();
        let file = plug(name).display().to_string();
        format!("[[fence]]\nmachine = '{name}'\nagent = 'fence_dummy'\naction = 'off'\noptions.status_file = '{file}'\n")
    });
    let config = plug("server.toml").display().to_string();
    // That pattern fits the name of `dlm lock`.
    fs::write(&config, tables.join("sessions = ['*:*']\n")).unwrap();
    let Some(stage) = Stage::with(Plan {
        session_lease_ms: 5_000,
        server_flags: vec!["--config", config.clone().leak()].leak(),
        ..Plan::default()
    }) else {
        return;
    };
    let try_fence = |machine: &[&str]| {
        let mut command = stage.command(program("dlm-server"));
        let command = command.args(["try-fence", "--config", &config]);
        command.args(machine).output().unwrap().status.code()
    };
    assert_eq!([try_fence(&[]), try_fence(&["third"])], [Some(0), Some(2)]);

    let [one, other] = stage.pair(&[]);
    let third = stage.try_mount_by(
        "third",
        &mut stage.mount_command("third", &stage.volume, &[]),
    );
    assert_eq!(third.err().and_then(|status| status.code()), Some(1));
    let log = fs::read_to_string(stage.path("third.log")).unwrap();
    assert!(log.contains("no [[fence]] table"), "{log}");
    let status = run(&mut stage.dlm(&["status"]));
    let mut lines = status.lines();
    assert!(
        lines.any(|line| line.starts_with("fence agents") && line.ends_with("glockwork")),
        "{status}"
    );

    let mut holder = stage.dlm(&["lock", "job", "--", "sh", "-c", ">held; exec sleep 100"]);
    let mut holder = holder.spawn().unwrap();
    until("it has the lock", || stage.path("held").exists());
    holder.kill().unwrap();
    holder.wait().unwrap();
    run(&mut stage.dlm(&["lock", "job", "--", "true"]));
    let log = fs::read_to_string(stage.path("server1.log")).unwrap();
    assert!(log.contains("fencing"), "{log}");
    assert_eq!(power("one"), "on");

    stage.sh(&one.dir, "echo data >file; sync file");
    one.kill();
    assert_eq!(fs::read(other.path("file")).unwrap(), b"data\n");
    assert_eq!([power("one"), power("other")], ["off", "on"]);
    assert_eq!(
        [try_fence(&["one"]), try_fence(&["other"])],
        [Some(1), Some(0)]
    );
    until("the dead node is gone", || {
        run(&mut stage.dlm(&["status"])).contains("1 live, 0 dead")
    });
    stage.finish([other]);
}
