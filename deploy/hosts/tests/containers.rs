//! A [`Testbed`] of containers with systemd and our packages. `tests/hosts/run walk` creates the containers, and passes
//! the prefix of their names in `GLOCKWORK_HOSTS`. Each container runs `/site/NAME.sh` once at its next boot.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::PathBuf;
use std::{env, process};

use glockwork_hosts::volumes::{Fence, Wanted};

use crate::testbed::{Command, NAMES, OfflineChange, Outcome, Testbed, eventually, unit_of};

/// What the product keeps on a system disk.
const STATE: &str = "etc/glockwork etc/systemd/system var/lib/glockwork var/lib/glockwork-sessions";

const HIDE_IDS: &str = "for disk in /dev/mapper/*; do mount -t tmpfs none /sys/dev/block/$(stat -c %Hr:%Lr $disk)/loop; done";

pub(crate) struct Containers {
    start: String,
    /// The directory that all see as `/site`.
    directory: PathBuf,
}

fn docker(arguments: &[&str]) -> Outcome {
    let ended = process::Command::new("docker")
        .args(arguments)
        .output()
        .unwrap();
    match ended.status.success() {
        true => Ok(String::from_utf8_lossy(&ended.stdout).into()),
        false => Err(String::from_utf8_lossy(&ended.stderr).into()),
    }
}

/// How many containers `tests/hosts/run` makes.
const MACHINES: usize = 4;

impl Containers {
    pub(crate) fn given() -> Option<Self> {
        let testbed = Self {
            start: env::var("GLOCKWORK_HOSTS").ok()?,
            directory: env::var("GLOCKWORK_SITE").ok()?.into(),
        };
        testbed
            .shell(
                0,
                &format!("tar -C / --ignore-failed-read -cf /site/new.tar {STATE}"),
            )
            .unwrap();
        for machine in (0..MACHINES).filter(|&it| !testbed.has_ids(it)) {
            testbed
                .shell(
                    machine,
                    &format!("echo '{HIDE_IDS}' >>/etc/at-boot; {HIDE_IDS}"),
                )
                .unwrap();
        }
        Some(testbed)
    }

    fn name(&self, machine: usize) -> String {
        format!("{}-{}", self.start, NAMES[machine])
    }

    fn shell(&self, machine: usize, line: &str) -> Outcome {
        docker(&[
            "exec",
            &self.name(machine),
            "timeout",
            "300",
            "bash",
            "-ec",
            line,
        ])
    }
}

impl Testbed for Containers {
    fn start(&self, machine: usize, command: &Command, interruption: Option<u64>) -> Outcome {
        let line = match command {
            Command::Init => "dlm cluster init".into(),
            Command::Invite(name) => format!("dlm cluster invite {name}"),
            Command::Join(token) => format!("dlm cluster join {token}"),
            Command::Remove {
                host,
                is_off: false,
            } => format!("dlm cluster remove {host}"),
            Command::Remove { host, is_off: true } => {
                format!("dlm cluster remove --powered-off {host}")
            }
            Command::Reset => "dlm cluster reset --yes".into(),
            Command::Address(all) => all
                .iter()
                .fold("dlm cluster address".into(), |line, (host, at)| {
                    format!("{line} {host}={at}")
                }),
            Command::Add(wanted) => add_line(wanted),
            Command::Replace(wanted) => add_line(wanted) + " --replace",
            Command::RemoveVolume(directory) => format!("fs-node remove {directory}"),
            Command::Status => "dlm status --json".into(),
            Command::TryLock => "dlm lock --try walk -- true".into(),
        };
        let limit = |at| {
            format!(
                "timeout -s {} {}e-3 ",
                ["KILL", "INT"][at as usize % 2],
                50 + at % 1500
            )
        };
        self.shell(
            machine,
            &(interruption.map(limit).unwrap_or_default() + &line),
        )
    }

    fn power_on(&self, machine: usize) {
        docker(&["start", &self.name(machine)]).unwrap();
        eventually(|| {
            self.shell(
                machine,
                "systemctl is-active basic.target; ! systemctl list-jobs | grep glockwork-host",
            )
        });
    }

    fn cut_power(&self, machine: usize) {
        docker(&["kill", &self.name(machine)]).unwrap();
    }

