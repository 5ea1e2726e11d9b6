//! Tests `fs-node exec`, which makes other people's programs nodes, so that their direct I/O follows a policy.

mod like_local;
mod programs;

use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;
use std::{env, fs};

use dlm_admin::inspect;
use glockwork_testing::child::signal;
use glockwork_testing::needs::has_installed;
use glockwork_testing::output::{assert_one_line, text};
use glockwork_testing::programs::program;
use glockwork_testing::repository;
use rustix::process::Signal;
use tests::cluster::has_userfaultfd;
use tests::process::{self, Nodes, PATIENCE, Servers, until, within};
use tokio::process::{Child, Command};

use crate::workload::document;

/// Runs `test` with a lock server and an empty volume, if the machine has the program `needed`.
async fn on_volume(needed: &str, test: impl AsyncFnOnce(&Servers)) {
    if !has_userfaultfd() || !has_installed(needed, needed) {
        return;
    }
    let servers = Servers::new(1, &["--allow-faults"]).await;
    let mut mkfs = Command::new(program("fs-node"));
    mkfs.args("mkfs -q -j 2 -J 8 -t test:exec own 256m".split(' '));
    process::run(mkfs.current_dir(servers.dir())).await;
    within(PATIENCE * 3, "the test", test(&servers)).await;
}

fn start(servers: &Servers, flags: &[&str], command: &[&str]) -> Child {
    let mut exec = Command::new(program("fs-node"));
    exec.args(["exec", "--endpoints", &servers.endpoints(), "own"])
        .args(flags)
        .arg("--")
        .args(command);
    exec.current_dir(servers.dir())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    exec.kill_on_drop(true).spawn().unwrap()
}

/// Checks a command's exit status, and returns all that it has printed.
async fn finish(command: Child, code: i32) -> String {
    let output = command.wait_with_output().await.unwrap();
    let said = text(&output);
    assert_eq!(output.status.code(), Some(code), "{said}");
    said
}

async fn run(servers: &Servers, command: &[&str], code: i32) -> String {
    finish(start(servers, &[], command), code).await
}

fn cross_fio() -> String {
    repository("deploy/scenarios/cross-fio")
        .display()
        .to_string()
}

fn crosswise(servers: &Servers, policy: &str, runtime: &str) -> [Child; 2] {
    let fio = |[own, mapped]: [&str; 2]| {
        start(
            servers,
            &["--policy", policy],
            &[&cross_fio(), own, mapped, runtime],
        )
    };
    [["x", "y"], ["y", "x"]].map(fio)
}

#[tokio::test]
async fn fio_deadlocks_under_block_and_finishes_verified_under_the_other_policies() {
    on_volume("fio", async |servers| {
        let endpoints = servers.endpoints().parse().unwrap();
        let stuck = crosswise(servers, "block", "--runtime=600");
        let is_deadlocked = async || {
            inspect::graph(&endpoints)
                .await
                .is_ok_and(|it| it.proven().next().is_some())
        };
        until("a deadlock", is_deadlocked).await;
        for node in stuck {
            signal(&node, Signal::INT);
            let said = finish(node, 130).await;
            assert!(!said.contains("without leaving"), "{said}");
        }
        for policy in ["nofault", "try-cycle", "ordered"] {
            let mut both = String::new();
            for node in crosswise(servers, policy, "--runtime=6") {
                both += &finish(node, 0).await;
            }
            assert_eq!(both.matches("err= 0").count(), 4, "{both}");
            // The first count is that of reads, which fio makes only in order to verify.
            assert!(
                both.split("issued rwts: total=")
                    .skip(1)
                    .any(|it| !it.starts_with('0')),
                "{both}"
            );
            for bound in [
                "(at most 0 in one), 0 fallbacks",
                "(at most 1 in one), 0 fallbacks",
            ] {
                assert!(policy != "ordered" || both.contains(bound), "{both}");
            }
        }
    })
    .await;
}

#[tokio::test]
async fn served_calls_answer_as_on_a_local_filesystem_and_all_others_fail() {
    on_volume("python3", async |servers| {
        run(
            servers,
            &["python3", "-c", include_str!("calls.py"), "."],
            0,
        )
        .await;
    })
    .await;
}

