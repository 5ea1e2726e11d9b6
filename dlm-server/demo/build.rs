//! Tells the shared source to leave out the data directory, the HTTP ports and the export of spans.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-cfg=demo");
}
