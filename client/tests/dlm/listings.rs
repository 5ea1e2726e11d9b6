//! Tests of `dlm locks`, `dlm lockspaces`, `dlm purge`, the completions and the manual.

use dlm_locks::asts::{Ast, AstEvents, Asts};
use dlm_locks::{Lockspace, Mode, Owner, RequestFlags};
use glockwork_testing::output::assert_contains;
use serde_json::Value;

use super::fixture::{
    assert_survives_closed_pipe, document, fails, hold_many, hold_nightly, run, succeeds,
    wait_for_output,
};
use crate::{join, open, serve};

/// A session on the low-level interface, which delivers fs/dlm-style callbacks (ASTs). With it a test can store lock
/// value blocks, end tasks and leave orphan locks.
struct Session {
    number: u64,
    lockspace: Lockspace,
    asts: Asts,
    events: AstEvents,
}

impl Session {
    async fn join(endpoint: &str, name: &str, lockspace: &str) -> Self {
        let client = join(endpoint, name).await;
        let (asts, events) = client.asts();
        Self {
            number: client.id().0,
            lockspace: client.lockspace(lockspace).await.unwrap(),
            asts,
            events,
        }
    }

    /// Takes an uncontended lock and returns its id.
    async fn lock(&mut self, name: &[u8], how: (Mode, RequestFlags, u64)) -> u64 {
        let (mode, flags, owner) = how;
        let lock = self.asts.new_lock();
        let asked = self
            .asts
            .request(&self.lockspace, lock, name, mode, flags, Owner(owner));
        asked.unwrap();
        let event = self.events.next().await;
        let granted =
            matches!(event, Some(Ast::Completion { mode: Some(held), .. }) if held == mode);
        assert!(granted, "{event:?}");
        lock.0
    }

    /// Converts the lock to NL and stores a value.
    async fn store(&mut self, lock: u64, value: &[u8]) {
        let (lock, flags) = (dlm_locks::LockId(lock), RequestFlags::VALBLK);
        let asked = self
            .asts
            .convert(lock, Mode::Nl, flags, Owner(0), Some(value));
        asked.unwrap();
        self.events.next().await.unwrap();
    }

    /// Ends a task. Its persistent locks become orphans.
    async fn end_task(&mut self, owner: u64) {
        self.asts.owner_ended(Owner(owner)).unwrap();
        self.asts.barrier(&self.lockspace).await.unwrap();
        while self.events.arrived().is_some() {}
    }
}

/// Returns the words of the first line that ends with `end`.
fn line<'a>(text: &'a str, end: &str) -> Vec<&'a str> {
    let line = text.lines().find(|line| line.ends_with(end));
    let words = line.unwrap_or_else(|| panic!("no line ends with {end:?}:\n{text}"));
    words.split_whitespace().collect()
}

#[tokio::test]
async fn every_lock_is_listed_whatever_it_is_called() {
    let (_server, endpoint) = serve().await;
    assert_eq!(
        succeeds(&endpoint, &["locks"]).await,
        "There are no locks.\n"
    );
    assert_eq!(
        document(&endpoint, &["locks", "--json"]).await["locks"],
        Value::Array(Vec::new())
    );

    let jobs = open(&endpoint, "backup", "jobs").await;
    let _held = jobs.lock("nightly", Mode::Ex).await.unwrap();
    let _other = jobs.lock(b"a\n\xff", Mode::Cr).await.unwrap();
    let waits = open(&endpoint, "waiter", "jobs").await;
    let waiting = tokio::spawn(async move { waits.lock("nightly", Mode::Pr).await.map(drop) });
    let mut session = Session::join(&endpoint, "raw", "values").await;
    let first = session
        .lock(b"v", (Mode::Ex, RequestFlags::VALBLK, 7))
        .await;
    session.store(first, b"value").await;
    session
        .lock(b"v", (Mode::Pr, RequestFlags::PERSISTENT, 7))
        .await;
    session.end_task(7).await;

    let text = wait_for_output(&endpoint, &["locks"], "waiter").await;
    let header = "MODE     TIME           TOKEN    TASK  SESSION             RESOURCE";
    assert_eq!(text.lines().next(), Some(header));
    assert_eq!(text.lines().count(), 1 + 5, "{text}");
    assert_eq!(line(&text, "backup (1)          jobs \"nightly\"")[0], "EX");
    assert_eq!(line(&text, "jobs \"a\\x0a\\xff\"")[0], "CR");
    assert_eq!(
        line(&text, "waiter (2)          jobs \"nightly\"")[0],
        ">PR"
    );
    let orphan = line(&text, "values \"v\", orphan, value");
    assert_eq!((orphan[0], orphan[4]), ("PR", "7"));

    let waits = succeeds(&endpoint, &["locks", "--waiting"]).await;
    assert_eq!(waits.lines().count(), 2, "{waits}");
    let named = succeeds(&endpoint, &["locks", "--lockspace", "jobs", "--name", "a*"]).await;
    assert!(
        named.lines().count() == 2 && named.contains("\\xff"),
        "{named}"
    );
    let nothing = succeeds(&endpoint, &["locks", "--name", "b*"]).await;
    assert_eq!(nothing, "There are no such locks.\n");
    let listed = document(&endpoint, &["locks", "--json", "--name", "v"]).await;
    let lock = &listed["locks"][0];
    assert_eq!(
        (&lock["orphan"], &lock["value"]),
        (&true.into(), &format!("{:0<64}", "76616c7565").into())
    );
    assert_eq!(
        (&lock["granted"], &lock["requested"], &lock["queue"]),
        (&"PR".into(), &Value::Null, &"granted".into())
    );
    waiting.abort();
}

