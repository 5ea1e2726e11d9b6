//! The build script of `libdlm.so.3` and `libdlm_lt.so.3`. It sets the soname under which C programs load each.

fn main() {
    let name = env!("CARGO_PKG_NAME").replace('-', "_");
    println!("cargo::rustc-cdylib-link-arg=-Wl,-soname,{name}.so.3");
    // Never unload the library: its callback thread may outlive a dlclose.
    println!("cargo::rustc-cdylib-link-arg=-Wl,-z,nodelete");
    // Two packages share this script and the source, and only `libdlm` declares the feature `threads`.
    println!("cargo::rustc-check-cfg=cfg(feature, values(\"threads\"))");
    println!("cargo::rerun-if-changed=Cargo.toml");
}
