//! Tests how `dlm` handles empty lock names and environment variables, how its listings ("views") show names that
//! are not ASCII, and which sessions a host's name stands for.

use dlm_admin::names;
use dlm_locks::{Mode, ResourceName};
use glockwork_testing::servers::Leases;

use super::fixture::{dlm, run, spawn, succeeds, wait_for_counts};
use crate::{open, serve, serve_with};

#[tokio::test]
async fn empty_lock_name_is_refused_and_an_empty_variable_counts_as_unset() {
    let (_server, endpoint) = serve().await;
    let output = run(&endpoint, &["lock", "", "--", "true"]).await;
    assert_eq!(output.status.code(), Some(2));
    assert!(output.stderr.starts_with(b"dlm: the lock's name is empty"));
    let mut lock = dlm(
        &endpoint,
        &["lock", "job", "--", "printenv", "GLOCKWORK_TLS_CA"],
    );
    lock.envs(["CA", "CERT", "KEY"].map(|file| (format!("GLOCKWORK_TLS_{file}"), "")));
    let output = lock.output().await.unwrap();
    assert_eq!(output.stdout, b"\n", "{output:?}");
}

#[test]
fn invisible_characters_are_escaped_and_names_round_trip() {
    let text = ["büro", "bu\u{308}ro", "日本語", "हिन्दी", "שלום", "🔒"];
    let escaped = [
        (&b"\xc3\xbc\xc3"[..], r"ü\xc3"),
        (br"\xc3", r"\x5cxc3"),
        ("a\u{202e}b".as_bytes(), r"a\xe2\x80\xaeb"),
        ("\u{9b}\u{a0}\u{7f}".as_bytes(), r"\xc2\x9b\xc2\xa0\x7f"),
        ("\u{2028}\u{200b}".as_bytes(), r"\xe2\x80\xa8\xe2\x80\x8b"),
        ("\u{3164}\u{ffff}".as_bytes(), r"\xe3\x85\xa4\xef\xbf\xbf"),
        ("\u{308}a".as_bytes(), r"\xcc\x88a"),
    ];
    for (bytes, shown) in text
        .map(|text| (text.as_bytes(), text))
        .into_iter()
        .chain(escaped)
    {
        let name = ResourceName::new(bytes).unwrap();
        assert_eq!(name.to_string(), shown);
        assert_eq!(names::names(shown.as_bytes()), [name]);
    }
}

#[tokio::test]
async fn views_show_unicode_names_and_accept_them_plain_or_escaped() {
    let (name, spelled) = ("日büro", r"\xe6\x97\xa5b\xc3\xbcro");
    let (_server, endpoint) = serve().await;
    let lockspace = open(&endpoint, "holder", "default").await;
    let _held = lockspace.lock(name, Mode::Ex).await.unwrap();
    let _waiter = spawn(&endpoint, &["lock", name, "--", "true"]);
    wait_for_counts(&endpoint, 2, 1).await;
    for view in [
        &["locks", "--name", "?b?ro"][..],
        &["locks", "--json", "--name", spelled],
        &["history", "default", name],
        &["history", "--json", "default", spelled],
        &["graph"],
        &["graph", "--json"],
        &["graph", "--format", "dot"],
        &["graph", "--format", "svg"],
        &["dump", "--format", "dlm"],
        &["dump", "--json"],
        &["top", "--once"],
    ] {
        let shown = succeeds(&endpoint, view).await;
        assert!(shown.contains(name), "{view:?}: {shown}");
    }
}

#[tokio::test]
async fn no_view_prints_bidi_control_characters() {
    let (session, space, name) = ("no\u{202e}de", "vo\u{2067}l", "jo\u{202e}b");
    let (_server, endpoint) = serve().await;
    let lockspace = open(&endpoint, session, space).await;
    let _held = lockspace.lock(name, Mode::Ex).await.unwrap();
    let lock = ["lock", "--lockspace", space, name, "--", "true"];
    let _waiter = spawn(&endpoint, &lock);
    wait_for_counts(&endpoint, 2, 1).await;
    for view in [
        &["locks"][..],
        &["locks", "--json"],
        &["lockspaces"],
        &["lockspaces", "--json"],
        &["sessions"],
        &["sessions", "--json"],
        &["status", "--json"],
        &["history", space, name],
        &["history", "--json", space, name],
        &["graph"],
        &["graph", "--json"],
        &["graph", "--format", "dot"],
        &["graph", "--format", "svg"],
        &["dump", "--json"],
        &["top", "--once"],
        &["lock", "--try", "--lockspace", space, name, "--", "true"],
        &["locks", "--lockspace", "no\u{202e}ne"],
    ] {
        let output = run(&endpoint, view).await;
        assert_ne!(output.status.code(), Some(2), "{view:?}: {output:?}");
        let shown = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(
            !shown.contains(['\u{202e}', '\u{2067}']),
            "{view:?}: {shown}"
        );
    }
    let sessions = succeeds(&endpoint, &["sessions"]).await;
    assert!(sessions.contains(r"no\u202ede"), "{sessions}");
}

#[tokio::test]
async fn a_hosts_name_evicts_and_confirms_all_its_sessions_and_no_others() {
    // The end of a lease would fence the evicted sessions.
    let (_server, endpoint) = serve_with(Leases::Of(60_000)).await;
    let mut sessions = Vec::new();
    for name in ["two", "two", "Two.example:7", "two2"] {
        sessions.push(open(&endpoint, name, "default").await);
    }
    for refused in [&["evict", "two"][..], &["fence", "confirm", "two"]] {
        assert_eq!(run(&endpoint, refused).await.status.code(), Some(1));
    }
    let said = succeeds(&endpoint, &["evict", "--all", "two"]).await;
    assert_eq!(said.matches("is dead").count(), 3, "{said}");
    succeeds(&endpoint, &["evict", "two2"]).await;
    let rebooted = open(&endpoint, "two", "default").await;
    let said = succeeds(&endpoint, &["fence", "confirm", "two"]).await;
    assert_eq!(said.matches("is fenced").count(), 3, "{said}");
    assert!(
        said.contains("has renewed its lease") && !said.contains("two2"),
        "{said}"
    );
    drop(rebooted.lock("job", Mode::Ex).await.unwrap());
}
