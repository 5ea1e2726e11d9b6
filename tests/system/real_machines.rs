//! Tests lock server processes whose disks fail or hang, whose addresses change, or that keep no data. A `Stage` is a
//! cluster under load from client processes; `verify` checks that no lock was lost or granted twice.

use std::fs;
use std::time::Duration;

use glockwork_testing::needs::has_strace;
use glockwork_testing::output::succeeded;
use tests::process::{Process, Servers, Stage, StageOptions, run_alone, until};
use tokio::process::Command;

const LIMIT: Duration = Duration::from_secs(180);

/// Tampers with a server's syncs until the result is dropped.
async fn inject(servers: &mut Servers, server: usize, fault: &str) -> Process {
    let pid = servers.process(server).pid().unwrap().as_raw_nonzero();
    let mut threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    let disk = threads
        .find(|thread| fs::read(thread.path().join("comm")).is_ok_and(|name| name == b"disk\n"));
    let thread = disk.expect("a thread writes the disk").file_name();
    let mut command = Command::new("strace");
    command
        .arg(format!("--inject=fdatasync:{fault}"))
        .arg("-p")
        .arg(&thread);
    let strace = Process::start("strace", &mut command, &servers.dir().join(thread)).unwrap();
    strace.until_it_says("attach").await;
    assert!(strace.log().contains("attached"), "{}", strace.log());
    strace
}

async fn nothing_was_lost(mut stage: Stage) {
    let result = stage.verify().await;
    assert!(result.is_clean(), "{result:?}");
}

/// Runs a script under a lock, and returns what it printed.
async fn locked(servers: &Servers, script: &str) -> String {
    let arguments = ["lock", "a", "--", "sh", "-c", script];
    let output = servers.dlm(&servers.endpoints(), &arguments).await;
    succeeded(&output.expect("the lock is granted"))
}

async fn token(servers: &Servers) -> u64 {
    let token = locked(servers, "echo $GLOCKWORK_TOKEN").await;
    token.trim().parse().unwrap()
}

#[tokio::test]
async fn a_leader_whose_sync_fails_once_ends_and_names_its_disk() {
    if !has_strace() {
        return;
    }
    run_alone(LIMIT, "a failed sync", async {
        let mut stage = Stage::start(StageOptions::default()).await;
        // A commit first syncs the Raft log, and then the file that counts the log's durable batches.
        for fault in ["error=EIO:when=1", "error=EIO:when=2"] {
            let leader = stage.leader().await;
            let _strace = inject(&mut stage.servers, leader, fault).await;
            token(&stage.servers).await;
            assert_eq!(stage.servers.process(leader).wait().await.code(), Some(1));
            let said = stage.servers.process(leader).log();
            let line = format!("server{leader}: Input/output error");
            assert!(said.contains(&line) && !said.contains("panicked"), "{said}");
            stage.servers.restart(leader);
            stage.until_balanced().await;
        }
        nothing_was_lost(stage).await;
    })
    .await;
}

#[tokio::test]
async fn a_server_whose_disk_hangs_loses_its_locks_to_other_masters_and_later_rejoins() {
    if !has_strace() {
        return;
    }
    run_alone(LIMIT, "a disk that hangs", async {
        let mut stage = Stage::start(StageOptions::default()).await;
        for leads in [true, false] {
            let hung = stage.server(leads).await;
            let strace = inject(&mut stage.servers, hung, "delay_enter=1000s").await;
            token(&stage.servers).await;
            stage.until_drained(hung).await;
            stage.until_all_granted("while a disk hangs").await;
            let said = stage.servers.process(hung).log();
            assert!(said.contains("does not keep up"), "{said}");
            drop(strace);
            stage.until_balanced().await;
        }
        nothing_was_lost(stage).await;
    })
    .await;
}

#[tokio::test]
async fn a_server_with_a_new_address_is_found_and_counts_for_the_majority() {
    run_alone(LIMIT, "a server that moves", async {
        let mut stage = Stage::start(StageOptions::default()).await;
        stage.servers.kill(2).await;
        stage.until_drained(2).await;
        stage.servers.readdress(2);
        stage.servers.restart(2);
        stage.until_balanced().await;
        stage.servers.kill(1).await;
        token(&stage.servers).await;
        stage
            .until_all_granted("by the moved server and one more")
            .await;
        nothing_was_lost(stage).await;
    })
    .await;
}

#[tokio::test]
async fn all_servers_move_at_once_and_serve() {
    run_alone(LIMIT, "all servers move", async {
        let mut servers = Servers::as_shipped(3, &[]).await;
        let before = token(&servers).await;
        for server in servers.numbers() {
            servers.kill(server).await;
            servers.readdress(server);
        }
        servers.restart_all();
        servers.ready().await;
        assert!(token(&servers).await > before);
    })
    .await;
}

#[tokio::test]
async fn a_server_without_data_repeats_no_token_and_waits_for_its_former_clients() {
    const WAITS: &str = "may still hold locks";
    run_alone(LIMIT, "a restart in memory", async {
        let mut servers = Servers::as_shipped(1, &[]).await;
        let first = token(&servers).await;
        servers.crash(1).await;
        servers.ready().await;
        let second = token(&servers).await;
        assert!(second > first);
        assert!(
            !servers.process(1).log().contains(WAITS),
            "no client held a lock"
        );

        // The kernel's lock on a file shows whether the first command still runs.
        let file = servers.dir().join("held").display().to_string();
        let mut command = servers.dlm_command();
        command.args([
            "lock",
            "a",
            "--",
            "flock",
            &file,
            "-c",
            "echo held; sleep 1000",
        ]);
        let holder = Process::start("holder", &mut command, &servers.dir().join("holder")).unwrap();
        holder.until_it_says("held").await;
        // The holder does not notice the restarts; its watchdog ends the command when the lease expires.
        holder.stop();
        for waits in 1..=2 {
            servers.crash(1).await;
            let said_so = async || servers.process(1).log().matches(WAITS).count() == waits;
            until(WAITS, said_so).await;
        }
        locked(&servers, &format!("flock --nonblock {file} true")).await;
        assert!(token(&servers).await > second + 1);
    })
    .await;
}
