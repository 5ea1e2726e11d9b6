//! Tests of the failures, changes and operator mistakes that a cluster of hosts meets after its setup, such as renamed
//! devices, cloned hosts, restored snapshots and new addresses. Each test covers one case.

use std::collections::BTreeSet;
use std::{fs, thread};

use glockwork_hosts::volumes::{self, Fence, Wanted};
use glockwork_hosts::{System, health};

use crate::systemd::Files;
use crate::testbed::{Command, NAMES, OfflineChange, Testbed, until};
use crate::threads::{Threads, new_address};

const MOUNT: &str = "/etc/glockwork/mount-srv-a.conf";
const SERVER: &str = "/etc/glockwork/dlm-server.toml";
const UNIT: &str = "glockwork-mount@srv-a.service";

fn add(testbed: &Threads, machine: usize, disk: &str) {
    testbed.must(
        machine,
        &Command::Add(testbed.wanted(disk, &format!("/srv/{disk}"))),
    );
}

fn removal(machine: usize) -> Command {
    Command::Remove {
        host: NAMES[machine].into(),
        is_off: false,
    }
}

fn has_its_volume(testbed: &Threads, machine: usize, disk: &str) {
    let found = || testbed.disk_on(machine, &format!("/srv/{disk}"));
    until("the volume is mounted", || found().is_some());
    assert_eq!(found().unwrap(), disk);
}

/// Checks that the mount of /srv/a does not start, for this reason.
pub(crate) fn waits(testbed: &Threads, machine: usize, why: &str) {
    until(why, || {
        testbed.mock_hosts[machine].state().said.contains(why)
    });
    assert_eq!(testbed.disk_on(machine, "/srv/a"), None);
}

fn replacement(testbed: &Threads, disk: &str) -> Command {
    Command::Replace(testbed.wanted(disk, "/srv/a"))
}

/// Makes three hosts, of which the first two have the volume. The second is off, and the first has stopped its mount.
fn with_an_absent_host() -> Threads {
    let testbed = Threads::new(3);
    for machine in [0, 1] {
        add(&testbed, machine, "a");
        testbed.set_mounted(machine, "/srv/a", false);
    }
    testbed.cut_power(1);
    testbed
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
    let testbed = Threads::new(1);
    let mock_host = &testbed.mock_hosts[0];
    add(&testbed, 0, "a");
    add(&testbed, 0, "b");
    // 0.1.1 has left no record, and the package's upgrade makes it.
    fs::remove_file(mock_host.place("etc/glockwork/volumes/srv-a.json")).unwrap();
    volumes::record_mounted(&mock_host.store(), &Files).unwrap();
    testbed.reboot_with(0, &OfflineChange::SwapDisks("a", "b"));
    has_its_volume(&testbed, 0, "a");
    has_its_volume(&testbed, 0, "b");
    testbed.refuses(
        0,
        &Command::Add(testbed.wanted("a", "/srv/a")),
        "volume on /dev/mapper/b",
        &[0],
    );
    testbed.refuses(
        0,
        &Command::Add(testbed.wanted("a", "/srv/c")),
        "has that volume on /srv/b",
        &[0],
    );

    fs::copy(
        mock_host.place("dev/mapper/a"),
        mock_host.place("dev/mapper/local"),
    )
    .unwrap();
    testbed.edit(0, MOUNT, |text| text.replace("mapper/a", "mapper/local"));
    testbed.set_mounted(0, "/srv/a", false);
    testbed.set_mounted(0, "/srv/a", true);
    waits(&testbed, 0, "correct VOLUME");
}

