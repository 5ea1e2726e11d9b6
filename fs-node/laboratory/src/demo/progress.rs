//! The progress display of the demo and the benchmark. It overwrites a single line on standard error, if that is a
//! terminal. Messages go to standard output, or to standard error if standard output is reserved for JSON.

use std::io::{self, IsTerminal, Write};

#[derive(Debug)]
pub(crate) struct Display {
    terminal: bool,
    messages_on_stdout: bool,
}

impl Display {
    /// Creates the display. With `json`, it writes nothing to standard output.
    pub(crate) fn new(json: bool) -> Self {
        Self {
            terminal: io::stderr().is_terminal(),
            messages_on_stdout: !json,
        }
    }

    /// Shows the current progress.
    pub(crate) fn show_progress(&self, line: &str) {
        if self.terminal {
            // Disable line wrapping while the line is printed, because a narrow terminal would scroll.
            write_stderr(format_args!("\r\x1b[K\x1b[?7l{line}\x1b[?7h"));
        }
    }

    /// Erases the progress line.
    pub(crate) fn clear(&self) {
        if self.terminal {
            write_stderr(format_args!("\r\x1b[K"));
        }
    }

    /// Prints a message that is not overwritten.
    pub(crate) fn print_line(&self, text: &str) {
        self.clear();
        if self.messages_on_stdout {
            // A closed pipe is detected later, when the result is written.
            let _ = writeln!(io::stdout(), "{text}");
        } else {
            write_stderr(format_args!("{text}\n"));
        }
    }
}

fn write_stderr(text: std::fmt::Arguments<'_>) {
    // If standard error is closed, there is nowhere to report that.
    let _ = io::stderr().write_fmt(text);
    let _ = io::stderr().flush();
}
