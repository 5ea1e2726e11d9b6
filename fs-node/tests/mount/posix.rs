//! The POSIX suite pjdfstest, whole. `pjdfstest.toml` explains what it skips.

use std::env;

use crate::stage::{Stage, has_program, run};

const SETTINGS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/mount/pjdfstest.toml");

#[test]
fn pjdfstest_passes() {
    if !has_program("pjdfstest", "pjdfstest") {
        return;
    }
    let Some(stage) = Stage::new() else { return };
    let mount = stage.mount("one", &["--allow-other", "-o", "suid,dev"]);
    // The cases for EROFS remount. FUSE's mount program cannot do that, so `-i` leaves it to the kernel.
    let script =
        r#"printf '#!/bin/sh\nexec %s -i "$@"' $(command -v mount) >mount; chmod +x mount"#;
    let outside = stage.path("");
    stage.sh(&outside, script);
    let path = format!("{}:{}", outside.display(), env::var("PATH").unwrap());
    let mut suite = stage.command("pjdfstest");
    suite.env("NO_COLOR", "1").args(["-c", SETTINGS]);
    suite.env("PATH", path).arg("--secondary-fs").arg(outside);
    let report = run(suite.arg("--path").arg(&mount.dir));
    println!("{report}");
    let passed = report.lines().filter(|line| line.ends_with(" ok")).count();
    assert!(passed >= 397, "only {passed} cases ran");
    stage.finish([mount]);
}
