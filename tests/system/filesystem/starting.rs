//! Tests that an `fs-node run` whose start fails or is cancelled leaves no session for the cluster to fence.

use std::os::unix::fs::FileExt;

use fs_node::Policy::Ordered;
use glockwork_testing::net::get;
use glockwork_testing::output::assert_contains;
use glockwork_testing::wait::until;
use glockwork_volume::{Access, Device};
use rustix::process::Signal;
use tests::cluster::Cluster;

use super::{finish, http_address, image, new_cluster, spawn_node};

fn sessions(cluster: &Cluster) -> Vec<String> {
    let sessions = cluster.status().sessions.into_iter();
    sessions.map(|session| session.name).collect()
}

#[test]
fn a_signal_ends_a_node_at_once_while_it_waits_for_a_journal_or_the_mount_lock() {
    let Some(cluster) = new_cluster(1) else {
        return;
    };
    let nodes = cluster.nodes(1, Ordered);
    let mut second = spawn_node(&cluster, "second");
    until("the second one has the mount lock", || {
        let sessions = cluster.status().sessions;
        sessions
            .iter()
            .any(|one| one.name == "second" && one.operations > 5)
    });
    let mut third = spawn_node(&cluster, "third");
    until("the third one queues", || cluster.status().waiting == 1);

    third.signal(Signal::INT);
    assert_eq!(third.exit_code(), Some(130));
    assert_eq!(sessions(&cluster), ["node1", "second"]);
    second.signal(Signal::HUP);
    second.signal(Signal::TERM);
    assert_eq!(second.exit_code(), Some(0));
    assert_eq!(sessions(&cluster), ["node1"]);
    finish(&cluster, nodes);
}

#[test]
fn a_node_terminated_while_another_has_its_name_leaves_a_clean_journal() {
    let Some(cluster) = new_cluster(2) else {
        return;
    };
    let mut first = spawn_node(&cluster, "twin");
    let http = http_address(&first);
    let mut second = spawn_node(&cluster, "twin");
    second.says("waiting for the end of another session");
    second.signal(Signal::TERM);
    assert_eq!(second.exit_code(), Some(0));
    assert_eq!(sessions(&cluster), ["twin"]);

    first.signal(Signal::HUP);
    let metrics = get(&http, "/metrics").unwrap_or_default();
    assert_contains(&metrics, &["glockwork_node_replays_total 0"]);
    first.signal(Signal::TERM);
    assert_eq!(first.exit_code(), Some(0));
    let next = cluster.node("next", Ordered);
    assert_eq!(next.counters().journals_found_dirty, 0);
    finish(&cluster, vec![next]);
}

#[test]
fn a_node_whose_start_fails_leaves_at_once() {
    let Some(cluster) = new_cluster(1) else {
        return;
    };
    let device = Device::open(&cluster.volume(), Access::Read).expect("a volume");
    let changes = device.system().expect("the system files").journals[0].quota;
    drop(device);
    image(&cluster)
        .write_all_at(&[0; 4096], changes * 4096)
        .expect("damaged");
    assert_eq!(spawn_node(&cluster, "node").exit_code(), Some(1));
    assert_eq!(sessions(&cluster), [""; 0]);
}
