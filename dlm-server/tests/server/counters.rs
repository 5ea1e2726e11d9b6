//! Tests the cost of a lock in a cluster of three servers: one frame in each direction, no Raft log entry and no disk
//! write.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use dlm_core::{Mode, ServerId};
use dlm_server::embedded::Cluster;
use glockwork_proto::wire;
use glockwork_proto::wire::cluster_client::ClusterClient;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use crate::cluster::{client, master_of, patient, status};
use crate::raw::{PATIENCE, Raw, connect};

/// How many times the test locks and unlocks.
const PAIRS: u64 = 1000;

/// Returns whether all three servers serve their share of the 256 slots, into which resources are hashed.
fn is_settled(status: &wire::ClusterStatusReply) -> bool {
    let state = status.state.as_ref().expect("a state");
    let mut shares = BTreeMap::new();
    for slot in &state.slots {
        *shares.entry(master_of(slot)).or_insert(0) += i32::from(slot.serving);
    }
    shares.len() == 3 && shares.values().all(|share| (85..=86).contains(share))
}

/// Waits until the log has stopped growing, and returns each server's position in it.
async fn at_rest(client: &mut ClusterClient<Channel>) -> Vec<(u64, u64)> {
    let asked = async {
        let mut before = Vec::new();
        loop {
            let status = status(client).await;
            let reports = status.reports.iter();
            let now: Vec<_> = reports.map(|one| (one.term, one.applied)).collect();
            if is_settled(&status) && now.len() == 3 && now == before {
                return now;
            }
            before = now;
            sleep(Duration::from_millis(300)).await;
        }
    };
    timeout(PATIENCE, asked)
        .await
        .expect("the log stops growing")
}

/// Lists every file under a directory, with its length and modification time.
fn files(dir: &Path) -> BTreeMap<PathBuf, (u64, SystemTime)> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let known = path.metadata().unwrap();
        if known.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path, (known.len(), known.modified().unwrap()));
        }
    }
    found
}

#[tokio::test]
async fn a_lock_costs_one_round_trip_and_no_entry_and_no_write() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_with(3, dir.path(), patient).await.unwrap();
    timeout(PATIENCE, cluster.ready()).await.expect("ready");
    let mut client = client(&cluster, 1).await;
    at_rest(&mut client).await;
    let leads = ServerId(status(&mut client).await.leader);
    let mut a = Raw::join_over(&connect(cluster.addr(leads)).await, "a", "test").await;
    let status = status(&mut client).await;
    let slots = &status.state.expect("a state").slots;
    let name = (0..)
        .map(|number| format!("r{number}"))
        .find(|name| master_of(&slots[a.slot_of(name).index()]) == leads.0)
        .expect("the leader masters some slot");

    let log = at_rest(&mut client).await;
    let written = files(dir.path());
    assert!(written.len() >= 3, "{written:?}");
    let (sent, read) = (a.link.sent, a.link.read);
    for lock in 1..=PAIRS {
        a.hold(lock, &name, Mode::Ex).await;
        a.release(lock).await;
    }
    let each = 2 * PAIRS as usize;
    assert_eq!(a.link.sent - sent, each, "a frame for each operation");
    assert_eq!(a.link.read - read, each, "and one for its answer");
    assert_eq!(at_rest(&mut client).await, log, "the log did not grow");
    assert_eq!(files(dir.path()), written, "nothing was written");
    cluster.stop().await;
}