#[test]
fn create_on_an_unshared_disk_is_refused_also_at_once_and_while_no_host_has_the_volume_mounted() {
    let testbed = Threads::new(3);
    let create = |disk, directory| Command::Add(testbed.wanted(disk, directory));
    let outcomes =
        testbed.run_concurrently(&[0, 1].map(|machine| (machine, create("local", "/srv/b"))));
    assert_eq!(outcomes.iter().flatten().count(), 1, "{outcomes:?}");

    add(&testbed, 0, "a");
    testbed.mock_hosts[0].systemctl(&["stop", UNIT]).unwrap();
    testbed.mock_hosts[0]
        .systemctl(&["stop", "glockwork-host.service"])
        .unwrap();
    testbed.refuses(
        2,
        &create("local", "/srv/a"),
        "the host one has the volume",
        &[2],
    );
    let with = |fence| {
        Command::Add(Wanted {
            fence,
            ..testbed.wanted("a", "/srv/a")
        })
    };
    testbed.refuses(2, &with(Some(Fence::Manual)), "omit --fence", &[2]);
    assert!(testbed.must(2, &with(None)).contains("the lease only"));
    assert!(
        testbed
            .must(2, &Command::Status)
            .contains("/srv/a is not mounted on one")
    );
}

#[test]
fn a_repeated_add_keeps_options_and_a_comment_hides_no_mount() {
    let testbed = Threads::new(1);
    let with = |list: &str| {
        Command::Add(Wanted {
            options: vec![list.into()],
            ..testbed.wanted("a", "/srv/a")
        })
    };
    testbed.must(0, &with("nosuid,nodev"));
    testbed.edit(0, MOUNT, |text| {
        format!("# a playbook's\n{}", text.split_once('\n').unwrap().1).replace('\n', " # ours\r\n")
    });
    for _ in 0..2 {
        testbed.must(0, &with("async-direct-io"));
        let text = testbed.read(0, MOUNT).unwrap();
        assert!(
            text.ends_with(
                "=--rejoin --lease 20 --fence lease -o nosuid,nodev -o async-direct-io # ours\n"
            ),
            "{text}"
        );
    }
    testbed.must(0, &Command::Reset);
    assert_eq!(
        (testbed.disk_on(0, "/srv/a"), testbed.read(0, MOUNT)),
        (None, None)
    );
}

#[test]
fn a_refused_removal_leaves_all_volumes_mounted() {
    let testbed = Threads::new(2);
    add(&testbed, 1, "a");
    add(&testbed, 1, "b");
    for directory in ["/srv/a", "/srv/b"] {
        testbed.set_busy(1, directory, true);
        testbed.refuses(0, &removal(1), "busy", &[0, 1]);
        testbed.set_busy(1, directory, false);
    }
    assert!(testbed.holding(1, &mut || testbed.refuses(
        0,
        &removal(1),
        "still has the session",
        &[0, 1]
    )));
}

#[test]
fn a_clone_grants_no_lock_and_joins_only_as_a_new_host() {
    let testbed = Threads::new(1);
    add(&testbed, 0, "a");
    testbed.reboot_with(0, &OfflineChange::Snapshot);
    testbed.reboot_with(1, &OfflineChange::Restore(0));
    testbed.await_healthy(0, 1, 1);
    let (join, address) = (
        testbed.invitation(0, "two"),
        testbed.mock_hosts[1].state().address.clone(),
    );
    for command in [
        &join,
        &Command::Init,
        &removal(0),
        &Command::Address(vec![("one".into(), address)]),
    ] {
        testbed.refuses(1, command, "is a clone of the host one", &[1]);
    }
    assert!(testbed.run(1, &Command::TryLock).is_err() && testbed.disk_on(1, "/srv/a").is_none());
    testbed.must(1, &Command::Reset);
    testbed.must(1, &join);
    testbed.await_healthy(1, 2, 1);
}

#[test]
fn a_first_host_that_goes_back_to_being_alone_stops_and_says_how_to_fix_it() {
    let testbed = Threads::new(1);
    testbed.reboot_with(0, &OfflineChange::Snapshot);
    testbed.await_healthy(0, 1, 0);
    testbed.must(1, &testbed.invitation(0, "two"));
    testbed.reboot_with(0, &OfflineChange::Restore(0));
    let problem = || health::own_problem(&testbed.mock_hosts[0].store());
    until("the host knows", || {
        problem().is_some_and(|why| why.contains("snapshot"))
    });
    until("its server has stopped", || {
        testbed.mock_hosts[0]
            .systemctl(&["is-active", "dlm-server.service"])
            .is_err()
    });
}

