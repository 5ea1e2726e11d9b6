//! Tests that `dlm graph` finds deadlocks among nested `dlm lock` commands. An outer `dlm lock` waits for its command,
//! and so for any inner `dlm lock` that the command runs.

use std::time::Duration;

use dlm_admin::inspect;
use rustix::process::Signal;
use tokio::time::sleep;

use super::fixture::{Held, servers, succeeds};
use crate::{serve, within};

const DLM: &str = env!("CARGO_BIN_EXE_dlm");

async fn graph_with_waits(endpoint: &str, waiting: u64) -> String {
    within(async {
        while inspect::status(&servers(endpoint)).await.unwrap().waiting != waiting {
            sleep(Duration::from_millis(20)).await;
        }
        // Retry if a session reports too late, which can happen on a busy machine.
        loop {
            let text = succeeds(endpoint, &["graph"]).await;
            if !text.contains("did not report") {
                return text;
            }
        }
    })
    .await
}

async fn end(jobs: impl IntoIterator<Item = Held>) {
    for job in jobs {
        job.signal(Signal::TERM);
        job.wait().await;
    }
}

#[tokio::test]
async fn nested_commands_that_deadlock_are_a_cycle() {
    let (_server, endpoint) = serve().await;
    let script = |inner| format!("echo ready; read line; {DLM} lock {inner} -- true; sleep 100");
    let two_deep = ["lock", "b", "--", DLM, "lock", "c", "--"];
    let mut jobs = [
        Held::run(&endpoint, &["lock", "a", "--"], &script("b")).await,
        Held::run(&endpoint, &two_deep, &script("a")).await,
        Held::run(&endpoint, &["lock", "own", "--"], &script("own")).await,
    ];
    for job in &mut jobs {
        job.end_command().await;
    }
    let text = graph_with_waits(&endpoint, 3).await;
    assert!(text.contains("DEADLOCK of 5 tasks"), "{text}");
    assert!(text.contains("DEADLOCK of 2 tasks"), "{text}");
    assert_eq!(text.matches("through its command").count(), 4, "{text}");
    end(jobs).await;
}

#[tokio::test]
async fn sibling_or_detached_inner_commands_are_not_a_deadlock() {
    let (_server, endpoint) = serve().await;
    let script = format!(
        "{DLM} lock b -- sleep 100 & {DLM} lock b -- sleep 100 &
        go=$(mktemp); (setsid sh -c \"while [ -e $go ]; do sleep 0.05; done; {DLM} lock a -- true\" &); rm $go
        echo ready; wait"
    );
    let job = Held::run(&endpoint, &["lock", "a", "--"], &script).await;
    let text = graph_with_waits(&endpoint, 2).await;
    assert!(text.contains("no deadlock"), "{text}");
    end([job]).await;
}
