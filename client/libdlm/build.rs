//! Gives the library the name under which programs load it.

fn main() {
    let name = env!("CARGO_PKG_NAME").replace('-', "_");
    println!("cargo::rustc-cdylib-link-arg=-Wl,-soname,{name}.so.3");
    // Never unload the library: its callback thread may outlive a dlclose.
    println!("cargo::rustc-cdylib-link-arg=-Wl,-z,nodelete");
    // Only one of the two packages has the feature.
    println!("cargo::rustc-check-cfg=cfg(feature, values(\"threads\"))");
    println!("cargo::rerun-if-changed=Cargo.toml");
}
