//! Builds the workspace's programs from the current sources, and finds them for the tests that start them.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// Cargo's arguments for what users get.
const PRODUCT: [&str; 5] = [
    "--lib",
    "--bin=dlm",
    "--bin=dlm-server",
    "--bin=fs-node",
    "--bin=glockwork-demo",
];
/// Cargo's arguments for the programs that only system tests start.
const TOOLS: [&str; 3] = ["--bin=compare-locks", "--bin=election", "--bin=failover"];

/// Returns the path of one of our programs. The first call has cargo bring it up to date, unless the variable
/// `GLOCKWORK_PROGRAMS` names a directory to take it from.
///
/// # Panics
/// If it does not compile, or that directory lacks the program.
#[must_use]
pub fn program(name: &str) -> PathBuf {
    static WITH_PRODUCT: OnceLock<PathBuf> = OnceLock::new();
    static WITH_TOOLS: OnceLock<PathBuf> = OnceLock::new();
    let (directory, targets) = match TOOLS.contains(&format!("--bin={name}").as_str()) {
        true => (&WITH_TOOLS, &TOOLS[..]),
        false => (&WITH_PRODUCT, &PRODUCT[..]),
    };
    let given = || env::var_os("GLOCKWORK_PROGRAMS").map(PathBuf::from);
    let path = directory.get_or_init(|| given().unwrap_or_else(|| build(targets)));
    let path = path.join(name);
    let found = path.canonicalize();
    found.unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Builds the targets with this process's profile, and returns their directory.
fn build(targets: &[&str]) -> PathBuf {
    let this = env::current_exe().expect("this program");
    // A test is in target/PROFILE/deps, a program in target/PROFILE.
    let mut above = this.ancestors().skip(1);
    let directory = above.find(|above| !above.ends_with("deps"));
    let directory: &Path = directory.expect("a profile's directory");
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--quiet", "--workspace", "--profile"]);
    match directory.file_name().expect("a profile") {
        name if name == "debug" => cargo.arg("dev"),
        name => cargo.arg(name),
    };
    cargo.args(targets);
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
