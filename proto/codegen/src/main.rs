//! Compiles the .proto files into `proto/generated/`. It does not depend on the generated code, and so builds even if
//! that is stale or missing. With `--check`, it only compares.
//!
//! The result is in the repository, so that a program that takes locks does not have to build a protobuf compiler.

use std::collections::BTreeMap;
use std::error::Error;
use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;
use std::{env, fs, io};

use tonic_prost_build::manual::{Builder, Method, Service};

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../proto");
const GENERATED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../generated");

const ONLY_WITH_GRPC: &str = r#"#[cfg(feature = "grpc")]"#;

/// The services of a lock server.
const SERVER: [&str; 16] = [
    "lock.proto",
    "link.proto",
    "inspect.proto",
    "cluster.proto",
    "peer.proto",
    "founding.proto",
    "fault.proto",
    "rights.proto",
    "silence.proto",
    "backup.proto",
    "waits.proto",
    "election.proto",
    "volumes.proto",
    "replays.proto",
    "failures.proto",
    "fence_checks.proto",
];
/// The services of a filesystem node.
const NODE: [&str; 2] = ["node.proto", "diagnostics.proto"];
/// The services of the container fencer.
const FENCE: [&str; 1] = ["fence.proto"];
/// The services of a machine's agent.
const AGENT: [&str; 1] = ["hold.proto"];

fn main() -> ExitCode {
    let done = match &Vec::from_iter(env::args_os().skip(1))[..] {
        [] => generate(Path::new(GENERATED)),
        [flag] if flag == "--check" => check(),
        _ => {
            eprintln!(
                "codegen: give no argument to write proto/generated, or --check to compare it"
            );
            return ExitCode::from(2);
        }
    };
    match done {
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
        // prost derives these only for messages without repeated messages.
        .type_attribute(".glockwork.v1.ServerReport", "#[derive(Eq, Hash)]")
        .client_mod_attribute(".", ONLY_WITH_GRPC)
        .server_mod_attribute(".", ONLY_WITH_GRPC)
        .compile_fds(all)?;
    Builder::new().out_dir(out).compile(&[link()]);
    Ok(())
}

/// Fails if a generated file differs from what its sources give.
fn check() -> Result<(), Box<dyn Error>> {
    let directory = tempfile::tempdir()?;
    generate(directory.path())?;
    let (fresh, kept) = (files(directory.path())?, files(Path::new(GENERATED))?);
    let mut names = fresh.keys().chain(kept.keys());
    match names.find(|&name| fresh.get(name) != kept.get(name)) {
        Some(name) => Err(format!(
            "proto/generated/{} is stale; run: cargo run --bin codegen",
            name.display()
        )
        .into()),
        None => Ok(()),
    }
}

fn files(directory: &Path) -> io::Result<BTreeMap<OsString, Vec<u8>>> {
    let read = |entry: fs::DirEntry| Ok((entry.file_name(), fs::read(entry.path())?));
    fs::read_dir(directory)?.map(|entry| read(entry?)).collect()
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
