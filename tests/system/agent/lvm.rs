//! Tests the distribution's lvmlockd on two hosts that share a volume group on a loop device. It uses our libdlm, which
//! takes locks through each host's `dlm agent` daemon. `Stage` is the fixture with the lock servers.
//!
//! Each host has its own mount namespace. LVM takes all its locks but activates nothing, so the test needs no device
//! mapper. A host counts as active from a successful `lvchange -aey` until it deactivates or is fenced.

use std::env;
use std::fs::{self, File};

use glockwork_testing::needs::{LoopDevice, has_program};
use glockwork_testing::output::text;
use glockwork_testing::programs::program;
use glockwork_testing::repository;
use tests::process::{PATIENCE, Process, output, run, until, within};
use tokio::process::Command;

use super::stage::{Agent, LONG_LEASE_MS, Stage};

/// Gives the host its own `/run`, and the agent's files in place of configfs. It first unmounts the copies of other
/// tests' mounts, which would keep their daemons from ending.
const HOST: &str = "umount -acil -t fuse.glockwork,fuseblk.glockwork || true
    mount -t tmpfs run /run; mkdir -p /run/lvm /run/lock/lvm
    mount -t tmpfs kernel /sys/kernel; mkdir /sys/kernel/config
    mount --bind -o ro $GLOCKWORK_AGENT/configfs /sys/kernel/config; echo ready; exec sleep infinity";

struct Host {
    name: &'static str,
    agent: Agent,
    namespace: Process,
    lvmlockd: Option<Process>,
}

impl Host {
    async fn new(stage: &Stage, name: &'static str, device: &str) -> Self {
        let agent = stage.agent(name, &[]).await;
        let settings = format!(
            "global {{ use_lvmlockd = 1 activation = 0 }}\nbackup {{ backup = 0 archive = 0 }}\n\
             devices {{ global_filter = [\"a|^{device}$|\", \"r|.*|\"] obtain_device_list_from_udev = 0 \
             use_devicesfile = 0 hints = \"none\" }}\nactivation {{ udev_sync = 0 monitoring = 0 }}\n"
        );
        fs::write(agent.directory.join("lvm.conf"), settings).unwrap();
        let namespace = stage.start(
            &format!("{name}-host"),
            stage
                .program(&agent, "unshare")
                .args(["-m", "sh", "-ec", HOST]),
        );
        namespace.until_it_says("ready").await;
        let mut host = Self {
            name,
            agent,
            namespace,
            lvmlockd: None,
        };
        host.start_lvmlockd(stage).await;
        host
    }

    fn command(&self, stage: &Stage, line: &str) -> Command {
        let mut command = stage.program(&self.agent, "nsenter");
        let namespace = self.namespace.pid().unwrap().as_raw_pid().to_string();
        command
            .env("LVM_SYSTEM_DIR", &self.agent.directory)
            .env("LC_ALL", "C");
        command.args(["-m", "-t", &namespace]).args(line.split(' '));
        command
    }

    async fn start_lvmlockd(&mut self, stage: &Stage) {
        let mut command = self.command(stage, "lvmlockd --foreground --daemon-debug");
        self.lvmlockd = Some(stage.start(&format!("{}-lvmlockd", self.name), &mut command));
        self.retry(stage, "lvmlockctl --info").await;
    }

    async fn try_run(&self, stage: &Stage, line: &str) -> Result<(), String> {
        let ended = output(&mut self.command(stage, line)).await;
        ended
            .status
            .success()
            .then_some(())
            .ok_or_else(|| text(&ended))
    }

    /// Repeats a command until it succeeds.
    async fn retry(&self, stage: &Stage, line: &str) {
        let what = format!("{line} succeeds on host {}", self.name);
        until(&what, async || self.try_run(stage, line).await.is_ok()).await;
    }

    async fn must_run(&self, stage: &Stage, line: &str) {
        run(&mut self.command(stage, line)).await;
    }

    async fn assert_locked_out(&self, stage: &Stage) {
        let refusal = self
            .try_run(stage, ACTIVATE)
            .await
            .expect_err("both hosts have activated the volume");
        assert!(refusal.contains("locked by other host"), "{refusal}");
    }
}

const ACTIVATE: &str = "lvchange -aey shared/volume";
const DEACTIVATE: &str = "lvchange -an shared/volume";

/// Makes the volume group with one volume, which the first host has activated.
async fn shared_volume_group(servers: usize) -> Option<(Stage, [Host; 2], LoopDevice)> {
    if !has_program(
        "lvmlockd",
        "lvmlockd --version && unshare -m true && losetup --find",
    ) {
        return None;
    }
    let stage = Stage::new(servers, LONG_LEASE_MS).await;
    File::create(stage.path("disk"))
        .unwrap()
        .set_len(64 << 20)
        .unwrap();
    let device = LoopDevice::over(&stage.path("disk"), "0").unwrap();
    let path = device.0.to_str().unwrap();
    let [one, two] = [
        Host::new(&stage, "one", path).await,
        Host::new(&stage, "two", path).await,
    ];
    one.must_run(&stage, &format!("vgcreate --shared shared {path}"))
        .await;
    two.must_run(&stage, "vgchange --lockstart").await;
    one.must_run(&stage, "lvcreate -an -Zn -L 8m -n volume shared")
        .await;
    one.must_run(&stage, ACTIVATE).await;
    two.assert_locked_out(&stage).await;
    Some((stage, [one, two], device))
}

