//! Builds the workspace's programs from the current sources, and finds them for the tests that start them.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// The programs that tests start.
const NAMES: [&str; 4] = ["dlm", "dlm-server", "failover", "fs-node"];

/// Returns the path of one of our programs. The first call has cargo bring them up to date, unless the variable
/// `GLOCKWORK_PROGRAMS` names a directory to take them from.
///
/// # Panics
/// If they do not compile, or that directory lacks the program.
#[must_use]
pub fn program(name: &str) -> PathBuf {
    static DIRECTORY: OnceLock<PathBuf> = OnceLock::new();
    let given = || env::var_os("GLOCKWORK_PROGRAMS").map(PathBuf::from);
    let path = DIRECTORY.get_or_init(|| given().unwrap_or_else(build));
    let path = path.join(name);
    let found = path.canonicalize();
    found.unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Builds the programs with this process's profile, and returns their directory.
fn build() -> PathBuf {
    let this = env::current_exe().expect("this program");
    // A test is in target/PROFILE/deps, a program in target/PROFILE.
    let mut above = this.ancestors().skip(1);
    let directory = above.find(|above| !above.ends_with("deps"));
    let directory: &Path = directory.expect("a profile's directory");
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--quiet", "--workspace", "--lib", "--profile"]);
    match directory.file_name().expect("a profile") {
        name if name == "debug" => cargo.arg("dev"),
        name => cargo.arg(name),
    };
    cargo.args(NAMES.map(|name| format!("--bin={name}")));
    cargo.arg("--target-dir");
    cargo.arg(directory.parent().expect("the target directory"));
    // Cargo sets these for a test. The build script of ring watches them, so nearly everything would be compiled again.
    for (name, _) in env::vars_os() {
        let is_cargos = |start: &[u8]| name.as_encoded_bytes().starts_with(start);
        if is_cargos(b"CARGO_PKG_") || is_cargos(b"CARGO_MANIFEST_") || name == "OUT_DIR" {
            cargo.env_remove(name);
        }
    }
    let status = cargo.current_dir(crate::repository("")).status();
    let status = status.expect("cargo runs");
    assert!(status.success(), "the programs do not compile: {status}");
    directory.to_owned()
}
