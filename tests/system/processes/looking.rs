//! Tests that inspecting lock servers, with `dlm` commands or their web page, causes no failover and ends no session,
//! however many locks there are: a million with `GLOCKWORK_LONG=1`. `Crowd` is the fixture with the servers and locks.

use std::cell::Cell;
use std::iter::repeat_n;
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use dlm_admin::inspect;
use dlm_locks::{LockError, LockspaceOptions, Mode};
use dlm_server::limits::LOOKS_MAX;
use glockwork_testing::effort::is_long;
use glockwork_testing::output::assert_contains;
use tests::process::{PATIENCE, run_alone};
use tokio::io::{AsyncBufReadExt, BufReader, copy, sink};
use tokio::time::sleep;

use super::crowd::{Crowd, numbered};

const LIMIT: Duration = Duration::from_secs(900);

/// The `dlm` commands that go through all locks. `VIEWS` has the other commands, and `PATHS` the HTTP paths.
const LISTINGS: [&str; 4] = [
    "locks",
    "locks --json",
    "locks --name nothing",
    "dump --lockspace many",
];
const VIEWS: [&str; 10] = [
    "graph",
    "graph --resource nothing",
    "graph --cycles-only --format svg",
    "status",
    "sessions",
    "lockspaces",
    "caches",
    "top --once",
    "history many r0",
    "dump --format gfs2",
];
const PATHS: [&str; 7] = [
    "/",
    "/graph.json",
    "/graph.svg",
    "/status.json",
    "/history?lockspace=many&name=r0",
    "/health",
    "/metrics",
];

fn size() -> usize {
    if is_long() { 1_000_000 } else { 60_000 }
}

/// Times `dlm lock` repeatedly, while `continues` returns true for the number of runs so far.
async fn time_locks(crowd: &Crowd, continues: impl Fn(usize) -> bool) -> String {
    let mut times = Vec::new();
    while continues(times.len()) {
        let began = Instant::now();
        crowd.dlm("lock other -- true").await.unwrap();
        times.push(began.elapsed());
        sleep(Duration::from_millis(20)).await;
    }
    times.sort_unstable();
    let [median, p99, max] =
        [50, 99, 100].map(|percent| times[(times.len() * percent).div_ceil(100) - 1]);
    format!(
        "median {median:.1?}, 99th percentile {p99:.1?}, longest {max:.1?} of {}",
        times.len()
    )
}

/// Checks the end of a query that ran beside others. A server inspects at a low priority, so on a busy machine it has
/// to keep its locks going, and may let the query time out. A long run has the machine to itself.
fn assert_answered_or_late(query: &str, output: &Output) {
    let said = String::from_utf8_lossy(&output.stderr);
    let is_late = !is_long() && said.trim_end().ends_with("is it overloaded?");
    assert!(output.status.success() || is_late, "{query}: {said}");
}

/// Keeps a watch and a page open, and repeats the commands of each of the `lists` until all have run and
/// `dlm lock` has been timed often enough.
async fn time_under_queries(crowd: &Crowd, rounds: usize, lists: [&[&str]; 3]) -> String {
    let dlm = |line: &str| {
        let mut command = crowd.servers.dlm_command();
        command
            .args(line.split(' '))
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
    };
    let last = crowd.servers.numbers().count();
    let (mut watch, mut page) = (dlm("watch"), crowd.request(last, "/events").await);
    let page = tokio::spawn(async move { copy(&mut page, &mut sink()).await });
    let (tried, is_over) = (Cell::new(0), Cell::new(false));
    let busy = lists.iter().filter(|queries| !queries.is_empty()).count();
    let repeat = async |queries: &[&str]| {
        for (done, query) in (1..)
            .zip(queries.iter().cycle())
            .take_while(|_| !is_over.get())
        {
            if query.starts_with('/') {
                crowd.get(1, query).await;
            } else {
                assert_answered_or_late(query, &dlm(query).wait_with_output().await.unwrap());
            }
            tried.set(tried.get() + usize::from(done == queries.len()));
        }
    };
    let locking = time_locks(crowd, |done| {
        is_over.set(done >= rounds && tried.get() == busy);
        !is_over.get()
    });
    let (times, ..) = tokio::join!(
        locking,
        repeat(lists[0]),
        repeat(lists[1]),
        repeat(lists[2])
    );
    assert!(watch.try_wait().unwrap().is_none() && !page.is_finished());
    page.abort();
    times
}

