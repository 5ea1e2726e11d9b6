//! Loads the saved results of `dlm workload`: the JSON *document* of one run, or the documents of a *comparison* (a set
//! of runs with different locking policies).

use std::fs::{self, File};
use std::io::Read;
use std::path::{Component, Path};

use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::DirectoryError;
use super::files::{COMPARISON, EXEC, Parts, RUN};
use crate::exec::ExecRun;
use crate::limits::DOCUMENT_BYTES_MAX;
use crate::run::{FORMAT, Run};

/// Reads a saved directory: one run, or the runs of a comparison in order. `path` may also be a run's document.
///
/// # Errors
/// [`DirectoryError`] if the document is missing or unreadable, or is not a valid run document.
pub fn load(path: &Path) -> Result<Vec<Run>, DirectoryError> {
    let metadata = fs::metadata(path).map_err(|why| read_error(path, why))?;
    if metadata.is_file() {
        return Ok(vec![document(path)?]);
    }
    let (run, comparison) = (path.join(RUN), path.join(COMPARISON));
    if run.exists() {
        return Ok(vec![document(&run)?]);
    }
    if !comparison.exists() {
        let path = path.to_owned();
        return Err(DirectoryError::NoRun { path });
    }
    let parts: Parts = document(&comparison)?;
    let load = |part: &String| {
        let mut components = Path::new(part).components();
        let inside = matches!(
            (components.next(), components.next()),
            (Some(Component::Normal(_)), None)
        );
        if inside {
            document(&path.join(part).join(RUN))
        } else {
            let why = format!("`{part}` is not a directory beside it");
            Err(damaged(&comparison, why))
        }
    };
    parts.runs.iter().map(load).collect()
}

/// Reads a run of the user's program from its directory or its document. Returns `None` if `path` is neither.
///
/// # Errors
/// [`DirectoryError`] if the document is unreadable or damaged.
pub fn load_exec(path: &Path) -> Result<Option<ExecRun>, DirectoryError> {
    let file = if path.ends_with(EXEC) {
        path.to_owned()
    } else {
        path.join(EXEC)
    };
    file.exists().then(|| document(&file)).transpose()
}

fn document<T: DeserializeOwned>(path: &Path) -> Result<T, DirectoryError> {
    let text = text(path)?;
    /// The field that every format version has.
    #[derive(Deserialize)]
    struct Format {
        format: u64,
    }
    let wrong = |error: serde_json::Error| damaged(path, error.to_string());
    let Format { format } = serde_json::from_str(&text).map_err(wrong)?;
    if format > u64::from(FORMAT) {
        let path = path.to_owned();
        return Err(DirectoryError::Newer { path, format });
    }
    serde_json::from_str(&text).map_err(wrong)
}

fn text(path: &Path) -> Result<String, DirectoryError> {
    let read = || -> std::io::Result<Result<String, u64>> {
        let file = File::open(path)?;
        let bytes = file.metadata()?.len();
        if bytes > DOCUMENT_BYTES_MAX {
            return Ok(Err(bytes));
        }
        let mut text = String::new();
        // The file may have grown since the size check.
        file.take(DOCUMENT_BYTES_MAX).read_to_string(&mut text)?;
        Ok(Ok(text))
    };
    let large = |bytes: u64| DirectoryError::Large {
        path: path.to_owned(),
        bytes,
    };
    read().map_err(|why| read_error(path, why))?.map_err(large)
}

fn read_error(path: &Path, why: std::io::Error) -> DirectoryError {
    let path = path.to_owned();
    DirectoryError::Read { path, why }
}

fn damaged(path: &Path, why: String) -> DirectoryError {
    let path = path.to_owned();
    DirectoryError::Damaged { path, why }
}
