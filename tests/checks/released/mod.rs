//! Checks that programs and scripts that were written against an earlier release keep working.
//!
//! These tests use the released names on purpose. If one stops compiling, restore the name in the library.

mod paths;
mod stored;

use std::collections::HashSet;
use std::process::Command;
use std::time::Duration;

use clap::Parser;
use dlm_client::workload::WorkloadArguments;
use dlm_client::{Access, Client, ConnectOptions, Mode, Servers, graph, inspect, workload};
use dlm_core::{
    Input, Limits, LockId, LockTable, LockspaceId, OpId, Output, Owner, RequestFlags, ResourceName,
    SessionId, Status, Tick,
};
use dlm_server::embedded::Server;
use glockwork_proto::wire::ServerReport;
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

#[test]
fn a_released_program_embeds_the_workload_command() {
    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        _workload: WorkloadArguments,
    }
    assert!(Cli::try_parse_from(["program", "--seconds", "3"]).is_ok());
    assert_eq!(workload::bytes("4K"), Ok(4096));
}

#[test]
fn a_released_program_steps_the_lock_table() {
    let (session, lockspace) = (SessionId(1), LockspaceId(1));
    let request = Input::Request {
        session,
        op: OpId(1),
        lockspace,
        lock: LockId(1),
        name: ResourceName::new(b"resource").unwrap(),
        mode: Mode::Ex,
        flags: RequestFlags::empty(),
        owner: Owner(0),
    };
    let mut table = LockTable::new(Limits::DEFAULT, 1);
    let mut outputs = Vec::new();
    let started = Input::SessionStarted { session };
    for input in [
        started,
        Input::OpenLockspace { session, lockspace },
        request,
    ] {
        table.step(Tick(0), input, &mut outputs);
    }
    assert!(matches!(outputs[..], [Output::Done { status, .. }] if status == Status::Granted));
}

#[test]
fn a_released_program_keeps_reports_in_a_set() {
    let reports = [ServerReport::default(), ServerReport::default()];
    assert_eq!(HashSet::from(reports).len(), 1);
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
