//! Tests that the lock service keeps a dead node's locks until another node has replayed its filesystem journal.

use dlm_locks::{ClusterOptions, CommandRefusal, LockError, Lockspace, Mode, ReplayOrder};
use dlm_server::embedded::Server;
use tokio::runtime::Runtime;

use super::fixture::{client, fence, lockspace_of, server};
use crate::{while_waiting, within};

/// Returns the options of a filesystem with journals.
fn journaled() -> ClusterOptions {
    ClusterOptions {
        fenced: true,
        replayed: true,
        ..ClusterOptions::default()
    }
}

async fn volume(server: &Server, name: &str) -> Lockspace {
    let client = client(server, name).await;
    client.lockspace_with("volume", journaled()).await.unwrap()
}

/// The error for a session that reports a replay that is not assigned to it.
const NOT_NAMED: LockError = LockError::ReplayRefused(CommandRefusal::NoSuchReplay);

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_nodes_locks_are_given_away_when_a_survivor_has_replayed_its_journal() {
    let server = server().await;
    let doomed_runtime = Runtime::new().unwrap();
    let a = lockspace_of(&doomed_runtime, &server, "a", journaled()).await;
    let (b, c) = (volume(&server, "b").await, volume(&server, "c").await);
    let held = a.lock("inode", Mode::Ex).await.unwrap();
    let (dead, name) = (a.client().id(), "a".to_owned());
    doomed_runtime.shutdown_background();

    let waits = c.lock("inode", Mode::Ex);
    tokio::pin!(waits);
    let order = async {
        fence(&server, dead).await;
        within(b.replay_wanted()).await.unwrap()
    };
    let order = while_waiting(&mut waits, order).await;
    assert_eq!(order, ReplayOrder { dead, name });
    assert_eq!(c.replayed(dead).await, Err(NOT_NAMED));
    let tried = c.try_lock("inode", Mode::Cr).await;
    assert_eq!(tried.err(), Some(LockError::TryFailed));

    b.replayed(dead).await.unwrap();
    let granted = within(waits).await.unwrap();
    assert!(granted.token() > held.token());
    assert_eq!(b.replayed(dead).await, Err(NOT_NAMED), "already reported");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_client_replays_first_if_no_node_survived() {
    let server = server().await;
    let doomed_runtime = Runtime::new().unwrap();
    let a = lockspace_of(&doomed_runtime, &server, "a", journaled()).await;
    let dead = a.client().id();
    doomed_runtime.shutdown_background();
    fence(&server, dead).await;

    let b = volume(&server, "b").await;
    assert_eq!(b.replays(), [dead]);
    let order = within(b.replay_wanted()).await.unwrap();
    assert_eq!((order.dead, order.name.as_str()), (dead, "a"));
    b.replayed(dead).await.unwrap();
    let c = volume(&server, "c").await;
    assert!(c.replays().is_empty());

    let ends = c.client().clone().close();
    let (wanted, ()) = tokio::join!(c.replay_wanted(), ends);
    assert!(wanted.is_err(), "the session is over");
}
