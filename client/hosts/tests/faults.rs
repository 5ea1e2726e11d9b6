//! One test for each thing that happens to a cluster of hosts after its first day.

use std::collections::BTreeSet;
use std::{fs, thread};

use glockwork_hosts::volumes::{self, Fence, Wanted};
use glockwork_hosts::{System, health};

use crate::site::{Command, NAMES, Site, Surgery, until};
use crate::systemd::Files;
use crate::threads::{Threads, new_address};

const MOUNT: &str = "/etc/glockwork/mount-srv-a.conf";
const SERVER: &str = "/etc/glockwork/dlm-server.toml";
const UNIT: &str = "glockwork-mount@srv-a.service";

fn add(site: &Threads, machine: usize, disk: &str) {
    site.must(
        machine,
        &Command::Add(site.wanted(disk, &format!("/srv/{disk}"))),
    );
}

fn removal(machine: usize) -> Command {
    Command::Remove {
        host: NAMES[machine].into(),
        is_off: false,
    }
}

fn has_its_volume(site: &Threads, machine: usize, disk: &str) {
    let found = || site.disk_on(machine, &format!("/srv/{disk}"));
    until("the volume is mounted", || found().is_some());
    assert_eq!(found().unwrap(), disk);
}

/// Checks that the mount of /srv/a does not start, for this reason.
pub(crate) fn waits(site: &Threads, machine: usize, why: &str) {
    until(why, || site.computers[machine].state().said.contains(why));
    assert_eq!(site.disk_on(machine, "/srv/a"), None);
}

fn replacement(site: &Threads, disk: &str) -> Command {
    Command::Replace(site.wanted(disk, "/srv/a"))
}

/// Makes three hosts, of which the first two have the volume. The second is off, and the first has stopped its mount.
fn with_an_absent_host() -> Threads {
    let site = Threads::new(3);
    for machine in [0, 1] {
        add(&site, machine, "a");
        site.set_mounted(machine, "/srv/a", false);
    }
    site.cut_power(1);
    site
}

fn servers(status: &serde_json::Value) -> BTreeSet<u64> {
    status["hosts"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|host| host["server"].as_u64())
        .collect()
}

#[test]
fn volumes_keep_their_directories_if_devices_exchange_names_also_after_an_upgrade() {
    let site = Threads::new(1);
    let computer = &site.computers[0];
    add(&site, 0, "a");
    add(&site, 0, "b");
    // 0.1.1 has left no record, and the package's upgrade makes it.
    fs::remove_file(computer.place("etc/glockwork/volumes/srv-a.json")).unwrap();
    volumes::record_mounted(&computer.store(), &Files).unwrap();
    site.reboot_with(0, &Surgery::SwapDisks("a", "b"));
    has_its_volume(&site, 0, "a");
    has_its_volume(&site, 0, "b");
    site.refuses(
        0,
        &Command::Add(site.wanted("a", "/srv/a")),
        "volume on /dev/mapper/b",
        &[0],
    );
    site.refuses(
        0,
        &Command::Add(site.wanted("a", "/srv/c")),
        "has that volume on /srv/b",
        &[0],
    );

    fs::copy(
        computer.place("dev/mapper/a"),
        computer.place("dev/mapper/local"),
    )
    .unwrap();
    site.edit(0, MOUNT, |text| text.replace("mapper/a", "mapper/local"));
    site.set_mounted(0, "/srv/a", false);
    site.set_mounted(0, "/srv/a", true);
    waits(&site, 0, "correct VOLUME");
}

#[test]
fn create_on_an_unshared_disk_is_refused_also_at_once_and_while_no_host_has_the_volume_mounted() {
    let site = Threads::new(3);
    let create = |disk, directory| Command::Add(site.wanted(disk, directory));
    let outcomes = site.at_once(&[0, 1].map(|machine| (machine, create("local", "/srv/b"))));
    assert_eq!(outcomes.iter().flatten().count(), 1, "{outcomes:?}");

    add(&site, 0, "a");
    site.computers[0].systemctl(&["stop", UNIT]).unwrap();
    site.computers[0]
        .systemctl(&["stop", "glockwork-host.service"])
        .unwrap();
    site.refuses(
        2,
        &create("local", "/srv/a"),
        "the host one has the volume",
        &[2],
    );
    let with = |fence| {
        Command::Add(Wanted {
            fence,
            ..site.wanted("a", "/srv/a")
        })
    };
    site.refuses(2, &with(Some(Fence::Manual)), "omit --fence", &[2]);
    assert!(site.must(2, &with(None)).contains("the lease only"));
    assert!(
        site.must(2, &Command::Status)
            .contains("/srv/a is not mounted on one")
    );
}

