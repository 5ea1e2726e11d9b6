//! Errors in *scenario* files, which hold a workload's settings and a schedule of faults to inject. The errors are
//! collected, so that the user sees all of them at once.

use std::fmt;
use std::ops::Range;

use toml::Spanned;

use crate::humanize::one_line;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mistake {
    pub line: Option<usize>,
    /// The problem and its remedy.
    pub text: String,
}

impl Mistake {
    /// Creates a mistake at `line`, or without a line if that is 0.
    pub(crate) fn at(line: usize, text: String) -> Self {
        let line = Some(line).filter(|&line| line > 0);
        Self { line, text }
    }
}

/// All mistakes in a scenario, displayed one per line as `FILE:LINE: message`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScenarioError {
    pub file: String,
    /// Sorted by line, and never empty.
    pub mistakes: Vec<Mistake>,
}

impl ScenarioError {
    pub(crate) fn one(file: &str, line: Option<usize>, text: String) -> Self {
        Self {
            file: file.into(),
            mistakes: vec![Mistake { line, text }],
        }
    }

    /// Fails if there are any mistakes.
    pub(crate) fn of(file: &str, mut mistakes: Vec<Mistake>) -> Result<(), Self> {
        if mistakes.is_empty() {
            return Ok(());
        }
        mistakes.sort_by_key(|mistake| mistake.line);
        Err(Self {
            file: file.into(),
            mistakes,
        })
    }
}

impl fmt::Display for ScenarioError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, mistake) in self.mistakes.iter().enumerate() {
            if number > 0 {
                f.write_str("\n")?;
            }
            let (file, text) = (one_line(&self.file), one_line(&mistake.text));
            match mistake.line {
                Some(line) => write!(f, "{file}:{line}: {text}")?,
                None => write!(f, "{file}: {text}")?,
            }
        }
        Ok(())
    }
}

impl std::error::Error for ScenarioError {}

/// The mistakes found so far, and the scenario's text.
pub(super) struct Mistakes<'t> {
    /// The file's name for messages.
    pub(super) shown: &'t str,
    pub(super) text: &'t str,
    pub(super) found: Vec<Mistake>,
}

impl<'t> Mistakes<'t> {
    pub(super) const fn new(shown: &'t str, text: &'t str) -> Self {
        Self {
            shown,
            text,
            found: Vec::new(),
        }
    }

    pub(super) fn line(&self, at: &Range<usize>) -> usize {
        let before = &self.text.as_bytes()[..at.start.min(self.text.len())];
        before.iter().filter(|byte| **byte == b'\n').count() + 1
    }

    pub(super) fn add(&mut self, at: &Range<usize>, text: String) {
        let line = self.line(at);
        self.add_at(line, text);
    }

    pub(super) fn add_at(&mut self, line: usize, text: String) {
        self.found.push(Mistake::at(line, text));
    }

    pub(super) fn into_error(self) -> ScenarioError {
        ScenarioError {
            file: self.shown.into(),
            mistakes: self.found,
        }
    }

    pub(super) fn into_result<T>(self, value: T) -> Result<T, ScenarioError> {
        ScenarioError::of(self.shown, self.found)?;
        Ok(value)
    }

    /// Parses an optional value with `read`. Records a mistake and returns `None` if that fails.
    pub(super) fn read<T, E: ToString>(
        &mut self,
        text: Option<&Spanned<String>>,
        read: impl FnOnce(&str) -> Result<T, E>,
    ) -> Option<T> {
        let text = text?;
        match read(text.get_ref()) {
            Ok(value) => Some(value),
            Err(error) => {
                self.add(&text.span(), error.to_string());
                None
            }
        }
    }
}