#[test]
fn hosts_that_join_at_once_get_their_own_numbers_and_the_shared_settings() {
    let testbed = Threads::new(1);
    let rule = "\n[[access]]\nname = 'guest'\nlockspaces = ['jobs']\n";
    testbed.edit(0, SERVER, |text| {
        format!("fence-command = 'true secret'\nlog = 'warn'\n{text}{rule}")
    });
    testbed.cut_power(0);
    testbed.power_on(0);
    testbed.await_healthy(0, 1, 0);
    testbed.must(1, &testbed.invitation(0, "two"));
    let joins = [2, 3].map(|machine| (machine, testbed.invitation(machine - 2, NAMES[machine])));
    testbed
        .run_concurrently(&joins)
        .into_iter()
        .for_each(|outcome| drop(outcome.unwrap()));
    assert_eq!(
        servers(&testbed.await_healthy(3, 4, 0)),
        [1, 2, 3, 4].into()
    );
    let text = testbed.read(3, SERVER).unwrap();
    assert!(
        text.contains("'true secret'") && text.contains(rule) && !text.contains("'warn'"),
        "{text}"
    );
    assert!(
        !testbed
            .read(3, "/etc/glockwork/cluster/public.json")
            .unwrap()
            .contains("secret")
    );
}

#[test]
fn new_addresses_are_named_and_one_command_keeps_the_volumes() {
    let testbed = Threads::new(3);
    (0..3).for_each(|machine| add(&testbed, machine, "a"));
    (0..3).for_each(|machine| testbed.cut_power(machine));
    // Two hosts get addresses that others had.
    let (mut address, mut wanted) = (new_address(), Vec::new());
    for (mock_host, name) in testbed.mock_hosts[..3].iter().zip(NAMES) {
        wanted.push((name.to_owned(), address.clone()));
        std::mem::swap(&mut mock_host.state().address, &mut address);
        mock_host.boot();
    }
    let status = testbed.must(1, &Command::Status);
    assert!(
        status.contains("dlm cluster address two=ADDRESS") && status.contains("\"down\""),
        "{status}"
    );
    testbed.refuses(
        1,
        &Command::Address(wanted[1..].into()),
        "would both have",
        &[0, 1, 2],
    );
    testbed.refuses(
        1,
        &Command::Address(vec![wanted[0].clone(), ("two".into(), new_address())]),
        "does not respond",
        &[0],
    );
    testbed.must(1, &Command::Address(wanted));
    for machine in 0..3 {
        testbed.await_healthy(machine, 3, 3);
        has_its_volume(&testbed, machine, "a");
    }
}

#[test]
fn other_hosts_get_the_servers_of_removed_ones() {
    let testbed = Threads::new(7);
    assert_eq!(servers(&testbed.await_healthy(0, 7, 0)).len(), 5);
    assert!(
        testbed
            .must(0, &removal(0))
            .contains("now runs lock server 6")
    );
    testbed.must(3, &removal(1));
    testbed.must(3, &removal(2));
    assert_eq!(
        servers(&testbed.await_healthy(3, 4, 0)),
        [4, 5, 6, 7].into()
    );
}

#[test]
fn a_removal_waits_for_an_election() {
    let testbed = Threads::new(3);
    (0..3).for_each(|machine| testbed.cut_power(machine));
    testbed.power_on(2);
    until("one server runs alone", || {
        let status = testbed.run(2, &Command::Status);
        status.is_ok_and(|status| status.contains("the cluster has no leader"))
    });
    let (host, is_off) = (NAMES[0].into(), true);
    thread::scope(|scope| {
        let removal = scope.spawn(|| testbed.must(2, &Command::Remove { host, is_off }));
        let waits = || {
            testbed.mock_hosts[2]
                .state()
                .said
                .contains("waiting for a leader")
        };
        until("the removal waits", || waits() || removal.is_finished());
        testbed.power_on(1);
    });
    testbed.await_healthy(2, 2, 0);
}

