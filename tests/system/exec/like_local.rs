//! Tests that a program under `fs-node exec` sees what it would see on a local filesystem, and that the messages of
//! `fs-node exec` describe what happened.

use std::fs;
use std::time::Duration;

use glockwork_testing::needs::has_program;
use rustix::process::{Pid, Signal, kill_process};
use tests::process::until;
use tokio::time::sleep;

use super::programs::{check_hooks, compile_endings};
use super::{finish, on_volume, run, start};

/// The node cannot leave while the lock server is stopped, so the process lingers after the signal.
#[tokio::test]
async fn no_thread_runs_on_after_a_fatal_signal() {
    on_volume("cc", async |servers| {
        compile_endings(servers).await;
        let program = start(servers, &[], &["./endings", "worker"]);
        let rounds = || fs::metadata(servers.dir().join("rounds")).map_or(0, |it| it.len());
        until("the worker runs", async || rounds() > 0).await;
        let id = program.id().unwrap();
        let child = fs::read_to_string(format!("/proc/{id}/task/{id}/children")).unwrap();
        let child = Pid::from_raw(child.trim().parse().unwrap()).unwrap();
        servers.fault(1, &["stall", "client,1"], true).await;
        kill_process(child, Signal::TERM).unwrap();
        until("the worker has stopped", async || {
            let before = rounds();
            sleep(Duration::from_millis(300)).await;
            rounds() == before
        })
        .await;
        let status = fs::read_to_string(format!("/proc/{}/status", child.as_raw_pid()));
        assert!(
            !status
                .expect("the node has not left yet")
                .contains("zombie")
        );
        servers.fault(1, &["heal"], true).await;
        let said = finish(program, 143).await;
        assert!(
            !said.contains("without leaving") && !servers.dir().join("ran-on").exists(),
            "{said}"
        );
    })
    .await;
}

#[tokio::test]
async fn an_access_to_a_truncated_page_raises_sigbus_and_the_node_leaves() {
    if !has_program("linux-6.6", r"printf '6.6\n%s\n' $(uname -r) | sort -VC") {
        return;
    }
    on_volume("cc", async |servers| {
        compile_endings(servers).await;
        for way in [
            "shared",
            "shared-synced",
            "shared-load",
            "private",
            "private-load",
        ] {
            let said = run(
                servers,
                &["./endings", &format!("truncated-{way}")],
                128 + Signal::BUS.as_raw(),
            )
            .await;
            assert!(!said.contains("without leaving"), "{way}: {said}");
        }
    })
    .await;
}

#[tokio::test]
async fn an_open_that_creates_is_atomic_while_another_node_unlinks() {
    const OPENS: &str = "
import os
os.stat('/glockwork')
removals = lambda: os.path.getsize('removals') if os.path.exists('removals') else 0
while removals() < 300:
    for flags in 0, os.O_EXCL, os.O_TRUNC:
        try: fd = os.open('/glockwork/file', os.O_RDWR | os.O_CREAT | flags)
        except FileExistsError:
            assert flags == os.O_EXCL
            continue
        assert os.pwrite(fd, b'x', 0) == 1 and os.pread(fd, 9, 0) == b'x'
        os.close(fd)";
    const REMOVES: &str = "
import os
with open('removals', 'wb', buffering=0) as removals:
    while removals.tell() < 300:
        try: os.unlink('/glockwork/file')
        except FileNotFoundError: continue
        removals.write(b'x')";
    on_volume("python3", async |servers| {
        let [opens, removes] =
            [OPENS, REMOVES].map(|script| start(servers, &[], &["python3", "-c", script]));
        finish(opens, 0).await;
        finish(removes, 0).await;
    })
    .await;
}

#[tokio::test]
async fn each_hook_with_several_symbol_versions_names_the_default_one() {
    on_volume("python3", async |servers| {
        let said = check_hooks(servers, "versions").await;
        let source = include_str!("../../../fs-node/preload/src/hooks/versions.rs");
        let defaults = said
            .lines()
            .filter_map(|line| line.strip_prefix("default ")?.split_once("@@"));
        for (name, version) in defaults {
            assert!(
                source.contains(&format!("(c\"{name}\", c\"{version}\")")),
                "{name}@@{version}"
            );
        }
        assert!(
            said.contains("default realpath@@") || !cfg!(target_arch = "x86_64"),
            "{said}"
        );
    })
    .await;
}

#[tokio::test]
async fn a_copy_prints_no_refusal_and_a_small_file_gets_its_own_advice() {
    const READ: &str = "
import mmap, os
assert os.readv(os.open('/glockwork/small', os.O_RDONLY | os.O_DIRECT), [mmap.mmap(-1, 4096)]) == 5";
    on_volume("python3", async |servers| {
        fs::write(servers.dir().join("small"), "small").unwrap();
        let script = "cp small /glockwork/ && cp /glockwork/small /glockwork/copy && cp /glockwork/copy back";
        let said = run(servers, &["sh", "-c", script], 0).await;
        assert!(!said.contains("not supported"), "{said}");
        assert_eq!(fs::read(servers.dir().join("back")).unwrap(), b"small");
        let said = run(servers, &["python3", "-c", READ], 0).await;
        assert!(said.contains("fits into its inode") && !said.contains("fallocate"), "{said}");
    })
    .await;
}
