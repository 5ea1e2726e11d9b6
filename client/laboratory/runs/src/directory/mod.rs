//! Saves and loads the results of `dlm workload`. Each run has its own directory. A *scenario* holds a run's settings
//! and fault schedule, and a *policy* is the way in which direct I/O takes its locks.
//!
//! ```text
//! runs/20261201-053000-ordered-cross-seed1/
//!   run.json       the document: all results as JSON
//!   report.txt     the human-readable report
//!   config.toml    a scenario that repeats this run, with all defaults filled in
//!   scenario.toml  the scenario as it was written, if there was one
//!   ops.svg latency.svg costs.svg
//!   deadlock.svg   the lock graph of a deadlock, if there was one
//!   trace.json     the timeline, in Chrome's trace-event format
//! runs/20261201-053000-compare-cross-seed1/
//!   compare.json   the list of the runs, in order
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
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use crate::config::Config;
use crate::exec::ExecRun;
use crate::humanize::date;
use crate::run::Run;
use crate::scenario::Scenario;

pub use error::DirectoryError;
pub use load::{load, load_exec};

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
    unfinished.write("", files::of_run(run, scenario))?;
    unfinished.finish(&directory_name(&run.config, &run.policy_name()))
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
    let first = runs.first().ok_or(DirectoryError::Nothing)?;
    let unfinished = Unfinished::begin(parent)?;
    let parts = part_names(runs);
    for (run, part) in runs.iter().zip(&parts) {
        unfinished.write(part, files::of_run(run, scenario))?;
    }
    unfinished.write("", files::of_comparison(runs, parts))?;
    unfinished.finish(&directory_name(&first.config, "compare"))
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
    unfinished.write("", files::of_exec(run, scenario))?;
    let policy = run.policy.as_ref().map(|name| format!("-{name}"));
    let (began, policy) = (timestamp(run.began_unix_s), policy.unwrap_or_default());
    unfinished.finish(&format!("{began}-exec{policy}"))
}

/// Returns a name like `20261201-053000-ordered-cross-seed1`.
fn directory_name(config: &Config, what: &str) -> String {
    format!(
        "{}-{what}-{}-seed{}",
        timestamp(config.began_unix_s),
        config.group,
        config.seed
    )
}

/// Returns the subdirectory name of each run: its policy, plus a number if an earlier run has the same policy.
fn part_names(runs: &[Run]) -> Vec<String> {
    let mut parts: Vec<String> = Vec::new();
    for run in runs {
        let name = run.config.policy.name();
        let taken = |part: &String| parts.contains(part);
        let numbered = (2..).map(|number| format!("{name}-{number}"));
        let free = std::iter::once(name.to_owned())
            .chain(numbered)
            .find(|part| !taken(part));
        parts.extend(free);
    }
    parts
}

fn timestamp(unix_s: u64) -> String {
    let date = date(unix_s).replace(['-', ':', 'Z'], "");
    date.replace('T', "-")
}

/// The maximum number of numeric suffixes that are tried for one directory name.
const SAME_NAME_MAX: u32 = 1_000;

/// A run's directory under its temporary name. Dropping it before it is finished deletes it.
struct Unfinished<'p> {
    parent: &'p Path,
    path: PathBuf,
}

impl<'p> Unfinished<'p> {
    fn begin(parent: &'p Path) -> Result<Self, DirectoryError> {
        fs::create_dir_all(parent).map_err(|why| write_error(parent, why))?;
        let name = |number: u32| format!(".unfinished-{}-{number}", std::process::id());
        for number in 0..SAME_NAME_MAX {
            let path = parent.join(name(number));
            match fs::create_dir(&path) {
                Ok(()) => return Ok(Self { parent, path }),
                // The temporary name belongs to another thread, or to a killed process that had the same id.
                Err(why) if why.kind() == ErrorKind::AlreadyExists => {}
                Err(why) => return Err(write_error(&path, why)),
            }
        }
        Err(taken(parent.join(name(0))))
    }

    /// Writes and syncs files in a subdirectory, or at the top if `directory` is empty.
    fn write(&self, directory: &str, files: Vec<files::Named>) -> Result<(), DirectoryError> {
        let directory = self.path.join(directory);
        fs::create_dir_all(&directory).map_err(|why| write_error(&directory, why))?;
        for (name, text) in files {
            let path = directory.join(name);
            let write = || -> io::Result<()> {
                let mut file = File::create_new(&path)?;
                file.write_all(text.as_bytes())?;
                file.sync_all()
            };
            write().map_err(|why| write_error(&path, why))?;
        }
        Ok(())
    }

    /// Renames the directory to `name`, plus a number if that is taken, and returns the new path.
    fn finish(self, name: &str) -> Result<PathBuf, DirectoryError> {
        let first = self.parent.join(name);
        for number in 1..=SAME_NAME_MAX {
            let path = match number {
                1 => first.clone(),
                number => self.parent.join(format!("{name}-{number}")),
            };
            // A rename replaces only an empty directory, and a saved run's is never empty.
            match fs::rename(&self.path, &path) {
                Ok(()) => {
                    // The run is saved. A failure to make the rename durable is not worth an error.
                    let _ = File::open(self.parent).and_then(|parent| parent.sync_all());
                    return Ok(path);
                }
                Err(why) if is_taken(&why) => {}
                Err(why) => return Err(write_error(&path, why)),
            }
        }
        Err(taken(first))
    }
}

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        // After `finish`, this path no longer exists.
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// Returns whether a rename failed because a file or directory has the new name.
fn is_taken(why: &io::Error) -> bool {
    matches!(
        why.kind(),
        ErrorKind::AlreadyExists | ErrorKind::DirectoryNotEmpty | ErrorKind::NotADirectory
    )
}

fn taken(path: PathBuf) -> DirectoryError {
    let most = SAME_NAME_MAX;
    DirectoryError::Taken { path, most }
}

fn write_error(path: &Path, why: io::Error) -> DirectoryError {
    let path = path.to_owned();
    DirectoryError::Write { path, why }
}
