//! The interface through which a test operates a few hosts: it runs commands on them, cuts their power and changes
//! their disks. `threads.rs` implements the interface with mock hosts, and `containers.rs` with real systemd.
//!
//! The parameter `machine` is a host's index in [`NAMES`]. All hosts share the disks `a` and `b`, and each host also
//! has a private disk named `local`.

use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use glockwork_hosts::volumes::{Fence, Wanted};

pub(crate) const NAMES: [&str; 7] = ["one", "two", "three", "four", "five", "six", "seven"];

/// Only a test that fails waits this long.
const WAIT_MAX: Duration = Duration::from_secs(150);

#[derive(Clone, Debug)]
pub(crate) enum Command {
    Init,
    Invite(String),
    Join(String),
    Remove {
        host: String,
        is_off: bool,
    },
    Reset,
    Address(Vec<(String, String)>),
    Add(Wanted),
    Replace(Wanted),
    RemoveVolume(String),
    /// Prints the health status of `dlm status` as JSON.
    Status,
    /// Succeeds if it gets the lock of [`Testbed::holding`] at once.
    TryLock,
}

/// A change that is made to a host while it is powered off.
#[derive(Clone, Debug)]
pub(crate) enum OfflineChange {
    Snapshot,
    /// Replaces the system disk by the last snapshot of this or another machine.
    Restore(usize),
    /// Deletes all of Glockwork's files from the system disk.
    Wipe,
    /// Deletes the lock server's data, and keeps the settings.
    WipeServer,
    Rename(String),
    /// Exchanges two names of shared disks.
    SwapDisks(&'static str, &'static str),
    /// Takes the disk with this name away, until [`Testbed::attach`].
    Detach(&'static str),
}

pub(crate) type Outcome = Result<String, String>;

pub(crate) fn unit_of(directory: &str) -> String {
    format!(
        "glockwork-mount@{}.service",
        directory[1..].replace('/', "-")
    )
}

pub(crate) trait Testbed: Sync {
    /// Runs a command. If `interruption` has a random number, that number selects how and when the command is
    /// interrupted.
    fn start(&self, machine: usize, command: &Command, interruption: Option<u64>) -> Outcome;
    fn power_on(&self, machine: usize);
    fn cut_power(&self, machine: usize);
    fn change_offline(&self, machine: usize, change: &OfflineChange);
    fn set_busy(&self, machine: usize, directory: &str, is_busy: bool);
    /// Runs `during` under a cluster lock. Returns whether the host has held the lock throughout.
    fn holding(&self, machine: usize, during: &mut dyn FnMut()) -> bool;
    /// Names the disk whose files the directory shows.
    fn disk_on(&self, machine: usize, directory: &str) -> Option<String>;
    /// Returns whether the machine sees the disks' ids.
    fn has_ids(&self, machine: usize) -> bool;
    fn attach(&self, machine: usize, name: &str);
    /// Copies a shared disk that is not mounted.
    fn copy_disk(&self, from: &str, to: &str);
    /// Stops the mount of a directory, or begins to start it.
    fn set_mounted(&self, machine: usize, directory: &str, is_mounted: bool);
    /// Replaces the test data on a mounted volume, and syncs it.
    fn write_test_data(&self, machine: usize, directory: &str, word: &str);
    fn read_test_data(&self, machine: usize, directory: &str) -> String;
    fn read(&self, machine: usize, path: &str) -> Option<String>;
    /// Describes the machine's settings, units, mounts and local disk.
    fn state(&self, machine: usize) -> String;
    fn fence(&self) -> Fence;

    fn run(&self, machine: usize, command: &Command) -> Outcome {
        self.start(machine, command, None)
    }

    fn must(&self, machine: usize, command: &Command) -> String {
        self.run(machine, command)
            .unwrap_or_else(|why| panic!("{}: {command:?}: {why}", NAMES[machine]))
    }

    /// Checks that a command fails with `why`, and changes nothing on the `watched` machines.
    fn refuses(&self, machine: usize, command: &Command, why: &str, watched: &[usize]) {
        let states = || Vec::from_iter(watched.iter().map(|&one| self.state(one)));
        let (before, outcome) = (states(), self.run(machine, command));
        assert!(
            outcome.as_ref().is_err_and(|said| said.contains(why)),
            "{command:?}: {outcome:?}"
        );
        assert_eq!(before, states(), "{command:?}");
    }

    fn run_concurrently(&self, commands: &[(usize, Command)]) -> Vec<Outcome> {
        scope(|scope| {
            let started = Vec::from_iter(
                commands
                    .iter()
                    .map(|(on, command)| scope.spawn(|| self.run(*on, command))),
            );
            started.into_iter().map(|one| one.join().unwrap()).collect()
        })
    }

    fn invitation(&self, inviter: usize, name: &str) -> Command {
        Command::Join(
            self.must(inviter, &Command::Invite(name.into()))
                .trim()
                .into(),
        )
    }

    /// Returns the line that a playbook runs on all hosts.
    fn wanted(&self, disk: &str, directory: &str) -> Wanted {
        let (device, directory) = (format!("/dev/mapper/{disk}"), directory.into());
        Wanted {
            device,
            directory,
            create: Some(4),
            fence: Some(self.fence()),
            options: Vec::new(),
        }
    }

    fn reboot_with(&self, machine: usize, change: &OfflineChange) {
        self.cut_power(machine);
        self.change_offline(machine, change);
        self.power_on(machine);
    }

    /// Waits until the machine sees this many hosts and mounts, and no problem but that of having two servers.
    fn await_healthy(&self, machine: usize, hosts: usize, mounts: usize) -> serde_json::Value {
        eventually(|| {
            let status: serde_json::Value = self.run(machine, &Command::Status)?.parse().unwrap();
            let count = |list: &serde_json::Value| list.as_array().map_or(0, Vec::len);
            let volumes = status["volumes"].as_array().into_iter().flatten();
            let found = [
                count(&status["hosts"]),
                volumes.map(|one| count(&one["mounts"])).sum(),
                count(&status["problems"]),
            ];
            match found == [hosts, mounts, (hosts == 2).into()] {
                true => Ok(status),
                false => Err(format!(
                    "{}: {found:?}: {:#}",
                    NAMES[machine], status["problems"]
                )),
            }
        })
    }
}

pub(crate) fn eventually<T>(mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let end = Instant::now() + WAIT_MAX;
    loop {
        match attempt() {
            Ok(found) => return found,
            Err(why) => assert!(Instant::now() < end, "{why}"),
        }
        sleep(Duration::from_millis(300));
    }
}

pub(crate) fn until(what: &str, mut is_done: impl FnMut() -> bool) {
    eventually(|| {
        is_done()
            .then_some(())
            .ok_or_else(|| format!("not true: {what}"))
    });
}
