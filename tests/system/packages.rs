//! Builds the Debian packages and checks their contents. Only the tests in `tests/guest/manual` install them.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use glockwork_testing::needs::has_installed;
use glockwork_testing::output::succeeded;
use glockwork_testing::programs::program;
use glockwork_testing::repository;

/// Each package, its program, and some of its other files.
const PACKAGES: [(&str, &str, &str); 3] = [
    (
        "server",
        "dlm-server",
        "etc/glockwork/dlm-server.toml usr/lib/sysusers.d/glockwork-server.conf",
    ),
    (
        "node",
        "fs-node",
        "usr/sbin/mount.fuse.glockwork usr/sbin/umount.fuse.glockwork usr/sbin/mount.fuseblk.glockwork \
         usr/sbin/umount.fuseblk.glockwork usr/share/man/man1/fs-node-mount.1.gz",
    ),
    (
        "client",
        "dlm",
        "etc/glockwork/agent.conf usr/lib/glockwork/libdlm.so.3 usr/lib/glockwork/libdlm_lt.so.3 \
         usr/share/man/man1/dlm-fault-partition.1.gz",
    ),
];

fn sh(directory: &Path, script: &str) -> String {
    let mut shell = Command::new("sh");
    shell.args(["-ec", script]).current_dir(directory);
    let output = shell.env("DEPLOY", repository("deploy")).output().unwrap();
    succeeded(&output)
}

#[test]
fn the_packages_have_their_programs_and_all_units() {
    if !has_installed("debhelper", "dh") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let here = directory.path();
    for (_, name, _) in PACKAGES {
        symlink(program(name), here.join(name)).unwrap();
    }
    for name in ["libdlm.so", "libdlm_lt.so"] {
        let built = env::current_exe().unwrap().with_file_name(name);
        symlink(built, here.join(name)).unwrap();
    }
    sh(
        here,
        r#"DPKG_DEB_COMPRESSOR_TYPE=none "$DEPLOY/packages" --from . out"#,
    );
    let mut all = Vec::new();
    for (package, name, others) in PACKAGES {
        let unpack = format!("dpkg-deb --raw-extract out/glockwork-{package}_*.deb {package}");
        sh(here, &unpack);
        let root = here.join(package);
        let files = format!(
            "usr/bin/{name} usr/share/man/man1/{name}.1.gz usr/share/bash-completion/completions/{name} {others}"
        );
        for file in files.split(' ') {
            assert!(root.join(file).is_file(), "{package} lacks {file}");
        }
        // Other packages must not come to depend on our libdlm.
        assert!(!root.join("DEBIAN/shlibs").exists());
        let listed = sh(&root, "find . -path ./DEBIAN -prune -o ! -type d -print");
        for file in listed.lines() {
            assert!(!all.contains(&file.to_owned()), "two packages have {file}");
            all.push(file.to_owned());
        }
    }
    for entry in fs::read_dir(repository("deploy/systemd")).unwrap() {
        let name = format!("/{}", entry.unwrap().file_name().display());
        let is_packed = all.iter().any(|file| file.ends_with(&name));
        assert!(is_packed || name == "/install-agent", "none has {name}");
    }
    let check = "usr/bin/dlm-server --config etc/glockwork/dlm-server.toml --check";
    let settings = sh(&here.join("server"), check);
    for line in [
        "listen = \"127.0.0.1:7170\"",
        "data = \"/var/lib/glockwork\"",
    ] {
        assert!(settings.contains(&format!("\n{line}")), "{settings}");
    }
}
