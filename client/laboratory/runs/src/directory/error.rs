//! Errors in saving or loading the results of a *run* of `dlm workload`. A run's *document* is its JSON file, and a
//! *comparison* is a set of runs with different locking policies.

use std::io;
use std::path::PathBuf;

use thiserror::Error;

use crate::limits::DOCUMENT_BYTES_MAX;
use crate::run::FORMAT;

/// An error in saving or loading a run. The message names the file and the remedy.
#[derive(Debug, Error)]
pub enum DirectoryError {
    #[error("there are no runs to compare")]
    Nothing,
    #[error("cannot write {path}: {why}; free some space, or choose another directory for runs")]
    Write { path: PathBuf, why: io::Error },
    /// There are too many directories of that name.
    #[error("{path} exists, and so do {path}-2 and all up to {path}-{most}; move some of them away", path = path.display())]
    Taken {
        /// The name without a suffix.
        path: PathBuf,
        /// The highest suffix tried.
        most: u32,
    },
    #[error(
        "cannot read {path}: {why}; give a directory that a run or a comparison was written into"
    )]
    Read { path: PathBuf, why: io::Error },
    /// The directory contains neither a run nor a comparison.
    #[error(
        "{path} has neither run.json nor compare.json: give a directory that a run or a comparison was written into"
    )]
    NoRun { path: PathBuf },
    /// The document is too large to be a run.
    #[error(
        "{path} has {bytes} bytes, but a run has at most {DOCUMENT_BYTES_MAX}: it is damaged or not a run"
    )]
    Large { path: PathBuf, bytes: u64 },
    /// A newer version of the program wrote the document.
    #[error(
        "{path} has format {format}, and this program reads formats up to {FORMAT}: use a newer version"
    )]
    Newer { path: PathBuf, format: u64 },
    /// The document is malformed.
    #[error("{path} is not a saved run: {why}; it is damaged, or was written by something else")]
    Damaged { path: PathBuf, why: String },
}
