//! A random test of cluster administration on four hosts. The tests in `faults.rs` cover one case each, but some bugs
//! appear only after a sequence of changes. Here a simulated operator takes random steps, such as joining, cloning or
//! wiping a host, and repairs each injected fault as the manual describes.
//!
//! Both before and after a repair, the test checks that no lock has two holders, and that each directory has either the
//! correct volume or no volume. After each step, all hosts must be in one healthy cluster, and each mounted directory
//! must contain the last synced write, or the contents of a restored backup.
//!
//! The seed determines the steps, but not their timing.

use std::collections::BTreeSet;
use std::env;

use glockwork_hosts::volumes::{Fence, Wanted};
use glockwork_testing::seeds;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom, SliceRandom};
use rand::{Rng, SeedableRng};

use crate::containers::Containers;
use crate::testbed::{Command, NAMES, OfflineChange, Testbed, eventually, until};
use crate::threads::Threads;

const MACHINES: [usize; 4] = [0, 1, 2, 3];
const VOLUMES: [&str; 2] = ["/srv/a", "/srv/b"];
const DISKS: [&str; 3] = ["a", "b", "spare"];
/// The index in [`RandomTest::disks`] of the spare disk, which is empty or has a copy of a volume.
const SPARE: usize = 2;
const AUTHORITIES: &str = "/etc/glockwork/cluster/authorities.pem";

/// What the operator believes of a machine.
#[derive(Default)]
struct Machine {
    hostname: String,
    /// For a host, its name in the cluster and the command with which it has joined.
    joined: Option<(String, Command)>,
    volumes: BTreeSet<usize>,
    /// Its names for [`DISKS`].
    names: [&'static str; 3],
    has_snapshot: bool,
}

struct RandomTest<'a> {
    testbed: &'a dyn Testbed,
    random: StdRng,
    machines: [Machine; 4],
    /// Each volume's disk.
    disks: [usize; 3],
    /// What each volume must hold.
    words: [String; 2],
}

/// A step returns `None` if it is not possible now.
type Step<'a> = fn(&mut RandomTest<'a>) -> Option<()>;

impl<'a> RandomTest<'a> {
    const STEPS: [(&'static str, Step<'a>); 17] = [
        ("join", Self::join),
        ("join", Self::join),
        ("join", Self::join),
        ("add", Self::add),
        ("add", Self::add),
        ("remove", Self::remove),
        ("remove a volume", Self::remove_volume),
        ("repeat", Self::repeat),
        ("make mistakes", Self::make_mistakes),
        ("rename", Self::rename),
        ("clone", Self::clone_host),
        ("wipe", Self::wipe),
        ("restore", Self::restore),
        ("cut the power", Self::cut_power),
        ("move a volume", Self::move_volume),
        ("restore a volume", Self::restore_volume),
        ("delay a disk", Self::delay_disk),
    ];