#[tokio::test]
async fn lvm_commands_work_while_lock_servers_are_killed() {
    let Some((mut stage, [mut one, two], _device)) = shared_volume_group(3).await else {
        return;
    };
    for (round, [active, other]) in [[&one, &two], [&two, &one], [&one, &two]]
        .into_iter()
        .enumerate()
    {
        stage.servers.kill(round + 1).await;
        assert!(other.try_run(&stage, ACTIVATE).await.is_err());
        // lvmlockd only tries its locks, and a try fails while its slot recovers.
        other.retry(&stage, "vgchange --addtag tag shared").await;
        other.assert_locked_out(&stage).await;
        active.must_run(&stage, DEACTIVATE).await;
        other.retry(&stage, ACTIVATE).await;
        assert!(active.try_run(&stage, ACTIVATE).await.is_err());
        stage.servers.restart(round + 1);
        stage.servers.ready().await;
    }
    assert!(
        one.try_run(&stage, "lvremove -y shared/volume")
            .await
            .is_err()
    );
    two.must_run(&stage, DEACTIVATE).await;
    one.must_run(&stage, "lvremove -y shared/volume").await;
    let refusal = one.try_run(&stage, "vgremove shared").await.unwrap_err();
    assert!(refusal.contains("not stopped on other hosts"), "{refusal}");
    two.must_run(&stage, "vgchange --lockstop shared").await;
    // A restarted agent must not mistake its own session for another host's.
    one.agent.crash().await;
    one.retry(&stage, "vgremove shared").await;
}

#[tokio::test]
async fn no_failure_lets_both_hosts_activate_a_volume() {
    let Some((stage, [mut one, two], _device)) = shared_volume_group(1).await else {
        return;
    };
    // lvmlockd is killed. Its lock stays as an orphan, which only an lvmlockd with a device mapper would adopt.
    one.lvmlockd.take().unwrap().kill().await;
    stage.until_dlm_says("locks", "orphan").await;
    two.assert_locked_out(&stage).await;
    for lockspace in ["lvm_global", "lvm_shared"] {
        let mut leave = stage.dlm(&format!("agent leave --force {lockspace}"));
        run(leave.env("GLOCKWORK_AGENT", &one.agent.directory)).await;
    }
    one.start_lvmlockd(&stage).await;
    one.must_run(&stage, "vgchange --lockstart").await;
    one.must_run(&stage, ACTIVATE).await;
    // The agent is killed, and the next one continues.
    one.agent.process.kill().await;
    // A try waits until the holder answers again.
    tokio::join!(two.assert_locked_out(&stage), one.agent.start_again());
    two.assert_locked_out(&stage).await;
    one.must_run(&stage, DEACTIVATE).await;
    two.must_run(&stage, ACTIVATE).await;
    // The active host is cut off. Its lock outlasts its session.
    stage.cut("two").await;
    stage.end_lease("two");
    one.assert_locked_out(&stage).await;
    stage.until_dead("two").await;
    one.assert_locked_out(&stage).await;
    two.agent
        .until_it_says("NOTHING STOPS THIS HOST FROM WRITING", 1)
        .await;
    stage.heal().await;
    stage.fence("two").await;
    one.retry(&stage, ACTIVATE).await;
    // The fenced host joins again, and the agent of the active one dies for good.
    let _ = two.try_run(&stage, DEACTIVATE).await;
    two.must_run(&stage, "lvmlockctl --drop shared").await;
    two.must_run(&stage, "lvmlockctl -S -w 1").await;
    until("the host has rejoined", async || {
        let _ = two.try_run(&stage, "vgchange --lockstart").await;
        two.try_run(&stage, ACTIVATE)
            .await
            .expect_err("both have activated")
            .contains("locked by other host")
    })
    .await;
    one.agent.process.kill().await;
    stage.end_lease("one");
    stage.until_dead("one").await;
    two.assert_locked_out(&stage).await;
    stage.fence("one").await;
    two.retry(&stage, ACTIVATE).await;
}

#[tokio::test]
async fn the_lockstart_script_starts_a_volume_group_once_a_lock_server_answers() {
    let Some((mut stage, [one, two], _device)) = shared_volume_group(1).await else {
        return;
    };
    one.must_run(&stage, DEACTIVATE).await;
    for host in [&one, &two] {
        host.must_run(&stage, "lvmlockctl -S -w 1").await;
    }
    stage.servers.kill(1).await;
    // The agent still considers its session live, so the first vgchange succeeds without joining.
    let mut command = two.command(&stage, "env");
    let programs = program("dlm").with_file_name("");
    let path = env::var("PATH").unwrap();
    command.arg(format!("PATH={}:{path}", programs.display()));
    command.arg(repository("deploy/systemd/glockwork-lockstart"));
    let mut starting = stage.start("lockstart", &mut command);
    starting.until_it_says("no session").await;
    stage.servers.restart(1);
    let status = within(5 * PATIENCE, "the start ends", starting.wait()).await;
    assert!(status.success(), "{}", starting.log());
    let started = run(&mut two.command(&stage, "lvmlockctl --info")).await;
    assert!(started.contains("LS dlm lvm_shared"), "{started}");
    two.retry(&stage, ACTIVATE).await;
}
