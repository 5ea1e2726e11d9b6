//! Tests of a node that frees many unused glocks at once, while their write-backs hang.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Condvar, Mutex};

use dlm_locks::glocks::{GlockConfig, Glocks, Objects};
use dlm_locks::{Client, GlockName, State};
use dlm_server::embedded::Server;

use super::fixture::{Node, inode, lockspace, server};
use crate::{eventually, within};

/// The inodes whose write-back hangs, and two that are freed after them.
const HANGING: Range<u64> = 0..200;
const LATER: [u64; 2] = [200, 201];
const THREADS_MAX: usize = 16;

#[derive(Default)]
struct Disk {
    calls: Mutex<Calls>,
    repaired: Condvar,
}

#[derive(Default)]
struct Calls {
    synced: BTreeSet<u64>,
    invalidated: BTreeSet<u64>,
    is_repaired: bool,
}

impl Objects for Disk {
    fn sync(&self, name: GlockName) {
        let mut calls = self.calls.lock().unwrap();
        calls.synced.insert(name.number);
        let hangs = |calls: &mut Calls| HANGING.contains(&name.number) && !calls.is_repaired;
        drop(self.repaired.wait_while(calls, hangs));
    }

    fn invalidate(&self, name: GlockName, _: State) {
        self.calls.lock().unwrap().invalidated.insert(name.number);
    }
}

/// A node that has begun to free all its glocks.
struct Freeing {
    client: Client,
    glocks: Glocks,
    disk: Arc<Disk>,
}

impl Freeing {
    async fn start(server: &Server) -> Self {
        let (lockspace, disk) = (lockspace(server, "a").await, Arc::<Disk>::default());
        let node = Self {
            client: lockspace.client().clone(),
            glocks: Glocks::new(&lockspace, disk.clone(), GlockConfig::default()),
            disk,
        };
        for number in HANGING.chain(LATER) {
            let locking = node.glocks.lock_async(inode(number, State::Ex));
            let (holder, name) = (locking.await.unwrap(), GlockName::inode(number));
            // The hooks of a lent glock begin only when its loan ends.
            if number.is_multiple_of(2) {
                node.glocks.lend(name, State::Ex);
            }
            drop(holder);
            node.glocks.free(name);
            node.glocks.lend(name, State::Un);
        }
        eventually("all threads hang", || node.synced() >= THREADS_MAX).await;
        node
    }

    fn synced(&self) -> usize {
        self.disk.calls.lock().unwrap().synced.len()
    }

    fn repair(&self) {
        self.disk.calls.lock().unwrap().is_repaired = true;
        self.disk.repaired.notify_all();
    }

    async fn repair_and_finish(&self) {
        self.repair();
        let invalidated = || self.disk.calls.lock().unwrap().invalidated.len();
        let all = HANGING.chain(LATER).count();
        eventually("all are invalidated", || invalidated() == all).await;
    }
}

impl Drop for Freeing {
    /// Lets a failed test end, since its runtime waits for the hooks.
    fn drop(&mut self) {
        self.repair();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn freeing_takes_few_threads_and_no_request_waits_for_them() {
    let server = server().await;
    let (a, b) = (
        Freeing::start(&server).await,
        Node::start(&server, "b").await,
    );
    for (glocks, number) in [&a.glocks, &b.glocks].into_iter().zip(LATER) {
        let locking = glocks.lock_async(inode(number, State::Ex));
        within(locking).await.unwrap();
    }
    assert_eq!(a.synced(), THREADS_MAX + LATER.len());
    a.repair_and_finish().await;
    assert_eq!(a.synced(), HANGING.chain(LATER).count());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queued_write_back_does_not_start_after_the_session_is_lost() {
    let server = server().await;
    let node = Freeing::start(&server).await;
    node.client.abandon("a test");
    let queued = HANGING.chain(LATER).count() - THREADS_MAX;
    let invalidated = || node.disk.calls.lock().unwrap().invalidated.len();
    eventually("the queued ones are invalidated", || {
        invalidated() == queued
    })
    .await;
    node.repair_and_finish().await;
    assert_eq!(node.synced(), THREADS_MAX);
}