#[test]
fn a_repeated_add_keeps_options_and_a_comment_hides_no_mount() {
    let site = Threads::new(1);
    let with = |list: &str| {
        Command::Add(Wanted {
            options: vec![list.into()],
            ..site.wanted("a", "/srv/a")
        })
    };
    site.must(0, &with("nosuid,nodev"));
    site.edit(0, MOUNT, |text| {
        format!("# a playbook's\n{}", text.split_once('\n').unwrap().1).replace('\n', " # ours\r\n")
    });
    for _ in 0..2 {
        site.must(0, &with("async-direct-io"));
        let text = site.read(0, MOUNT).unwrap();
        assert!(
            text.ends_with("=--rejoin --lease 20 -o nosuid,nodev -o async-direct-io # ours\n"),
            "{text}"
        );
    }
    site.must(0, &Command::Reset);
    assert_eq!(
        (site.disk_on(0, "/srv/a"), site.read(0, MOUNT)),
        (None, None)
    );
}

#[test]
fn a_refused_removal_leaves_all_volumes_mounted() {
    let site = Threads::new(2);
    add(&site, 1, "a");
    add(&site, 1, "b");
    for directory in ["/srv/a", "/srv/b"] {
        site.set_busy(1, directory, true);
        site.refuses(0, &removal(1), "busy", &[0, 1]);
        site.set_busy(1, directory, false);
    }
    assert!(site.holding(1, &mut || site.refuses(
        0,
        &removal(1),
        "still has the session",
        &[0, 1]
    )));
}

#[test]
fn a_clone_grants_no_lock_and_joins_only_as_a_new_host() {
    let site = Threads::new(1);
    add(&site, 0, "a");
    site.reboot_with(0, &Surgery::Snapshot);
    site.reboot_with(1, &Surgery::Restore(0));
    site.settles(0, 1, 1);
    let (join, address) = (
        site.invitation(0, "two"),
        site.computers[1].state().address.clone(),
    );
    for command in [
        &join,
        &Command::Init,
        &removal(0),
        &Command::Address(vec![("one".into(), address)]),
    ] {
        site.refuses(1, command, "is a clone of the host one", &[1]);
    }
    assert!(site.run(1, &Command::TryLock).is_err() && site.disk_on(1, "/srv/a").is_none());
    site.must(1, &Command::Reset);
    site.must(1, &join);
    site.settles(1, 2, 1);
}

#[test]
fn a_first_host_that_goes_back_to_being_alone_stops_and_names_the_cure() {
    let site = Threads::new(1);
    site.reboot_with(0, &Surgery::Snapshot);
    site.settles(0, 1, 0);
    site.must(1, &site.invitation(0, "two"));
    site.reboot_with(0, &Surgery::Restore(0));
    let problem = || health::own_problem(&site.computers[0].store());
    until("the host knows", || {
        problem().is_some_and(|why| why.contains("snapshot"))
    });
    until("its server has stopped", || {
        site.computers[0]
            .systemctl(&["is-active", "dlm-server.service"])
            .is_err()
    });
}

#[test]
fn hosts_that_join_at_once_get_their_own_numbers_and_the_shared_settings() {
    let site = Threads::new(1);
    let rule = "\n[[access]]\nname = 'guest'\nlockspaces = ['jobs']\n";
    site.edit(0, SERVER, |text| {
        format!("fence-command = 'true secret'\nlog = 'warn'\n{text}{rule}")
    });
    site.cut_power(0);
    site.power_on(0);
    site.settles(0, 1, 0);
    site.must(1, &site.invitation(0, "two"));
    let joins = [2, 3].map(|machine| (machine, site.invitation(machine - 2, NAMES[machine])));
    site.at_once(&joins)
        .into_iter()
        .for_each(|outcome| drop(outcome.unwrap()));
    assert_eq!(servers(&site.settles(3, 4, 0)), [1, 2, 3, 4].into());
    let text = site.read(3, SERVER).unwrap();
    assert!(
        text.contains("'true secret'") && text.contains(rule) && !text.contains("'warn'"),
        "{text}"
    );
    assert!(
        !site
            .read(3, "/etc/glockwork/cluster/public.json")
            .unwrap()
            .contains("secret")
    );
}

#[test]
fn new_addresses_are_named_and_one_command_keeps_the_volumes() {
    let site = Threads::new(3);
    (0..3).for_each(|machine| add(&site, machine, "a"));
    (0..3).for_each(|machine| site.cut_power(machine));
    // Two hosts get addresses that others had.
    let (mut address, mut wanted) = (new_address(), Vec::new());
    for (computer, name) in site.computers[..3].iter().zip(NAMES) {
        wanted.push((name.to_owned(), address.clone()));
        std::mem::swap(&mut computer.state().address, &mut address);
        computer.boot();
    }
    let status = site.must(1, &Command::Status);
    assert!(
        status.contains("dlm cluster address two=ADDRESS") && status.contains("\"down\""),
        "{status}"
    );
    site.refuses(
        1,
        &Command::Address(wanted[1..].into()),
        "would both have",
        &[0, 1, 2],
    );
    site.refuses(
        1,
        &Command::Address(vec![wanted[0].clone(), ("two".into(), new_address())]),
        "does not respond",
        &[0],
    );
    site.must(1, &Command::Address(wanted));
    for machine in 0..3 {
        site.settles(machine, 3, 3);
        has_its_volume(&site, machine, "a");
    }
}

