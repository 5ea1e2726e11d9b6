//! Compares our replacements for `libdlm` and `libdlm_lt` with Debian 12's libraries. `tests/data/libdlm` has a C
//! program, and its output with Debian's libraries on a real kernel.

use std::collections::BTreeSet;
use std::fs;

use glockwork_testing::repository;
use tests::process::run;
use tokio::process::Command;

use super::stage::{LONG_LEASE_MS, Stage};

/// The symbols that both libraries export.
const SYMBOLS: &str = "dlm_close_lockspace dlm_create_lockspace dlm_dispatch dlm_get_fd dlm_kernel_version \
    dlm_library_version dlm_lock dlm_lock_wait dlm_ls_deadlock_cancel dlm_ls_get_fd dlm_ls_lock dlm_ls_lock_wait \
    dlm_ls_lockx dlm_ls_purge dlm_ls_unlock dlm_ls_unlock_wait dlm_new_lockspace dlm_open_lockspace \
    dlm_release_lockspace dlm_unlock dlm_unlock_wait";
/// The symbols that only the threaded `libdlm` exports.
const WITH_THREADS: &str =
    "dlm_ls_pthread_init dlm_pthread_cleanup dlm_pthread_init lock_resource unlock_resource";

/// Splits the output into lines with single spaces.
fn lines(text: &str) -> Vec<String> {
    let squeezed = |line: &str| Vec::from_iter(line.split_whitespace()).join(" ");
    let line = |line: &str| match line.split_once("get_fd(") {
        // A descriptor's number depends on what else is open.
        Some((start, rest)) if !rest.contains("= -1") => format!("{start}get_fd succeeds"),
        _ => squeezed(line),
    };
    text.lines().map(line).collect()
}

/// Runs the conformance program. Returns its output lines, and those recorded with the real library.
async fn answers(library: &str, flags: &str) -> Option<[Vec<String>; 2]> {
    let stage = Stage::new(1, LONG_LEASE_MS).await;
    let program = stage
        .compile("tests/data/libdlm/conformance.c", flags)
        .await?;
    let agent = stage.agent("one", &[]).await;
    let ours = run(&mut stage.program(&agent, program)).await;
    let real = repository(format!("tests/data/libdlm/conformance.{library}.txt"));
    Some([lines(&ours), lines(&fs::read_to_string(real).unwrap())])
}

fn position(lines: &[String], start: &str) -> usize {
    lines
        .iter()
        .position(|line| line.starts_with(start))
        .expect(start)
}

#[tokio::test]
async fn libdlm_lt_answers_as_the_real_one() {
    let Some([ours, mut real]) = answers("libdlm_lt", "-ldlm_lt").await else {
        return;
    };
    // The real library also calls the lock's own callback during dlm_ls_unlock_wait.
    for call in [
        "dlm_ls_unlock_wait(ls,s2.sb_lkid",
        "dlm_ls_unlock_wait(ls,s1.sb_lkid",
    ] {
        let callback = real.remove(position(&real, call) - 1);
        assert!(callback.starts_with("AST"), "{callback}");
    }
    assert_eq!(ours.join("\n"), real.join("\n"));
}

#[tokio::test]
async fn libdlm_answers_as_the_real_one() {
    let Some([mut ours, mut real]) = answers("libdlm", "-DPT -D_REENTRANT -ldlm").await else {
        return;
    };
    // The real library sets a negative errno.
    let at = position(&real, "unlock_resource(1)");
    real[at] = real[at].replace("-107", "ENOTCONN");
    // The real library crashes in the next call.
    real.push("dlm_ls_unlock_wait(ls,s1.sb_lkid,0,&s1) = 0 errno -".into());
    real.push("dlm_release_lockspace(LS,ls,1) = 0 errno -".into());
    // The callback runs on another thread, before or after its call returns.
    for lines in [&mut ours, &mut real] {
        let callback = lines.remove(position(lines, "AST s1"));
        lines.push(callback);
    }
    assert_eq!(ours.join("\n"), real.join("\n"));
}

#[tokio::test]
async fn the_libraries_export_libdlms_symbols_under_its_names() {
    let stage = Stage::new(1, LONG_LEASE_MS).await;
    for (name, more, count) in [
        ("libdlm_lt.so.3", "", 21),
        ("libdlm.so.3", WITH_THREADS, 26),
    ] {
        let library = stage.path("lib").join(name);
        let listed = run(Command::new("nm")
            .args(["-D", "--defined-only"])
            .arg(&library))
        .await;
        let exported = BTreeSet::from_iter(
            listed
                .lines()
                .filter_map(|line| line.split(' ').next_back()),
        );
        assert_eq!(
            exported,
            SYMBOLS
                .split_whitespace()
                .chain(more.split_whitespace())
                .collect()
        );
        assert_eq!(exported.len(), count);
        let dynamic = run(Command::new("readelf").arg("-d").arg(&library)).await;
        assert!(dynamic.contains(&format!("[{name}]")), "{dynamic}");
        run(Command::new("strip").arg(&library)).await;
        assert!(fs::metadata(&library).unwrap().len() < 1_000_000);
    }
}