    fn run(testbed: &'a dyn Testbed, seed: u64, steps: usize) {
        let machines = MACHINES.map(|one| Machine {
            hostname: NAMES[one].into(),
            names: DISKS,
            ..Machine::default()
        });
        let mut test = Self {
            testbed,
            random: StdRng::seed_from_u64(seed),
            machines,
            disks: [0, 1, 2],
            words: Default::default(),
        };
        test.carry_out(&[(0, Command::Init)]);
        test.machines[0].joined = Some((NAMES[0].into(), Command::Init));
        let cluster = test.cluster_of(0);
        // Every kind of step that is possible runs once before any kind is repeated.
        let (mut deck, mut done) = (Vec::new(), 0);
        while done < steps {
            let Some(place) = deck
                .iter()
                .position(|(_, step): &(&str, Step<'a>)| step(&mut test).is_some())
            else {
                deck = Self::STEPS.into();
                deck.shuffle(&mut test.random);
                continue;
            };
            done += 1;
            println!("step {done} of seed {seed}: {}", deck.remove(place).0);
            let (hosts, mounts) = (
                test.hosts(),
                test.machines.iter().map(|one| one.volumes.len()).sum(),
            );
            for &host in &hosts {
                testbed.await_healthy(host, hosts.len(), mounts);
                assert_eq!(test.cluster_of(host), cluster);
                for volume in test.machines[host].volumes.clone() {
                    test.check_and_write(host, volume);
                }
            }
            test.check_safety(hosts[0]);
        }
    }

    fn check_and_write(&mut self, host: usize, volume: usize) {
        let (testbed, directory) = (self.testbed, VOLUMES[volume]);
        until("the volume is mounted", || {
            testbed.disk_on(host, directory).is_some()
        });
        assert_eq!(
            testbed.read_test_data(host, directory),
            self.words[volume],
            "{directory} on {}",
            NAMES[host]
        );
        self.words[volume] = self.random.random::<u32>().to_string();
        testbed.write_test_data(host, directory, &self.words[volume]);
    }

    fn cluster_of(&self, host: usize) -> String {
        self.testbed
            .read(host, AUTHORITIES)
            .unwrap()
            .lines()
            .next()
            .unwrap()
            .into()
    }

    fn check_safety(&self, holder: usize) {
        let (tries, mut outcomes) = (MACHINES.map(|one| (one, Command::TryLock)), Vec::new());
        // Until a dead host's fence is confirmed, nobody gets a lock of its server.
        let awaits_fence = || {
            let status = self.testbed.run(holder, &Command::Status);
            status.is_ok_and(|status| status.contains("dlm fence confirm"))
        };
        until("a healthy host holds a lock", || {
            let has_held = (self.testbed).holding(holder, &mut || {
                outcomes = self.testbed.run_concurrently(&tries)
            });
            if !has_held {
                outcomes.clear();
            }
            has_held || awaits_fence()
        });
        assert!(
            outcomes.iter().all(Result::is_err),
            "a lock has two holders: {outcomes:?}"
        );
        for machine in MACHINES {
            for (disk, directory) in self.disks.map(|it| DISKS[it]).into_iter().zip(VOLUMES) {
                let found = self.testbed.disk_on(machine, directory);
                assert!(
                    found.as_ref().is_none_or(|found| found == disk),
                    "{directory} has {found:?}"
                );
            }
        }
    }

    /// Lists the hosts in random order.
    fn hosts(&mut self) -> Vec<usize> {
        let mut hosts = Vec::from_iter(
            MACHINES
                .into_iter()
                .filter(|&one| self.machines[one].joined.is_some()),
        );
        hosts.shuffle(&mut self.random);
        hosts
    }

    fn spares(&self) -> Vec<usize> {
        MACHINES
            .into_iter()
            .filter(|&one| self.machines[one].joined.is_none())
            .collect()
    }

    /// Runs commands at once. Before that, it may begin and interrupt the first one.
    fn carry_out(&mut self, commands: &[(usize, Command)]) {
        let interruption = self
            .random
            .random_bool(0.4)
            .then(|| self.random.random_range(0..6000));
        println!("  {commands:?}, interrupted: {interruption:?}");
        if interruption.is_some() {
            let _ = self
                .testbed
                .start(commands[0].0, &commands[0].1, interruption);
        }
        for (place, outcome) in self
            .testbed
            .run_concurrently(commands)
            .into_iter()
            .enumerate()
        {
            let was_done = |why: &String| {
                why.contains("has no host") || why.contains("has not set up a volume")
            };
            let was_done =
                place == 0 && interruption.is_some() && outcome.as_ref().is_err_and(was_done);
            assert!(
                outcome.is_ok() || was_done,
                "{:?}: {outcome:?}",
                commands[place]
            );
        }
    }

    fn join(&mut self) -> Option<()> {
        let (inviters, mut commands) = (self.hosts().into_iter().cycle(), Vec::new());
        for (spare, inviter) in self
            .spares()
            .into_iter()
            .zip(inviters)
            .take(self.random.random_range(1..=2))
        {
            let machine = &mut self.machines[spare];
            let command = self.testbed.invitation(inviter, &machine.hostname);
            machine.joined = Some((machine.hostname.clone(), command.clone()));
            commands.push((spare, command));
        }
        (!commands.is_empty()).then(|| self.carry_out(&commands))
    }

    fn removal(&self, host: usize, is_off: bool) -> Command {
        Command::Remove {
            host: self.machines[host].joined.clone().unwrap().0,
            is_off,
        }
    }

    fn forget(&mut self, host: usize) {
        until("the host has left", || {
            !self.testbed.state(host).contains("glockwork-host.service")
        });
        assert_eq!(self.testbed.read(host, AUTHORITIES), None);
        assert_eq!(
            VOLUMES.map(|directory| self.testbed.disk_on(host, directory)),
            [None, None]
        );
        let machine = &mut self.machines[host];
        (machine.joined, machine.volumes, machine.has_snapshot) = Default::default();
    }

    fn remove(&mut self) -> Option<()> {
        let hosts = self.hosts();
        let (one, other) = (hosts[0], *hosts.get(1)?);
        match self.random.random_range(0..3) {
            0 => drop(self.testbed.must(one, &self.removal(one, false))),
            1 if hosts.len() == 4 => {
                self.carry_out(&[
                    (other, self.removal(one, false)),
                    (hosts[3], self.removal(hosts[2], false)),
                ]);
                self.forget(hosts[2]);
            }
            _ => self.carry_out(&[(other, self.removal(one, false))]),
        }
        self.forget(one);
        Some(())
    }

    fn wanted(&self, host: usize, volume: usize) -> Wanted {
        let disk = self.machines[host].names[self.disks[volume]];
        self.testbed.wanted(disk, VOLUMES[volume])
    }

    fn add(&mut self) -> Option<()> {
        let mut commands = Vec::new();
        for host in self
            .hosts()
            .into_iter()
            .take(self.random.random_range(1..=3))
        {
            let volume = self.random.random_range(0..VOLUMES.len());
            self.machines[host].volumes.insert(volume);
            commands.push((host, Command::Add(self.wanted(host, volume))));
        }
        self.carry_out(&commands);
        Some(())
    }

    /// Picks a host and one of its volumes.
    fn mount(&mut self) -> Option<(usize, usize)> {
        let host = self
            .hosts()
            .into_iter()
            .find(|&one| !self.machines[one].volumes.is_empty())?;
        Some((
            host,
            *self.machines[host]
                .volumes
                .iter()
                .choose(&mut self.random)?,
        ))
    }

    fn remove_volume(&mut self) -> Option<()> {
        let (host, volume) = self.mount()?;
        self.machines[host].volumes.remove(&volume);
        self.carry_out(&[(host, Command::RemoveVolume(VOLUMES[volume].into()))]);
        Some(())
    }

    fn repeat(&mut self) -> Option<()> {
        let (host, volume) = self.mount()?;
        let joined = self.machines[host].joined.clone()?.1;
        self.carry_out(&[
            (host, joined),
            (host, Command::Add(self.wanted(host, volume))),
        ]);
        Some(())
    }

    fn make_mistakes(&mut self) -> Option<()> {
        let (host, volume) = self.mount()?;
        let other = self.hosts().into_iter().find(|&one| one != host)?;
        let (testbed, directory, both) = (self.testbed, VOLUMES[volume], [host, other]);
        let fence = Some(if testbed.fence() == Fence::Lease {
            Fence::Manual
        } else {
            Fence::Lease
        });
        let wrong_disk = Wanted {
            directory: directory.into(),
            ..self.wanted(other, volume ^ 1)
        };
        testbed.set_busy(host, directory, true);
        for (machine, command, why) in [
            (
                other,
                Command::Add(testbed.wanted("local", directory)),
                "has none",
            ),
            (other, Command::Add(wrong_disk), "another directory"),
            (
                other,
                Command::Add(Wanted {
                    fence,
                    ..self.wanted(other, volume)
                }),
                "omit --fence",
            ),
            (other, self.removal(host, true), "not powered off"),
            (other, self.removal(host, false), "busy"),
            (host, Command::Reset, "busy"),
        ] {
            testbed.refuses(machine, &command, why, &both);
        }
        testbed.set_busy(host, directory, false);
        Some(())
    }

    fn rename(&mut self) -> Option<()> {
        let host = self.hosts()[0];
        self.machines[host].hostname += "x";
        self.testbed.reboot_with(
            host,
            &OfflineChange::Rename(self.machines[host].hostname.clone()),
        );
        Some(())
    }

    fn snapshot(&mut self, host: usize) {
        self.testbed.reboot_with(host, &OfflineChange::Snapshot);
        let (hosts, mounts) = (
            self.hosts().len(),
            self.machines.iter().map(|one| one.volumes.len()).sum(),
        );
        self.testbed.await_healthy(host, hosts, mounts);
        // A snapshot of a cluster's only server does not know of later servers. `faults.rs` tests that case.
        self.machines[host].has_snapshot = hosts > 1;
    }

    fn clone_host(&mut self) -> Option<()> {
        let (clone, original) = (*self.spares().choose(&mut self.random)?, self.hosts()[0]);
        self.snapshot(original);
        self.testbed
            .reboot_with(clone, &OfflineChange::Restore(original));
        self.check_safety(original);
        let join = self
            .testbed
            .invitation(original, &self.machines[clone].hostname);
        self.testbed
            .refuses(clone, &join, "is a clone", &[clone, original]);
        self.carry_out(&[(clone, Command::Reset)]);
        self.forget(clone);
        Some(())
    }

    fn wipe(&mut self) -> Option<()> {
        let hosts = self.hosts();
        let change = if self.random.random() {
            OfflineChange::Wipe
        } else {
            OfflineChange::WipeServer
        };
        self.damage(hosts[0], *hosts.get(2)?, &change);
        Some(())
    }

    fn restore(&mut self) -> Option<()> {
        let mut hosts = self.hosts();
        hosts.sort_by_key(|&one| !self.machines[one].has_snapshot);
        let (host, healthy) = (hosts[0], *hosts.get(2)?);
        if !self.machines[host].has_snapshot {
            self.snapshot(host);
            self.add();
        }
        self.damage(host, healthy, &OfflineChange::Restore(host));
        Some(())
    }

    /// Damages a host's system disk, and then takes the host out.
    fn damage(&mut self, host: usize, healthy: usize, change: &OfflineChange) {
        self.testbed.reboot_with(host, change);
        self.check_safety(healthy);
        self.testbed.must(host, &Command::Reset);
        self.carry_out(&[(healthy, self.removal(host, true))]);
        let volumes = self.machines[host].volumes.clone();
        self.forget(host);
        // Only a host that mounts a volume can replay the dead one's journal, and `dlm status` asks for that.
        for volume in volumes {
            if self
                .machines
                .iter()
                .all(|one| !one.volumes.contains(&volume))
            {
                self.machines[healthy].volumes.insert(volume);
                let add = Command::Add(self.wanted(healthy, volume));
                self.testbed.must(healthy, &add);
            }
        }
    }

    fn cut_power(&mut self) -> Option<()> {
        let mut hosts = self.hosts();
        hosts.truncate(self.random.random_range(1..=4));
        hosts.iter().for_each(|&host| self.testbed.cut_power(host));
        let mut swapped = Vec::new();
        for host in hosts {
            if self.random.random() {
                let one = self.random.random_range(0..DISKS.len());
                self.swap_disks(host, one, (one + 1) % DISKS.len());
                swapped.push(host);
            }
            self.testbed.power_on(host);
        }
        swapped.into_iter().for_each(|host| self.name_disks(host));
        Some(())
    }

    fn swap_disks(&mut self, host: usize, one: usize, other: usize) {
        let names = &mut self.machines[host].names;
        names.swap(one, other);
        self.testbed
            .change_offline(host, &OfflineChange::SwapDisks(names[one], names[other]));
    }

    /// Tells a host without ids under which names its disks are now.
    fn name_disks(&self, host: usize) {
        for &volume in self.machines[host]
            .volumes
            .iter()
            .filter(|_| !self.testbed.has_ids(host))
        {
            eventually(|| {
                self.testbed
                    .run(host, &Command::Add(self.wanted(host, volume)))
            });
        }
    }

    fn users(&self, volume: usize) -> Vec<usize> {
        MACHINES
            .into_iter()
            .filter(|&it| self.machines[it].volumes.contains(&volume))
            .collect()
    }

    fn set_mounted(&self, volume: usize, is_mounted: bool) {
        for host in self.users(volume) {
            self.testbed.set_mounted(host, VOLUMES[volume], is_mounted);
        }
    }

    /// Unmounts a volume everywhere, and copies it to the spare disk.
    fn copy(&self, volume: usize) {
        self.set_mounted(volume, false);
        self.testbed
            .copy_disk(DISKS[self.disks[volume]], DISKS[self.disks[SPARE]]);
    }

    /// Leaves an old copy on the spare disk, and returns its word.
    fn back_up(&mut self, volume: usize) -> String {
        let word = self.words[volume].clone();
        self.copy(volume);
        self.set_mounted(volume, true);
        self.users(volume)
            .into_iter()
            .for_each(|host| self.check_and_write(host, volume));
        word
    }

    /// Has `host` put an unmounted volume on the spare disk, if possible while another of its hosts is off.
    fn take_spare(&mut self, host: usize, volume: usize, is_old: bool) {
        let may_miss_one = self.hosts().len() > 2;
        let absent = self
            .users(volume)
            .into_iter()
            .find(|&it| it != host && may_miss_one);
        if let Some(absent) = absent {
            self.machines[absent]
                .volumes
                .iter()
                .for_each(|&it| self.testbed.set_mounted(absent, VOLUMES[it], false));
            self.testbed.cut_power(absent);
        }
        self.disks.swap(volume, SPARE);
        let wanted = self.wanted(host, volume);
        if is_old {
            self.testbed.refuses(
                host,
                &Command::Add(wanted.clone()),
                "fs-node add --replace",
                &[host],
            );
        }
        let command = match is_old || self.random.random() {
            true => Command::Replace(wanted),
            false => Command::Add(wanted),
        };
        self.carry_out(&[(host, command)]);
        self.check_and_write(host, volume);
        // The others come first, so that no running mount keeps them from the old disk.
        self.testbed.set_mounted(host, VOLUMES[volume], false);
        absent.into_iter().for_each(|it| self.testbed.power_on(it));
        for other in self.users(volume).into_iter().filter(|&it| it != host) {
            self.testbed.set_mounted(other, VOLUMES[volume], true);
            self.check_safety(host);
            if !(self.testbed.has_ids(host) && self.testbed.has_ids(other)) {
                self.testbed
                    .must(other, &Command::Add(self.wanted(other, volume)));
            }
            self.check_and_write(other, volume);
        }
        self.testbed.set_mounted(host, VOLUMES[volume], true);
    }

    fn move_volume(&mut self) -> Option<()> {
        let (host, volume) = self.mount()?;
        self.copy(volume);
        self.take_spare(host, volume, false);
        Some(())
    }

    fn restore_volume(&mut self) -> Option<()> {
        let (host, volume) = self.mount()?;
        self.words[volume] = self.back_up(volume);
        self.set_mounted(volume, false);
        self.take_spare(host, volume, true);
        Some(())
    }

    /// Boots a host without its disk. A backup is there, perhaps under that disk's name.
    fn delay_disk(&mut self) -> Option<()> {
        let (host, volume) = self.mount()?;
        self.back_up(volume);
        self.set_mounted(volume, false);
        self.testbed.cut_power(host);
        if self.random.random() {
            self.swap_disks(host, self.disks[volume], self.disks[SPARE]);
        }
        let name = self.machines[host].names[self.disks[volume]];
        self.testbed
            .change_offline(host, &OfflineChange::Detach(name));
        self.testbed.power_on(host);
        self.check_safety(host);
        self.testbed.attach(host, name);
        self.name_disks(host);
        self.set_mounted(volume, true);
        Some(())
    }
}

#[test]
fn random_operations_keep_one_cluster_and_each_volume_on_its_directory() {
    if let Some(testbed) = Containers::given() {
        return RandomTest::run(&testbed, seeds::one_or(1), 60);
    }
    let (count, steps) = if env::var_os("GLOCKWORK_LONG").is_some() {
        (10, 60)
    } else {
        (1, 17)
    };
    seeds::run_each(count, "--test system random_operations_keep", |seed| {
        RandomTest::run(&Threads::new(0), seed, steps)
    });
}