#[test]
fn of_two_hosts_that_remove_each_other_one_stays_with_its_volume() {
    let testbed = Threads::new(3);
    (0..2).for_each(|machine| add(&testbed, machine, "a"));
    let outcomes = testbed.run_concurrently(&[(0, removal(1)), (1, removal(0))]);
    assert_eq!(outcomes.iter().flatten().count(), 1, "{outcomes:?}");
    testbed.await_healthy(2, 2, 1);
}

#[test]
fn a_host_takes_no_more_volumes_than_its_limit() {
    let testbed = Threads::new(1);
    add(&testbed, 0, "a");
    let directory = testbed.mock_hosts[0].place("etc/glockwork/volumes");
    for number in 1..256 {
        fs::copy(
            directory.join("srv-a.json"),
            directory.join(format!("{number}.json")),
        )
        .unwrap();
    }
    testbed.refuses(
        0,
        &Command::Add(testbed.wanted("b", "/srv/b")),
        "256 volumes",
        &[0],
    );
}

#[test]
fn a_host_that_was_off_during_a_move_refuses_the_old_disk_and_finds_the_new_one() {
    let testbed = with_an_absent_host();
    testbed.copy_disk("a", "spare");
    testbed.must(0, &Command::Add(testbed.wanted("spare", "/srv/a")));
    testbed.set_mounted(0, "/srv/a", false);
    testbed.change_offline(1, &OfflineChange::Detach("spare"));
    testbed.power_on(1);
    waits(&testbed, 1, "is an old copy");
    testbed.attach(1, "spare");
    until("the host follows", || {
        testbed.disk_on(1, "/srv/a").is_some_and(|it| it == "spare")
    });
}

#[test]
fn an_old_copy_with_the_disks_own_name_and_id_is_taken_only_on_command() {
    let testbed = with_an_absent_host();
    testbed.copy_disk("a", "spare");
    add(&testbed, 0, "a");
    testbed.refuses(
        2,
        &replacement(&testbed, "spare"),
        "is mounted on one",
        &[0, 2],
    );
    testbed.set_mounted(0, "/srv/a", false);
    testbed.copy_disk("spare", "a");
    testbed.power_on(1);
    waits(&testbed, 1, "fs-node add --replace");
    testbed.must(0, &replacement(&testbed, "a"));
    has_its_volume(&testbed, 1, "a");
}

#[test]
fn add_does_not_claim_another_disk_than_the_mounted_one() {
    let testbed = Threads::new(1);
    add(&testbed, 0, "a");
    testbed.copy_disk("a", "spare");
    for command in [
        Command::Add(testbed.wanted("spare", "/srv/a")),
        replacement(&testbed, "spare"),
    ] {
        testbed.refuses(0, &command, "is mounted from /dev/mapper/a", &[0]);
    }
    assert!(!testbed.must(0, &Command::Status).contains("spare"));
}

#[test]
fn a_volume_is_made_anew_while_a_host_is_off() {
    let testbed = with_an_absent_host();
    testbed.must(0, &Command::RemoveVolume("/srv/a".into()));
    fs::write(testbed.mock_hosts[0].place("dev/mapper/a"), "another").unwrap();
    testbed.refuses(
        0,
        &Command::Add(testbed.wanted("a", "/srv/a")),
        "--replace",
        &[0],
    );
    testbed.must(0, &replacement(&testbed, "a"));
    testbed.power_on(1);
    testbed.await_healthy(1, 3, 2);

    // A directory that no host uses is free.
    for machine in [0, 1] {
        testbed.must(machine, &Command::RemoveVolume("/srv/a".into()));
    }
    testbed.must(2, &Command::Add(testbed.wanted("b", "/srv/a")));
}
