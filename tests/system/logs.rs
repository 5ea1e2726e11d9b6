//! Tests a lock server's log, as JSON and as text.

use std::time::Duration;

use dlm_locks::{LockError, Mode};
use serde_json::Value;
use tests::cluster::connect;
use tests::process::{PATIENCE, Servers, within};
use tokio::time::sleep;

/// A name with characters that need escaping.
const NAME: &str = "nightly \"x\"\n";
/// `NAME` as the log shows it.
const RESOURCE: &str = "nightly \"x\"\\x0a";

/// Parses each log line so far as JSON.
fn lines(servers: &mut Servers) -> Vec<Value> {
    let said = servers.process(1).log();
    // The last line may be half written.
    let whole = said.rsplit_once('\n').map_or("", |(whole, _)| whole);
    let parsed = whole
        .lines()
        .map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}")));
    parsed.collect()
}

/// Waits for the first log line that satisfies `is`.
async fn line(servers: &mut Servers, is: impl Fn(&Value) -> bool) -> Value {
    loop {
        if let Some(found) = lines(servers).into_iter().find(&is) {
            return found;
        }
        sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn a_line_names_lockspace_resource_node_session_token_and_request() {
    within(PATIENCE, "the log", async {
        let arguments = ["--log-format=json", "--log=info,dlm_server::locks=debug"];
        let mut servers = Servers::new(1, &arguments).await;
        let one = connect(&servers.endpoints(), "node1").await;
        let two = connect(&servers.endpoints(), "node2").await;
        let jobs = one.lockspace("jobs").await.expect("a lockspace");
        let held = jobs.lock(NAME, Mode::Ex).await.expect("the lock is free");
        let others = two.lockspace("jobs").await.expect("a lockspace");
        let tried = others.try_lock(NAME, Mode::Pr).await;
        assert!(
            matches!(tried, Err(LockError::TryFailed)),
            "the lock is held"
        );

        let about = |message: &'static str| {
            move |line: &Value| line["message"] == message && line["resource"] == RESOURCE
        };
        let granted = line(&mut servers, about("granted")).await;
        assert_eq!(granted["level"], "DEBUG");
        assert_eq!(granted["lockspace"], "jobs");
        assert_eq!(granted["node"], "node1");
        assert_eq!(granted["mode"], "EX");
        assert_eq!(granted["token"], held.token().0);
        let session = granted["session"].as_u64().expect("a number");
        let request = granted["request"].as_str().expect("a request");
        assert!(request.starts_with(&session.to_string()), "{request}");
        let denied = line(&mut servers, about("denied")).await;
        assert_eq!(
            (&denied["node"], &denied["reason"]),
            (&"node2".into(), &"try".into())
        );
        assert_ne!(denied["session"], granted["session"]);

        let evicted = servers.dlm(&servers.endpoint(1), &["evict", "node2"]).await;
        assert!(evicted.is_some_and(|output| output.status.success()));
        let died = line(&mut servers, |line| line["level"] == "WARN").await;
        assert_eq!(
            (&died["node"], &died["session"]),
            (&denied["node"], &denied["session"])
        );
        let text = died["message"].as_str().expect("a text");
        assert!(text.contains("is dead: an operator evicted it"), "{text}");
        let starts = lines(&mut servers);
        assert!(
            starts.iter().any(|line| line["level"] == "INFO"),
            "{starts:?}"
        );
    })
    .await;
}

#[tokio::test]
async fn a_text_log_quotes_names_and_has_no_password() {
    within(PATIENCE, "the log", async {
        let arguments = [
            "--log=debug,h2=off",
            "--fence-command=true --password sesame",
        ];
        let mut servers = Servers::new(1, &arguments).await;
        let name = "a\u{202e} token=7";
        let holder = connect(&servers.endpoints(), name).await;
        let jobs = holder.lockspace(name).await.expect("a lockspace");
        let _held = jobs
            .lock("b\" mode=NL", Mode::Ex)
            .await
            .expect("the lock is free");
        let evicted = servers.dlm(&servers.endpoint(1), &["evict", name]).await;
        assert!(evicted.is_some_and(|output| output.status.success()));
        let said = loop {
            let said = servers.process(1).log();
            if said.contains("fencing: ") && said.contains("resource=") && said.ends_with('\n') {
                break said;
            }
            sleep(Duration::from_millis(20)).await;
        };
        assert!(said.contains(r#"resource="b\" mode=NL""#), "{said}");
        let fencing = said.lines().find(|line| line.contains("fencing: "));
        let quoted = r#"node="a\u{202e} token=7""#;
        assert!(fencing.is_some_and(|line| line.contains(quoted)), "{said}");
        assert!(
            !said.contains('\u{202e}') && !said.contains("sesame"),
            "{said}"
        );
    })
    .await;
}