#[test]
fn other_hosts_get_the_servers_of_removed_ones() {
    let site = Threads::new(7);
    assert_eq!(servers(&site.settles(0, 7, 0)).len(), 5);
    assert!(site.must(0, &removal(0)).contains("now runs lock server 6"));
    site.must(3, &removal(1));
    site.must(3, &removal(2));
    assert_eq!(servers(&site.settles(3, 4, 0)), [4, 5, 6, 7].into());
}

#[test]
fn a_removal_waits_for_an_election() {
    let site = Threads::new(3);
    (0..3).for_each(|machine| site.cut_power(machine));
    site.power_on(2);
    until("one server runs alone", || {
        let status = site.run(2, &Command::Status);
        status.is_ok_and(|status| status.contains("the cluster has no leader"))
    });
    let (host, is_off) = (NAMES[0].into(), true);
    thread::scope(|scope| {
        let removal = scope.spawn(|| site.must(2, &Command::Remove { host, is_off }));
        let waits = || {
            site.computers[2]
                .state()
                .said
                .contains("waiting for a leader")
        };
        until("the removal waits", || waits() || removal.is_finished());
        site.power_on(1);
    });
    site.settles(2, 2, 0);
}

#[test]
fn of_two_hosts_that_remove_each_other_one_stays_with_its_volume() {
    let site = Threads::new(3);
    (0..2).for_each(|machine| add(&site, machine, "a"));
    let outcomes = site.at_once(&[(0, removal(1)), (1, removal(0))]);
    assert_eq!(outcomes.iter().flatten().count(), 1, "{outcomes:?}");
    site.settles(2, 2, 1);
}

#[test]
fn a_host_takes_no_more_volumes_than_its_limit() {
    let site = Threads::new(1);
    add(&site, 0, "a");
    let directory = site.computers[0].place("etc/glockwork/volumes");
    for number in 1..256 {
        fs::copy(
            directory.join("srv-a.json"),
            directory.join(format!("{number}.json")),
        )
        .unwrap();
    }
    site.refuses(
        0,
        &Command::Add(site.wanted("b", "/srv/b")),
        "256 volumes",
        &[0],
    );
}

#[test]
fn a_host_that_was_off_during_a_move_refuses_the_old_disk_and_finds_the_new_one() {
    let site = with_an_absent_host();
    site.copy_disk("a", "spare");
    site.must(0, &Command::Add(site.wanted("spare", "/srv/a")));
    site.set_mounted(0, "/srv/a", false);
    site.operate(1, &Surgery::Detach("spare"));
    site.power_on(1);
    waits(&site, 1, "is an old copy");
    site.attach(1, "spare");
    until("the host follows", || {
        site.disk_on(1, "/srv/a").is_some_and(|it| it == "spare")
    });
}

#[test]
fn an_old_copy_with_the_disks_own_name_and_id_is_taken_only_on_command() {
    let site = with_an_absent_host();
    site.copy_disk("a", "spare");
    add(&site, 0, "a");
    site.refuses(
        2,
        &replacement(&site, "spare"),
        "is mounted on one",
        &[0, 2],
    );
    site.set_mounted(0, "/srv/a", false);
    site.copy_disk("spare", "a");
    site.power_on(1);
    waits(&site, 1, "fs-node add --replace");
    site.must(0, &replacement(&site, "a"));
    has_its_volume(&site, 1, "a");
}

#[test]
fn add_does_not_claim_another_disk_than_the_mounted_one() {
    let site = Threads::new(1);
    add(&site, 0, "a");
    site.copy_disk("a", "spare");
    for command in [
        Command::Add(site.wanted("spare", "/srv/a")),
        replacement(&site, "spare"),
    ] {
        site.refuses(0, &command, "is mounted from /dev/mapper/a", &[0]);
    }
    assert!(!site.must(0, &Command::Status).contains("spare"));
}

#[test]
fn a_volume_is_made_anew_while_a_host_is_off() {
    let site = with_an_absent_host();
    site.must(0, &Command::RemoveVolume("/srv/a".into()));
    fs::write(site.computers[0].place("dev/mapper/a"), "another").unwrap();
    site.refuses(
        0,
        &Command::Add(site.wanted("a", "/srv/a")),
        "--replace",
        &[0],
    );
    site.must(0, &replacement(&site, "a"));
    site.power_on(1);
    site.settles(1, 3, 2);

    // A directory that no host uses is free.
    for machine in [0, 1] {
        site.must(machine, &Command::RemoveVolume("/srv/a".into()));
    }
    site.must(2, &Command::Add(site.wanted("b", "/srv/a")));
}
