//! Records the compiler's version, because the benchmark's instruction counts are comparable only for one compiler.

use std::process::Command;

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    let compiler = std::env::var_os("RUSTC").expect("cargo sets RUSTC");
    let said = Command::new(compiler).arg("--version").output();
    let said = said.expect("the compiler runs").stdout;
    let version = String::from_utf8_lossy(&said);
    println!("cargo:rustc-env=GLOCKWORK_COMPILER={}", version.trim());
}
