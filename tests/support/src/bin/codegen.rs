//! Compiles the .proto files into `proto/generated/`. This program is in the test support package, because that package
//! does not depend on the generated code, and so builds even if that code is stale or missing.
//!
//! The result is in the repository, so that a program that takes locks does not have to build a protobuf compiler.

use std::error::Error;
use std::fs;
use std::path::Path;
use std::process::ExitCode;

use tonic_prost_build::manual::{Builder, Method, Service};

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../proto/proto");
const GENERATED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../proto/generated");

const ONLY_WITH_GRPC: &str = r#"#[cfg(feature = "grpc")]"#;

/// The services of a lock server.
const SERVER: [&str; 9] = [
    "lock.proto",
    "link.proto",
    "inspect.proto",
    "cluster.proto",
    "peer.proto",
    "founding.proto",
    "fault.proto",
    "rights.proto",
    "silence.proto",
];
/// The services of a filesystem node.
const NODE: [&str; 1] = ["node.proto"];
/// The services of the container fencer.
const FENCE: [&str; 1] = ["fence.proto"];
/// The services of a machine's agent.
const AGENT: [&str; 1] = ["hold.proto"];

fn main() -> ExitCode {
    if std::env::args_os().len() > 1 {
        eprintln!("codegen: run it without arguments to compile proto/proto into proto/generated");
        return ExitCode::from(2);
    }
    match generate(Path::new(GENERATED)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Only the debug form of protox's errors has the file and the line.
            eprintln!("codegen: {error:?}");
            ExitCode::FAILURE
        }
    }
}

fn generate(out: &Path) -> Result<(), Box<dyn Error>> {
    // Compile everything first, so that a mistake in one file changes nothing.
    let all = SERVER.iter().chain(&NODE).chain(&FENCE).chain(&AGENT);
    let all = protox::compile(all, [SOURCES])?;
    // Each program's reflection describes only its own services.
    for (name, files) in [
        ("server.bin", &SERVER[..]),
        ("node.bin", &NODE),
        ("fence.bin", &FENCE),
        ("agent.bin", &AGENT),
    ] {
        let described = protox::compile(files, [SOURCES])?;
        fs::write(out.join(name), prost::Message::encode_to_vec(&described))?;
    }

    tonic_prost_build::configure()
        .out_dir(out)
        // Names are `Bytes`: a slice of the frame's own buffer, without an allocation for each.
        .bytes(".")
        .client_mod_attribute(".", ONLY_WITH_GRPC)
        .server_mod_attribute(".", ONLY_WITH_GRPC)
        .compile_fds(all)?;
    Builder::new().out_dir(out).compile(&[link()]);
    Ok(())
}

/// Redefines the service for session streams, with frame types that bypass the generated messages.
fn link() -> Service {
    let stream = Method::builder()
        .name("stream")
        .route_name("Stream")
        .input_type("crate::link::ToServerFrame")
        .output_type("crate::link::FromServerFrame")
        .codec_path("crate::frames::FrameCodec")
        .client_streaming()
        .server_streaming()
        .build();
    Service::builder()
        .package("glockwork.v1")
        .name("Link")
        .method(stream)
        .build()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ffi::OsString;

    use super::*;

    fn files(folder: &Path) -> BTreeMap<OsString, Vec<u8>> {
        let entries = fs::read_dir(folder).unwrap().map(Result::unwrap);
        entries
            .map(|entry| (entry.file_name(), fs::read(entry.path()).unwrap()))
            .collect()
    }

    #[test]
    fn the_generated_files_match_their_sources() {
        let fresh = tempfile::tempdir().unwrap();
        generate(fresh.path()).unwrap();
        let [fresh, kept] = [fresh.path(), Path::new(GENERATED)].map(files);
        for name in fresh.keys().chain(kept.keys()) {
            assert!(
                fresh.get(name) == kept.get(name),
                "proto/generated/{} is stale; run: cargo run --bin codegen",
                name.display()
            );
        }
    }
}
