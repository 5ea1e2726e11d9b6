//! Tests `dlm-server try-fence` and real fencing with the unmodified fence agents of `ClusterLabs`. A fence agent is a
//! program that powers a machine off. `try-fence` checks an agent's settings by asking it for the status.

mod defaults;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use glockwork_testing::needs::has;
use glockwork_testing::programs::program;
use glockwork_testing::wait::until;

use crate::stage::{Plan, Stage, outcome, run};

#[test]
fn a_dead_mount_gets_its_machine_powered_off_but_a_dead_dlm_lock_command_does_not() {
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
    // The first table's pattern also matches the session name of `dlm lock`, whose death must not power `one` off.
    fs::write(&config, tables.join("sessions = ['*:*']\n")).unwrap();
    let Some(stage) = Stage::with(Plan {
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
    until("the holder has the lock", || stage.path("held").exists());
    holder.kill().unwrap();
    holder.wait().unwrap();
    stage.expire_command(&holder);
    run(&mut stage.dlm(&["lock", "job", "--", "true"]));
    let log = fs::read_to_string(stage.path("server1.log")).unwrap();
    assert!(log.contains("fencing"), "{log}");
    assert_eq!(power("one"), "on");

    stage.sh(&one.dir, "echo data >file; sync file");
    stage.kill_and_expire(one);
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

#[test]
fn a_running_server_reports_an_agent_that_fails_and_a_session_without_a_table() {
    let dir = tempfile::tempdir().unwrap();
    let (agent, config) = (dir.path().join("agent"), dir.path().join("server.toml"));
    fs::write(
        &agent,
        "#!/bin/sh\ngrep -q action=metadata || cat /no/such/key\n",
    )
    .unwrap();
    fs::set_permissions(&agent, PermissionsExt::from_mode(0o755)).unwrap();
    fs::write(&config, "").unwrap();
    let Some(stage) = Stage::with(Plan {
        servers: 3,
        server_flags: vec!["--config", config.display().to_string().leak()].leak(),
        ..Plan::default()
    }) else {
        return;
    };
    let mount = stage.mount("two.example.org", &[]);
    let table = format!(
        "[[fence]]\nmachine = 'two'\nagent = '{}'\ncheck = true\n",
        agent.display()
    );
    // Only the leader queries an agent, and any server may become the leader.
    fs::write(&config, table).unwrap();
    (0..3).for_each(|server| stage.crash_server(server, || ()));
    for cause in [
        "/no/such/key",
        "no [[fence]] table matches \"two.example.org\"",
    ] {
        until(cause, || {
            outcome(&mut stage.dlm(&["status"])).1.contains(cause)
        });
    }
    stage.finish([mount]);
}

/// Runs `try-fence` for the first of these `[[fence]]` tables, each an agent and its options, and returns its status
/// and output. `TOOL` in a table becomes the path of the script `tool`, a mock of `ipmitool` or the like.
fn trial(tool: &str, tables: &[(&str, &str)]) -> (Option<i32>, String) {
    let dir = tempfile::tempdir().unwrap();
    let (script, config) = (dir.path().join("tool"), dir.path().join("server.toml"));
    fs::write(&script, format!("#!/bin/sh\n{tool}\n")).unwrap();
    fs::set_permissions(&script, PermissionsExt::from_mode(0o755)).unwrap();
    let tables = tables.iter().zip(1..).map(|((agent, options), number)| {
        format!("[[fence]]\nmachine = 'm{number}'\nagent = '{agent}'\noptions = {{ {options} }}\n")
    });
    let tables = tables.collect::<String>();
    fs::write(&config, tables.replace("TOOL", script.to_str().unwrap())).unwrap();
    let mut command = Command::new(program("dlm-server"));
    outcome(command.args(["try-fence", "m1", "--config"]).arg(config))
}

/// Agent options for a mock IPMI controller.
const IPMI: &str = "ip = '127.0.0.1', ipmitool_path = 'TOOL'";
const IS_ON: &str = "echo Chassis Power is on";

#[test]
fn a_boolean_agent_option_set_to_false_is_disabled() {
    if !has("fence-agents", fs::metadata("/usr/sbin/fence_ipmilan")) {
        return;
    }
    let tool = format!("case $* in *lanplus*) exit 1;; esac; {IS_ON}");
    // `fence_ilo4` enables `lanplus` by default. The mock tool fails if it is still enabled.
    for switches in [
        "use_sudo = false, lanplus = false",
        "sudo = 'No', lanplus = 0",
    ] {
        let options = format!("{IPMI}, sudo_path = '/bin/false', {switches}");
        let (status, said) = trial(&tool, &[("fence_ilo4", &options)]);
        assert_eq!(status, Some(0), "{said}");
    }
    let own = "case $(cat) in action=status*fast=0) ;; *) echo unknown >&2; exit 1;; esac";
    let (status, said) = trial(own, &[("TOOL", "fast = false")]);
    assert_eq!(status, Some(0), "an agent without metadata: {said}");
}

#[test]
fn try_fence_reports_settings_that_would_break_a_fence() {
    if !has("fence-agents", fs::metadata("/usr/sbin/fence_ipmilan")) {
        return;
    }
    let fails = |tool, tables: &[(&str, &str)], why| {
        let (status, said) = trial(tool, tables);
        assert!(
            status == Some(1) && said.contains(why) && !said.contains("sesame"),
            "{said}"
        );
    };
    let port = "ip = '127.0.0.1', plug = 3, community = 'c', snmpget_path = 'TOOL', snmpwalk_path = 'TOOL'";
    fails(
        "echo .1.3.6.1.2.1.2.2.1.7.3 1",
        &[("fence_ifmib", port)],
        "no action `reboot`",
    );
    let same = "ipmitool-path = 'TOOL', ipaddr = '127.0.0.1', ipport = 623";
    fails(
        IS_ON,
        &[("fence_ipmilan", IPMI), ("fence_idrac", same)],
        "same host as those of m2",
    );
    let absent = IPMI.replace("TOOL", "TOOL.absent");
    fails("", &[("fence_ipmilan", &absent)], "pmitool not found");
    let sudo = format!("{IPMI}, password = 'sesame', use_sudo = true, sudo_path = 'TOOL.absent'");
    fails("", &[("fence_ipmilan", &sudo)], "Unable to run");
    fails(
        "echo Chassis Power is off",
        &[("fence_ipmilan", IPMI)],
        "says that it is off",
    );
}