#[tokio::test]
async fn lockspaces_are_listed_with_their_options_and_sessions() {
    let (_server, endpoint) = serve().await;
    assert_eq!(
        succeeds(&endpoint, &["lockspaces"]).await,
        "No lockspace is open.\n"
    );
    let _held = hold_nightly(&endpoint).await;
    let text = succeeds(&endpoint, &["lockspaces"]).await;
    let words: Vec<_> = text.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!(
        words,
        [
            "1", "jobs", "32", "stay", "1", "1", "0", "0", "backup", "(1)"
        ]
    );
    let listed = document(&endpoint, &["lockspaces", "--json"]).await;
    assert_eq!(listed["lockspaces"][0]["sessions"][0]["name"], "backup");
    assert_eq!(listed["lockspaces"][0]["value_length"], 32);
}

#[tokio::test]
async fn purge_releases_only_the_named_sessions_orphans() {
    let (_server, endpoint) = serve().await;
    let mut a = Session::join(&endpoint, "twin", "jobs").await;
    let b = Session::join(&endpoint, "twin", "jobs").await;
    for owner in [5, 5, 6] {
        let how = (Mode::Pr, RequestFlags::PERSISTENT, owner);
        a.lock(b"r", how).await;
    }
    a.end_task(5).await;
    a.end_task(6).await;
    let number = a.number.to_string();
    let purge = ["purge", "--lockspace", "jobs", "--session", &number];
    let wrong = fails(
        &endpoint,
        &["purge", "--lockspace", "jobs", "--session", "twin"],
    )
    .await;
    let both = format!("twin ({}), twin ({})", a.number, b.number);
    assert_contains(&wrong, &[&both]);
    let wrong = fails(
        &endpoint,
        &["purge", "--lockspace", "nowhere", "--session", &number],
    )
    .await;
    assert_contains(&wrong, &["\"nowhere\""]);

    let one = succeeds(&endpoint, &[&purge[..], &["--owner", "6"]].concat()).await;
    assert_eq!(
        one,
        format!("1 orphan of task 6 of twin ({number}) in jobs is gone.\n")
    );
    let rest = document(&endpoint, &[&purge[..], &["--json"]].concat()).await;
    assert_eq!(
        (&rest["locks"], &rest["session_name"]),
        (&2.into(), &"twin".into())
    );
    let none = succeeds(&endpoint, &purge).await;
    assert_eq!(none, format!("twin ({number}) has no orphans in jobs.\n"));
}

#[tokio::test]
async fn completions_and_the_manual_need_no_server() {
    let nowhere = "127.0.0.1:1";
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let script = succeeds(nowhere, &["completions", shell]).await;
        assert!(script.contains("lockspaces"), "{shell}");
    }
    let page = succeeds(nowhere, &["manual"]).await;
    assert_contains(
        &page,
        &[
            ".TH dlm 1",
            ".SH \"EXIT STATUS\"",
            ".SH ENVIRONMENT",
            ".SH FILES",
            "dlm\\-purge(1)",
            "GLOCKWORK_ENDPOINTS",
        ],
    );
    for command in ["lock", "locks", "dump"] {
        let page = succeeds(nowhere, &["manual", command]).await;
        assert_contains(&page, &[&format!("dlm\\-{command}")]);
    }
    let wrong = fails(nowhere, &["manual", "nothing"]).await;
    assert_contains(&wrong, &["\"nothing\""]);
    let help = succeeds(nowhere, &["--help"]).await;
    assert!(
        help.contains("Exit status:") && help.lines().all(|line| line.len() <= 100),
        "{help}"
    );
}

#[tokio::test]
async fn commands_report_a_missing_server_and_bad_arguments() {
    let (server, endpoint) = serve().await;
    for arguments in [
        &["locks", "--lockspace", "nowhere"][..],
        &["dump", "--lockspace", "nowhere"],
        &["dump", "--node", "nobody"],
        &["dump"],
    ] {
        let said = fails(&endpoint, arguments).await;
        assert!(said.starts_with("dlm: "), "{said}");
    }
    server.stop().await;
    for arguments in [
        &["locks"][..],
        &["lockspaces", "--json"],
        &["dump", "--format", "gfs2"],
        &["dump", "--tree", "/nowhere"],
        &["purge", "--lockspace", "a", "--session", "b"],
    ] {
        let said = fails(&endpoint, arguments).await;
        assert_contains(&said, &["cannot reach a lock server"]);
    }
    for arguments in [
        &["locks", "--format", "text"][..],
        &["purge"],
        &["completions", "ksh"],
    ] {
        let output = run(&endpoint, arguments).await;
        assert_eq!(output.status.code(), Some(2), "{arguments:?}");
    }
}

#[tokio::test]
async fn long_listing_exits_cleanly_if_its_reader_closes_the_pipe() {
    let (_server, endpoint) = serve().await;
    // More than a page, and more than a pipe holds.
    let _guards = hold_many(&endpoint, 3000).await;
    for arguments in [
        &["locks"][..],
        &["locks", "--json"],
        &["dump", "--file", "all"],
    ] {
        assert_survives_closed_pipe(&endpoint, arguments).await;
    }
    let all = succeeds(&endpoint, &["locks"]).await;
    assert_eq!(all.lines().count(), 1 + 3000);
}