#[tokio::test]
async fn asynchronous_io_forks_and_static_programs_fail() {
    on_volume("fio", async |servers| {
        run(servers, &["fallocate", "-l", "1m", "/glockwork/x"], 0).await;
        for (options, says) in [
            ("--thread --ioengine=libaio", "fs-node: io_submit: "),
            ("--thread --ioengine=posixaio", "fs-node: aio_write64: "),
            ("--ioengine=psync", "a forked child"),
        ] {
            let line = format!("fio --name=a --filename=/glockwork/x --rw=write {options}");
            let said = run(servers, &["sh", "-c", &line], 1).await;
            assert!(said.contains(says), "{said}");
        }
        // This is the head of an ELF program without an interpreter.
        let head = servers.dir().join("static");
        fs::write(&head, [&b"\x7fELF\x02"[..], &[0; 59]].concat()).unwrap();
        fs::set_permissions(head, fs::Permissions::from_mode(0o755)).unwrap();
        for (flags, command, says) in [
            (&[][..], "./static", "linked statically"),
            (&[], "./absent", "cannot run"),
            (&["--directory", "/tmp"], "true", "/tmp exists"),
        ] {
            let said = finish(start(servers, flags, &[command]), 1).await;
            assert_one_line(&said, &[says]);
        }
    })
    .await;
}

#[tokio::test]
async fn changes_outlive_an_exit_an_exec_and_a_signal_and_a_crash_is_reported() {
    on_volume("sh", async |servers| {
        for (end, code) in [
            ("exit 7", 7),
            ("exec true", 0),
            ("kill $$; while :; do :; done", 143),
        ] {
            let script = format!("echo {code} >>/glockwork/log; {end}");
            run(servers, &["sh", "-c", &script], code).await;
        }
        let said = run(servers, &["cat", "/glockwork/log"], 0).await;
        assert!(said.starts_with("7\n0\n143\n"), "{said}");
        let crash = "sh -c 'echo lost >/glockwork/log; kill -9 $$'; true";
        let said = run(servers, &["sh", "-c", crash], 1).await;
        assert!(said.contains("had not synced are lost"), "{said}");
    })
    .await;
}

#[tokio::test]
async fn a_workload_runs_a_program_on_all_nodes_under_each_policy() {
    on_volume("fio", async |servers| {
        let mut nodes = Nodes::start(servers, 2, &[]).await;
        nodes.found(2, &[]).await;
        let programs = program("fs-node").with_file_name("");
        let mut dlm = servers.dlm_command();
        dlm.env(
            "PATH",
            format!("{}:{}", programs.display(), env::var("PATH").unwrap()),
        );
        dlm.env("GLOCKWORK_VOLUME", nodes.volume());
        dlm.args([
            "workload",
            "--control",
            r#"sh -c 'shift; exec "$@"'"#,
            "--exec",
            // One node joins only after the length of the run.
            &format!(
                "[ $GLOCKWORK_NODE = node1 ] || sleep 7; exec {}",
                cross_fio()
            ),
        ]);
        dlm.args(["--compare=block,ordered", "--seconds", "6", "--json"])
            .current_dir(servers.dir());
        let runs = document(&dlm.output().await.unwrap());
        assert!(
            runs[0]["clean"] == true && runs[1]["clean"] == true,
            "{runs}"
        );

        let saved = fs::read_dir(servers.dir().join("runs")).unwrap();
        let mut saved = Vec::from_iter(saved.map(|it| it.unwrap().path()));
        saved.sort();
        assert!(saved[0].join("deadlock.svg").exists());
        let mut report = servers.dlm_command();
        let table = report
            .args(["workload", "report"])
            .args(saved)
            .output()
            .await
            .unwrap();
        let table = String::from_utf8(table.stdout).unwrap();
        let rows = Vec::from_iter(
            table
                .lines()
                .skip(2)
                .map(|row| Vec::from_iter(row.split_whitespace())),
        );
        assert_eq!(
            [&rows[0][..2], &rows[1][..2]],
            [["block", "deadlocked"], ["ordered", "finished"]]
        );
        assert!(
            rows[1].ends_with(&["1", "0", "0", "0"]),
            "one cycle at most, and no fallback: {table}"
        );
    })
    .await;
}