/// Inspects the servers in every way, and asserts that no failover happens and no session or lock is lost.
async fn assert_inspection_is_harmless(crowd: &Crowd) {
    let before = crowd.failovers().await;
    let rounds = if is_long() { 300 } else { 10 };
    println!(
        "\n{} locks on {} server(s)",
        crowd.locks,
        crowd.servers.numbers().count()
    );
    println!(
        "dlm lock, nobody looks: {}",
        time_locks(crowd, |done| done < rounds / 5).await
    );
    let (began, mut command) = (Instant::now(), crowd.servers.dlm_command());
    let mut listing = command
        .args(["locks", "--lockspace", "many"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(listing.stdout.take().unwrap()).lines();
    lines.next_line().await.unwrap().expect("a header");
    let (first, mut listed, mut last) = (began.elapsed(), 0, (0, String::new()));
    while let Some(line) = lines.next_line().await.unwrap() {
        let name = line.rsplit(' ').next().unwrap();
        let next = (name.len(), name.to_owned());
        assert!(last <= next, "{next:?} after {last:?}");
        (last, listed) = (next, listed + 1);
    }
    println!(
        "dlm locks: first line after {first:.1?}, last after {:.1?}",
        began.elapsed()
    );
    assert_eq!(listed, crowd.locks);
    if is_long() {
        for query in ["graph", "locks", "/"] {
            let times = time_under_queries(crowd, rounds, [&[query], &[], &[]]).await;
            println!("dlm lock, beside {query}: {times}");
        }
    }
    println!(
        "dlm lock, all look: {}",
        time_under_queries(crowd, rounds, [&LISTINGS, &VIEWS, &PATHS]).await
    );
    assert_eq!(crowd.failovers().await, before);
    let status = inspect::status(&crowd.at).await.unwrap();
    assert!(status.sessions.iter().all(|one| !one.dead), "{status:?}");
    assert_eq!(status.locks, crowd.locks as u64);
}

async fn inspect_spread_locks(servers: usize) -> Crowd {
    let mut crowd = Crowd::start(servers, &[]).await;
    crowd.add(numbered(0..size()), Mode::Pr).await;
    crowd.add(numbered(7..8), Mode::Ex).await;
    assert_inspection_is_harmless(&crowd).await;
    let graph = crowd.dlm("graph").await.unwrap();
    assert_contains(&graph, &["\"r7\"", "left out"]);
    let idle = crowd.dlm("graph --resource r4711").await.unwrap();
    assert!(
        idle.contains("\"r4711\"") && !idle.contains("left out"),
        "{idle}"
    );
    let page = crowd.get(1, "/").await;
    assert!(page.contains("No deadlock; 1 wait") && page.len() < 100_000);
    crowd
}

#[tokio::test(flavor = "multi_thread")]
async fn inspecting_many_locks_causes_no_failover() {
    run_alone(LIMIT, "three servers", inspect_spread_locks(3)).await;
}

/// Inspecting a single server ends no session, and listings whose readers have stalled block no other client.
#[tokio::test(flavor = "multi_thread")]
async fn one_server_loses_no_session_and_stalled_readers_keep_nobody_out() {
    let body = async {
        let crowd = inspect_spread_locks(1).await;
        let mut stalled = Vec::new();
        for _ in 0..LOOKS_MAX + 2 {
            stalled.push(inspect::locks(&crowd.at, None).await.unwrap());
        }
        // A mounting node makes the same call.
        inspect::cluster(&crowd.at).await.unwrap();
        let few = crowd.join("node").await.lockspace("few").await.unwrap();
        let _held = few.lock("mine", Mode::Ex).await.unwrap();
        let listed = crowd.dlm("locks --lockspace few").await.unwrap();
        assert_contains(&listed, &["mine"]);
        while let Err(why) = crowd.dlm("locks --waiting").await {
            assert!(why.contains("too many queries"), "{why}");
        }
    };
    run_alone(LIMIT, "one server", body).await;
}

/// Inspection causes no failover if the locks are unevenly spread, or if many of them wait.
#[tokio::test(flavor = "multi_thread")]
async fn locks_in_one_slot_on_one_resource_or_waiting_harm_nobody() {
    let body = async {
        let size = if is_long() { size() } else { 10_000 };
        let mut crowd = Crowd::start(1, &[]).await;
        let names = crowd.in_one_slot(size).await;
        crowd.add(names.clone(), Mode::Pr).await;
        for some in names[..size / 10].chunks(20_000) {
            crowd.add(some.to_vec(), Mode::Ex).await;
        }
        assert_inspection_is_harmless(&crowd).await;
        crowd = Crowd::start(1, &[]).await;
        // In a debug build, a server's assertions walk the whole resource for each request.
        let size = if cfg!(debug_assertions) { 2_500 } else { size };
        crowd.add(repeat_n("r0".to_owned(), size), Mode::Pr).await;
        assert_inspection_is_harmless(&crowd).await;
    };
    run_alone(LIMIT, "uneven locks", body).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_graph_of_too_many_waits_is_refused_and_each_suggested_filter_works() {
    let body = async {
        let mut crowd = Crowd::start(3, &[]).await;
        for mode in [Mode::Pr, Mode::Ex] {
            crowd.add(repeat_n("r0".to_owned(), 400), mode).await;
        }
        let _stuck = deadlock(&crowd, "stuck", false).await;
        crowd
            .servers
            .until(1, "has all waits", |status| status["waiting"] == 402)
            .await;
        let refusal = crowd.dlm("graph").await.unwrap_err();
        for less in ["--lockspace stuck", "--resource ring*", "--cycles-only"] {
            assert_contains(&refusal, &[less.split(' ').next().unwrap()]);
            let graph = crowd.dlm(&format!("graph {less}")).await.unwrap();
            assert!(graph.contains("DEADLOCK of 2 tasks"), "{less}: {graph}");
        }
        assert_eq!(
            crowd.dlm("locks --waiting").await.unwrap().lines().count(),
            403
        );
        let page = crowd.get(1, "/").await;
        assert!(page.contains("Deadlock of 2 tasks") && page.contains("too many waiting locks"));
        let ended = deadlock(&crowd, "broken", true).await.join_all().await;
        assert!(ended.contains(&Some(LockError::Deadlock)), "{ended:?}");
    };
    run_alone(LIMIT, "too many waits", body).await;
}

async fn deadlock(
    crowd: &Crowd,
    lockspace: &str,
    breaks_deadlocks: bool,
) -> tokio::task::JoinSet<Option<LockError>> {
    let options = LockspaceOptions {
        breaks_deadlocks,
        ..LockspaceOptions::default()
    };
    let mut waits = Vec::new();
    for (own, other) in [("ring1", "ring2"), ("ring2", "ring1")] {
        let client = crowd.join(&format!("{lockspace}-{own}")).await;
        let space = client.lockspace_with(lockspace, options).await.unwrap();
        let held = space.lock(own, Mode::Ex).await.unwrap();
        waits.push(async move {
            let _held = held;
            space.lock(other, Mode::Ex).await.err()
        });
    }
    waits.into_iter().collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_does_not_show_a_fence_commands_output() {
    let body = async {
        let crowd = Crowd::start(1, &["--fence-command", "sh -c 'echo hunter2 >&2; exit 1'"]).await;
        let space = crowd.join("victim").await.lockspace("jobs").await.unwrap();
        let _held = space.lock("held", Mode::Ex).await.unwrap();
        crowd.dlm("evict victim").await.unwrap();
        while !crowd
            .dlm("status")
            .await
            .unwrap_or_else(|said| said)
            .contains("hunter2")
        {
            sleep(Duration::from_millis(100)).await;
        }
        assert!(crowd.get(1, "/").await.contains("which failed"));
        for path in PATHS {
            assert!(!crowd.get(1, path).await.contains("hunter2"), "{path}");
        }
    };
    run_alone(PATIENCE, "a fence that fails", body).await;
}
