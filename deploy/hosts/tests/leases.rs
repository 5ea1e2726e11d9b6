//! Tests of the lease that `fs-node add` gives to a volume's mounts.

use dlm_admin::internal::volumes::change;
use glockwork_hosts::volumes::{Fence, Wanted};
use glockwork_proto::wire::ChangeVolumesRequest;
use tokio::runtime::Runtime;

use crate::testbed::{Command, NAMES, Testbed};
use crate::threads::Threads;

/// Adds `disk` on a host, and returns the lease in the mount's options.
fn add(testbed: &Threads, host: usize, disk: &str, fence: Option<Fence>) -> String {
    let wanted = testbed.wanted(disk, &format!("/srv/{disk}"));
    testbed.must(host, &Command::Add(Wanted { fence, ..wanted }));
    let path = format!("/etc/glockwork/mount-srv-{disk}.conf");
    let settings = testbed.read(host, &path).unwrap();
    let (_, rest) = settings.split_once("--lease ").unwrap();
    rest.split(' ').next().unwrap().into()
}

/// Rewrites the volumes' records as version 0.1.3 stores them.
fn remove_lease_from_records(testbed: &Threads) {
    let servers = testbed.mock_hosts[0].store().servers().unwrap();
    Runtime::new().unwrap().block_on(async {
        loop {
            let mut request = ChangeVolumesRequest::default();
            let table = change(&servers, request.clone())
                .await
                .unwrap()
                .table
                .unwrap();
            (request.revision, request.put) = (table.revision, table.records);
            for record in &mut request.put {
                record.short_lease = false;
            }
            if change(&servers, request).await.unwrap().changed {
                return;
            }
        }
    });
}

#[test]
fn only_a_new_volume_with_an_automatic_fence_gets_the_short_lease() {
    let testbed = Threads::new(1);
    assert_eq!(add(&testbed, 0, "spare", Some(Fence::Manual)), "10");
    testbed.edit(0, "/etc/glockwork/dlm-server.toml", |text| {
        format!("fence-command = 'true'\n{text}")
    });
    testbed.cut_power(0);
    testbed.power_on(0);
    testbed.await_healthy(0, 1, 1);
    for host in [1, 2] {
        testbed.must(host, &testbed.invitation(0, NAMES[host]));
    }
    assert_eq!(add(&testbed, 0, "a", None), "5");
    assert_eq!(add(&testbed, 1, "a", None), "5");

    remove_lease_from_records(&testbed);
    assert_eq!(add(&testbed, 2, "a", None), "10");
    assert_eq!(add(&testbed, 2, "b", None), "5");
}
