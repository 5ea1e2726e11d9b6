//! Tests that a dead node's `statfs` counts of blocks and files reach the other nodes. Each node keeps its changes to
//! them beside its journal, and after its death another node publishes them, under that journal's glock.
//!
//! The glock may not be free right after the replay: a lock master may purge the dead session late, and a mounting node
//! holds each free journal for a while. Here an extra session, the *stranger*, holds it.

use std::sync::Arc;
use std::thread;

use dlm_locks::glocks::{GlockConfig, Glocks, Holder, HolderRequest};
use dlm_locks::{Client, ClusterOptions, GlockName, GlockType, HolderFlags, Owner, Role, State};
use fs_node::Policy::Ordered;
use fs_node::{Node, Space, StoreFault};
use glockwork_testing::wait::until;
use tests::cluster::{Cluster, connect, write_at};

use super::orphans::Nothing;
use super::{finish, new_cluster};

/// A volume on which the owner of journal 1 has died with unpublished counts.
struct Death {
    survivor: Node,
    /// The space that the dead node last reported.
    space: Space,
    /// The dead node's journal glock, held by an otherwise idle session.
    journal: Holder,
    stranger: Client,
}

impl Death {
    fn new(cluster: &Cluster) -> Self {
        let [survivor, victim] = ["survivor", "victim"].map(|name| cluster.node(name, Ordered));
        let task = victim.task("writes");
        let file = task.create_file(task.root(), "file").expect("a file");
        write_at(&task, file, 0, &mut vec![7; 1 << 16]);
        drop(task);
        victim.sync().expect("durable");
        let space = victim.space().expect("numbers");

        let (stranger, glocks) = cluster.block_on(join(cluster, survivor.lockspace()));
        let journal = thread::scope(|threads| {
            // The request is queued, so it wins against the survivor's trylock.
            let waits = threads.spawn(|| glocks.lock(journal_request(1)));
            until("the stranger waits", || cluster.status().waiting == 1);
            let fails = victim.fail_store(StoreFault::Fail, None);
            fails.expect("faults are allowed");
            let session = victim.session();
            victim.stop().expect_err("the victim cannot write");
            cluster.bury(session);
            waits.join().expect("no panic").expect("the journal")
        });
        until("the survivor has tried both journals", || {
            survivor.glock_counters().try_failed >= 2
        });
        assert_ne!(survivor.space().expect("numbers"), space);
        Self {
            survivor,
            space,
            journal,
            stranger,
        }
    }
}

async fn join(cluster: &Cluster, lockspace: &str) -> (Client, Glocks) {
    let client = connect(cluster.endpoint(), "stranger").await;
    let options = ClusterOptions {
        replayed: true,
        ..ClusterOptions::default()
    };
    let lockspace = client.lockspace_with(lockspace, options).await;
    let config = GlockConfig::default();
    let glocks = Glocks::new(&lockspace.expect("opened"), Arc::new(Nothing), config);
    (client, glocks)
}

fn journal_request(number: u64) -> HolderRequest {
    HolderRequest {
        name: GlockName {
            kind: GlockType::Journal,
            number,
        },
        state: State::Ex,
        flags: HolderFlags::NOCACHE,
        owner: Owner(0),
        role: Role::Operation,
    }
}

#[test]
fn a_survivor_publishes_a_dead_nodes_counts_when_the_journal_becomes_free() {
    let Some(cluster) = new_cluster(2) else {
        return;
    };
    let death = Death::new(&cluster);
    drop(death.journal);
    cluster.block_on(death.stranger.close());
    until("the survivor knows", || {
        death.survivor.space().expect("numbers") == death.space
    });
    finish(&cluster, vec![death.survivor]);
}

#[test]
fn the_next_node_publishes_a_dead_nodes_counts_if_the_survivor_has_left() {
    let Some(cluster) = new_cluster(2) else {
        return;
    };
    let death = Death::new(&cluster);
    death.survivor.stop().expect("stopped");
    drop(death.journal);
    cluster.block_on(death.stranger.close());
    finish(&cluster, vec![cluster.node("next", Ordered)]);
}
