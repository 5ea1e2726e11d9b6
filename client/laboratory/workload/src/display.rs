//! The output of `dlm workload` while it runs: one line per event, and a progress line on a terminal.

use std::io::{IsTerminal, Write};
use std::sync::Arc;

use parking_lot::Mutex;

/// Erases the current line.
const CLEAR: &str = "\r\x1b[K";

/// Writes to standard error. Clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct Display {
    terminal: bool,
    /// Whether a run prints its events as they happen.
    pub(crate) shows_events: bool,
    /// Whether the progress line is visible.
    shown: Arc<Mutex<bool>>,
}

impl Display {
    pub(crate) fn new() -> Self {
        Self {
            terminal: std::io::stderr().is_terminal(),
            shows_events: true,
            shown: Arc::default(),
        }
    }

    /// Prints a permanent line.
    pub(crate) fn print(&self, line: &str) {
        self.write(&format!("{line}\n"), false);
    }

    /// Replaces the progress line, if standard error is a terminal.
    pub(crate) fn set_progress(&self, line: &str) {
        if self.terminal {
            self.write(line, true);
        }
    }

    /// Erases the progress line.
    pub(crate) fn clear(&self) {
        if self.terminal {
            self.write("", false);
        }
    }

    fn write(&self, text: &str, is_progress: bool) {
        let mut shown = self.shown.lock();
        let clear = if *shown || is_progress { CLEAR } else { "" };
        *shown = is_progress;
        let text = dlm_core::visible(text);
        let mut to = std::io::stderr().lock();
        // A failure of standard error cannot be reported anywhere.
        let _ = write!(to, "{clear}{text}").and_then(|()| to.flush());
    }
}
