//! Tests the discovery of nodes and mounts, each of which announces itself by holding a lock. Discovery must miss none
//! while the slots (shards of the lock table) of a stopped server move to new masters.

use dlm_admin::nodes::{announce_mount, find, find_mounts};
use dlm_core::ServerId;
use dlm_locks::{Mode, Servers};
use glockwork_proto::node::{NODE_AT, nodes_lockspace};

use crate::{join, serve_cluster};

const NODES: usize = 16;

#[tokio::test(flavor = "multi_thread")]
async fn no_node_is_missed_while_slots_recover() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = serve_cluster(3, dir.path()).await;
    let endpoints = cluster.endpoints();
    let mut held = Vec::new();
    for number in 0..NODES {
        let client = join(&endpoints, &format!("node{number}")).await;
        let space = client.lockspace(&nodes_lockspace("volume")).await.unwrap();
        let address = format!("{NODE_AT}node{number}:7190");
        held.push(space.lock(address, Mode::Pr).await.unwrap());
        let directory = format!("/mnt/{number}");
        let mount = announce_mount(&client, "volume", &directory, None).await;
        held.extend(mount.unwrap());
    }
    let servers: Servers = endpoints.parse().unwrap();

    cluster.stop_server(ServerId(3)).await;
    let (nodes, mounts) = tokio::join!(find(&servers, "volume"), find_mounts(&servers, "volume"));
    assert_eq!([nodes.unwrap().len(), mounts.unwrap().len()], [NODES; 2]);

    // Without a majority the slots never recover, and a partial list of nodes must not look complete.
    cluster.stop_server(ServerId(2)).await;
    let error = find(&servers, "volume").await.unwrap_err().to_string();
    assert!(error.contains("slots were not seen"), "{error}");
}
