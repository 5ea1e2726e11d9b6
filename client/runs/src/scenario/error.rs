//! Errors in scenario files.

use std::fmt;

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
            match mistake.line {
                Some(line) => write!(f, "{}:{line}: {}", self.file, mistake.text)?,
                None => write!(f, "{}: {}", self.file, mistake.text)?,
            }
        }
        Ok(())
    }
}

impl std::error::Error for ScenarioError {}
