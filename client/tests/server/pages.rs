//! Tests of `inspect::glocks`, which fetches the glocks that each session caches through the server, one page of
//! results at a time.

use std::collections::BTreeSet;

use dlm_admin::inspect::{self, NodeGlocks};
use dlm_locks::glocks::{Glocks, HolderRequest};
use dlm_locks::{GlockName, State};
use dlm_server::embedded::Server;
use glockwork_proto::GLOCKS_PER_PAGE_MAX;

use super::fixture::{Node, client, inode, lockspace, server, servers, two_nodes};
use crate::within;

/// Repeats the dump until every session answers. On a busy machine a session can miss the server's time limit.
async fn pages(server: &Server, session: Option<u64>) -> Vec<NodeGlocks> {
    let servers = servers(server);
    within(async {
        loop {
            let mut glocks = inspect::glocks(&servers, None, session).await.unwrap();
            let mut pages: Vec<NodeGlocks> = Vec::new();
            while let Some(page) = glocks.next_page().await.unwrap() {
                pages.push(page);
            }
            if pages.iter().all(|page| !page.silent) {
                return pages;
            }
        }
    })
    .await
}

/// Leaves a glock cached, without a holder.
async fn cache(glocks: &Glocks, number: u64) {
    drop(glocks.lock_async(inode(number, State::Sh)).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn paging_lists_every_glock_of_every_node_once() {
    let (server, a, b) = two_nodes().await;
    let _without_glocks = lockspace(&server, "c").await;
    let _without_a_lockspace = client(&server, "d").await;
    let count = GLOCKS_PER_PAGE_MAX as u64 + 10;
    for number in 0..count {
        cache(&a.glocks, number).await;
    }
    let owner = b.glocks.task("writer");
    let held = HolderRequest {
        owner,
        ..inode(count, State::Ex)
    };
    let _held = b.glocks.lock_async(held).await.unwrap();

    let all = pages(&server, None).await;
    let sizes: Vec<_> = all
        .iter()
        .map(|page| (&page.session_name[..], page.glocks.len(), page.silent))
        .collect();
    let max = GLOCKS_PER_PAGE_MAX;
    assert_eq!(
        sizes,
        [("a", max, false), ("a", 10, false), ("b", 1, false)]
    );
    let names: BTreeSet<_> = all
        .iter()
        .flat_map(|page| &page.glocks)
        .map(|glock| glock.dump.name)
        .collect();
    assert_eq!(names.len() as u64, count + 1);
    let held = &all[2].glocks[0];
    assert_eq!(held.dump.state, State::Ex);
    assert_eq!(held.tasks, [Some("writer".to_owned())]);
    assert!(
        held.object.as_ref().unwrap().starts_with("I: n:1/"),
        "{held:?}"
    );

    let only = pages(&server, Some(b.client.id().0)).await;
    assert_eq!((only.len(), &only[0].session_name[..]), (1, "b"));
}

/// Two glock caches (`Glocks`) of a session on one lockspace can each have the same glock. The dump lists them as one
/// session.
#[tokio::test(flavor = "multi_thread")]
async fn dump_merges_two_glock_caches_of_one_session() {
    let server = server().await;
    let a = Node::start(&server, "a").await;
    let lockspace = a.client.lockspace("volume").await.unwrap();
    let hooks = std::sync::Arc::clone(&a.hooks);
    let other = Glocks::new(&lockspace, hooks, dlm_locks::glocks::GlockConfig::default());
    for number in 0..6 {
        let table = if number % 2 == 0 { &a.glocks } else { &other };
        cache(table, number).await;
    }
    cache(&a.glocks, 1).await;
    let all = pages(&server, None).await;
    let numbers: Vec<_> = all[0]
        .glocks
        .iter()
        .map(|glock| glock.dump.name.number)
        .collect();
    assert_eq!((all.len(), numbers), (1, vec![0, 1, 2, 3, 4, 5]));
}

#[tokio::test(flavor = "multi_thread")]
async fn dump_of_an_unknown_session_or_lockspace_fails() {
    let server = server().await;
    let a = Node::start(&server, "a").await;
    let servers = servers(&server);
    for (lockspace, session, said) in [
        (Some("nowhere"), None, "no lockspace \"nowhere\" is open"),
        (Some("volume"), Some(99), "there is no session 99"),
    ] {
        let error = inspect::glocks(&servers, lockspace, session)
            .await
            .unwrap_err();
        assert!(error.to_string().contains(said), "{error}");
    }
    assert!(pages(&server, None).await.is_empty());
    drop(a);
}

/// The test has one thread, which also renews the lease.
#[tokio::test]
async fn a_dump_is_not_made_on_the_thread_that_renews_the_lease() {
    use std::thread::{ThreadId, current};

    use dlm_locks::glocks::{GlockConfig, Objects};

    struct Elsewhere(ThreadId);
    impl Objects for Elsewhere {
        fn sync(&self, _: GlockName) {}
        fn invalidate(&self, _: GlockName, _: State) {}
        fn dump(&self, _: GlockName) -> Option<String> {
            (current().id() != self.0).then(|| "elsewhere".to_owned())
        }
    }

    let server = server().await;
    let objects = std::sync::Arc::new(Elsewhere(current().id()));
    let glocks = Glocks::new(
        &lockspace(&server, "a").await,
        objects,
        GlockConfig::default(),
    );
    cache(&glocks, 1).await;
    let all = pages(&server, None).await;
    assert_eq!(all[0].glocks[0].object.as_deref(), Some("elsewhere"));
}
