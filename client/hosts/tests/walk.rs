//! An operator's random walk over four machines. The operator cures each mishap as the manual says. Both before and
//! after the cure, no lock has two holders and each directory has its own volume or none. After each step, all hosts
//! are in one healthy cluster. The seed chooses the steps, but not their timing.

use std::collections::BTreeSet;
use std::env;

use glockwork_hosts::volumes::{Fence, Wanted};
use glockwork_testing::seeds;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom, SliceRandom};
use rand::{Rng, SeedableRng};

use crate::containers::Containers;
use crate::site::{Command, NAMES, Site, Surgery, until};
use crate::threads::Threads;

const MACHINES: [usize; 4] = [0, 1, 2, 3];
const VOLUMES: [(&str, &str); 2] = [("a", "/srv/a"), ("b", "/srv/b")];
const AUTHORITIES: &str = "/etc/glockwork/cluster/authorities.pem";

/// What the operator believes of a machine.
#[derive(Default)]
struct Machine {
    hostname: String,
    /// For a host, its name in the cluster and the command with which it has joined.
    joined: Option<(String, Command)>,
    volumes: BTreeSet<usize>,
    has_swapped_disks: bool,
    has_snapshot: bool,
}

struct Walk<'a> {
    site: &'a dyn Site,
    random: StdRng,
    machines: [Machine; 4],
}

/// A step returns `None` if it is not possible now.
type Step<'a> = fn(&mut Walk<'a>) -> Option<()>;

impl<'a> Walk<'a> {
    const STEPS: [(&'static str, Step<'a>); 14] = [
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
    ];