    fn change_offline(&self, machine: usize, change: &OfflineChange) {
        let restore = |name| format!("rm -rf {STATE}; tar -xf /site/{name}.tar");
        let line = match change {
            OfflineChange::Snapshot => format!(
                "tar --ignore-failed-read -cf /site/{}.tar {STATE}",
                NAMES[machine]
            ),
            OfflineChange::Restore(original) => restore(NAMES[*original]),
            OfflineChange::Wipe => restore("new"),
            OfflineChange::WipeServer => "rm -rf var/lib/glockwork".into(),
            // The engine makes the hostname and /dev anew at each boot.
            OfflineChange::Rename(name) => {
                format!("echo 'echo {name} >/etc/hostname' >>/etc/at-boot")
            }
            OfflineChange::SwapDisks(one, other) => format!(
                "echo '(cd /dev/mapper; mv {one} c; mv {other} {one}; mv c {other})' >>/etc/at-boot"
            ),
            OfflineChange::Detach(name) => {
                format!("echo 'mkdir /dev/late; mv /dev/mapper/{name} /dev/late' >>/etc/at-boot")
            }
        };
        let path = self.directory.join(format!("{}.sh", NAMES[machine]));
        writeln!(
            OpenOptions::new()
                .create(true)
                .append(true)
                .open(path)
                .unwrap(),
            "{line}"
        )
        .unwrap();
    }

    fn set_busy(&self, machine: usize, directory: &str, is_busy: bool) {
        let start = format!(
            "systemd-run --collect --service-type exec --unit busy --working-directory {directory} sleep 1d"
        );
        self.shell(
            machine,
            if is_busy {
                &start
            } else {
                "systemctl stop busy"
            },
        )
        .unwrap();
    }

    fn holding(&self, machine: usize, during: &mut dyn FnMut()) -> bool {
        let held = self.directory.join("held");
        let line = "dlm lock --try walk -- sh -c '>/site/held; while [ -e /site/held ]; do sleep 0.1; done'";
        std::thread::scope(|scope| {
            let holder = scope.spawn(|| self.shell(machine, line));
            crate::testbed::until("the lock is held", || held.exists() || holder.is_finished());
            during();
            let _ = fs::remove_file(&held);
            let held = holder.join().unwrap();
            held.inspect_err(|why| println!("  {} has not held the lock: {why}", NAMES[machine]))
                .is_ok()
        })
    }

    fn disk_on(&self, machine: usize, directory: &str) -> Option<String> {
        let line = format!(
            "device=$(grep -E ' {directory} fuse(blk)?.glockwork' /proc/mounts | tail -n 1 | cut -d' ' -f1)
            stat -Lc %Hr:%Lr $device"
        );
        let number = self.shell(machine, &line).ok()?;
        let file = fs::read_to_string(format!(
            "/sys/dev/block/{}/loop/backing_file",
            number.trim()
        ));
        Some(file.unwrap().trim().rsplit('/').next()?.into())
    }

    fn has_ids(&self, machine: usize) -> bool {
        machine.is_multiple_of(2)
    }

    fn attach(&self, machine: usize, name: &str) {
        self.shell(
            machine,
            &format!("sed -i /late/d /etc/at-boot; mv /dev/late/{name} /dev/mapper"),
        )
        .unwrap();
    }

    fn copy_disk(&self, from: &str, to: &str) {
        let mut copy = process::Command::new("cp");
        copy.args(["--sparse=always", from, to])
            .current_dir(self.directory.join(".."));
        assert!(copy.status().unwrap().success());
    }

    fn set_mounted(&self, machine: usize, directory: &str, is_mounted: bool) {
        let verb = if is_mounted {
            "start --no-block"
        } else {
            "stop"
        };
        self.shell(machine, &format!("systemctl {verb} {}", unit_of(directory)))
            .unwrap();
    }

    fn write_test_data(&self, machine: usize, directory: &str, word: &str) {
        self.shell(
            machine,
            &format!("cd {directory}; printf {word} >word; sync word ."),
        )
        .unwrap();
    }

    fn read_test_data(&self, machine: usize, directory: &str) -> String {
        self.shell(
            machine,
            &format!("cd {directory}; [ ! -e word ] || cat word"),
        )
        .unwrap()
    }

    fn read(&self, machine: usize, path: &str) -> Option<String> {
        self.shell(machine, &format!("cat {path}")).ok()
    }

    fn state(&self, machine: usize) -> String {
        let line = "find /etc/glockwork /etc/systemd/system -xtype f ! -path '*/cluster/*.json*' | sort | xargs cksum
            head -c 1M /dev/mapper/local | cksum; grep /srv /proc/mounts || :; pgrep -f '^/usr/bin/fs-node mount' || :";
        // A removed host may delete a file between the listing and its checksum.
        eventually(|| self.shell(machine, line))
    }

    fn fence(&self) -> Fence {
        Fence::Manual
    }
}

fn add_line(wanted: &Wanted) -> String {
    let (fence, device, directory) = (wanted.fence.unwrap(), &wanted.device, &wanted.directory);
    format!("fs-node add --create -j 4 --fence {fence:?} {device} {directory}")
}
