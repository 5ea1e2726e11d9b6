//! Saves and loads runs. Each run has its own directory.
//!
//! ```text
//! runs/20261201-053000-ordered-cross-seed1/
//!   run.json       the document
//!   report.txt     what it says to people
//!   config.toml    a scenario that is this run again, with everything that was left open filled in
//!   scenario.toml  the scenario as it was written, where there was one
//!   ops.svg latency.svg costs.svg, and each as .png
//! runs/20261201-053000-compare-cross-seed1/
//!   compare.json   which runs, in their order
//!   report.txt and pictures, as above
//!   block/ nofault/ try-cycle/ ordered/    each as above
//! runs/20261201-053000-exec/
//!   exec.json      the document of a run of the user's program
//!   report.txt and scenario.toml, as above
//! ```
//!
//! A directory is written under a temporary name that begins with a dot, and renamed when it is complete, so an
//! interruption leaves no partial document. If the final name is taken, a number is appended.

mod error;
mod files;
mod load;
mod names;
#[cfg(test)]
mod tests;
mod unfinished;

use std::path::{Path, PathBuf};

pub use error::DirectoryError;
pub use load::{load, load_exec};

use crate::exec::ExecRun;
use crate::run::Run;
use crate::scenario::Scenario;
use unfinished::Unfinished;

/// Writes a run into a new directory in `parent`, and returns its path. Creates `parent` if it is missing. `scenario`
/// is the scenario that drove the run.
///
/// # Errors
/// [`DirectoryError`] if a file or directory cannot be written. There is no new directory then.
pub fn save(
    parent: &Path,
    run: &Run,
    scenario: Option<&Scenario>,
) -> Result<PathBuf, DirectoryError> {
    let unfinished = Unfinished::begin(parent)?;
    for (name, data) in files::of_run(run, scenario) {
        unfinished.write(Path::new(&name), &data)?;
    }
    unfinished.finish(&names::run_name(run))
}

/// Writes runs that differ in their policy into one new directory in `parent`, and returns its path. Each run gets a
/// subdirectory, and one report compares them all. `scenario` is the scenario that drove each run.
///
/// # Errors
/// [`DirectoryError`] if `runs` is empty, or a file or directory cannot be written. There is no new directory then.
pub fn save_comparison(
    parent: &Path,
    runs: &[Run],
    scenario: Option<&Scenario>,
) -> Result<PathBuf, DirectoryError> {
    let Some(first) = runs.first() else {
        return Err(DirectoryError::Nothing);
    };
    let unfinished = Unfinished::begin(parent)?;
    let parts = names::part_names(runs);
    for (run, part) in runs.iter().zip(&parts) {
        for (name, data) in files::of_run(run, scenario) {
            unfinished.write(&Path::new(part).join(name), &data)?;
        }
    }
    for (name, data) in files::of_comparison(runs, &parts) {
        unfinished.write(Path::new(&name), &data)?;
    }
    unfinished.finish(&names::comparison_name(first))
}

/// Writes a run of the user's program like [`save`].
///
/// # Errors
/// [`DirectoryError`] if a file cannot be written. There is no new directory then.
pub fn save_exec(
    parent: &Path,
    run: &ExecRun,
    scenario: Option<&Scenario>,
) -> Result<PathBuf, DirectoryError> {
    let unfinished = Unfinished::begin(parent)?;
    for (name, data) in files::of_exec(run, scenario) {
        unfinished.write(Path::new(&name), &data)?;
    }
    unfinished.finish(&format!("{}-exec", names::stamp(run.began_unix_s)))
}
