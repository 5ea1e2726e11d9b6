//! Writes the result of a `dlm` subcommand to a file or to standard output.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use atomic_write_file::AtomicWriteFile;
use clap::Args;
use dlm_core::visible;
use serde::Serialize;

use crate::error::CommandError;

// The arguments of a subcommand whose only option is `--json`. clap would show a doc comment here in the help.
#[derive(Debug, Args)]
pub(crate) struct JsonFlag {
    /// Print one JSON document.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Writes to the file, or to standard output if `to` is `None`. A broken pipe is returned like any other error; `main`
/// does not print it.
pub(crate) fn write(to: Option<&Path>, text: &str) -> Result<(), CommandError> {
    let mut output = Output::open(to)?;
    output.text(text)?;
    output.flush()
}

/// Prints `document` with `--json`, and `text` otherwise.
pub(crate) fn report(
    is_json: bool,
    document: &impl Serialize,
    text: impl FnOnce() -> String,
) -> Result<(), CommandError> {
    write(None, &if is_json { json(document) } else { text() })
}

/// Writes like [`write()`], but atomically: a reader of the file sees all of the old text or all of the new.
pub(crate) fn replace(path: &Path, text: &str) -> Result<(), CommandError> {
    let text = &*visible(text);
    let failed = |source| CommandError::File {
        path: path.into(),
        source,
    };
    // Write to a device directly; a rename would replace it with a regular file.
    if fs::metadata(path).is_ok_and(|there| !there.is_file()) {
        return fs::write(path, text).map_err(failed);
    }
    let mut file = AtomicWriteFile::open(path).map_err(failed)?;
    file.write_all(text.as_bytes()).map_err(failed)?;
    file.commit().map_err(failed)
}

/// Formats `document` as pretty-printed JSON with a final newline.
pub(crate) fn json(document: &impl Serialize) -> String {
    let text = serde_json::to_string_pretty(document);
    text.expect("numbers and strings are always JSON") + "\n"
}

/// A result that is written incrementally, because a listing may not fit in memory.
pub(crate) struct Output {
    to: BufWriter<Box<dyn Write>>,
    path: Option<PathBuf>,
}

impl Output {
    /// Creates or truncates the file, or uses standard output if `path` is `None`.
    pub(crate) fn open(path: Option<&Path>) -> Result<Self, CommandError> {
        let path = path.map(Path::to_owned);
        let to: Box<dyn Write> = match &path {
            None => Box::new(io::stdout()),
            Some(path) => Box::new(File::create(path).map_err(|source| CommandError::File {
                path: path.clone(),
                source,
            })?),
        };
        let to = BufWriter::new(to);
        Ok(Self { to, path })
    }

    /// Appends `text` to the output.
    pub(crate) fn text(&mut self, text: &str) -> Result<(), CommandError> {
        let written = self.to.write_all(visible(text).as_bytes());
        written.map_err(|error| self.failed(error))
    }

    /// Makes the text written so far available to readers.
    pub(crate) fn flush(&mut self) -> Result<(), CommandError> {
        let flushed = self.to.flush();
        flushed.map_err(|error| self.failed(error))
    }

    fn failed(&self, source: io::Error) -> CommandError {
        match &self.path {
            None => CommandError::Output(source),
            Some(path) => CommandError::File {
                path: path.clone(),
                source,
            },
        }
    }
}

/// Formats the elements of a JSON array incrementally, one per line.
pub(crate) struct Elements {
    first: bool,
}

impl Elements {
    pub(crate) const fn begin() -> Self {
        Self { first: true }
    }

    pub(crate) fn push(&mut self, element: &impl Serialize, to: &mut String) {
        to.push_str(if self.first { "\n" } else { ",\n" });
        self.first = false;
        let element = serde_json::to_string(element);
        to.push_str(&element.expect("numbers and strings are always JSON"));
    }

    /// Appends the newline before the closing bracket, unless the array is empty.
    pub(crate) fn end(&self, to: &mut String) {
        if !self.first {
            to.push('\n');
        }
    }
}
