//! Checks that programs and scripts that were written against an earlier release keep working.
//!
//! These tests use the names that the manual of that release shows.

mod stored;

use std::process::Command;
use std::time::Duration;

use dlm_admin::{graph, inspect};
use dlm_locks::{Access, Client, ConnectOptions, Mode, Servers};
use dlm_server::embedded::Server;
use glockwork_testing::programs::program;

use tests::process::within;

#[tokio::test]
async fn a_released_program_takes_and_lists_locks() {
    within(Duration::from_secs(60), "a released program", async {
        let server = Server::start(([127, 0, 0, 1], 0).into()).await.unwrap();
        let servers = Servers::parse(&server.addr().to_string()).unwrap();
        let options = ConnectOptions {
            servers: servers.clone(),
            name: "released".into(),
        };
        let client = Client::connect(options).await.unwrap();
        let jobs = client.lockspace("jobs").await.unwrap();

        let mut guard = jobs.lock("nightly", Mode::Ex).await.unwrap();
        assert!(jobs.try_lock("nightly", Mode::Pr).await.is_err());
        guard.convert_storing(Mode::Pr, b"done").await.unwrap();
        let reader = jobs.lock_with_value("nightly", Mode::Pr).await.unwrap();
        assert!(reader.value().is_some());

        let mut locks = inspect::locks(&servers, Some("jobs")).await.unwrap();
        let resource = locks.next_whole().await.unwrap().unwrap();
        assert_eq!(resource.listed().count(), 2);
        let _: graph::GraphSnapshot = inspect::graph(&servers).await.unwrap();

        let settings = jobs.cached("settings").unwrap();
        drop(settings.lock(Access::Shared).await.unwrap());
        assert!(settings.cached().is_some());
        client.close().await;
    })
    .await;
}

/// `commands.txt` lists the commands of the released reference pages, each with its flags and variables.
#[test]
fn released_commands_keep_their_flags() {
    for line in include_str!("commands.txt").lines() {
        let (command, flags) = line.split_once(':').unwrap();
        let mut words = command.split(' ');
        let program = program(words.next().unwrap());
        let output = Command::new(program)
            .args(words)
            .arg("--help")
            .output()
            .unwrap();
        assert!(output.status.success(), "{command} is gone");
        let help = String::from_utf8(output.stdout).unwrap();
        for flag in flags.split_whitespace() {
            let mut words = help.split(|c: char| !c.is_alphanumeric() && !"-_".contains(c));
            assert!(words.any(|word| word == flag), "{command} has lost {flag}");
        }
    }
}
