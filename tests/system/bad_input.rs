//! Tests the commands of `fs-node` with bad input. Each prints one line with the cause and the remedy, exits with 2 for
//! wrong usage or 1 for a failure, and destroys no data.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use glockwork_testing::output::assert_contains;
use glockwork_testing::programs::program;
use tempfile::TempDir;

fn fs_node(arguments: &[&str]) -> Output {
    Command::new(program("fs-node"))
        .args(arguments)
        .output()
        .expect("the program starts")
}

/// Runs a command that must exit with `code`, and returns its one-line error.
fn refusal(arguments: &[&str], code: i32) -> String {
    let output = fs_node(arguments);
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{arguments:?}: {text}");
    assert!(output.stdout.is_empty(), "{arguments:?} prints no result");
    if code == 1 {
        assert_eq!(text.lines().count(), 1, "{arguments:?}: one line: {text}");
    }
    assert!(!text.contains("panicked"), "{text}");
    text
}

fn volume(dir: &TempDir) -> String {
    let path = dir.path().join("volume").display().to_string();
    let output = fs_node(&["mkfs", &path, "32m", "-J", "8"]);
    assert!(output.status.success(), "{output:?}");
    path
}

/// An address without a listener.
const NOBODY: &str = "127.0.0.1:1";

/// Returns the error of running a node on `volume`.
fn run(volume: &str) -> String {
    let run = ["run", "--name", "a", "--endpoints", NOBODY];
    refusal(&[&run[..], &["--volume", volume]].concat(), 1)
}

#[test]
fn usage_errors_exit_with_2() {
    for arguments in [
        &["demo", "--nodes", "1"][..],
        &["demo", "--nodes", "many"],
        &["demo", "--policy", "hope"],
        &["demo", "--seconds", "0"],
        &["demo", "--io-size", "100"],
        &["demo", "--no-such-flag"],
        &["mkfs"],
        &["no-such-command"],
    ] {
        let text = refusal(arguments, 2);
        assert!(
            text.starts_with("error:") || text.starts_with("fs-node:"),
            "{text}"
        );
    }
}

#[test]
fn unreachable_server_is_named_with_a_remedy() {
    let dir = tempfile::tempdir().expect("a directory");
    let volume = volume(&dir);
    let text = run(&volume);
    assert_contains(&text, &[NOBODY, "dlm-server"]);
}

#[test]
fn missing_foreign_or_truncated_volume_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| dir.path().join(name).display().to_string();
    let text = run(&path("missing"));
    assert!(text.contains("missing"), "{text}");

    fs::write(path("short"), b"gfs2").expect("written");
    fs::write(path("other"), vec![7; 65536]).expect("written");
    for name in ["short", "other"] {
        // The advice that destroys files comes last.
        let text = run(&path(name));
        let (rescue, _) = text.split_once("mkfs").expect(&text);
        assert!(rescue.contains("--read-only"), "{text}");
    }

    let cut = volume(&dir);
    let bytes = fs::metadata(&cut).expect("the file exists").len();
    fs::OpenOptions::new()
        .write(true)
        .open(&cut)
        .and_then(|file| file.set_len(bytes / 2))
        .expect("cut");
    let text = refusal(&["demo", "--volume", &cut, "--seconds", "1"], 1);
    assert!(text.contains("smaller"), "{text}");
}

#[test]
fn existing_data_is_not_overwritten_without_a_flag() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("mine").display().to_string();
    fs::write(&path, vec![7; 65536]).expect("written");
    let text = refusal(&["mkfs", &path], 1);
    assert!(text.contains("-O"), "{text}");
    let text = refusal(&["demo", "--volume", &path, "--seconds", "1"], 1);
    assert!(text.contains("mine"), "{text}");
    assert_eq!(
        fs::read(Path::new(&path)).expect("the file exists"),
        vec![7; 65536],
        "untouched"
    );
}

#[test]
fn mkfs_with_invalid_size_fails_and_leaves_no_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("volume").display().to_string();
    for size in ["0", "500", "1m", "x"] {
        let output = fs_node(&["mkfs", &path, size]);
        assert!(!output.status.success(), "{size}");
        assert!(
            !Path::new(&path).exists(),
            "{size}: no volume is left half made"
        );
    }
}
