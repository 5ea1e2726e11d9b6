//! Tests lock servers that are restarted with other settings, such as a shorter lease, while sessions are alive.

use std::fs;
use std::path::Path;

use serde_json::Value;
use tests::process::{Process, Servers, run, run_alone, until};
use tokio::process::Command;

use super::{LIMIT, succeeds};

async fn restart(servers: &mut Servers, number: usize) {
    servers.crash(number).await;
    let is_whole = |status: &Value| {
        let mut all = status["cluster"]["servers"]
            .as_array()
            .into_iter()
            .flatten();
        status["cluster"]["slots"]["serving"] == 256
            && all.all(|one| one["report"]["lease_left_us"].is_u64())
    };
    servers.until(number, "serves again", is_whole).await;
}

fn job(servers: &Servers, name: &str, script: &str) -> Process {
    let mut command = servers.dlm_command();
    command
        .args(["lock", "job", "--", "sh", "-c", script])
        .current_dir(servers.dir());
    let log = servers.dir().join(format!("{name}.log"));
    Process::start(name, &mut command, &log).expect("dlm starts")
}

async fn configured(file: &Path, text: &str) -> Servers {
    fs::write(file, text).unwrap();
    Servers::as_shipped(3, &["--allow-faults", "--config", file.to_str().unwrap()]).await
}

#[tokio::test]
async fn a_holder_stops_before_the_next_begins_after_the_lease_was_shortened() {
    run_alone(LIMIT, "a shorter lease", async {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut servers = configured(file.path(), "session-lease-ms = 14000").await;
        let _first = job(
            &servers,
            "first",
            "echo $$ > new; mv new pid; exec sleep 240",
        );
        until("the first job", async || servers.dir().join("pid").exists()).await;
        fs::write(&file, "session-lease-ms = 5000").unwrap();
        for number in servers.numbers() {
            restart(&mut servers, number).await;
        }
        let status = servers.status(1).await.expect("a status");
        let name = status["sessions"][0]["name"]
            .as_str()
            .expect("the session is listed");
        for number in servers.numbers() {
            let link = format!("{name},{number}");
            servers.fault(1, &["partition", &link], true).await;
        }
        succeeds(&mut job(&servers, "second", "! kill -0 $(cat pid)")).await;
    })
    .await;
}

#[tokio::test]
async fn servers_report_settings_that_differ() {
    run_alone(LIMIT, "different settings", async {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut servers = configured(file.path(), "session-lease-ms = 5000").await;
        let other =
            "session-lease-ms = 9000\nserver-lease-ms = 2000\nfence-command = \"/bin/true\"";
        fs::write(&file, other).unwrap();
        restart(&mut servers, 3).await;
        let expected = [
            "fence-command is not set on servers 1, 2 and set on server 3",
            "server-lease-ms is 2000 on server 3 and 350 on servers 1, 2",
            "session-lease-ms is 5000 on servers 1, 2 and 9000 on server 3",
        ];
        for number in servers.numbers() {
            until("the warnings", async || {
                let said = servers.process(number).log();
                expected.iter().all(|one| said.contains(one))
            })
            .await;
        }
        until("the same in the status", async || {
            let output = servers.dlm(&servers.endpoint(1), &["status"]).await;
            let said = output.map(|output| String::from_utf8(output.stdout).unwrap());
            said.is_some_and(|said| expected.iter().all(|one| said.contains(one)))
        })
        .await;
    })
    .await;
}

/// A server of commit 0208ed0c wrote the files, with a lease of 40 s and the session of one `dlm lock job`.
#[tokio::test]
async fn a_stored_session_without_a_lease_does_not_get_the_shorter_setting() {
    run_alone(LIMIT, "an older server's data", async {
        let data = tempfile::tempdir().unwrap();
        let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("system/processes/older-data/.");
        run(Command::new("cp").arg("-r").arg(stored).arg(data.path())).await;
        let mut servers = Servers::as_shipped(1, &["--data", data.path().to_str().unwrap()]).await;
        let left_us = |status: &Value| status["cluster"]["sessions"][0]["lease_left_us"].as_u64();
        servers
            .until(1, "counts the lease", |status| left_us(status).is_some())
            .await;
        let status = servers.status(1).await.expect("a status");
        assert_eq!(status["cluster"]["sessions"][0]["lockspaces"][0], "default");
        let uptime_us = status["cluster"]["servers"][0]["report"]["uptime_us"].as_u64();
        assert!(
            left_us(&status).unwrap() + uptime_us.unwrap() >= 40_000_000,
            "{status}"
        );
    })
    .await;
}
