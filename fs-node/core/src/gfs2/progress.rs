//! The progress of work that takes several transactions.

/// Whether a bounded step was the last one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Progress {
    /// Commit this step and call again.
    More,
    Done,
}
