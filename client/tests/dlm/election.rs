//! Tests of leader election, with the Rust library and the commands `dlm campaign` and `dlm leader`.

use dlm_admin::inspect;
use dlm_core::ServerId;
use dlm_locks::election::options;
use dlm_locks::{ClusterOptions, Election, ElectionError, Leader, Mode, Observer};
use glockwork_testing::child;
use glockwork_testing::output::{assert_contains, failed};
use rustix::process::Signal;

use super::fixture::{
    Held, document, fails, lines_of, next_line, run, servers, spawn, succeeds, wait_for_counts,
};
use crate::{join, open, serve, serve_cluster, while_waiting, within};

fn election() -> Election {
    Election::new("db").unwrap()
}

async fn leader(endpoint: &str) -> Option<Leader> {
    election().leader(&servers(endpoint)).await.unwrap()
}

/// Waits until the observer reports a leader with this value. It may report no leader first.
async fn until_leader(observer: &mut Observer, value: &str) -> Leader {
    loop {
        if let Some(leader) = within(observer.next()).await.unwrap() {
            assert_eq!(leader.value, value.as_bytes());
            return leader;
        }
    }
}

#[tokio::test]
async fn leaders_in_the_shell_and_in_rust_take_turns_with_growing_tokens() {
    let (_server, endpoint) = serve().await;
    let (election, client) = (election(), join(&endpoint, "rust").await);
    let mut observer = election.observe(&servers(&endpoint));
    assert_eq!(observer.next().await.unwrap(), None);
    let (longest, mut last_token) = ("x".repeat(256), 0);
    for value in ["[2001:db8::1]:5432", &longest] {
        let script = "echo $GLOCKWORK_TOKEN; exec sleep 100";
        let mut shell = spawn(
            &endpoint,
            &["campaign", "db", value, "--", "sh", "-c", script],
        );
        let token: u64 = next_line(&mut lines_of(&mut shell)).await.parse().unwrap();
        assert!(token > last_token);
        assert_eq!(until_leader(&mut observer, value).await.token.0, token);
        let shown = document(&endpoint, &["leader", "--json", "db"]).await;
        assert_eq!(
            (&shown["value"], &shown["token"]),
            (&value.into(), &token.into())
        );

        let mut campaign = Box::pin(election.campaign(&client, "rust"));
        while_waiting(&mut campaign, wait_for_counts(&endpoint, 2, 1)).await;
        let waiting = succeeds(&endpoint, &["locks", "--waiting"]).await;
        assert_contains(&waiting, &["elections", "db", "rust"]);
        child::signal(&shell, Signal::TERM);
        let leadership = within(campaign).await.unwrap();
        last_token = leadership.token().0;
        assert!(last_token > token);
        assert_eq!(
            until_leader(&mut observer, "rust").await.token.0,
            last_token
        );
        assert_eq!(succeeds(&endpoint, &["leader", "db"]).await, "rust\n");

        leadership.resign().await.unwrap();
        assert_eq!(succeeds(&endpoint, &["leader", "db"]).await, "\n");
        shell.wait().await.unwrap();
    }
}

#[tokio::test]
async fn a_value_is_not_shown_once_its_leader_has_left_or_is_dead() {
    let (_server, endpoint) = serve().await;
    let (first, second) = (
        join(&endpoint, "first").await,
        join(&endpoint, "second").await,
    );
    let leadership = election().campaign(&first, "first").await.unwrap();
    // The next candidate has been granted the lock, with the old value in it, and has yet to publish its own.
    let lockspace = election().open(&second).await.unwrap();
    let mut next = Box::pin(lockspace.lock_with_value("db", Mode::Ex));
    while_waiting(&mut next, wait_for_counts(&endpoint, 2, 1)).await;
    leadership.resign().await.unwrap();
    let next = next.await.unwrap();
    assert!(next.value().unwrap().valid().unwrap().starts_with(b"first"));
    assert_eq!(leader(&endpoint).await, None);

    // In a fenced lockspace, a dead leader keeps its lock until an operator confirms the fence.
    let fenced = ClusterOptions {
        fenced: true,
        ..options().into()
    };
    let lockspace = first.lockspace_with("fenced", fenced).await.unwrap();
    let mut guard = lockspace.lock("db", Mode::Ex).await.unwrap();
    guard.convert_storing(Mode::Pw, "first").await.unwrap();
    let election = Election::in_lockspace("fenced", "db").unwrap();
    let mut observer = election.observe(&servers(&endpoint));
    until_leader(&mut observer, "first").await;
    inspect::evict(&servers(&endpoint), first.id().0)
        .await
        .unwrap();
    assert_eq!(within(observer.next()).await.unwrap(), None);
    let locks = succeeds(&endpoint, &["locks", "--lockspace", "fenced"]).await;
    assert_contains(&locks, &["PW", "first"]);
}