    fn run(site: &'a dyn Site, seed: u64, steps: usize) {
        let machines = MACHINES.map(|one| Machine {
            hostname: NAMES[one].into(),
            ..Machine::default()
        });
        let mut walk = Self {
            site,
            random: StdRng::seed_from_u64(seed),
            machines,
        };
        walk.carry_out(&[(0, Command::Init)]);
        walk.machines[0].joined = Some((NAMES[0].into(), Command::Init));
        let cluster = walk.cluster_of(0);
        // Each kind of step has its turn before another comes again, unless it is impossible.
        let (mut deck, mut done) = (Vec::new(), 0);
        while done < steps {
            let Some(place) = deck
                .iter()
                .position(|(_, step): &(&str, Step<'a>)| step(&mut walk).is_some())
            else {
                deck = Self::STEPS.into();
                deck.shuffle(&mut walk.random);
                continue;
            };
            done += 1;
            println!("step {done} of seed {seed}: {}", deck.remove(place).0);
            let (hosts, mounts) = (
                walk.hosts(),
                walk.machines.iter().map(|one| one.volumes.len()).sum(),
            );
            for &host in &hosts {
                site.settles(host, hosts.len(), mounts);
                assert_eq!(walk.cluster_of(host), cluster);
                for &volume in &walk.machines[host].volumes {
                    until("the volume is mounted", || {
                        site.disk_on(host, VOLUMES[volume].1).is_some()
                    });
                }
            }
            walk.check_safety(hosts[0]);
        }
    }

    fn cluster_of(&self, host: usize) -> String {
        self.site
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
            let status = self.site.run(holder, &Command::Status);
            status.is_ok_and(|status| status.contains("dlm fence confirm"))
        };
        until("a healthy host holds a lock", || {
            let has_held =
                (self.site).holding(holder, &mut || outcomes = self.site.at_once(&tries));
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
            for (disk, directory) in VOLUMES {
                let found = self.site.disk_on(machine, directory);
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
            let _ = self.site.start(commands[0].0, &commands[0].1, interruption);
        }
        for (place, outcome) in self.site.at_once(commands).into_iter().enumerate() {
            let was_done =
                |why: &String| why.contains("has no host") || why.contains("has put no volume");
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
            let command = self.site.invitation(inviter, &machine.hostname);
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
            !self.site.state(host).contains("glockwork-host.service")
        });
        assert_eq!(self.site.read(host, AUTHORITIES), None);
        assert_eq!(
            VOLUMES.map(|(_, directory)| self.site.disk_on(host, directory)),
            [None, None]
        );
        let machine = &mut self.machines[host];
        (machine.joined, machine.volumes, machine.has_snapshot) = Default::default();
    }

    fn remove(&mut self) -> Option<()> {
        let hosts = self.hosts();
        let (one, other) = (hosts[0], *hosts.get(1)?);
        match self.random.random_range(0..3) {
            0 => drop(self.site.must(one, &self.removal(one, false))),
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
        let disk = VOLUMES[volume ^ usize::from(self.machines[host].has_swapped_disks)].0;
        self.site.wanted(disk, VOLUMES[volume].1)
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
        self.carry_out(&[(host, Command::RemoveVolume(VOLUMES[volume].1.into()))]);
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
        let (site, directory, both) = (self.site, VOLUMES[volume].1, [host, other]);
        let fence = Some(if site.fence() == Fence::Lease {
            Fence::Manual
        } else {
            Fence::Lease
        });
        let wrong_disk = Wanted {
            directory: directory.into(),
            ..self.wanted(other, volume ^ 1)
        };
        site.set_busy(host, directory, true);
        for (machine, command, why) in [
            (
                other,
                Command::Add(site.wanted("local", directory)),
                "has none",
            ),
            (other, Command::Add(wrong_disk), "another directory"),
            (
                other,
                Command::Add(Wanted {
                    fence,
                    ..self.wanted(other, volume)
                }),
                "leave --fence out",
            ),
            (other, self.removal(host, true), "not powered off"),
            (other, self.removal(host, false), "busy"),
            (host, Command::Reset, "busy"),
        ] {
            site.refuses(machine, &command, why, &both);
        }
        site.set_busy(host, directory, false);
        Some(())
    }

    fn rename(&mut self) -> Option<()> {
        let host = self.hosts()[0];
        self.machines[host].hostname += "x";
        self.site
            .reboot_with(host, &Surgery::Rename(self.machines[host].hostname.clone()));
        Some(())
    }

    fn snapshot(&mut self, host: usize) {
        self.site.reboot_with(host, &Surgery::Snapshot);
        let (hosts, mounts) = (
            self.hosts().len(),
            self.machines.iter().map(|one| one.volumes.len()).sum(),
        );
        self.site.settles(host, hosts, mounts);
        // Nothing tells a restored only server at once that it has company; a test of its own covers that.
        self.machines[host].has_snapshot = hosts > 1;
    }

    fn clone_host(&mut self) -> Option<()> {
        let (clone, original) = (*self.spares().choose(&mut self.random)?, self.hosts()[0]);
        self.snapshot(original);
        self.site.reboot_with(clone, &Surgery::Restore(original));
        self.check_safety(original);
        let join = self
            .site
            .invitation(original, &self.machines[clone].hostname);
        self.site
            .refuses(clone, &join, "is a clone", &[clone, original]);
        self.carry_out(&[(clone, Command::Reset)]);
        self.forget(clone);
        Some(())
    }

    fn wipe(&mut self) -> Option<()> {
        let hosts = self.hosts();
        let surgery = if self.random.random() {
            Surgery::Wipe
        } else {
            Surgery::WipeServer
        };
        self.damage(hosts[0], *hosts.get(2)?, &surgery);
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
        self.damage(host, healthy, &Surgery::Restore(host));
        Some(())
    }

    /// Damages a host's system disk, and then takes the host out.
    fn damage(&mut self, host: usize, healthy: usize, surgery: &Surgery) {
        self.site.reboot_with(host, surgery);
        self.check_safety(healthy);
        self.site.must(host, &Command::Reset);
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
                self.site.must(healthy, &add);
            }
        }
    }

    fn cut_power(&mut self) -> Option<()> {
        let mut hosts = self.hosts();
        hosts.truncate(self.random.random_range(1..=4));
        hosts.iter().for_each(|&host| self.site.cut_power(host));
        for host in hosts {
            if self.random.random() {
                self.machines[host].has_swapped_disks ^= true;
                self.site.operate(host, &Surgery::SwapDisks);
            }
            self.site.power_on(host);
        }
        Some(())
    }
}

#[test]
fn an_operators_walk_keeps_one_cluster_and_each_volume_on_its_directory() {
    if let Some(site) = Containers::given() {
        return Walk::run(&site, seeds::one_or(1), 60);
    }
    let (count, steps) = if env::var_os("GLOCKWORK_LONG").is_some() {
        (10, 60)
    } else {
        (1, 14)
    };
    seeds::run_each(count, "--test system an_operators_walk", |seed| {
        Walk::run(&Threads::new(0), seed, steps)
    });
}
