//! Adds the commit to the version that the programs print, and marks a debug build.
//!
//! `GLOCKWORK_COMMIT` names the commit. Otherwise an optimized build asks git. A debug build does not, because then
//! every commit would compile all programs again.

use std::env;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=GLOCKWORK_COMMIT");
    let given = env::var("GLOCKWORK_COMMIT")
        .ok()
        .filter(|it| !it.is_empty());
    let suffix = given.or_else(checked_out).map(|it| format!(" ({it})"));
    let mut suffix = suffix.unwrap_or_default();
    if env::var("PROFILE").is_ok_and(|profile| profile != "release") {
        suffix += " (debug build)";
    }
    println!("cargo::rustc-env=GLOCKWORK_VERSION_SUFFIX={suffix}");
}

fn checked_out() -> Option<String> {
    // An unpacked archive may lie inside another project's repository.
    if env::var("PROFILE").ok()? != "release" || !Path::new("../../.git").exists() {
        return None;
    }
    // A commit changes HEAD's reflog, and a checkout also changes HEAD itself.
    for file in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--git-path", file])?;
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=8", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
