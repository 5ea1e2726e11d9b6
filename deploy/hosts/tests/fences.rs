//! Tests of the fence that `fs-node add` gives to a volume's mounts, also after an upgrade.

use std::fs;

use glockwork_hosts::volumes::{self, Fence, Wanted};

use crate::systemd::{Files, reservations_of};
use crate::testbed::{Command, Testbed};
use crate::threads::Threads;

const MOUNT: &str = "/etc/glockwork/mount-srv-a.conf";
const RECORD: &str = "/etc/glockwork/volumes/srv-a.json";

fn addition(testbed: &Threads, fence: Option<Fence>) -> Command {
    let wanted = testbed.wanted("a", "/srv/a");
    Command::Add(Wanted { fence, ..wanted })
}

fn set_reservations(testbed: &Threads, state: &str) {
    let disk = testbed.mock_hosts[0].place("dev/mapper/a");
    fs::write(reservations_of(&disk), state).unwrap();
}

/// Returns whether the next start of the first host's mount relies on the lease alone.
fn trusts_lease(testbed: &Threads) -> bool {
    let prepared = volumes::prepare(&testbed.mock_hosts[0].store(), &Files, "srv-a");
    assert_eq!(prepared.unwrap(), Ok(()));
    let values = testbed.read(0, "/run/glockwork-mounts/srv-a.conf");
    values.unwrap().contains("--fence lease")
}

/// Rewrites the first host's files as version 0.1.4 stores them.
fn store_as_before(testbed: &Threads) {
    testbed.edit(0, MOUNT, |text| {
        text.replace(" --fence lease", "")
            .replace("--rejoin", "--rejoin --syncfs")
    });
    testbed.edit(0, RECORD, |text| {
        let mut record: serde_json::Value = text.parse().unwrap();
        let fields = record.as_object_mut().unwrap();
        fields.remove("implies_lease").unwrap();
        record.to_string()
    });
}

#[test]
fn a_volume_that_was_added_with_the_lease_as_its_fence_keeps_it_after_an_upgrade() {
    let testbed = Threads::new(2);
    testbed.must(0, &addition(&testbed, Some(Fence::Lease)));
    assert!(trusts_lease(&testbed));
    store_as_before(&testbed);
    assert!(trusts_lease(&testbed) && trusts_lease(&testbed));
    testbed.must(0, &addition(&testbed, None));
    assert!(trusts_lease(&testbed));
    // Version 0.1.1 wrote no record.
    fs::remove_file(testbed.mock_hosts[0].place(RECORD)).unwrap();
    assert!(trusts_lease(&testbed));

    testbed.must(1, &addition(&testbed, None));
    assert!(testbed.read(1, MOUNT).unwrap().contains("--fence lease"));

    // Once the settings have chosen a fence, the absence of an option means the default.
    testbed.must(0, &addition(&testbed, Some(Fence::Lease)));
    testbed.edit(0, MOUNT, |text| text.replace(" --fence lease", ""));
    assert!(!trusts_lease(&testbed));
}

#[test]
fn an_upgrade_takes_no_fence_away() {
    for reservations in ["", "off"] {
        let testbed = Threads::new(1);
        set_reservations(&testbed, reservations);
        testbed.must(0, &addition(&testbed, Some(Fence::Manual)));
        store_as_before(&testbed);
        testbed.edit(0, MOUNT, |text| text.replace(" --fenced", ""));
        set_reservations(&testbed, "");
        assert!(!trusts_lease(&testbed) && !trusts_lease(&testbed));
    }
}

#[test]
fn a_disk_with_reservations_uses_them_whatever_fence_is_given() {
    for fence in [Fence::Manual, Fence::Lease] {
        let testbed = Threads::new(2);
        set_reservations(&testbed, "off");
        for host in [0, 1] {
            let report = testbed.must(host, &addition(&testbed, Some(fence)));
            assert!(report.contains("the disk's reservations"), "{report}");
            assert!(!testbed.read(host, MOUNT).unwrap().contains("--fence"));
        }
    }
}

#[test]
fn a_new_host_does_not_inherit_a_missing_fence_that_nobody_has_chosen() {
    let testbed = Threads::new(2);
    set_reservations(&testbed, "off");
    testbed.must(0, &addition(&testbed, None));
    set_reservations(&testbed, "");
    let add = addition(&testbed, None);
    testbed.refuses(1, &add, "unmount it on all hosts", &[1]);
    testbed.must(1, &addition(&testbed, Some(Fence::Lease)));
}
