//! A reference page, its location, and the errors that generating it can cause.

use std::io;

use thiserror::Error;

/// The command that regenerates the pages.
pub const COMMAND: &str = "cargo run --bin reference";

/// The pages' directory, relative to the repository's root.
pub const DIRECTORY: &str = "docs/reference";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The page's file name.
    pub name: String,
    pub text: String,
}

/// A failure to generate, read or write the pages.
#[derive(Debug, Error)]
pub enum ReferenceError {
    /// A program did not print its help.
    #[error("{command} does not print its help: {why}; `cargo build --bins` builds the programs")]
    Help {
        /// The program and its arguments.
        command: String,
        why: String,
    },
    /// The descriptors cannot be read, or lack something.
    #[error("the descriptors of the .proto files: {0}")]
    Descriptors(String),
    /// A service is missing from the list in `grpc.rs`.
    #[error(
        "service {0} is not in the list of services in tests/src/reference/grpc.rs; say there who it is for"
    )]
    UnknownService(String),
    /// A page cannot be read or written.
    #[error("{path}: {source}")]
    File {
        /// Relative to the repository's root.
        path: String,
        source: io::Error,
    },
}
