//! Uses the library as a program does that was written against 0.1.2. If this stops compiling, mend the library.

use std::path::Path;
use std::thread;

use anyhow::Result;
use dlm_locks::Client;
use glockwork_hosts::volumes::{self, Fence, Label, Storage, Wanted};
use tokio::runtime::Runtime;

use crate::faults::waits;
use crate::systemd::Files;
use crate::testbed::Testbed;
use crate::threads::Threads;

struct WithoutGenerations;

impl Storage for WithoutGenerations {
    fn label(&self, device: &Path) -> Result<Label> {
        Files.label(device)
    }

    fn create(&self, device: &Path, journals: usize, client: &Client) -> Result<()> {
        Files.create(device, journals, client)
    }

    fn has_reservations(&self, device: &Path) -> Result<bool> {
        Files.has_reservations(device)
    }

    fn lacks_reservations(&self, device: &Path) -> Option<String> {
        Files.lacks_reservations(device)
    }

    fn try_reservations(&self, device: &Path) -> Result<Result<(), String>> {
        Files.try_reservations(device)
    }
}

#[test]
fn a_released_program_adds_a_volume_and_mounts_no_old_copy() {
    let testbed = Threads::new(3);
    let add = |machine: usize, disk: &str| {
        let wanted = Wanted {
            device: format!("/dev/mapper/{disk}"),
            directory: "/srv/a".into(),
            create: Some(4),
            fence: Some(Fence::Lease),
            options: Vec::new(),
        };
        let store = testbed.mock_hosts[machine].store();
        let servers = store.servers()?;
        Runtime::new()?.block_on(volumes::add(&store, &servers, &WithoutGenerations, &wanted))
    };
    add(0, "a").unwrap();
    testbed.copy_disk("a", "spare");
    add(1, "a").unwrap();
    assert_eq!(testbed.disk_on(1, "/srv/a").unwrap(), "a");
    let prepared = volumes::prepare(&testbed.mock_hosts[1].store(), &WithoutGenerations, "srv-a");
    assert_eq!(prepared.unwrap(), Ok(()));

    for machine in [0, 1] {
        testbed.set_mounted(machine, "/srv/a", false);
    }
    thread::scope(|scope| {
        scope.spawn(|| add(2, "spare").unwrap());
        waits(&testbed, 2, "is an old copy");
        testbed.copy_disk("a", "spare");
    });
}
