//! Checks that `.ci/quick` selects the right packages and tests for a changed file.

use std::process::{Command, Output};

use glockwork_testing::needs::has_installed;
use glockwork_testing::repository;

fn dry_run(path: &str) -> Output {
    let mut quick = Command::new(repository(".ci/quick"));
    quick.arg("--dry-run").arg(repository(path));
    quick.output().expect("the script starts")
}

/// Returns the commands that the script would run for a change of the file.
fn commands(path: &str) -> Vec<String> {
    let output = dry_run(path);
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).expect("text");
    text.lines().map(String::from).collect()
}

#[test]
fn a_file_selects_only_its_innermost_package() {
    if !has_installed("python3", "python3") {
        return;
    }
    let [format, lint, test] = &commands("fs-node/fs-core/src/lib.rs")[..] else {
        panic!("three commands are expected");
    };
    assert!(format.contains("cargo fmt"), "{format}");
    assert!(lint.contains("clippy --locked -p fs-core "), "{lint}");
    assert!(test.contains("-p fs-core ") && test.ends_with("--lib"));
}

#[test]
fn an_integration_test_runs_if_it_has_changed_but_a_system_test_is_only_linted() {
    if !has_installed("python3", "python3") {
        return;
    }
    let model = commands("tests/model/tests/checks/main.rs");
    assert!(model[2].contains("--test=checks"), "{model:?}");
    let mount = commands("fs-node/tests/mount/main.rs");
    assert!(mount[1].contains("--test=system"), "{mount:?}");
    assert!(!mount[2].contains("--test=system"), "{mount:?}");
}

#[test]
fn a_path_outside_all_packages_is_a_usage_error() {
    if !has_installed("python3", "python3") {
        return;
    }
    for path in ["docs", "fs-node/src/missing.rs"] {
        assert_eq!(dry_run(path).status.code(), Some(2), "{path}");
    }
}