#[tokio::test]
async fn a_stopped_observer_has_no_session_and_delays_no_candidate() {
    let (_server, endpoint) = serve().await;
    let mut observer = spawn(&endpoint, &["leader", "--follow", "db"]);
    let mut lines = lines_of(&mut observer);
    assert_eq!(next_line(&mut lines).await, "");
    wait_for_counts(&endpoint, 0, 0).await;
    child::signal(&observer, Signal::STOP);
    let client = join(&endpoint, "rust").await;
    let first = within(election().campaign(&client, "first")).await.unwrap();
    first.resign().await.unwrap();
    let _second = within(election().campaign(&client, "second\n\x1b"))
        .await
        .unwrap();
    child::signal(&observer, Signal::CONT);
    // The call that was under way may have been answered while the first candidate led.
    let mut line = next_line(&mut lines).await;
    if line == "first" {
        line = next_line(&mut lines).await;
    }
    assert_eq!(line, "second\\x0a\\x1b");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_survives_a_failover_and_a_minority_reports_no_leader() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = serve_cluster(3, dir.path()).await;
    let (endpoints, client) = (
        cluster.endpoints(),
        join(&cluster.endpoints(), "rust").await,
    );
    // With this many elections, each server is the master of some.
    let elections = Vec::from_iter((0..32).map(|it| Election::new(format!("db{it}")).unwrap()));
    let (value, mut leaderships) = ("x".repeat(256), Vec::new());
    for election in &elections {
        leaderships.push(election.campaign(&client, &value).await.unwrap());
    }
    cluster.stop_server(ServerId(1)).await;
    let mut observers = Vec::from_iter(elections.iter().map(|it| it.observe(&servers(&endpoints))));
    for (observer, leadership) in observers.iter_mut().zip(&leaderships) {
        let leader = observer.next().await.unwrap().unwrap();
        assert_eq!(
            (&leader.value[..], leader.token),
            (value.as_bytes(), leadership.token())
        );
    }
    cluster.stop_server(ServerId(2)).await;
    let mut following = tokio::task::JoinSet::new();
    for mut observer in observers {
        following.spawn(async move { observer.next().await.unwrap() });
    }
    assert!(
        within(following.join_all())
            .await
            .iter()
            .all(Option::is_none)
    );
}

#[tokio::test]
async fn bad_names_and_values_are_refused_before_any_wait() {
    let (_server, endpoint) = serve().await;
    let lock = ["lock", "--store", &"x".repeat(32), "db", "--"];
    let held = Held::start(&endpoint, &lock).await;
    assert_eq!(succeeds(&endpoint, &["value", "db"]).await.trim(), lock[2]);
    let [over_32, over_256] = [33, 257].map(|bytes| "x".repeat(bytes));
    for (arguments, limit) in [
        (&["lock", "--store", &over_32, "db"][..], "at most 32"),
        (&["lock", "--store", &over_256, "db"], "at most 32"),
        (&["campaign", "db", &over_256], "1 to 256 bytes"),
        (&["campaign", "db", ""], "1 to 256 bytes"),
        (&["campaign", "", "value"], "1 to 64 bytes"),
        (&["campaign", &over_256, "value"], "1 to 64 bytes"),
    ] {
        let output = within(run(&endpoint, &[arguments, &["--", "true"]].concat())).await;
        assert_contains(&failed(&output, 2), &[limit]);
    }
    let in_use = [
        "campaign",
        "--lockspace",
        "default",
        "db",
        "value",
        "--",
        "true",
    ];
    assert_contains(
        &fails(&endpoint, &in_use).await,
        &["name another lockspace"],
    );
    let lockspace = open(&endpoint, "rust", "default").await;
    let padded = election().campaign(lockspace.client(), b"a\0").await;
    assert!(matches!(padded, Err(ElectionError::Value { bytes: 2 })));
    held.finish().await;
}

#[tokio::test]
async fn an_observer_says_that_old_servers_need_an_upgrade() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    let reflection = tonic_reflection::server::Builder::configure().build_v1();
    let without_elections = tonic::transport::Server::builder().add_service(reflection.unwrap());
    let incoming = tonic::transport::server::TcpIncoming::from(listener);
    tokio::spawn(without_elections.serve_with_incoming(incoming));
    let said = fails(&endpoint, &["leader", "db"]).await;
    assert_contains(&said, &[&endpoint, "upgrade the lock servers"]);
}
