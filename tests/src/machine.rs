//! Checks for the machine features that tests need. If one is missing, the test prints a prominent notice and is
//! skipped, or fails if `GLOCKWORK_REQUIRE` names the feature.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns whether userfaultfd is available. A test that gets `false` returns.
///
/// # Panics
/// If it is unavailable and `GLOCKWORK_REQUIRE` names `uffd`.
#[must_use]
pub fn has_userfaultfd() -> bool {
    match fs_node::userfaultfd_available() {
        Ok(()) => true,
        Err(error) => missing("uffd", &error.to_string()),
    }
}

/// Returns whether `mkfs.gfs2` and `fsck.gfs2` can be run. A test that gets `false` returns.
///
/// # Panics
/// If they cannot and `GLOCKWORK_REQUIRE` names `gfs2-utils`.
#[must_use]
pub fn has_gfs2_utils() -> bool {
    let fails = |tool: &&str| Command::new(tool).arg("-V").output().is_err();
    match ["mkfs.gfs2", "fsck.gfs2"].into_iter().find(fails) {
        None => true,
        Some(tool) => missing("gfs2-utils", &format!("{tool} cannot be run")),
    }
}

/// Returns whether `strace` can attach to a process that it did not start. A test that gets `false` returns.
///
/// # Panics
/// If it cannot and `GLOCKWORK_REQUIRE` names `strace`.
#[must_use]
pub fn has_strace() -> bool {
    match Command::new("sh").args(["-c", "strace -p $$ & while kill -0 $! && grep -q '^TracerPid:.0' /proc/$$/status; do :; done"]).output() {
        Ok(said) if String::from_utf8_lossy(&said.stderr).contains("attached") => true,
        Ok(said) => missing("strace", &String::from_utf8_lossy(&said.stderr)),
        Err(error) => missing("strace", &error.to_string()),
    }
}

/// Returns whether network namespaces can be made and connected. A test that gets `false` returns.
///
/// # Panics
/// If they cannot and `GLOCKWORK_REQUIRE` names `netns`.
#[must_use]
pub fn has_netns() -> bool {
    let script = "ip link add type veth && ip address add fe80::1/64 dev veth0";
    match Command::new("unshare")
        .args(["-n", "sh", "-c", script])
        .output()
    {
        Ok(said) if said.status.success() => true,
        Ok(said) => missing("netns", &String::from_utf8_lossy(&said.stderr)),
        Err(error) => missing("netns", &error.to_string()),
    }
}

/// Returns whether Debian's `chromium` can be run. A test that gets `false` returns.
///
/// # Panics
/// If it cannot and `GLOCKWORK_REQUIRE` names `chromium`.
#[must_use]
pub fn has_chromium() -> bool {
    match Command::new("chromium").arg("--version").output() {
        Ok(said) if said.status.success() => true,
        Ok(said) => missing("chromium", &String::from_utf8_lossy(&said.stderr)),
        Err(error) => missing("chromium", &error.to_string()),
    }
}

/// Returns whether a Docker engine is running and Compose is installed. A test that gets `false` returns.
///
/// # Panics
/// If either is missing and `GLOCKWORK_REQUIRE` names `docker`.
#[must_use]
pub fn has_docker() -> bool {
    let works =
        |program: &str, arguments: &[&str]| match Command::new(program).args(arguments).output() {
            Ok(said) if said.status.success() => Ok(()),
            Ok(said) => Err(String::from_utf8_lossy(&said.stderr).into_owned()),
            Err(error) => Err(format!("{program}: {error}")),
        };
    let compose = || {
        works("docker", &["compose", "version"]).or_else(|_| works("docker-compose", &["version"]))
    };
    match works("docker", &["info"]).and_then(|()| compose()) {
        Ok(()) => true,
        Err(why) => missing("docker", &why),
    }
}

/// A small tmpfs that is quick to fill. It is unmounted on drop.
#[derive(Debug)]
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Creates `dir` and mounts a disk of `size_kib` KiB on it. Only root may mount; a test that gets `None` returns.
    ///
    /// # Panics
    /// If mounting fails and `GLOCKWORK_REQUIRE` names `mount`.
    #[must_use]
    pub fn at(dir: &Path, size_kib: u32) -> Option<Self> {
        fs::create_dir_all(dir).expect("a directory");
        let mut mount = Command::new("mount");
        mount.args([
            "-t",
            "tmpfs",
            "-o",
            &format!("size={size_kib}k"),
            "glockwork",
        ]);
        let why = match mount.arg(dir).output() {
            Ok(done) if done.status.success() => return Some(Self(dir.to_owned())),
            Ok(done) => String::from_utf8_lossy(&done.stderr).into_owned(),
            Err(error) => error.to_string(),
        };
        missing("mount", &why);
        None
    }

    /// Fills the disk to the last page.
    ///
    /// # Panics
    /// If the file that fills it cannot be created.
    pub fn fill(&self) {
        let mut ballast = fs::File::create(self.ballast()).expect("a file");
        let page = [0; 4096];
        while ballast.write_all(&page).is_ok() {}
    }

    /// Removes the file that fills the disk.
    ///
    /// # Panics
    /// If it was not filled.
    pub fn make_room(&self) {
        fs::remove_file(self.ballast()).expect("the file that filled it");
    }

    fn ballast(&self) -> PathBuf {
        self.0.join("ballast")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily: a process that still has a file open there keeps it.
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

/// Returns whether the shell command `probe` succeeds. A test that gets `false` returns.
///
/// # Panics
/// If it fails and `GLOCKWORK_REQUIRE` names `feature`.
#[must_use]
pub fn has_program(feature: &str, probe: &str) -> bool {
    let output = Command::new("sh").args(["-c", probe]).output();
    output.is_ok_and(|output| output.status.success())
        || missing(feature, &format!("`{probe}` fails"))
}

/// Reports that `what` is missing and returns `false`. Panics if it is required.
fn missing(what: &str, why: &str) -> bool {
    let required = std::env::var("GLOCKWORK_REQUIRE").unwrap_or_default();
    let is_required = required.split(',').any(|name| name.trim() == what);
    assert!(
        !is_required,
        "GLOCKWORK_REQUIRE names {what}, and it is missing: {why}"
    );
    // Write to stderr directly, because the test harness hides what a passing test prints.
    let _ = writeln!(
        std::io::stderr(),
        "\n*** SKIPPED, {what} is missing: {why}\n"
    );
    false
}
