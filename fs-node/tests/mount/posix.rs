//! Runs the POSIX conformance suite pjdfstest, version 0.2.2, on a mount.
//!
//! It skips one of its 398 cases, `link::link_count_max`: the C library derives `LINK_MAX` from the filesystem's type,
//! and knows none for FUSE.

use std::collections::BTreeSet;
use std::{env, fs};

use glockwork_testing::needs::has_installed;

use crate::stage::{Stage, run};

/// The suite's settings. It needs two unprivileged users, and gets two that exist on every Debian system. It sleeps for
/// `naptime` seconds between changes whose timestamps must differ.
const SETTINGS: &str = r#"
features = { posix_fallocate = {}, rename_ctime = {}, utime_now = {}, utimensat = {} }
dummy_auth.entries = [["daemon", "daemon"], ["bin", "bin"]]
settings.naptime = 0.02
"#;

/// Writes a wrapper script for the suite's calls of `mount`. It adds `-i`, so that a remount goes straight to the
/// kernel and not to FUSE's mount helper.
const MOUNT: &str =
    r#"printf '#!/bin/sh\nexec %s -i "$@"' $(command -v mount) >mount; chmod +x mount"#;

#[test]
fn pjdfstest_passes() {
    if !has_installed("pjdfstest", "pjdfstest") {
        return;
    }
    let Some(stage) = Stage::new() else { return };
    let mount = stage.mount("one", &["--allow-other", "-o", "suid,dev"]);
    let outside = stage.path("");
    stage.sh(&outside, MOUNT);
    let path = format!("{}:{}", outside.display(), env::var("PATH").unwrap());
    let mut passed = BTreeSet::new();
    // The cases that remount run apart, because others leave files open.
    for (cases, remounts) in [("erofs", true), ("", false)] {
        let settings = format!("{SETTINGS}settings.allow_remount = {remounts}");
        fs::write(stage.path("settings"), settings).unwrap();
        let mut suite = stage.command("pjdfstest");
        suite.env("NO_COLOR", "1").env("PATH", &path);
        suite.args([cases, "-c", "settings", "--secondary-fs"]);
        let report = run(suite.arg(&outside).arg("--path").arg(&mount.dir));
        let good = report.lines().filter(|line| line.ends_with(" ok"));
        passed.extend(good.map(String::from));
    }
    assert!(passed.len() >= 397, "only {} cases ran", passed.len());
    stage.finish([mount]);
}
